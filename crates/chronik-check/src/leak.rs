//! Detects a leak in the samples of one resource of one process, such as its memory or its open files.
//!
//! The samples are reduced to one median per minute, which removes short spikes, and a robust slope is fitted to the
//! medians. The caller leaves out the warm-up, in which caches fill, and chooses the limit.

use crate::trend::{Slope, median, slope};
use std::collections::BTreeMap;

const SECONDS_PER_MINUTE: f64 = 60.0;
/// Relative growth refers to the first minutes. Relative to the mean of a long run, any leak would look small.
const BASELINE_MINUTES: usize = 10;

/// How much of a resource was in use at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    /// Seconds since the start of the run.
    pub at_s: f64,
    pub value: f64,
}

/// How fast the use of a resource grows.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Growth {
    pub per_minute: Slope,
    /// The median use in the first minutes, and at least 1.
    baseline: f64,
}

impl Growth {
    /// Returns `None` if the samples cover fewer than four minutes.
    pub fn fit(samples: impl IntoIterator<Item = Sample>) -> Option<Growth> {
        let mut by_minute: BTreeMap<u64, Vec<f64>> = BTreeMap::new();
        for sample in samples {
            let minute = (sample.at_s / SECONDS_PER_MINUTE) as u64;
            by_minute.entry(minute).or_default().push(sample.value);
        }

        let medians: Vec<(f64, f64)> = by_minute
            .iter()
            .map(|(minute, values)| (*minute as f64, median(values)))
            .collect();
        let first_medians: Vec<f64> = medians
            .iter()
            .take(BASELINE_MINUTES)
            .map(|(_, value)| *value)
            .collect();

        Some(Growth {
            per_minute: slope(&medians)?,
            baseline: median(&first_medians).max(1.0),
        })
    }

    /// Whether the resource leaks faster than this amount per minute. Noise is not a leak, so the whole 95 % confidence
    /// interval of the slope must be above the limit.
    pub fn exceeds(&self, limit_per_minute: f64) -> bool {
        self.per_minute.low > limit_per_minute
    }

    /// Like [`Self::exceeds`], for a limit that is relative to the use in the first minutes.
    pub fn exceeds_percent_per_hour(&self, limit: f64) -> bool {
        self.to_percent_per_hour(self.per_minute.low) > limit
    }

    /// Returns the growth relative to the use in the first minutes.
    pub fn percent_per_hour(&self) -> f64 {
        self.to_percent_per_hour(self.per_minute.value)
    }

    fn to_percent_per_hour(self, per_minute: f64) -> f64 {
        100.0 * 60.0 * per_minute / self.baseline
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One sample a second of a process that starts at 600, with a tall spike in every tenth second.
    fn samples(minutes: u32, growth_per_minute: f64) -> impl Iterator<Item = Sample> {
        (0..minutes * 60).map(move |second| {
            let spike = if second % 10 == 0 { 1e6 } else { 0.0 };
            Sample {
                at_s: f64::from(second),
                value: 600.0 + growth_per_minute * f64::from(second / 60) + spike,
            }
        })
    }

    #[test]
    fn a_leak_exceeds_only_lower_limits() {
        let growth = Growth::fit(samples(30, 1.0)).unwrap();

        assert!(growth.exceeds(0.9) && !growth.exceeds(1.1));
        assert!((growth.percent_per_hour() - 10.0).abs() < 0.1, "{growth:?}");
        assert!(growth.exceeds_percent_per_hour(9.0) && !growth.exceeds_percent_per_hour(11.0));
    }

    #[test]
    fn spikes_are_no_leak_and_three_minutes_are_too_few() {
        assert!(!Growth::fit(samples(30, 0.0)).unwrap().exceeds(0.0));
        assert_eq!(Growth::fit(samples(3, 1.0)), None);
    }
}
