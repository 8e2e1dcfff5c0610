//! Applies the leak detector to every sampled process, and estimates when a process would run out of memory.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_check::leak::{Growth, Sample};
use chronik_check::trend::Slope;
use serde::{Deserialize, Serialize};

use crate::sampling::HostRow;

/// The start of a run is skipped: caches filling up are not a leak.
const SKIPPED_SHARE: f64 = 0.1;
const SKIPPED_MIN: Duration = Duration::from_secs(5 * 60);
const LONG_RUN: Duration = Duration::from_secs(5 * 3_600);
const SKIPPED_MIN_LONG: Duration = Duration::from_secs(30 * 60);

const MEMORY: &str = "resident bytes";
const DISK: &str = "bytes on its disk";

/// Extracts one value from a sample.
type Reading = fn(&HostRow) -> Option<f64>;

/// How much growth is allowed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeakLimits {
    pub(crate) bytes_per_minute: f64,
    pub(crate) handles_per_minute: f64,
}

impl LeakLimits {
    pub(crate) const DEFAULT: Self = Self {
        bytes_per_minute: 1e6,
        handles_per_minute: 0.5,
    };
}

/// One resource of one process over time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub(crate) struct Leak {
    pub(crate) subject: String,
    pub(crate) resource: String,
    /// Per minute.
    pub(crate) slope: Slope,
    /// None for the disk: it grows because records are kept.
    pub(crate) limit_per_minute: Option<f64>,
    /// The lower bound of the slope is over the limit.
    pub(crate) is_over: bool,
    /// Hours until this machine's memory or the disk is full, at the current growth rate.
    pub(crate) hours_to_exhaustion: Option<f64>,
}

/// Slopes of everything that was sampled long enough.
pub(crate) fn find(rows: &[HostRow], total: Duration, limits: &LeakLimits) -> Vec<Leak> {
    let skipped_s = skipped(total).as_secs_f64();
    let mut by_subject: BTreeMap<&str, Vec<&HostRow>> = BTreeMap::new();
    for row in rows.iter().filter(|row| row.at_s >= skipped_s) {
        by_subject.entry(&row.subject).or_default().push(row);
    }

    let handles = Some(limits.handles_per_minute);
    let resources: [(&str, Reading, Option<f64>); 4] = [
        (
            MEMORY,
            |row| row.resident_bytes,
            Some(limits.bytes_per_minute),
        ),
        ("open files", |row| row.open_files, handles),
        ("threads", |row| row.threads, handles),
        (DISK, |row| row.disk_used_bytes, None),
    ];

    let mut leaks = Vec::new();
    for (subject, rows) in by_subject {
        for (resource, reading, limit) in &resources {
            let Some(growth) = fit_growth(&rows, *reading) else {
                continue;
            };

            let slope = growth.per_minute;
            leaks.push(Leak {
                subject: subject.to_owned(),
                resource: (*resource).to_owned(),
                slope,
                limit_per_minute: *limit,
                is_over: limit.is_some_and(|limit| growth.exceeds(limit)),
                hours_to_exhaustion: hours_left(resource, slope, &rows),
            });
        }
    }

    leaks
}

impl Leak {
    pub(crate) fn verdict(&self) -> &'static str {
        match self.limit_per_minute {
            _ if self.is_over => "LEAK",
            None if self.slope.low > 0.0 => "grows",
            _ => "steady",
        }
    }

    pub(crate) fn limit(&self) -> String {
        self.limit_per_minute
            .map_or("none".to_owned(), |limit| self.amount(limit))
    }

    /// Formats a value of this resource: megabytes, or a count.
    pub(crate) fn amount(&self, value: f64) -> String {
        if [MEMORY, DISK].contains(&self.resource.as_str()) {
            format!("{:.2} MB", value / 1e6)
        } else {
            format!("{value:.2}")
        }
    }

    pub(crate) fn describe(&self) -> String {
        let end = self
            .hours_to_exhaustion
            .map_or_else(String::new, |hours| format!(", full in {hours:.1} h"));
        format!(
            "{}: {} of {} grow by {} per minute [{}, {}], limit {}{end} ({} minutes)",
            self.verdict(),
            self.resource,
            self.subject,
            self.amount(self.slope.value),
            self.amount(self.slope.low),
            self.amount(self.slope.high),
            self.limit(),
            self.slope.points,
        )
    }
}

fn skipped(total: Duration) -> Duration {
    let share = total.mul_f64(SKIPPED_SHARE);
    if total > LONG_RUN {
        share.max(SKIPPED_MIN_LONG)
    } else {
        share.max(SKIPPED_MIN.min(total / 3))
    }
}

fn fit_growth(rows: &[&HostRow], reading: Reading) -> Option<Growth> {
    Growth::fit(rows.iter().filter_map(|row| {
        Some(Sample {
            at_s: row.at_s,
            value: reading(row)?,
        })
    }))
}

fn hours_left(resource: &str, slope: Slope, rows: &[&HostRow]) -> Option<f64> {
    let minutes = match resource {
        _ if slope.low <= 0.0 => return None,
        MEMORY => {
            let memory = crate::fingerprint::of_this_machine(false).memory_bytes as f64;
            (memory - rows.last()?.resident_bytes?) / slope.value
        }
        DISK => {
            // Brokers that share a disk fill it together.
            let free_growth = fit_growth(rows, |row| row.disk_free_bytes)?;
            let free_bytes = rows.iter().rev().find_map(|row| row.disk_free_bytes)?;
            free_bytes / slope.value.max(-free_growth.per_minute.value)
        }
        _ => return None,
    };
    Some(minutes.max(0.0) / 60.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Thirty minutes of a process that grows by the given megabytes per minute, with garbage collection as noise.
    fn rows(megabytes_per_minute: f64) -> Vec<HostRow> {
        let mut random = fastrand::Rng::with_seed(2);
        (0..1_800)
            .map(|second| {
                let noise = 40.0 * random.f64();
                let size = 300.0 + megabytes_per_minute * f64::from(second) / 60.0 + noise;
                HostRow {
                    at_s: f64::from(second),
                    subject: "pid:7".into(),
                    resident_bytes: Some(size * 1e6),
                    open_files: Some(60.0),
                    disk_used_bytes: Some(size * 1e6),
                    disk_free_bytes: Some(6e9),
                    ..HostRow::default()
                }
            })
            .collect()
    }

    const LIMITS: LeakLimits = LeakLimits::DEFAULT;

    #[test]
    fn five_megabytes_a_minute_are_found_in_half_an_hour() {
        let leaks = find(&rows(5.0), Duration::from_secs(1_800), &LIMITS);
        let memory = leaks.iter().find(|leak| leak.resource == MEMORY).unwrap();
        assert!(memory.is_over, "{}", memory.describe());
        assert!((memory.slope.value / 1e6 - 5.0).abs() < 0.3);
        assert!(memory.hours_to_exhaustion.is_some());
        // Retained records are not a leak, but the disk can still fill up.
        let disk = leaks.iter().find(|leak| leak.resource == DISK).unwrap();
        assert!(!disk.is_over && disk.verdict() == "grows");
        let hours = disk.hours_to_exhaustion.unwrap();
        assert!((18.0..22.0).contains(&hours), "{hours}");
    }

    #[test]
    fn a_steady_process_is_steady() {
        let leaks = find(&rows(0.0), Duration::from_secs(1_800), &LIMITS);
        assert!(leaks.iter().all(|leak| !leak.is_over), "{leaks:?}");
        assert_eq!(leaks.len(), 3);
    }
}
