//! What one topic has acknowledged, and which of those records its settings allowed the cluster to delete.
//!
//! The history checker assumes that nothing is ever deleted. The operator changes retention and cleanup policy, so the
//! topics that it does this to are judged here instead. All times are milliseconds of this machine's wall clock.

use std::collections::BTreeMap;

/// How long a node may still act on a topic's old settings, or on a deleted topic, after the change was confirmed.
const PROPAGATION_MS: i64 = 5_000;
/// Every second record has the key of the record this many before it; the others have keys of their own.
const KEY_PERIOD: usize = 40;

/// The settings of a topic that allow records to be deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Policy {
    /// `i64::MAX` keeps records forever.
    pub(crate) retention_ms: i64,
    pub(crate) deletes: bool,
    pub(crate) compacts: bool,
}

/// The record of one topic, from its creation to its deletion.
#[derive(Clone, Debug)]
pub(crate) struct Ledger {
    /// Before this time, a node may still take writes for an earlier topic of the same name.
    opens_ms: i64,
    /// While the outcome of a change is unknown, this allows all that the old or the new settings allow.
    policy: Policy,
    /// Earlier policies allowed the deletion of records up to this timestamp.
    expired_until_ms: i64,
    /// Earlier policies allowed the compaction of records that were superseded up to this time.
    compacted_until_ms: i64,
    /// The records sent to each partition. The index of a record is its sequence number, which is also its value.
    partitions: Vec<Vec<Sent>>,
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    timestamp_ms: i64,
    /// Set if the record was acknowledged.
    offset: Option<u64>,
}

/// An acknowledged record that is missing although no policy allowed its deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lost {
    pub(super) offset: u64,
    pub(super) age_ms: i64,
}

pub(super) fn key_of(sequence: usize) -> String {
    if sequence.is_multiple_of(2) {
        format!("repeated-{}", sequence % KEY_PERIOD)
    } else {
        format!("unique-{sequence}")
    }
}

impl Ledger {
    /// Begins the ledger of a topic that was just created.
    pub(super) fn new(policy: Policy, partitions: usize, now_ms: i64, is_recreated: bool) -> Self {
        Ledger {
            opens_ms: now_ms + if is_recreated { PROPAGATION_MS } else { 0 },
            policy,
            expired_until_ms: i64::MIN,
            compacted_until_ms: i64::MIN,
            partitions: vec![Vec::new(); partitions],
        }
    }

    /// Tells this topic from earlier ones of the same name.
    pub(super) fn id(&self) -> i64 {
        self.opens_ms
    }

    pub(crate) fn policy(&self) -> Policy {
        self.policy
    }

    /// Notes a change of settings that may or may not take effect.
    pub(crate) fn allow_policy(&mut self, wanted: Policy) {
        self.policy = Policy {
            retention_ms: self.policy.retention_ms.min(wanted.retention_ms),
            deletes: self.policy.deletes || wanted.deletes,
            compacts: self.policy.compacts || wanted.compacts,
        };
    }

    /// Notes a change of settings that the cluster has confirmed.
    pub(crate) fn confirm_policy(&mut self, wanted: Policy, now_ms: i64) {
        self.apply_policy_until(now_ms + PROPAGATION_MS);
        self.policy = wanted;
    }

    fn apply_policy_until(&mut self, time_ms: i64) {
        if self.policy.deletes {
            let expired_ms = time_ms.saturating_sub(self.policy.retention_ms);
            self.expired_until_ms = self.expired_until_ms.max(expired_ms);
        }
        if self.policy.compacts {
            self.compacted_until_ms = self.compacted_until_ms.max(time_ms);
        }
    }

    /// Returns the sequence number of the next record, unless it is too early to write.
    pub(super) fn note_send(&mut self, partition: usize, now_ms: i64) -> Option<usize> {
        if now_ms < self.opens_ms {
            return None;
        }

        let records = &mut self.partitions[partition];
        records.push(Sent {
            timestamp_ms: now_ms,
            offset: None,
        });
        Some(records.len() - 1)
    }

    pub(super) fn note_ack(&mut self, partition: usize, sequence: usize, offset: u64) {
        self.partitions[partition][sequence].offset = Some(offset);
    }

    /// The last record may still be on its way, unless it was acknowledged.
    pub(super) fn count_answered(&self, partition: usize) -> usize {
        let records = &self.partitions[partition];
        match records.last() {
            Some(last) if last.offset.is_none() => records.len() - 1,
            _ => records.len(),
        }
    }

    /// Judges the first `count` records by a complete read of the partition, which began after they were answered.
    /// `read` maps offsets to sequence numbers.
    pub(super) fn find_lost(
        &mut self,
        partition: usize,
        count: usize,
        read: &BTreeMap<u64, usize>,
        now_ms: i64,
    ) -> Vec<Lost> {
        self.apply_policy_until(now_ms);

        let records = &self.partitions[partition];
        let mut lost = Vec::new();
        for (sequence, record) in records.iter().enumerate().take(count) {
            let Some(offset) = record.offset else {
                continue;
            };

            let is_present = read.get(&offset) == Some(&sequence);
            let is_expired = record.timestamp_ms <= self.expired_until_ms;
            let is_superseded = sequence.is_multiple_of(2)
                && records
                    .get(sequence + KEY_PERIOD)
                    .is_some_and(|next| next.timestamp_ms <= self.compacted_until_ms);
            if !is_present && !is_expired && !is_superseded {
                let age_ms = now_ms - record.timestamp_ms;
                lost.push(Lost { offset, age_ms });
            }
        }
        lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOREVER: Policy = Policy {
        retention_ms: i64::MAX,
        deletes: true,
        compacts: false,
    };
    const TEN_SECONDS: Policy = Policy {
        retention_ms: 10_000,
        ..FOREVER
    };

    /// One record is acknowledged each second for a minute; its offset is that second.
    fn fill_ledger(policy: Policy) -> Ledger {
        let mut ledger = Ledger::new(policy, 1, 0, false);
        for second in 0..60 {
            let sequence = ledger.note_send(0, second * 1_000).unwrap();
            ledger.note_ack(0, sequence, second.cast_unsigned());
        }
        ledger
    }

    fn lost_if_empty(ledger: &mut Ledger) -> Vec<u64> {
        let lost = ledger.find_lost(0, 60, &BTreeMap::new(), 60_000);
        lost.iter().map(|lost| lost.offset).collect()
    }

    #[test]
    fn only_records_within_their_retention_are_missed() {
        let lost = lost_if_empty(&mut fill_ledger(TEN_SECONDS));
        assert_eq!(lost, Vec::from_iter(51..60));
    }

    #[test]
    fn a_raised_retention_protects_records_once_it_has_propagated() {
        let mut ledger = fill_ledger(TEN_SECONDS);
        ledger.confirm_policy(FOREVER, 20_000);
        assert_eq!(lost_if_empty(&mut ledger), Vec::from_iter(16..60));
    }

    #[test]
    fn a_change_with_an_unknown_outcome_allows_both_policies() {
        for (old, new) in [(FOREVER, TEN_SECONDS), (TEN_SECONDS, FOREVER)] {
            let mut ledger = fill_ledger(old);
            ledger.allow_policy(new);
            assert_eq!(lost_if_empty(&mut ledger), Vec::from_iter(51..60));
        }
    }

    #[test]
    fn compaction_may_drop_only_superseded_records() {
        let compacted = Policy {
            deletes: false,
            compacts: true,
            ..TEN_SECONDS
        };
        let expected = (0..60).filter(|offset| offset % 2 == 1 || *offset >= 20);
        let lost = lost_if_empty(&mut fill_ledger(compacted));
        assert_eq!(lost, Vec::from_iter(expected));
    }

    #[test]
    fn another_record_at_an_acknowledged_offset_is_a_loss() {
        let mut read: BTreeMap<u64, usize> = (0..60).zip(0..).collect();
        read.insert(7, 8);
        let lost = fill_ledger(FOREVER).find_lost(0, 60, &read, 60_000);
        assert_eq!(lost.len(), 1);
        assert_eq!(lost[0].offset, 7);
    }
}
