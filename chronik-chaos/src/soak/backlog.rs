//! The records that are due and not yet acknowledged. Pure: the caller passes the time.
//!
//! Records become due by the clock, whether or not the cluster responds, and their latency counts from then. An outage
//! therefore delays all records that fall into it, and not only one batch.

use std::collections::VecDeque;
use std::time::Duration;

use chronik_check::history::Attempt;

use super::latencies::Latencies;
use crate::scenario::Soak;

/// Each topic gets its new records once in this time, one topic after another.
const ROUND: Duration = Duration::from_secs(1);
/// Payload in a batch and in a request, well below the server's limits.
const BATCH_MAX_BYTES: u64 = 48 << 10;
const REQUEST_MAX_BYTES: u64 = 1 << 20;

#[derive(Debug)]
pub(super) struct Backlog {
    spec: Soak,
    topics: Vec<Topic>,
    /// The number of turns that topics have had.
    turns: u64,
    is_closed: bool,
    acked_records: u64,
    longest_gap: Duration,
    latencies: Latencies,
}

#[derive(Debug, Default)]
struct Topic {
    due_records: u64,
    acked_records: u64,
    last_ack: Duration,
    /// When unacknowledged records became due, and how many; oldest first.
    waiting: VecDeque<(Duration, u64)>,
    /// A batch that failed, to be sent again unchanged.
    retry: Option<Batch>,
    is_in_flight: bool,
}

/// The oldest unacknowledged records of one topic.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) topic: usize,
    pub(super) first_seq: u64,
    pub(super) count: u64,
    /// Its number in the history and its timestamp, from the first attempt on.
    pub(super) invoked: Option<(u64, i64)>,
    pub(super) attempts: Vec<Attempt>,
}

/// What the producer has achieved so far.
#[derive(Debug)]
pub(crate) struct Delivery {
    pub(crate) acked_records: u64,
    /// The longest time in which a topic had records waiting and acknowledged none.
    pub(crate) longest_gap: Duration,
    /// Includes records that are still waiting and already late.
    pub(crate) latencies: Latencies,
    /// The topic with the oldest waiting record, and the age of that record.
    pub(crate) oldest: Option<(usize, Duration)>,
}

impl Backlog {
    pub(super) fn new(spec: &Soak) -> Backlog {
        Backlog {
            spec: spec.clone(),
            topics: (0..spec.topics).map(|_| Topic::default()).collect(),
            turns: 0,
            is_closed: false,
            acked_records: 0,
            longest_gap: Duration::ZERO,
            latencies: Latencies::default(),
        }
    }

    /// No further records become due.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
    }

    fn add_due_records(&mut self, now: Duration) {
        let topics = u64::from(self.spec.topics);
        while !self.is_closed {
            let round = self.turns / topics;
            let index = self.turns % topics;
            let at = ROUND * round as u32 + ROUND * index as u32 / self.spec.topics;
            if at > now {
                return;
            }
            self.turns += 1;
            let topic = &mut self.topics[index as usize];
            let count = self.spec.records_due(at) - topic.due_records;
            if count > 0 {
                topic.due_records += count;
                topic.waiting.push_back((at, count));
            }
        }
    }

    /// Takes the batches for one request, the longest waiting first. A topic has one batch in flight.
    pub(super) fn take(&mut self, now: Duration, is_wanted: impl Fn(usize) -> bool) -> Vec<Batch> {
        self.add_due_records(now);
        let ready = self.topics.iter().enumerate().filter_map(|(index, topic)| {
            let (due, _) = topic.waiting.front()?;
            (!topic.is_in_flight && is_wanted(index)).then_some((*due, index))
        });
        let mut ready: Vec<(Duration, usize)> = ready.collect();
        ready.sort_unstable();

        let record_bytes = u64::from(self.spec.record_bytes);
        let mut batches = Vec::new();
        let mut bytes = 0;
        for (_, index) in ready {
            let topic = &mut self.topics[index];
            topic.is_in_flight = true;
            let batch = topic.retry.take().unwrap_or_else(|| Batch {
                topic: index,
                first_seq: topic.acked_records,
                count: (topic.due_records - topic.acked_records)
                    .min(BATCH_MAX_BYTES / record_bytes),
                invoked: None,
                attempts: Vec::new(),
            });
            bytes += batch.count * record_bytes;
            batches.push(batch);
            if bytes >= REQUEST_MAX_BYTES {
                break;
            }
        }

        batches
    }

    pub(super) fn retry(&mut self, batch: Batch) {
        let topic = &mut self.topics[batch.topic];
        topic.is_in_flight = false;
        topic.retry = Some(batch);
    }

    pub(super) fn acknowledge(&mut self, batch: &Batch, now: Duration) {
        let topic = &mut self.topics[batch.topic];
        self.longest_gap = self.longest_gap.max(topic.gap(now));
        self.acked_records += batch.count;
        topic.acked_records += batch.count;
        topic.last_ack = now;
        topic.is_in_flight = false;

        let mut left = batch.count;
        while left > 0
            && let Some((due, count)) = topic.waiting.front_mut()
        {
            let acked = left.min(*count);
            self.latencies.add(now.saturating_sub(*due), acked);
            left -= acked;
            *count -= acked;
            if *count == 0 {
                topic.waiting.pop_front();
            }
        }
    }

    /// For each topic, the offset after its last record that is due.
    pub(super) fn due_ends(&self) -> Vec<u64> {
        self.topics.iter().map(|topic| topic.due_records).collect()
    }

    /// For each topic, the offset after its last acknowledged record.
    pub(super) fn acked_ends(&self) -> Vec<u64> {
        self.topics
            .iter()
            .map(|topic| topic.acked_records)
            .collect()
    }

    pub(super) fn delivery(&mut self, now: Duration) -> Delivery {
        self.add_due_records(now);
        let mut latencies = self.latencies.clone();
        for (due, count) in self.topics.iter().flat_map(|topic| &topic.waiting) {
            latencies.add_overdue(now.saturating_sub(*due), *count);
        }

        let topics = self.topics.iter();
        let ages = topics.clone().enumerate().filter_map(|(index, topic)| {
            Some((index, now.saturating_sub(topic.waiting.front()?.0)))
        });
        Delivery {
            acked_records: self.acked_records,
            longest_gap: topics
                .map(|topic| topic.gap(now))
                .fold(self.longest_gap, Duration::max),
            latencies,
            oldest: ages.max_by_key(|(_, age)| *age),
        }
    }
}

impl Topic {
    /// For how long records have been waiting without any acknowledgement.
    fn gap(&self, now: Duration) -> Duration {
        let since = self.waiting.front().map(|(due, _)| self.last_ack.max(*due));
        since.map_or(Duration::ZERO, |since| now.saturating_sub(since))
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::scenario::Scenario;

    /// One cycle of the built-in soak, in which half of the topics reject everything during the outage.
    fn deliver(seconds: u64, outage_ms: Range<u64>) -> Delivery {
        let mut backlog = Backlog::new(&Scenario::find("soak").unwrap().soak.unwrap());
        for ms in (0..seconds * 1_000).step_by(100) {
            let now = Duration::from_millis(ms);
            let batches = backlog.take(now, |_| true);
            for batch in batches {
                assert_eq!(batch.first_seq, backlog.topics[batch.topic].acked_records);
                if outage_ms.contains(&ms) && batch.topic % 2 == 0 {
                    backlog.retry(batch)
                } else {
                    backlog.acknowledge(&batch, now)
                }
            }
        }

        backlog.delivery(Duration::from_secs(seconds))
    }

    #[test]
    fn a_quiet_phase_is_no_gap() {
        let delivery = deliver(70, 0..0);
        assert_eq!(delivery.acked_records, 700_000);
        assert_eq!(delivery.latencies.availability_percent(), 100.0);
        assert!(delivery.longest_gap <= Duration::from_millis(100));
        assert_eq!(delivery.oldest, None);
    }

    #[test]
    fn an_outage_delays_every_record_that_becomes_due_in_it() {
        let delivery = deliver(70, 10_000..25_000);
        assert_eq!(delivery.acked_records, 700_000);
        // 14 of 70 seconds' worth of records, in half of the topics, and a few more while the backlog drains.
        let availability = delivery.latencies.availability_percent();
        assert!((89.5..90.0).contains(&availability), "{availability}");
        assert_eq!(delivery.longest_gap.as_secs(), 15);
        assert!((14_000..=15_000).contains(&delivery.latencies.percentile_ms(99)));
    }

    #[test]
    fn an_outage_that_never_ends_counts_too() {
        let delivery = deliver(30, 10_000..u64::MAX);
        assert!(delivery.latencies.availability_percent() < 70.0);
        assert_eq!(delivery.longest_gap.as_secs(), 20);
        assert_eq!(delivery.oldest.unwrap().1, delivery.longest_gap);
    }
}
