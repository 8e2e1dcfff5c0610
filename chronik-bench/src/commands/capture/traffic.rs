//! Turns end offsets into a rate over time, and decides which of the new records to sample.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use crate::topic::Offsets;

/// The sample stays this close to the end of a log, where the broker is likely to have the records in memory.
const LAG_MAX: i64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct Traffic {
    partitions: BTreeMap<(String, i32), Partition>,
    steps: Vec<Step>,
    measured_at: Option<Duration>,
}

/// The time between two measurements, and the growth of all logs in it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Step {
    pub(super) seconds: f64,
    pub(super) offsets: f64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TopicTraffic {
    pub(super) partitions: usize,
    pub(super) offsets: f64,
}

#[derive(Debug)]
struct Partition {
    /// It ends at the latest end offset.
    unread: Range<i64>,
    growth: u64,
    sampled: u64,
    /// The number of steps that had passed when the end offset was last known.
    measured_steps: usize,
}

impl Traffic {
    /// The first end offset of a partition is only its starting point.
    pub(super) fn add_end_offsets(&mut self, elapsed: Duration, ends: Offsets) {
        if let Some(previous) = self.measured_at.replace(elapsed) {
            let seconds = (elapsed - previous).as_secs_f64().max(0.001);
            self.steps.push(Step {
                seconds,
                offsets: 0.0,
            });
        }

        for (key, end) in ends {
            let partition = self.partitions.entry(key).or_insert(Partition {
                unread: end..end,
                growth: 0,
                sampled: 0,
                measured_steps: self.steps.len(),
            });

            // The end offset falls when a topic is deleted and created again.
            let growth = (end - partition.unread.end).max(0).unsigned_abs();
            partition.growth = partition.growth.saturating_add(growth);
            partition.unread = partition.unread.start.clamp(end - LAG_MAX, end)..end;

            // If the leader did not respond for a while, all that growth in one step would look like a burst.
            let steps = &mut self.steps[partition.measured_steps..];
            let seconds: f64 = steps.iter().map(|step| step.seconds).sum();
            for step in steps {
                step.offsets += growth as f64 * step.seconds / seconds;
            }
            partition.measured_steps = self.steps.len();
        }
    }

    /// Returns the unread offsets of the partition with the smallest sampled share, so that the sample follows the traffic.
    pub(super) fn choose_sample(&self) -> Option<((String, i32), Range<i64>)> {
        let share =
            |partition: &Partition| (partition.sampled as f64 + 1.0) / partition.growth as f64;
        let (key, partition) = self
            .partitions
            .iter()
            .filter(|(_, partition)| !partition.unread.is_empty())
            .min_by(|(_, left), (_, right)| share(left).total_cmp(&share(right)))?;
        Some((key.clone(), partition.unread.clone()))
    }

    pub(super) fn mark_sampled(&mut self, key: &(String, i32), next: i64) {
        if let Some(partition) = self.partitions.get_mut(key) {
            partition.sampled += next.abs_diff(partition.unread.start);
            partition.unread.start = next;
        }
    }

    /// Leaves a partition alone until it grows again.
    pub(super) fn skip_unread(&mut self, key: &(String, i32)) {
        if let Some(partition) = self.partitions.get_mut(key) {
            partition.unread.start = partition.unread.end;
        }
    }

    pub(super) fn partition_count(&self) -> usize {
        self.partitions.len()
    }

    pub(super) fn total_growth(&self) -> u64 {
        self.partitions
            .values()
            .map(|partition| partition.growth)
            .fold(0, u64::saturating_add)
    }

    /// Returns the topics that have grown.
    pub(super) fn active_topics(&self) -> BTreeMap<String, TopicTraffic> {
        let mut topics: BTreeMap<String, TopicTraffic> = BTreeMap::new();
        for ((name, _), partition) in &self.partitions {
            let topic = topics.entry(name.clone()).or_default();
            topic.partitions += 1;
            topic.offsets += partition.growth as f64;
        }
        topics.retain(|_, topic| topic.offsets > 0.0);
        topics
    }

    /// Merges neighbouring steps until there are at most `limit`.
    pub(super) fn merge_steps(&self, limit: usize) -> Vec<Step> {
        self.steps
            .chunks(self.steps.len().div_ceil(limit).max(1))
            .map(|steps| Step {
                seconds: steps.iter().map(|step| step.seconds).sum(),
                offsets: steps.iter().map(|step| step.offsets).sum(),
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(partition: i32) -> (String, i32) {
        ("orders".to_owned(), partition)
    }

    #[test]
    fn an_outage_or_a_recreated_topic_is_no_burst() {
        let mut traffic = Traffic::default();
        let ends = [Some(500), Some(600), None, Some(1_000), Some(5), Some(55)];
        for (second, end) in (0..).zip(ends) {
            traffic.add_end_offsets(
                Duration::from_secs(second),
                Offsets::from_iter(end.map(|end| (key(0), end))),
            );
        }

        let offsets: Vec<f64> = traffic
            .merge_steps(10)
            .iter()
            .map(|step| step.offsets)
            .collect();
        assert_eq!(offsets, [100.0, 200.0, 200.0, 0.0, 50.0]);
        assert_eq!(
            traffic.merge_steps(2)[0],
            Step {
                seconds: 3.0,
                offsets: 500.0
            }
        );
        assert_eq!(traffic.choose_sample(), Some((key(0), 5..55)));
    }

    #[test]
    fn the_sample_follows_the_traffic_near_the_end_of_the_log() {
        let mut traffic = Traffic::default();
        traffic.add_end_offsets(Duration::ZERO, Offsets::from([(key(0), 0), (key(1), 0)]));
        traffic.add_end_offsets(
            Duration::from_secs(1),
            Offsets::from([(key(0), 90_000), (key(1), 10_000)]),
        );
        assert_eq!(traffic.choose_sample(), Some((key(0), 80_000..90_000)));

        for _ in 0..100 {
            let (key, offsets) = traffic.choose_sample().unwrap();
            traffic.mark_sampled(&key, offsets.start + 50);
        }
        assert_eq!(traffic.partitions[&key(1)].sampled, 500);
    }
}
