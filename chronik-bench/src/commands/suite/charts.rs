//! The bar charts that a suite defines, filled with the medians of its results.

use chronik_report::{Bar, BarChart};
use serde::{Deserialize, Serialize};

use super::State;
use super::results::Results;
use crate::commands::find_max::ACHIEVED_MIN;
use crate::model::BenchResult;
use crate::recorder::Tag;
use crate::stats;
use crate::units::{grouped, latency};

/// A chart of the report, which is also written to `NAME.svg`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ChartDefinition {
    pub(super) name: String,
    title: String,
    measure: Measure,
    pub(super) groups: Vec<BarGroup>,
}

/// One workload, with a bar for each target.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct BarGroup {
    label: String,
    pub(super) workload: String,
    pub(super) targets: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Measure {
    /// Payload per second, written or read.
    Megabytes,
    P99,
    /// Transactions per second.
    Commits,
}

impl Measure {
    fn of(self, result: &BenchResult) -> Option<f64> {
        let throughput = &result.throughput;
        match self {
            Self::Megabytes => Some(f64::max(
                throughput.payload_mb_per_second,
                throughput.consumed_mb_per_second,
            )),
            Self::P99 => Some(result.headline_latency()?.1.p99),
            Self::Commits => {
                let commits = result.latency_us.by_tag.get(&Tag::Commit.name())?;
                Some(commits.count as f64 / result.time.window_s)
            }
        }
    }

    /// Returns the median over the rounds; NaN if none has a value.
    pub(super) fn median(self, rounds: &[&BenchResult]) -> f64 {
        let values = rounds.iter().filter_map(|result| self.of(result));
        stats::median(&values.collect::<Vec<_>>())
    }

    fn format(self, value: f64) -> String {
        match self {
            _ if !value.is_finite() => "no result".to_owned(),
            Self::Megabytes => format!("{} MB/s", grouped(value)),
            Self::P99 => latency(value),
            Self::Commits => format!("{} commits/s", grouped(value)),
        }
    }
}

impl ChartDefinition {
    /// Leaves out the groups without any result; returns nothing if that is all of them.
    pub(super) fn fill(&self, state: &State, results: &Results) -> Option<BarChart> {
        let mut groups = Vec::new();
        let mut notes = Vec::new();
        for group in &self.groups {
            let mut bars = Vec::new();
            for target in &group.targets {
                let rounds = results.of(&group.workload, target, state.rounds);
                let value = self.measure.median(&rounds);
                let mut text = self.measure.format(value);
                if let Some(caveat) = rounds.iter().find_map(|result| caveat(result)) {
                    text.push_str(&note_mark(&mut notes, caveat));
                }
                bars.push(Bar {
                    name: target.clone(),
                    value,
                    text,
                });
            }

            if bars.iter().any(|bar| bar.value.is_finite()) {
                groups.push((group.label.clone(), bars));
            }
        }

        let notes = (1..).zip(notes);
        let chart = BarChart {
            title: self.title.clone(),
            subtitle: self.subtitle(state, results.any()?),
            groups,
            notes: notes
                .map(|(mark, note)| format!("[{mark}] {note}"))
                .collect(),
        };
        (!chart.groups.is_empty()).then_some(chart)
    }

    fn subtitle(&self, state: &State, any: &BenchResult) -> String {
        let better = match self.measure {
            Measure::P99 => "Shorter",
            Measure::Megabytes | Measure::Commits => "Longer",
        };
        let mut text = format!("{better} is better; each group has its own scale.");
        if any.fingerprint.co_located {
            let cores = any.fingerprint.cores;
            text.push_str(&format!(" Brokers and client share {cores} cores."));
        }

        text.push_str(&match state.rounds {
            1 => " One round".to_owned(),
            rounds => format!(" Medians of {rounds} rounds"),
        });
        text + &match state.scale {
            1.0 => ".".to_owned(),
            scale => format!(", scaled by {scale}."),
        }
    }
}

/// Returns what a reader must know about a bar: a chart travels without its report.
fn caveat(result: &BenchResult) -> Option<String> {
    let achieved = result.throughput.headline_per_second;
    let rate = result.workload.target_msgs_per_second;
    if rate.is_some_and(|rate| achieved < rate * ACHIEVED_MIN) {
        let achieved = grouped(achieved);
        return Some(format!(
            "Overloaded: a round reached only {achieved} msg/s."
        ));
    }

    let failed = result.audit.red().next();
    match failed {
        _ if !result.integrity.violations.is_empty() => {
            Some("A round lost or altered records.".to_owned())
        }
        Some(entry) => Some(format!("A round failed the audit of {}.", entry.name)),
        None => result
            .verdict
            .reasons
            .first()
            .map(|reason| format!("In a round, {reason}.")),
    }
}

/// Adds a note unless it is there already, and returns the mark that refers to it.
fn note_mark(notes: &mut Vec<String>, note: String) -> String {
    let known = notes.iter().position(|known| *known == note);
    let index = known.unwrap_or_else(|| {
        notes.push(note);
        notes.len() - 1
    });
    format!(" [{}]", index + 1)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::super::definition::Suite;
    use super::super::results::Key;
    use super::*;
    use crate::model::Latency;

    #[test]
    fn a_chart_shows_what_was_measured_and_marks_an_overloaded_target() {
        let state = State {
            speed: 1.0,
            cluster: None,
            started_utc: String::new(),
            commit: None,
            rounds: 1,
            scale: 1.0,
            suite: Suite::read("builtin:scoreboard").unwrap(),
            failures: Default::default(),
            startup_s: Default::default(),
        };
        let mut result = BenchResult {
            name: Key::new("rate-50k", "Kafka x3", 0).to_string(),
            complete: true,
            ..BenchResult::default()
        };
        result.workload.target_msgs_per_second = Some(50e3);
        result.throughput.headline_per_second = 40e3;
        let found = Latency {
            p99: 2e6,
            ..Latency::default()
        };
        result.latency_us.headline = Some("tag".to_owned());
        result.latency_us.by_tag.insert("tag".to_owned(), found);
        let mut results = Results::default();
        results.add(result, PathBuf::new());

        let charts = state.suite.charts.iter();
        let charts = Vec::from_iter(charts.filter_map(|chart| chart.fill(&state, &results)));
        assert_eq!((charts.len(), charts[0].groups.len()), (1, 1));
        let texts = charts[0].groups[0].1.iter().map(|bar| bar.text.as_str());
        assert_eq!(Vec::from_iter(texts), ["2.00 s [1]", "no result"]);
        assert_eq!(
            charts[0].notes,
            ["[1] Overloaded: a round reached only 40,000 msg/s."]
        );
    }
}
