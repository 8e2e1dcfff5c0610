//! Samples the node that is never restarted, and applies the leak detector to each of its resources.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use chronik_check::leak::{self, Growth};
use chronik_check::trend::median;
use chronik_local::Sample;
use serde::{Deserialize, Serialize};

/// With fewer minutes after the warm-up, an hour's growth cannot be told from noise.
pub(super) const MINUTES_MIN: usize = 30;

/// Restarts and backups repeat within this many minutes, and make neighboring minutes alike. Fitted to single minutes,
/// a slope would follow their sawtooth, and its confidence interval would be too narrow.
const CYCLE_MINUTES: usize = 5;

pub(super) const MEMORY: &str = "memory";
const RESOURCES: [&str; 4] = [MEMORY, "open_files", "threads", "disk"];

/// The resources that one node uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Usage {
    pub(crate) memory_bytes: f64,
    open_files: f64,
    threads: f64,
    pub(crate) disk_bytes: f64,
}

/// One line of `minutes.jsonl`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Minute {
    pub(crate) elapsed_s: u64,
    pub(crate) acked_records: u64,
    pub(crate) usage: Usage,
    #[serde(default)]
    pub(crate) bucket_bytes: u64,
    /// The state that all nodes together report in their metrics.
    #[serde(default)]
    pub(crate) gauges: BTreeMap<String, f64>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct ResourceGrowth {
    pub(super) resource: String,
    pub(super) growth: Growth,
    pub(super) scope: Scope,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Scope {
    SteadyNode,
    Bucket,
    /// A count of short-lived things varies by much more than the limit, so one of a dozen gauges would often seem to
    /// grow by chance. A gauge that leaks also leaves its range: its last third is entirely above its first third.
    Gauge {
        has_left_range: bool,
    },
}

impl Usage {
    /// `None` if the process has exited.
    pub(crate) fn measure(pid: u32, data_dir: &Path) -> Option<Usage> {
        let sample = Sample::of(pid).ok()?;
        Some(Usage {
            memory_bytes: sample.resident_bytes as f64,
            open_files: sample.open_files as f64,
            threads: sample.threads as f64,
            disk_bytes: allocated_bytes(data_dir) as f64,
        })
    }

    pub(crate) fn median(samples: &[Usage]) -> Usage {
        let [memory_bytes, open_files, threads, disk_bytes] = std::array::from_fn(|index| {
            median(&Vec::from_iter(
                samples.iter().map(|usage| usage.values()[index]),
            ))
        });
        Usage {
            memory_bytes,
            open_files,
            threads,
            disk_bytes,
        }
    }

    /// In the order of [`RESOURCES`].
    fn values(&self) -> [f64; 4] {
        [
            self.memory_bytes,
            self.open_files,
            self.threads,
            self.disk_bytes,
        ]
    }
}

/// Files come and go meanwhile, so errors are ignored.
pub(crate) fn allocated_bytes(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(found) if found.is_dir() => allocated_bytes(&entry.path()),
        found => found.map_or(0, |file| file.blocks() * 512),
    });
    sizes.sum()
}

/// The growth of each resource after the warm-up; empty if the run was too short.
pub(super) fn measure_growth(minutes: &[Minute], warm_up: Duration) -> Vec<ResourceGrowth> {
    let warm = &minutes[minutes.partition_point(|minute| minute.elapsed_s <= warm_up.as_secs())..];
    if warm.len() < MINUTES_MIN {
        return Vec::new();
    }

    let mut found = Vec::new();
    for (index, resource) in RESOURCES.into_iter().enumerate() {
        let samples = collect_samples(warm, |minute| Some(minute.usage.values()[index]));
        found.extend(fit_cycles(resource, Scope::SteadyNode, &samples));
    }

    let samples = collect_samples(warm, |minute| Some(minute.bucket_bytes as f64));
    found.extend(fit_cycles("bucket", Scope::Bucket, &samples));

    let gauges: BTreeSet<&String> = warm
        .iter()
        .flat_map(|minute| minute.gauges.keys())
        .collect();
    for gauge in gauges {
        let samples = collect_samples(warm, |minute| minute.gauges.get(gauge).copied());
        let scope = Scope::Gauge {
            has_left_range: has_left_range(&samples),
        };
        found.extend(fit_cycles(gauge, scope, &samples));
    }
    found
}

fn collect_samples(
    minutes: &[Minute],
    value_of: impl Fn(&Minute) -> Option<f64>,
) -> Vec<leak::Sample> {
    minutes
        .iter()
        .filter_map(|minute| {
            Some(leak::Sample {
                at_s: minute.elapsed_s as f64,
                value: value_of(minute)?,
            })
        })
        .collect()
}

/// Fits a slope to the median of each cycle; `None` for a resource that was not measured or never used.
fn fit_cycles(resource: &str, scope: Scope, samples: &[leak::Sample]) -> Option<ResourceGrowth> {
    if samples.iter().all(|sample| sample.value == 0.0) {
        return None;
    }

    // `Growth` takes the median of the samples that have the same time.
    let cycles = samples.rchunks_exact(CYCLE_MINUTES).flat_map(|cycle| {
        cycle.iter().map(|sample| leak::Sample {
            at_s: cycle[0].at_s,
            value: sample.value,
        })
    });
    Some(ResourceGrowth {
        resource: resource.to_owned(),
        growth: Growth::fit(cycles)?,
        scope,
    })
}

fn has_left_range(samples: &[leak::Sample]) -> bool {
    let third = samples.len() / 3;
    let early_max = samples[..third]
        .iter()
        .map(|sample| sample.value)
        .fold(0.0, f64::max);
    samples
        .iter()
        .rev()
        .take(third)
        .all(|sample| sample.value > early_max)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::seed::Rng;

    const WARM_UP: Duration = Duration::from_secs(20 * 60);

    /// A node whose caches fill during the warm-up, whose disk usage is a sawtooth, and whose memory is noisy and leaks.
    pub(crate) fn minutes(count: u64, leak_percent: f64) -> Vec<Minute> {
        let mut rng = Rng::new(1, "noise");
        let minute = |minute: u64| {
            let filled = (minute as f64 / 20.0).min(1.0);
            let leaked = leak_percent / 100.0 * minute.saturating_sub(20) as f64 / 60.0;
            let spike = if minute == 55 { 10.0 } else { 0.0 };
            Minute {
                elapsed_s: minute * 60,
                acked_records: 0,
                bucket_bytes: 0,
                gauges: BTreeMap::new(),
                usage: Usage {
                    memory_bytes: 3e8 * (filled + leaked + spike + 0.01 * rng.fraction()),
                    open_files: 40.0 + rng.below(3) as f64,
                    threads: 12.0,
                    disk_bytes: 1e9 * filled + 1e8 * (minute % 3) as f64,
                },
            }
        };
        (1..=count).map(minute).collect()
    }

    #[test]
    fn warm_up_noise_and_spikes_are_no_growth() {
        let growth = measure_growth(&minutes(60, 0.0), WARM_UP);
        assert_eq!(growth.len(), 4);
        assert!(
            growth
                .iter()
                .all(|found| found.growth.percent_per_hour().abs() < 1.0),
            "{growth:?}"
        );
    }

    #[test]
    fn a_leak_has_the_same_slope_after_an_hour_and_after_a_week() {
        for count in [60, 7 * 24 * 60] {
            let memory = measure_growth(&minutes(count, 8.0), WARM_UP)[0].growth;
            assert!(
                (memory.percent_per_hour() - 8.0).abs() < 1.0
                    && memory.exceeds_percent_per_hour(5.0),
                "{memory:?}"
            );
        }
    }

    #[test]
    fn a_short_run_is_not_judged() {
        assert_eq!(measure_growth(&minutes(49, 500.0), WARM_UP), []);
    }
}
