//! What successive states of the model have shown. It is pure, so a recording can feed it as well as the poller.

use std::collections::VecDeque;

use chronik_admin::v1::ClusterEvent;

use super::Cluster;
use super::events::Baseline;

#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    baseline: Baseline,
    events: VecDeque<ClusterEvent>,
}

const MAX_EVENTS: usize = 1_000;

impl History {
    /// Returns what has changed since the last state. With the admin API that is nothing, because Chronik reports its
    /// own events.
    pub(crate) fn record(&mut self, cluster: &Cluster) -> Vec<ClusterEvent> {
        if cluster.admin.is_some() {
            self.baseline = Baseline::default();
            return Vec::new();
        }
        self.compare(cluster)
    }

    /// Returns what has changed since the last state, whatever its source.
    pub(crate) fn compare(&mut self, cluster: &Cluster) -> Vec<ClusterEvent> {
        let events = self.baseline.advance(cluster);
        for event in &events {
            if self.events.len() == MAX_EVENTS {
                self.events.pop_front();
            }
            self.events.push_back(event.clone());
        }
        events
    }

    /// The most recent events, oldest first.
    pub(crate) fn events(&self) -> impl Iterator<Item = &ClusterEvent> {
        self.events.iter()
    }
}
