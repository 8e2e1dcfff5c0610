//! What each part of a soak stores while it runs, and the verdict and figures of all parts together.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_check::Contract;
use serde::{Deserialize, Serialize};

use super::aging::{ACTIVITIES, CACHES, Observations};
use super::growth::{MEMORY, MINUTES_MIN, Minute, ResourceGrowth, Scope, measure_growth};
use super::latencies::Latencies;
use crate::scenario::Soak;
use crate::verdict::{Outcome, Violation, name_contract};

/// Files in the directory of a part.
pub(crate) const TALLY: &str = "tally.json";
pub(crate) const MINUTES: &str = "minutes.jsonl";

const MIB: f64 = 1_048_576.0;

/// The counters of one part, stored every few seconds and at each failure.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Tally {
    /// The cluster is a deployed one, whose logs and disks the tool does not look at.
    pub(crate) is_attached: bool,
    pub(crate) contract: Option<Contract>,
    /// The broker id of the node that is never restarted.
    pub(crate) steady_node: i32,
    /// Time under load.
    pub(crate) elapsed: Duration,
    pub(crate) acked_records: u64,
    pub(crate) read_records: u64,
    pub(crate) reread_records: u64,
    pub(crate) deleted_records: u64,
    pub(crate) unread_records: u64,
    pub(crate) latencies: Latencies,
    pub(crate) longest_gap: Duration,
    pub(crate) longest_recovery: Duration,
    pub(crate) restarts: u64,
    /// The highest values of any node.
    pub(crate) disk_peak_bytes: u64,
    pub(crate) memory_peak_bytes: u64,
    /// Of `chronik-chaos` itself.
    pub(crate) tool_memory_peak_bytes: u64,
    pub(crate) aging: Observations,
    pub(crate) failures: Vec<String>,
    /// Why this part proves nothing, although the cluster has not failed it.
    pub(crate) doubts: Vec<String>,
    /// Why the tool could not finish this part.
    pub(crate) error: Option<String>,
    /// A failure ended the soak early.
    pub(crate) is_aborted: bool,
    /// The load ran to its end, and all retained records were read again.
    pub(crate) is_complete: bool,
}

/// The time that a soak spent on one cluster: all of it, unless it was interrupted.
#[derive(Debug, Default)]
pub(crate) struct Part {
    pub(crate) tally: Tally,
    pub(crate) minutes: Vec<Minute>,
    pub(crate) violations: Vec<Violation>,
}

/// `result.json` of a soak.
#[derive(Debug, Serialize)]
pub(crate) struct SoakResult {
    pub(crate) outcome: Outcome,
    violations: Vec<Violation>,
    liveness_failures: Vec<String>,
    inconclusive_reasons: Vec<String>,
    notes: Vec<String>,
    pub(crate) figures: BTreeMap<String, f64>,
}

impl Part {
    pub(crate) fn ends_the_soak(&self) -> bool {
        self.tally.is_aborted || self.tally.error.is_some() || self.has_violation()
    }

    fn has_violation(&self) -> bool {
        self.violations
            .iter()
            .any(|violation| violation.severity == "error")
    }
}

impl SoakResult {
    pub(crate) fn judge(spec: &Soak, parts: &[Part]) -> SoakResult {
        let tallies = || parts.iter().map(|part| &part.tally);
        let mut latencies = Latencies::default();
        tallies().for_each(|tally| latencies.merge(&tally.latencies));
        let mut result = SoakResult {
            outcome: Outcome::Pass,
            violations: parts
                .iter()
                .flat_map(|part| part.violations.clone())
                .collect(),
            liveness_failures: tallies().flat_map(|tally| tally.failures.clone()).collect(),
            inconclusive_reasons: tallies().flat_map(|tally| tally.doubts.clone()).collect(),
            notes: Vec::new(),
            figures: figures(parts, &latencies),
        };

        if let Some(contract) = tallies().find_map(|tally| tally.contract) {
            result
                .notes
                .push(format!("checked against {}", name_contract(contract)));
        }
        if tallies().any(|tally| tally.is_attached) {
            result
                .notes
                .push("not checked: the nodes' logs, exit codes and disk usage".into());
            result.figures.remove("disk_peak_mib");
            if tallies().all(|tally| tally.memory_peak_bytes == 0) {
                result.notes.push(
                    "not checked: memory, open files and threads, which need an agent".into(),
                );
                result.figures.remove("memory_peak_mib");
            }
        }

        let p99_ms = latencies.percentile_ms(99);
        if Duration::from_millis(p99_ms) > spec.p99_max.0 {
            let failure = format!(
                "the produce p99 is {p99_ms} ms, at most {} are allowed",
                spec.p99_max
            );
            result.liveness_failures.push(failure);
        }

        if tallies().any(|tally| tally.elapsed > spec.warm_up.0 && tally.deleted_records == 0) {
            let failure = format!("retention deleted nothing within {}", spec.warm_up);
            result.liveness_failures.push(failure);
        }

        result.judge_growth(spec, parts);
        if spec.aging.is_some() {
            result.judge_activities(parts);
            result.judge_caches(spec, parts);
        }
        result.judge_coverage(parts);
        result.outcome = if parts.iter().any(Part::has_violation) {
            Outcome::Safety
        } else if !result.liveness_failures.is_empty() {
            Outcome::Liveness
        } else if !result.inconclusive_reasons.is_empty() {
            Outcome::Inconclusive
        } else {
            Outcome::Pass
        };
        result
    }

    /// Each part has its own processes and so its own slopes; the figures are the steepest.
    fn judge_growth(&mut self, spec: &Soak, parts: &[Part]) {
        let growth = parts
            .iter()
            .flat_map(|part| measure_growth(&part.minutes, spec.warm_up.0));
        let growth: Vec<ResourceGrowth> = growth.collect();
        if growth.is_empty() {
            self.notes.push(format!(
                "too short to judge growth, which takes a warm-up of {} and {MINUTES_MIN} minutes without interruption",
                spec.warm_up
            ));
        }

        for ResourceGrowth {
            resource,
            growth,
            scope,
        } in growth
        {
            let percent = growth.percent_per_hour();
            let name = format!("{resource}_growth_percent_per_hour");
            self.raise_figure(name, percent);
            if resource == MEMORY {
                for (bound, bytes_per_minute) in [
                    ("low", growth.per_minute.low),
                    ("high", growth.per_minute.high),
                ] {
                    self.raise_figure(
                        format!("memory_growth_mib_per_hour_{bound}"),
                        bytes_per_minute * 60.0 / MIB,
                    );
                }
            }

            let node = parts.last().map_or(0, |part| part.tally.steady_node);
            let owner = match scope {
                Scope::SteadyNode => format!("n{node}"),
                Scope::Bucket
                | Scope::Gauge {
                    has_left_range: true,
                } => "the cluster".to_owned(),
                Scope::Gauge {
                    has_left_range: false,
                } => continue,
            };

            let limit = spec.growth_max_percent;
            let text = format!("{resource} of {owner} grew by {percent:.1} % an hour");
            if growth.exceeds_percent_per_hour(limit) {
                self.liveness_failures
                    .push(format!("{text}, at most {limit} % are allowed"));
            } else if percent > limit {
                let text = format!("{text}, but is too noisy to prove more than {limit} %");
                // With full caches and no other users, memory has no excuse.
                if resource == MEMORY && spec.aging.is_some() {
                    self.inconclusive_reasons
                        .push(format!("{text}; run a longer soak"));
                } else {
                    self.notes.push(text);
                }
            }
        }
    }

    /// Keeps the highest value of all parts.
    fn raise_figure(&mut self, name: String, value: f64) {
        let highest = self.figures.entry(name).or_insert(f64::MIN);
        *highest = highest.max(rounded(value));
    }

    fn judge_activities(&mut self, parts: &[Part]) {
        let mut missing = Vec::new();
        for (activity, name) in ACTIVITIES {
            let count: u64 = parts
                .iter()
                .map(|part| part.tally.aging.count_of(*activity))
                .sum();
            self.figures.insert(format!("aging_{name}"), count as f64);
            if count == 0 {
                missing.push(*name);
            }
        }

        if !missing.is_empty() {
            self.inconclusive_reasons.push(format!(
                "never observed: {}; the soak may be too short for its settings",
                missing.join(", ")
            ));
        }
    }

    /// A cache that fills after the warm-up cannot be told from a leak.
    fn judge_caches(&mut self, spec: &Soak, parts: &[Part]) {
        for part in parts {
            for cache in CACHES {
                let full_at_s = part.tally.aging.caches_full_at_s.get(cache).copied();
                if let Some(seconds) = full_at_s {
                    self.raise_figure(format!("{cache}_full_after_seconds"), seconds as f64);
                }

                let is_late = full_at_s.is_none_or(|seconds| seconds > spec.warm_up.0.as_secs());
                if is_late && part.tally.elapsed > spec.warm_up.0 {
                    self.inconclusive_reasons.push(format!(
                        "the {cache} was not full after {}; lower {cache}_mib or raise warm_up",
                        spec.warm_up
                    ));
                }
            }
        }
    }

    fn judge_coverage(&mut self, parts: &[Part]) {
        let unread: u64 = parts.iter().map(|part| part.tally.unread_records).sum();
        if unread > 0 {
            let reason = format!("{unread} records expired before the consumer reached them");
            self.inconclusive_reasons.push(reason);
        }

        if parts.iter().all(|part| part.tally.acked_records == 0) {
            self.inconclusive_reasons
                .push("no record was acknowledged".into());
        }

        for (number, part) in (1..).zip(parts) {
            if let Some(error) = &part.tally.error {
                self.inconclusive_reasons
                    .push(format!("part {number} has no result: {error}"));
            } else if !part.tally.is_complete && !part.ends_the_soak() {
                let texts = if number == parts.len() {
                    &mut self.inconclusive_reasons
                } else {
                    &mut self.notes
                };
                texts.push(format!(
                    "part {number} was interrupted after {} s, without a final read; each part has fresh topics",
                    part.tally.elapsed.as_secs()
                ));
            }
        }
    }

    /// The result as text for a terminal.
    pub(crate) fn summary(&self, scenario: &str) -> String {
        let mut lines = vec![format!(
            "{:<13} {scenario}",
            self.outcome.name().to_uppercase()
        )];
        lines.extend(
            self.figures
                .iter()
                .map(|(name, value)| format!("  {name:<44} {value}")),
        );
        lines.extend(self.violations.iter().take(5).map(|found| {
            let partition = found.partition.as_deref().unwrap_or("-");
            format!(
                "  {} at {partition}: {} (lines {:?})",
                found.anomaly, found.detail, found.lines
            )
        }));

        for (label, texts) in [
            ("failed", &self.liveness_failures),
            ("inconclusive", &self.inconclusive_reasons),
            ("note", &self.notes),
        ] {
            lines.extend(texts.iter().map(|text| format!("  {label}: {text}")));
        }

        lines.join("\n")
    }
}

fn figures(parts: &[Part], latencies: &Latencies) -> BTreeMap<String, f64> {
    let sum = |of: fn(&Tally) -> u64| parts.iter().map(|part| of(&part.tally)).sum::<u64>() as f64;
    let max =
        |of: fn(&Tally) -> u64| parts.iter().map(|part| of(&part.tally)).max().unwrap_or(0) as f64;
    let seconds = sum(|tally| tally.elapsed.as_millis() as u64) / 1e3;
    let acked = sum(|tally| tally.acked_records);
    let figures = [
        ("duration_seconds", seconds.round()),
        ("records_acked", acked),
        ("records_checked", sum(|tally| tally.read_records)),
        ("records_reread", sum(|tally| tally.reread_records)),
        ("records_deleted", sum(|tally| tally.deleted_records)),
        ("records_per_second", (acked / seconds.max(1.0)).round()),
        ("availability_percent", latencies.availability_percent()),
        ("produce_p50_ms", latencies.percentile_ms(50) as f64),
        ("produce_p99_ms", latencies.percentile_ms(99) as f64),
        (
            "longest_gap_ms",
            max(|tally| tally.longest_gap.as_millis() as u64),
        ),
        (
            "longest_recovery_ms",
            max(|tally| tally.longest_recovery.as_millis() as u64),
        ),
        ("restarts", sum(|tally| tally.restarts)),
        (
            "disk_peak_mib",
            (max(|tally| tally.disk_peak_bytes) / MIB).round(),
        ),
        (
            "memory_peak_mib",
            (max(|tally| tally.memory_peak_bytes) / MIB).round(),
        ),
        (
            "tool_memory_peak_mib",
            (max(|tally| tally.tool_memory_peak_bytes) / MIB).round(),
        ),
    ];

    figures
        .into_iter()
        .map(|(name, value)| (name.to_owned(), rounded(value)))
        .collect()
}

fn rounded(value: f64) -> f64 {
    (value * 1e4).round() / 1e4
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Scenario;
    use crate::soak::growth::tests::minutes;

    fn part(length_minutes: u64, leak_percent: f64, latency_ms: u64) -> Part {
        let mut tally = Tally {
            elapsed: Duration::from_secs(length_minutes * 60),
            acked_records: length_minutes * 600,
            deleted_records: 1,
            steady_node: 1,
            is_complete: true,
            ..Tally::default()
        };

        for (activity, _) in ACTIVITIES {
            tally.aging.add(*activity, 1);
        }
        tally.aging.caches_full_at_s = CACHES.map(|cache| (cache.to_owned(), 60)).into();
        tally
            .latencies
            .add(Duration::from_millis(latency_ms), tally.acked_records);
        Part {
            tally,
            minutes: minutes(length_minutes, leak_percent),
            violations: Vec::new(),
        }
    }

    fn judge(parts: &[Part]) -> SoakResult {
        SoakResult::judge(&Scenario::find("soak").unwrap().soak.unwrap(), parts)
    }

    #[test]
    fn parts_add_up_and_short_ones_have_no_slopes() {
        let result = judge(&[part(30, 50.0, 10), part(10, 50.0, 2_000)]);
        assert_eq!(result.outcome, Outcome::Pass);
        assert_eq!(result.figures["availability_percent"], 75.0);
        assert_eq!(result.figures["records_per_second"], 10.0);
        assert!(
            !result
                .figures
                .contains_key("memory_growth_percent_per_hour")
        );
        assert!(result.summary("soak").contains("too short to judge growth"));
    }

    #[test]
    fn a_soak_without_a_final_read_or_with_an_error_is_inconclusive() {
        let mut parts = [part(5, 0.0, 10), part(5, 0.0, 10)];
        parts[0].tally.is_complete = false;
        assert_eq!(judge(&parts).outcome, Outcome::Pass);
        assert_eq!(judge(&parts[..1]).outcome, Outcome::Inconclusive);
        parts[0].tally.error = Some("the worker panicked".into());
        assert_eq!(judge(&parts).outcome, Outcome::Inconclusive);
    }

    #[test]
    fn an_activity_that_never_happened_or_a_cache_that_filled_late_is_no_pass() {
        let mut idle = part(5, 0.0, 10);
        idle.tally.aging = Observations::default();
        let mut late = part(90, 0.0, 10);
        late.tally
            .aging
            .caches_full_at_s
            .insert("tail_cache".into(), 3_600);

        for (part, expected) in [
            (idle, "backups_verified"),
            (late, "tail_cache was not full"),
        ] {
            let result = judge(&[part]);
            assert_eq!(result.outcome, Outcome::Inconclusive);
            assert!(
                result.inconclusive_reasons[0].contains(expected),
                "{result:?}"
            );
        }
    }

    #[test]
    fn a_growing_bucket_or_gauge_is_a_leak_and_a_sawtooth_is_none() {
        for (leak_per_minute, failures) in [(0, 0), (2, 2)] {
            let mut part = part(90, 0.0, 10);
            for (number, minute) in (0..).zip(&mut part.minutes) {
                minute.bucket_bytes = 20 + number % 5 * 10 + number * leak_per_minute;
                minute
                    .gauges
                    .insert("groups".into(), minute.bucket_bytes as f64);
            }

            let result = judge(&[part]);
            assert_eq!(result.liveness_failures.len(), failures, "{result:?}");
        }
    }

    #[test]
    fn a_failure_in_an_earlier_part_fails_the_soak() {
        let mut slow_recovery = part(5, 0.0, 10);
        slow_recovery.tally.failures.push("n2 was not ready".into());
        let mut no_retention = part(35, 0.0, 10);
        no_retention.tally.deleted_records = 0;

        for (failed, expected) in [
            (part(90, 8.0, 10), "memory of n1 grew"),
            (part(5, 0.0, 5_001), "p99 is 5100 ms"),
            (slow_recovery, "not ready"),
            (no_retention, "deleted nothing"),
        ] {
            let result = judge(&[failed, part(60, 0.0, 10)]);
            assert_eq!(result.outcome, Outcome::Liveness);
            assert_eq!(result.liveness_failures.len(), 1, "{result:?}");
            assert!(result.liveness_failures[0].contains(expected), "{result:?}");
        }
    }
}
