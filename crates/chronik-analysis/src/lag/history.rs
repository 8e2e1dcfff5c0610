//! What is remembered of a consumer group between samples.
//!
//! Clients choose the names of members, so a history keeps hashes instead of names. Its size depends only on the number
//! of partitions in the latest sample.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};

use super::partition_history::{PartitionHistory, Step, UNKNOWN_PERIOD_LIMIT_MS, push_bounded};
use super::sample::{PartitionSample, Sample};

/// This many changes of the members within `CHURN_WINDOW_MS` count as rebalancing.
pub(super) const CHURN_CHANGES: usize = 3;
const CHURN_WINDOW_MS: u64 = 300_000;
/// A group that has come back this often after it was empty is a job that runs periodically.
const PERIODIC_RETURNS: u32 = 2;
/// The group's stall limit is the largest of those that this many rounds of commits have suggested.
const STALL_LIMITS_KEPT: usize = 8;
/// A group commits by count if its last advances, of which there are at least so many, are multiples of one batch size.
const MIN_ADVANCES: usize = 3;
const ADVANCES_KEPT: usize = 8;
const MIN_BATCH_RECORDS: u64 = 5;
/// The default of `max.poll.interval.ms`. A consumer may take this long for one record.
const MAX_PROCESSING_MS: u64 = 300_000;
const PAUSE_MEMORY_MS: u64 = 86_400_000;
/// A pause between two samples that is no longer than this is never taken for a gap.
const USUAL_INTERVAL_MS: u64 = 10_000;

#[derive(Clone, Debug, Default)]
pub struct History {
    first_sample_ms: Option<u64>,
    last_sample_ms: u64,
    last_interval_ms: u64,
    coordinator: u64,
    /// For how long the group has been rebalancing, if it is.
    rebalancing_ms: Option<u64>,
    /// A hash of the member ids when the group was last stable, unless it has been empty since.
    members_hash: Option<u64>,
    member_changes_ms: VecDeque<u64>,
    was_empty: bool,
    commits_without_members: bool,
    /// How often the group has had members or has committed after it was empty.
    returns: u32,
    /// Whether a partition has had two commits. A single one does not tell how long the pauses between them are.
    knows_period: bool,
    stall_limits_ms: VecDeque<u64>,
    /// By how many offsets the last rounds of commits have advanced, over all partitions.
    advances: VecDeque<u64>,
    longest_pause: Pause,
    /// Sorted by their keys.
    partitions: Vec<(u64, PartitionHistory)>,
}

/// A wait that a consumer has ended by itself, without a restart.
#[derive(Clone, Copy, Debug, Default)]
struct Pause {
    ended_ms: u64,
    duration_ms: u64,
}

impl History {
    /// A history takes at most this much memory for each partition, and once more for the group.
    pub const BYTES_PER_PARTITION: usize = 1024;

    /// Adds a sample, and forgets the partitions that it does not have.
    pub fn record(&mut self, sample: &Sample<'_>) {
        let continues = self.first_sample_ms.is_some()
            && sample.coordinator == self.coordinator
            && sample.at_ms >= self.last_sample_ms;
        if !continues {
            *self = History {
                first_sample_ms: Some(sample.at_ms),
                last_sample_ms: sample.at_ms,
                coordinator: sample.coordinator,
                ..History::default()
            };
        }

        // If samples are missing, the cluster may have been down. That time is not held against the consumers.
        let interval_ms = sample.at_ms - self.last_sample_ms;
        let expected_ms = self
            .last_interval_ms
            .saturating_mul(2)
            .max(USUAL_INTERVAL_MS);
        let counted_ms = interval_ms.min(expected_ms);
        self.last_sample_ms = sample.at_ms;
        self.last_interval_ms = interval_ms;

        self.record_members(sample, counted_ms);
        let has_committed = self.record_partitions(sample, counted_ms);

        // A member commits as it leaves, so only a commit between two samples without members is another's.
        let is_empty = sample.members.is_empty();
        if !is_empty {
            self.commits_without_members = false;
        } else if self.was_empty && has_committed {
            self.commits_without_members = true;
        }
        if self.was_empty && (has_committed || !is_empty) {
            self.returns = self.returns.saturating_add(1);
        }
        self.was_empty = is_empty;
    }

    fn record_members(&mut self, sample: &Sample<'_>, counted_ms: u64) {
        if sample.is_rebalancing {
            self.rebalancing_ms = Some(self.rebalancing_ms.map_or(0, |ms| ms + counted_ms));
            return;
        }
        self.rebalancing_ms = None;

        // A job has new members in each run. That is no churn, because the group is empty in between.
        if sample.members.is_empty() {
            self.members_hash = None;
            self.member_changes_ms.clear();
            return;
        }

        // The sum does not depend on the order of the members.
        let members_hash = sample.members.iter().map(hash).fold(0, u64::wrapping_add);
        let has_changed = self
            .members_hash
            .is_some_and(|before| before != members_hash);
        if has_changed {
            push_bounded(&mut self.member_changes_ms, sample.at_ms, CHURN_CHANGES);
        }
        self.members_hash = Some(members_hash);
    }

    /// Returns whether a committed offset has advanced.
    fn record_partitions(&mut self, sample: &Sample<'_>, counted_ms: u64) -> bool {
        let owners: Vec<u64> = sample.members.iter().map(hash).collect();
        let mut partitions = Vec::with_capacity(sample.partitions.len());
        let mut has_committed = false;
        let mut stall_limit_ms = None;
        let mut advance: u64 = 0;

        for partition in &sample.partitions {
            let key = key_of(partition);
            let mut history = match self.find_index(key) {
                Some(index) => std::mem::take(&mut self.partitions[index].1),
                None => PartitionHistory::default(),
            };
            let step = Step {
                at_ms: sample.at_ms,
                counted_ms: if sample.is_rebalancing { 0 } else { counted_ms },
                owner: partition
                    .member
                    .and_then(|index| owners.get(index).copied()),
            };

            let committed_before = history.committed();
            let waited_ms = history.readable_ms();
            let was_owner = history.is_owned_by(step.owner);
            if history.record(partition, step) {
                if let (Some(before), Some(after)) = (committed_before, partition.committed) {
                    advance = advance.saturating_add(after - before);
                }
                if was_owner {
                    self.record_pause(waited_ms);
                }
                has_committed = true;
                self.knows_period |= history.commits().len() > 1;
                stall_limit_ms = stall_limit_ms.max(history.stall_limit_ms());
            }
            partitions.push((key, history));
        }

        partitions.sort_unstable_by_key(|(key, _)| *key);
        self.partitions = partitions;
        if let Some(limit_ms) = stall_limit_ms {
            push_bounded(&mut self.stall_limits_ms, limit_ms, STALL_LIMITS_KEPT);
        }
        if advance > 0 {
            push_bounded(&mut self.advances, advance, ADVANCES_KEPT);
        }
        has_committed
    }

    fn record_pause(&mut self, duration_ms: u64) {
        let ended_ms = self.last_sample_ms;
        let is_forgotten = ended_ms - self.longest_pause.ended_ms > PAUSE_MEMORY_MS;
        let is_longest = is_forgotten || duration_ms >= self.longest_pause.duration_ms;
        if is_longest && duration_ms <= MAX_PROCESSING_MS {
            self.longest_pause = Pause {
                ended_ms,
                duration_ms,
            };
        }
    }

    fn find_index(&self, key: u64) -> Option<usize> {
        self.partitions
            .binary_search_by_key(&key, |(key, _)| *key)
            .ok()
    }

    pub(super) fn partition(&self, partition: &PartitionSample<'_>) -> Option<&PartitionHistory> {
        let index = self.find_index(key_of(partition))?;
        Some(&self.partitions[index].1)
    }

    pub(super) fn observed_ms(&self) -> u64 {
        self.first_sample_ms
            .map_or(0, |first_ms| self.last_sample_ms - first_ms)
    }

    pub(super) fn rebalancing_ms(&self) -> Option<u64> {
        self.rebalancing_ms
    }

    /// Whether the group is passing its partitions on. In the first rebalance after it was empty, it is not.
    pub(super) fn is_reassigning(&self) -> bool {
        self.rebalancing_ms.is_some() && self.members_hash.is_some()
    }

    /// Returns the time since the first of the last changes of the members, if they change too often.
    pub(super) fn churn_ms(&self) -> Option<u64> {
        let age_ms = self.last_sample_ms - self.member_changes_ms.front()?;
        if self.member_changes_ms.len() < CHURN_CHANGES || age_ms > CHURN_WINDOW_MS {
            return None;
        }
        Some(age_ms)
    }

    /// Returns the time since the members have last changed.
    pub(super) fn member_change_ms(&self) -> Option<u64> {
        Some(self.last_sample_ms - self.member_changes_ms.back()?)
    }

    /// Whether it is usual for this group to have no members.
    pub(super) fn is_often_empty(&self) -> bool {
        self.commits_without_members || self.returns >= PERIODIC_RETURNS
    }

    pub(super) fn knows_period(&self) -> bool {
        self.knows_period
    }

    /// Returns for how long records may wait in a partition. Its member may commit less often than the others.
    pub(super) fn stall_limit_ms(&self, partition: &PartitionHistory) -> u64 {
        let of_group = self.stall_limits_ms.iter().copied().max();
        of_group
            .max(partition.stall_limit_ms())
            .unwrap_or(UNKNOWN_PERIOD_LIMIT_MS)
    }

    /// Returns the median of the recent stall limits, which a single long wait does not raise.
    pub(super) fn usual_stall_limit_ms(&self) -> Option<u64> {
        let mut limits_ms = Vec::from_iter(self.stall_limits_ms.iter().copied());
        limits_ms.sort_unstable();
        limits_ms.get(limits_ms.len() / 2).copied()
    }

    /// Whether a consumer has gone on by itself after a wait of at least half this length.
    pub(super) fn has_resumed_after(&self, waited_ms: u64) -> bool {
        waited_ms < MAX_PROCESSING_MS && waited_ms / 2 < self.longest_pause.duration_ms
    }

    /// Returns the number of records after which each member commits, if the members seem to count them.
    pub(super) fn find_batch_size(&self) -> Option<u64> {
        let records = self
            .advances
            .iter()
            .copied()
            .fold(0, greatest_common_divisor);
        if self.advances.len() < MIN_ADVANCES || records < MIN_BATCH_RECORDS {
            return None;
        }
        Some(records)
    }

    pub(super) fn commits_without_members(&self) -> bool {
        self.commits_without_members && self.knows_period
    }

    /// Returns the memory that this history takes.
    pub fn size_bytes(&self) -> usize {
        let times = self.member_changes_ms.capacity() + self.stall_limits_ms.capacity();
        let points: usize = self
            .partitions
            .iter()
            .map(|(_, history)| history.heap_bytes())
            .sum();
        size_of::<History>()
            + (times + self.advances.capacity()) * size_of::<u64>()
            + self.partitions.capacity() * size_of::<(u64, PartitionHistory)>()
            + points
    }
}

fn greatest_common_divisor(first: u64, second: u64) -> u64 {
    match first.checked_rem(second) {
        Some(remainder) => greatest_common_divisor(second, remainder),
        None => first,
    }
}

fn key_of(partition: &PartitionSample<'_>) -> u64 {
    hash((partition.topic, partition.topic_id, partition.partition))
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
