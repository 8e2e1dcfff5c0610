//! Merges the results of generators that loaded one cluster at the same time.
//!
//! Every latency was measured on the clock of one generator; only the per-second plots are aligned by wall clock, so
//! clock skew between hosts affects nothing else.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::sum::Sum;
use crate::audit::{self, Facts, Light};
use crate::clock::unix_s;
use crate::collect::{Row, RowLatency};
use crate::error::BenchError;
use crate::exit::Exit;
use crate::model::BenchResult;
use crate::report::{self, RunData};
use crate::sampling::HostRow;
use crate::store::{self, write_lines};

/// Minimum overlap of the windows, as a share, for the loads to count as concurrent.
const OVERLAP_MIN: f64 = 0.9;

/// One generator: its result, and when its load began by its own wall clock.
pub(crate) struct Part {
    dir: PathBuf,
    data: RunData,
    pub(crate) started_unix_s: f64,
}

pub(crate) fn check_overlap(parts: &[Part]) -> Result<(), BenchError> {
    let overlap = overlap(parts);
    if overlap < OVERLAP_MIN {
        return Err(BenchError::Usage(format!(
            "the windows overlap by {:.0} % only: these results are of different times, so their rates do not add up",
            overlap.max(0.0) * 100.0
        )));
    }
    Ok(())
}

/// Writes a merged result to its folder.
pub(crate) fn write(dir: &Path, whole: &RunData) -> Result<(), BenchError> {
    store::write_result(&dir.join("result.json"), &whole.result)?;
    write_lines(&dir.join("intervals.ndjson"), &whole.rows)?;
    write_lines(&dir.join("hosts.ndjson"), &whole.hosts)?;
    report::write(dir, &[])
}

impl Part {
    pub(crate) fn read(dir: PathBuf) -> Result<Self, BenchError> {
        let data = RunData::read(&dir)?;
        let started = humantime::parse_rfc3339(&data.result.time.started_utc)
            .map_err(|_| BenchError::Usage(format!("{} has no valid start time", dir.display())))?;
        Ok(Self {
            started_unix_s: unix_s(started),
            data,
            dir,
        })
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.data.result.complete
    }

    fn window(&self) -> (f64, f64) {
        let time = &self.data.result.time;
        let start = self.started_unix_s + time.warmup_s;
        (start, start + time.window_s)
    }
}

/// Returns the length of the intersection of all windows divided by that of the longest.
fn overlap(parts: &[Part]) -> f64 {
    let windows = || parts.iter().map(Part::window);
    let start = windows().map(|window| window.0).fold(f64::MIN, f64::max);
    let end = windows().map(|window| window.1).fold(f64::MAX, f64::min);
    let longest = windows()
        .map(|(start, end)| end - start)
        .fold(0.0, f64::max);
    (end - start) / longest
}

/// Merges the results of generators that ran at the same time.
pub(crate) fn merge(parts: &[Part], name: &str) -> Result<RunData, BenchError> {
    let origin_s = parts
        .iter()
        .map(|part| part.started_unix_s)
        .fold(f64::MAX, f64::min);
    let mut sum = Sum::default();
    let mut rows: BTreeMap<u64, Row> = BTreeMap::new();
    let mut hosts = Vec::new();
    for (number, part) in parts.iter().enumerate() {
        sum.add(part.data.result.clone(), &part.dir);
        let shift_s = part.started_unix_s - origin_s;
        for row in &part.data.rows {
            let second = row.second + shift_s.round() as u64;
            add_row(rows.entry(second).or_default(), row, second);
        }
        hosts.extend(part.data.hosts.iter().cloned().map(|row| HostRow {
            at_s: row.at_s + shift_s,
            subject: format!("{} of {}", row.subject, number + 1),
            ..row
        }));
    }

    let mut result = sum
        .finish()
        .ok_or_else(|| BenchError::NoResults(PathBuf::new()))?;
    name.clone_into(&mut result.name);
    add_rates(&mut result, parts);
    merge_verdicts(&mut result, parts);

    Ok(RunData {
        result,
        rows: rows.into_values().collect(),
        hosts,
    })
}

/// Counts are summed; percentiles cannot be, so the worst of each second is kept.
fn add_row(whole: &mut Row, part: &Row, second: u64) {
    whole.second = second;
    // A second is in the window only if it is for every generator.
    if whole.phase.is_empty() || part.phase != "window" {
        part.phase.clone_into(&mut whole.phase);
    }

    whole.sent += part.sent;
    whole.acked += part.acked;
    whole.acked_bytes += part.acked_bytes;
    whole.owed += part.owed;
    whole.failed += part.failed;
    whole.consumed += part.consumed;
    whole.consumed_bytes += part.consumed_bytes;
    whole.operations += part.operations;
    whole.outstanding += part.outstanding;
    whole.blocked += part.blocked;

    for (tag, found) in &part.latency_us {
        let known = whole.latency_us.entry(tag.clone()).or_default();
        *known = RowLatency {
            count: known.count + found.count,
            p50: known.p50.max(found.p50),
            p90: known.p90.max(found.p90),
            p99: known.p99.max(found.p99),
            p999: known.p999.max(found.p999),
            max: known.max.max(found.max),
        };
    }

    for (name, count) in &part.errors {
        *whole.errors.entry(name.clone()).or_default() += count;
    }
}

/// Sums each generator's rate over its own window, since the generators ran concurrently.
fn add_rates(whole: &mut BenchResult, parts: &[Part]) {
    let total = |of: fn(&BenchResult) -> f64| -> f64 {
        parts.iter().map(|part| of(&part.data.result)).sum()
    };
    let throughput = &mut whole.throughput;
    throughput.msgs_per_second = total(|result| result.throughput.msgs_per_second);
    throughput.payload_mb_per_second = total(|result| result.throughput.payload_mb_per_second);
    throughput.wire_mb_per_second = total(|result| result.throughput.wire_mb_per_second);
    throughput.consumed_msgs_per_second =
        total(|result| result.throughput.consumed_msgs_per_second);
    throughput.consumed_mb_per_second = total(|result| result.throughput.consumed_mb_per_second);
    throughput.headline_per_second = total(|result| result.throughput.headline_per_second);

    let rates = parts
        .iter()
        .map(|part| part.data.result.workload.target_msgs_per_second);
    whole.workload.target_msgs_per_second = rates.sum::<Option<f64>>();

    let concurrencies = parts
        .iter()
        .map(|part| part.data.result.workload.concurrency);
    whole.workload.concurrency = concurrencies.sum::<Option<u32>>();
    whole.workload.producers = parts
        .iter()
        .map(|part| part.data.result.workload.producers)
        .sum();

    // Each generator saw the growth of the whole topic, and its broker samples stay in its own result.
    whole.integrity.offset_growth = None;
    whole.resources = Vec::new();
    whole.repeats = parts
        .iter()
        .map(|part| part.dir.display().to_string())
        .collect();
}

/// Checks the records of all generators against the growth of the logs, for generators that read the offsets before any
/// load began: a single generator cannot tell its own records from those of the others.
pub(crate) fn check_offsets(whole: &mut BenchResult, parts: &[Part]) {
    // The generator that read the offsets last saw all records.
    let growths = parts
        .iter()
        .filter_map(|part| part.data.result.integrity.offset_growth);
    let Some(growth) = growths.max() else {
        return;
    };

    let integrity = &mut whole.integrity;
    integrity.offset_growth = Some(growth);
    let entry = audit::offsets(&Facts {
        acked_in_all: integrity.acked,
        markers: integrity.transaction_markers,
        maybe_stored: integrity.undecided + whole.latency_us.censored,
        offset_growth: integrity.offset_growth,
        ..Facts::default()
    });

    if entry.light == Light::Red {
        let violation = format!("{}: {}", entry.name, entry.detail);
        whole
            .verdict
            .reasons
            .push(format!("integrity: {violation}"));
        integrity.violations.push(violation);
        let exit = whole.verdict.exit.unwrap_or(Exit::Pass);
        whole.verdict.exit = Some(exit.worst(Exit::Integrity));
        whole.verdict.code = exit.worst(Exit::Integrity).code();
    }

    let entries = &mut whole.audit.entries;
    entries.retain(|known| known.name != entry.name);
    entries.push(entry);
}

fn merge_verdicts(whole: &mut BenchResult, parts: &[Part]) {
    whole.complete = parts.iter().all(|part| part.data.result.complete);
    let mut exit = Exit::Pass;
    let mut reasons = Vec::new();
    for (number, part) in parts.iter().enumerate() {
        let verdict = &part.data.result.verdict;
        exit = exit.worst(verdict.exit.unwrap_or(Exit::Pass));
        let own = verdict.reasons.iter();
        reasons.extend(own.map(|reason| format!("generator {}: {reason}", number + 1)));
    }

    whole.verdict.exit = Some(exit);
    whole.verdict.code = exit.code();
    whole.verdict.reasons = reasons;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(started_unix_s: f64, rate: f64) -> Part {
        let mut result = BenchResult {
            complete: true,
            ..BenchResult::default()
        };
        result.time.warmup_s = 5.0;
        result.time.window_s = 60.0;
        result.throughput.msgs_per_second = rate;
        result.workload.target_msgs_per_second = Some(rate);

        let row = |second: u64, phase: &str| Row {
            second,
            phase: phase.to_owned(),
            acked: rate as u64,
            ..Row::default()
        };

        Part {
            dir: PathBuf::from("/nowhere"),
            data: RunData {
                result,
                rows: vec![row(4, "warmup"), row(5, "window")],
                hosts: Vec::new(),
            },
            started_unix_s,
        }
    }

    #[test]
    fn generators_add_up_second_by_second() {
        let parts = [part(1_000.0, 100.0), part(1_001.0, 50.0)];
        assert!(overlap(&parts) > OVERLAP_MIN);
        let whole = merge(&parts, "both").unwrap();
        assert_eq!(whole.result.throughput.msgs_per_second, 150.0);
        assert_eq!(whole.result.workload.target_msgs_per_second, Some(150.0));

        let acked: Vec<(u64, u64, &str)> = whole
            .rows
            .iter()
            .map(|row| (row.second, row.acked, row.phase.as_str()))
            .collect();
        let expected = [(4, 100, "warmup"), (5, 150, "warmup"), (6, 50, "window")];
        assert_eq!(acked, expected);
    }

    #[test]
    fn what_one_generator_lost_is_not_hidden_by_the_other() {
        let mut parts = [part(1_000.0, 100.0), part(1_000.0, 100.0)];
        for part in &mut parts {
            part.data.result.integrity.acked = 100;
            part.data.result.integrity.offset_growth = Some(200);
        }

        let judged = |parts: &[Part]| {
            let mut whole = merge(parts, "both").unwrap().result;
            check_offsets(&mut whole, parts);
            whole.verdict.exit
        };
        assert_eq!(judged(&parts), Some(Exit::Pass));

        for part in &mut parts {
            part.data.result.integrity.offset_growth = Some(199);
        }
        assert_eq!(judged(&parts), Some(Exit::Integrity));
    }

    #[test]
    fn loads_of_different_times_do_not_add_up() {
        assert!(overlap(&[part(1_000.0, 1.0), part(2_000.0, 1.0)]) < 0.0);
    }
}
