//! Recent samples of each topic and consumer group: how fast they move, and whether lag is growing.

use std::collections::{BTreeMap, VecDeque};

use chronik_admin::v1::{GroupLags, TopicList, TopicUsage};

use super::series::push_bounded;

#[derive(Clone, Debug, Default)]
pub(crate) struct Trends {
    /// By topic ID, so that a topic that is created again starts over.
    topics: BTreeMap<String, TopicTrend>,
    /// When the topics were last sampled, and the nodes that were missing from their counters.
    sampled: (u64, Vec<u64>),
    groups: BTreeMap<String, GroupTrend>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct TopicTrend {
    counters: Option<TopicUsage>,
    /// Per second, smoothed so that rows sorted by them stay in place. None unless the last two polls are comparable.
    pub(crate) rates: Option<Rates>,
    pub(crate) bytes_in: VecDeque<f64>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rates {
    pub(crate) bytes_in: f64,
    pub(crate) bytes_out: f64,
    pub(crate) records_in: f64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct GroupTrend {
    /// Timestamp, sum of the committed offsets, and lag.
    samples: VecDeque<(u64, u64, u64)>,
}

/// Samples kept for a sparkline.
const SAMPLES: usize = 40;
const SMOOTHING_SECONDS: f64 = 3.0;
/// Several commit intervals of a typical consumer.
const WINDOW_MS: u64 = 30_000;
/// Time with lag and without a commit after which a group counts as stalled.
const STALLED_AFTER_MS: u64 = 15_000;

impl Trends {
    pub(crate) fn record_topics(&mut self, at_ms: u64, list: &TopicList) {
        let seconds = at_ms.saturating_sub(self.sampled.0).max(1) as f64 / 1000.0;
        // The counters are sums over the nodes that responded.
        let is_comparable = self.sampled.1 == list.unreachable_nodes;
        self.sampled = (at_ms, list.unreachable_nodes.clone());

        let mut before = std::mem::take(&mut self.topics);
        for topic in &list.topics {
            let known = before.remove_entry(&topic.topic_id);
            let (id, mut trend) =
                known.unwrap_or_else(|| (topic.topic_id.clone(), TopicTrend::default()));
            trend.counters.take_if(|_| !is_comparable);
            trend.record(topic.usage, seconds);
            self.topics.insert(id, trend);
        }
    }

    pub(crate) fn record_groups(&mut self, at_ms: u64, lags: &GroupLags) {
        let mut before = std::mem::take(&mut self.groups);
        for group in &lags.groups {
            let mut trend = before.remove(&group.group).unwrap_or_default();
            // A partial lag would look like progress.
            if group.unknown == 0 {
                push_bounded(
                    &mut trend.samples,
                    (at_ms, group.committed, group.lag),
                    SAMPLES,
                );
            }
            self.groups.insert(group.group.clone(), trend);
        }
    }

    pub(crate) fn topic(&self, topic_id: &str) -> Option<&TopicTrend> {
        self.topics.get(topic_id)
    }

    pub(crate) fn group(&self, group: &str) -> Option<&GroupTrend> {
        self.groups.get(group)
    }
}

impl TopicTrend {
    fn record(&mut self, counters: Option<TopicUsage>, seconds: f64) {
        let before = std::mem::replace(&mut self.counters, counters);
        let measured = before.and_then(|before| {
            let now = counters?;
            // A counter decreases when a node restarts.
            let rate = |before, now: u64| Some(now.checked_sub(before)? as f64 / seconds);
            Some(Rates {
                bytes_in: rate(before.bytes_in, now.bytes_in)?,
                bytes_out: rate(before.bytes_out, now.bytes_out)?,
                records_in: rate(before.records_in, now.records_in)?,
            })
        });
        let sample = measured.map_or(f64::NAN, |rates| rates.bytes_in);
        push_bounded(&mut self.bytes_in, sample, SAMPLES);

        let before = self.rates.take();
        let Some(new) = measured else { return };
        let old = before.unwrap_or(new);
        let weight = (seconds / SMOOTHING_SECONDS).min(1.0);
        let mix = |old: f64, new: f64| old + (new - old) * weight;

        self.rates = Some(Rates {
            bytes_in: mix(old.bytes_in, new.bytes_in),
            bytes_out: mix(old.bytes_out, new.bytes_out),
            records_in: mix(old.records_in, new.records_in),
        });
    }
}

impl GroupTrend {
    pub(crate) fn lags(&self) -> impl Iterator<Item = f64> {
        self.samples.iter().map(|(_, _, lag)| *lag as f64)
    }

    /// Returns the records consumed per second and the growth of the lag per second.
    pub(crate) fn rates(&self) -> Option<(f64, f64)> {
        let &(at_ms, committed, lag) = self.samples.back()?;
        let earlier = self.samples.iter().take(self.samples.len() - 1);
        let first = earlier.clone().find(|first| first.0 + WINDOW_MS >= at_ms);
        let first = first.or_else(|| earlier.clone().next_back())?;
        let seconds = at_ms.saturating_sub(first.0).max(1) as f64 / 1000.0;
        let consumed = committed.saturating_sub(first.1) as f64;
        Some((consumed / seconds, (lag as f64 - first.2 as f64) / seconds))
    }

    /// Whether the group has had lag and committed nothing for a while.
    pub(crate) fn is_stalled(&self) -> bool {
        let Some(&(at_ms, committed, _)) = self.samples.back() else {
            return false;
        };
        let newest = self.samples.iter().rev();
        let mut idle = newest.take_while(|sample| sample.1 == committed && sample.2 > 0);
        idle.any(|sample| sample.0 + STALLED_AFTER_MS <= at_ms)
    }
}

#[cfg(test)]
mod tests {
    use chronik_admin::v1::TopicSummary;

    use super::*;

    #[test]
    fn lag_grows_until_the_group_stalls() {
        let mut trend = GroupTrend::default();
        trend.samples.push_back((1_000, 100, 50));
        assert_eq!(trend.rates(), None);
        trend.samples.push_back((11_000, 200, 150));
        assert_eq!(trend.rates(), Some((10.0, 10.0)));
        assert!(!trend.is_stalled());
        trend.samples.push_back((26_000, 200, 300));
        assert!(trend.is_stalled());
    }

    #[test]
    fn an_idle_group_is_not_stalled_by_its_first_new_record() {
        let samples = [(0, 100, 0), (20_000, 100, 0), (22_000, 100, 1)].into();
        assert!(!GroupTrend { samples }.is_stalled());
    }

    #[test]
    fn a_node_that_returns_is_not_a_burst_of_traffic() {
        let mut trends = Trends::default();
        for (second, bytes_in, missing) in [(1, 0, vec![3]), (2, 10, vec![3]), (3, 9_000, vec![])] {
            let usage = TopicUsage {
                bytes_in,
                ..TopicUsage::default()
            };
            let topic = TopicSummary {
                usage: Some(usage),
                ..TopicSummary::default()
            };
            let list = TopicList {
                topics: vec![topic],
                unreachable_nodes: missing,
            };
            trends.record_topics(second * 1000, &list);
        }

        let samples = &trends.topic("").unwrap().bytes_in;
        assert!(samples[1] == 10.0 && samples[2].is_nan());
    }
}
