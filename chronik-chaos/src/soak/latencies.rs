//! How long records waited for their acknowledgement: a small histogram, from which quantiles and availability follow.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The cluster was available to a record if it acknowledged it within this time.
const AVAILABLE_MS: u64 = 1_000;

/// Numbers of records by milliseconds, rounded up to two significant digits.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Latencies(BTreeMap<u64, u64>);

impl Latencies {
    pub(crate) fn add(&mut self, waited: Duration, records: u64) {
        let ms = waited.as_micros().div_ceil(1_000) as u64;
        let step = 10u64.pow(ms.max(10).ilog10() - 1);
        *self.0.entry(ms.next_multiple_of(step)).or_default() += records;
    }

    /// Adds records that still wait, if it is already too late for them.
    pub(crate) fn add_overdue(&mut self, waited: Duration, records: u64) {
        if waited > Duration::from_millis(AVAILABLE_MS) {
            self.add(waited, records);
        }
    }

    pub(crate) fn merge(&mut self, other: &Latencies) {
        for (ms, records) in &other.0 {
            *self.0.entry(*ms).or_default() += records;
        }
    }

    /// 0 without records.
    pub(crate) fn percentile_ms(&self, percent: u64) -> u64 {
        let rank = (self.0.values().sum::<u64>() * percent).div_ceil(100);
        let mut below = 0;
        let bucket = self.0.iter().find(|(_, records)| {
            below += **records;
            below >= rank
        });
        bucket.map_or(0, |(ms, _)| *ms)
    }

    /// The percentage of records that were acknowledged in time; 0 without records.
    pub(crate) fn availability_percent(&self) -> f64 {
        let timely: u64 = self
            .0
            .range(..=AVAILABLE_MS)
            .map(|(_, records)| records)
            .sum();
        100.0 * timely as f64 / self.0.values().sum::<u64>().max(1) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_and_availability_count_records() {
        let mut latencies = Latencies::default();
        for (ms, records) in [(7, 980), (1_000, 10), (1_001, 9), (43_210, 1)] {
            latencies.add(Duration::from_millis(ms), records);
        }
        latencies.merge(&latencies.clone());
        let percentiles = [50, 99, 100].map(|percent| latencies.percentile_ms(percent));
        assert_eq!(percentiles, [7, 1_000, 44_000]);
        assert_eq!(latencies.availability_percent(), 99.0);
    }
}
