//! The table `[soak]` of a scenario: load, restarts and limits of a run that may last for days.

use std::ops::Range;
use std::time::Duration;

use chronik_check::header::HEADER_LEN;
use serde::{Deserialize, Serialize};

use crate::span::Span;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Soak {
    /// Each has one partition.
    pub(crate) topics: u32,
    /// Across all topics, in a phase of 100 percent.
    pub(crate) records_per_second: u32,
    /// Mean size of a record's value.
    pub(crate) record_bytes: u32,
    /// Repeated for the whole run.
    pub(crate) phases: Vec<Phase>,
    pub(crate) retention: Span,
    pub(crate) restart_every: Span,
    /// Limit of each node's reads, and of its writes; if unset, the nodes use plain directories and need no root.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) disk_bytes_per_second: Option<u64>,
    /// Maximum size of a node's data directory.
    pub(crate) disk_max_mib: u32,
    /// Maximum p99 of the time from when a record is due until it is acknowledged.
    pub(crate) p99_max: Span,
    /// Time after which caches must be full and retention must have begun; growth is measured from then on.
    pub(crate) warm_up: Span,
    /// Maximum growth of each measured resource, per hour.
    pub(crate) growth_max_percent: f64,
    /// Only for a cluster that the tool starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) aging: Option<AgingSpec>,
}

/// The table `[soak.aging]`: the clients and topics that come and go, and the caches that must fill in the warm-up.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AgingSpec {
    /// Time between two rounds of each workload.
    pub(crate) round: Span,
    /// How many groups, how many producers and how many transactional ids each round adds.
    clients_per_round: u32,
    pub(crate) tail_cache_mib: u32,
    pub(crate) read_cache_mib: u32,
    pub(crate) remote_cache_mib: u32,
}

impl AgingSpec {
    /// Numbers the clients of a round, so that no name is used twice.
    pub(crate) fn client_numbers(&self, round: u64) -> Range<u64> {
        let count = u64::from(self.clients_per_round);
        round * count..(round + 1) * count
    }

    pub(crate) fn cache_settings(&self) -> [(String, String); 3] {
        [
            ("cache.tail_bytes", self.tail_cache_mib),
            ("cache.read_bytes", self.read_cache_mib),
            ("object_store.cache_size", self.remote_cache_mib),
        ]
        .map(|(key, mib)| (key.to_owned(), format!("{mib}MiB")))
    }

    fn validate(&self, retention: Duration) -> Result<(), String> {
        let problem = if !(1..=1_000).contains(&self.clients_per_round) {
            "clients_per_round must be between 1 and 1000"
        } else if retention < Duration::from_secs(60) {
            "the soak's retention must be at least 1m, so that each round can read its records"
        } else if !(Duration::from_millis(100)..=retention / 10).contains(&self.round.0) {
            "round must be between 100ms and a tenth of the soak's retention"
        } else {
            return Ok(());
        };
        Err(format!("soak.aging: {problem}"))
    }
}

/// A time with a constant rate.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Phase {
    #[serde(rename = "for")]
    lasts: Span,
    /// Of `records_per_second`.
    percent: u16,
}

impl Soak {
    /// The node that is never restarted, so that its leaks add up.
    pub(crate) const STEADY_NODE: u32 = 1;

    /// The built-in soak is sized for a cluster of its own. A deployed one has other users, and its disks are not ours.
    pub(crate) fn reduce_for_deployed_cluster(&mut self) {
        self.topics = 10;
        self.records_per_second = 1_000;
        self.disk_bytes_per_second = None;
        self.aging = None;
    }

    pub(super) fn validate(&self) -> Result<(), String> {
        let is_short = |span: Span| span.0 < Duration::from_secs(1);
        let problem = if !(1..=10_000).contains(&self.topics) {
            "topics must be between 1 and 10000"
        } else if !(HEADER_LEN..=10_000).contains(&(self.record_bytes as usize)) {
            "record_bytes must be between 48 and 10000"
        } else if self.phases.iter().any(|phase| is_short(phase.lasts))
            || is_short(self.retention)
            || is_short(self.restart_every)
        {
            "retention, restart_every and each phase must be at least 1s"
        } else if self.records_per_second == 0 || self.phases.iter().all(|phase| phase.percent == 0)
        {
            "records_per_second and the percent of at least one phase must not be 0"
        } else if self.disk_bytes_per_second == Some(0) {
            "disk_bytes_per_second must not be 0; omit it for no limit"
        } else if self.growth_max_percent.is_nan() {
            "growth_max_percent must be a number"
        } else if let Some(aging) = &self.aging {
            return aging.validate(self.retention.0);
        } else {
            return Ok(());
        };
        Err(format!("soak: {problem}"))
    }

    pub(crate) fn disk_max_bytes(&self) -> u64 {
        u64::from(self.disk_max_mib) << 20
    }

    /// The size of each node's own disk, if it needs one: a node exceeds its limit before the disk is full.
    pub(crate) fn disk_bytes(&self) -> Option<u64> {
        let bytes = self.disk_max_bytes() + (1 << 30);
        self.disk_bytes_per_second.map(|_| bytes)
    }

    /// The number of records that are due for each topic from the start until this time.
    pub(crate) fn records_due(&self, elapsed: Duration) -> u64 {
        let cycle_ms: u128 = self
            .phases
            .iter()
            .map(|phase| phase.lasts.0.as_millis())
            .sum();
        let cycles = elapsed.as_millis() / cycle_ms;
        let mut rest_ms = elapsed.as_millis() % cycle_ms;
        let mut percent_ms = 0;
        for phase in &self.phases {
            let lasts_ms = phase.lasts.0.as_millis();
            percent_ms += (cycles * lasts_ms + rest_ms.min(lasts_ms)) * u128::from(phase.percent);
            rest_ms = rest_ms.saturating_sub(lasts_ms);
        }

        let records = percent_ms * u128::from(self.records_per_second) / 100_000;
        (records / u128::from(self.topics)) as u64
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::scenario::Scenario;

    fn built_in() -> Soak {
        Scenario::find("soak").unwrap().soak.unwrap()
    }

    #[test]
    fn the_built_in_soak_has_bursts_quiet_phases_and_its_mean_rate() {
        let due = |seconds| built_in().records_due(Duration::from_secs(seconds));
        assert_eq!([40, 50, 70, 71].map(due), [400, 700, 700, 710]);
        assert_eq!(due(7 * 86_400) * 1_000, 7 * 86_400 * 10_000);
    }

    proptest! {
        #[test]
        fn a_valid_table_never_takes_records_back(
            topics in 0u32..3,
            phases in prop::collection::vec((0u64..3_000, 0u16..300), 0..4),
            ms in 0u64..100_000,
        ) {
            let phases = phases.into_iter().map(|(ms, percent)| Phase { lasts: Span::from_ms(ms), percent });
            let soak = Soak { topics, phases: phases.collect(), ..built_in() };
            if soak.validate().is_ok() {
                let due = |ms| soak.records_due(Duration::from_millis(ms));
                prop_assert!(due(ms) <= due(ms + 700));
            }
        }
    }
}
