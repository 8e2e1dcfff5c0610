//! The timing of acknowledgements: gaps, latencies, and the curve in the report.

use std::collections::BTreeMap;
use std::ops::Range;

use chronik_check::history::{Action, Event, Outcome};

use crate::workload::FIRST_BLACK_BOX_PRODUCER;

/// Acknowledgements by partition, and the sends still in flight.
#[derive(Debug, Default)]
pub(crate) struct Timeline {
    open: BTreeMap<u64, (u64, String, u32, u32)>,
    /// For each black-box producer and partition, the time of the last acknowledgement.
    last_black_box_ack_ns: BTreeMap<(u32, String), u64>,
    /// For each black-box producer, the longest time without an acknowledgement from one partition.
    black_box_gaps_ns: BTreeMap<u32, u64>,
    first_black_box_ack_ns: BTreeMap<u32, u64>,
    /// For each partition, when batches were sent and acknowledged.
    pub(crate) acked: BTreeMap<String, Vec<(u64, u64)>>,
    pub(crate) acked_records: u64,
    /// For each partition, when each epoch and its leader were first reported by any node.
    pub(crate) leaders: BTreeMap<String, Vec<LeaderTerm>>,
    pub(crate) end_ns: u64,
    first_send_ns: Option<u64>,
}

/// The start of a leader's term, as observed from outside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaderTerm {
    pub(crate) since_ns: u64,
    pub(crate) term: u64,
    pub(crate) leader: u32,
}

impl Timeline {
    pub(crate) fn observe(&mut self, event: &Event) {
        self.end_ns = event.time_ns;
        match &event.action {
            // Transactions stall on purpose.
            Action::SendInvoke(send) if send.transaction.is_none() => {
                self.first_send_ns.get_or_insert(event.time_ns);
                let partition = send.partition.to_string();
                let producer = send.value.producer;
                // Sends extend a gap too, so that one that never ends is counted.
                self.extend_black_box_gap(producer, &partition, event.time_ns, false);
                self.open
                    .insert(send.op, (event.time_ns, partition, send.count, producer));
            }
            Action::SendEnd(end) => {
                let Some((invoked_ns, partition, count, producer)) = self.open.remove(&end.op)
                else {
                    return;
                };
                self.extend_black_box_gap(
                    producer,
                    &partition,
                    event.time_ns,
                    end.outcome == Outcome::Ok,
                );
                let acked = self.acked.entry(partition).or_default();
                if end.outcome == Outcome::Ok {
                    self.acked_records += u64::from(count);
                    acked.push((invoked_ns, event.time_ns));
                }
            }
            Action::RaftStatus(status) => {
                for (name, view) in &status.groups {
                    let terms = self.leaders.entry(name.to_string()).or_default();
                    // Nodes learn of a leader at different times; the first report counts.
                    if terms.last().is_none_or(|last| last.term < view.term) {
                        terms.push(LeaderTerm {
                            since_ns: event.time_ns,
                            term: view.term,
                            leader: view.leader,
                        });
                    }
                }
            }
            _ => {}
        }
    }

    /// Gaps count from a partition's first acknowledgement, so that the library's startup is excluded.
    fn extend_black_box_gap(&mut self, producer: u32, partition: &str, now_ns: u64, is_ack: bool) {
        let Some(number) = producer.checked_sub(FIRST_BLACK_BOX_PRODUCER) else {
            return;
        };

        let key = (number, partition.to_owned());
        if let Some(last_ns) = self.last_black_box_ack_ns.get(&key) {
            let longest = self.black_box_gaps_ns.entry(number).or_default();
            *longest = now_ns.saturating_sub(*last_ns).max(*longest);
        }

        if is_ack {
            self.last_black_box_ack_ns.insert(key, now_ns);
            self.first_black_box_ack_ns.entry(number).or_insert(now_ns);
        }
    }

    /// Returns the longest gap of each black-box producer that was writing by this time. One that started later may
    /// have missed a fault.
    pub(crate) fn black_box_gaps_ms(&self, started_by_ns: u64) -> BTreeMap<u32, u64> {
        let gaps = self.black_box_gaps_ns.iter();
        gaps.filter(|(number, _)| self.first_black_box_ack_ns[number] <= started_by_ns)
            .map(|(number, ns)| (*number, ns / 1_000_000))
            .collect()
    }

    /// Time from the heal until every partition had acknowledged a batch sent after it; `None` if one never did.
    pub(crate) fn recovery_ns(&self, healed_ns: u64) -> Option<u64> {
        let first = |acked: &Vec<(u64, u64)>| {
            let since = acked.iter().filter(|(sent_ns, _)| *sent_ns > healed_ns);
            since.map(|(_, acked_ns)| acked_ns - healed_ns).min()
        };
        let recoveries: Option<Vec<u64>> = self.acked.values().map(first).collect();
        recoveries?.into_iter().max()
    }

    /// How long each partition led by one of these nodes waited for a new leader while a fault made them unavailable.
    /// If none was elected before the heal, the time until the heal is a lower bound.
    pub(crate) fn elections_ns(&self, during_ns: Range<u64>, unavailable: &[u32]) -> Vec<u64> {
        let mut waits = Vec::new();
        for terms in self.leaders.values() {
            let before = terms
                .iter()
                .rfind(|leader_term| leader_term.since_ns <= during_ns.start);
            let after = terms
                .iter()
                .find(|leader_term| leader_term.since_ns > during_ns.start);
            if before.is_some_and(|before| unavailable.contains(&before.leader)) {
                let until_ns = after.map_or(during_ns.end, |after| after.since_ns);
                waits.push(until_ns.min(during_ns.end) - during_ns.start);
            }
        }

        waits
    }

    /// Number of leader changes, excluding the initial leaders.
    pub(crate) fn leader_changes(&self) -> u64 {
        let changes = self
            .leaders
            .values()
            .map(|terms| terms.len().saturating_sub(1));
        changes.sum::<usize>() as u64
    }

    pub(crate) fn acked_batches(&self) -> u64 {
        self.acked.values().map(|acked| acked.len() as u64).sum()
    }

    /// The longest time in which a partition acknowledged nothing until the load ended, and which one it was.
    pub(crate) fn longest_gap_ns(&self, load_end_ns: u64) -> (u64, &str) {
        let start = self.first_send_ns.unwrap_or(0);
        let gaps = self.acked.iter().map(|(partition, acked)| {
            let mut last = start;
            let mut longest = 0;
            // The end of the load waits for the last batches, so the time after the last one is no gap of its own
            // unless nothing was acknowledged at all.
            for (_, acked_ns) in acked {
                longest = longest.max(acked_ns.saturating_sub(last));
                last = *acked_ns;
            }
            if acked.is_empty() {
                longest = load_end_ns.saturating_sub(start);
            }
            (longest, partition.as_str())
        });
        gaps.max().unwrap_or((0, ""))
    }

    /// A quantile of the time from the first attempt to the acknowledgement.
    pub(crate) fn latency_ms(&self, quantile: f64) -> f64 {
        let acked = self.acked.values().flatten();
        let mut latencies: Vec<u64> = acked
            .map(|(sent, acked)| acked.saturating_sub(*sent))
            .collect();
        latencies.sort_unstable();
        let index =
            ((latencies.len() as f64 * quantile) as usize).min(latencies.len().saturating_sub(1));
        latencies.get(index).map_or(0.0, |ns| *ns as f64 / 1e6)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leader_term(since_ns: u64, term: u64, leader: u32) -> LeaderTerm {
        LeaderTerm {
            since_ns,
            term,
            leader,
        }
    }

    #[test]
    fn an_election_is_timed_from_the_fault_to_the_next_leader() {
        let mut timeline = Timeline::default();
        let terms = vec![
            leader_term(1, 1, 1),
            leader_term(150, 2, 3),
            leader_term(900, 3, 1),
        ];
        timeline.leaders.insert("t/0".into(), terms);
        timeline
            .leaders
            .insert("t/1".into(), vec![leader_term(1, 1, 2)]);
        assert_eq!(timeline.elections_ns(100..500, &[1]), [50]);
        assert_eq!(timeline.elections_ns(100..500, &[2]), [400]);
        assert_eq!(timeline.elections_ns(100..120, &[1]), [20]);
        assert_eq!(timeline.leader_changes(), 2);
    }

    #[test]
    fn a_black_box_gap_starts_at_an_ack_and_need_not_end() {
        let mut timeline = Timeline::default();
        for (now_ns, is_ack) in [(0, false), (500, true), (520, true), (600, false)] {
            timeline.extend_black_box_gap(FIRST_BLACK_BOX_PRODUCER + 1, "t/0", now_ns, is_ack);
            timeline.extend_black_box_gap(1, "t/0", now_ns, is_ack);
        }
        assert_eq!(timeline.black_box_gaps_ns, [(1, 80)].into());
        assert_eq!(timeline.black_box_gaps_ms(500).len(), 1);
        assert!(timeline.black_box_gaps_ms(499).is_empty());
    }

    #[test]
    fn gaps_and_latencies_come_from_acknowledgements() {
        let mut timeline = Timeline::default();
        timeline.acked.insert(
            "t/0".into(),
            vec![(0, 1_000_000), (2, 9_000_000), (9_000_000, 9_500_000)],
        );
        assert_eq!(timeline.longest_gap_ns(10_000_000), (8_000_000, "t/0"));
        assert_eq!(timeline.latency_ms(0.0), 0.5);
        assert_eq!(timeline.recovery_ns(1), Some(8_999_999));
        assert_eq!(timeline.recovery_ns(9_000_000), None);
        assert_eq!(timeline.acked_batches(), 3);
    }
}
