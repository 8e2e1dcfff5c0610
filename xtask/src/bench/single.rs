//! One Chronik node versus one Apache Kafka node: same disk, same tools. Both run, and are driven in turn in every
//! cell.

use chronik_local::Store;
use chronik_local::contender::{Contender, Kind};
use clap::Args;

use super::ceiling;
use super::cell::{Cell, Measurement, median};
use super::rounds::{self, Entrant, Entry};
use super::store;
use super::table::{self, median_of, of, ratio_of};
use super::tools::Produced;
use super::verdict::{self, Check, THROUGHPUT_CELL};
use crate::error::XtaskError;
use crate::{Outcome, output};

const CELLS: [Cell; 4] = [
    Cell {
        record_bytes: 1024,
        partitions: 1,
    },
    Cell {
        record_bytes: 1024,
        partitions: 16,
    },
    Cell {
        record_bytes: 100,
        partitions: 1,
    },
    Cell {
        record_bytes: 100,
        partitions: 16,
    },
];
const KAFKA: Contender = Contender {
    kind: Kind::Kafka,
    nodes: 1,
};
const CHRONIK: Contender = Contender {
    kind: Kind::Chronik,
    nodes: 1,
};
/// Chronik's throughput over Kafka's, at 1 KiB and 16 partitions.
const THROUGHPUT_MIN: f64 = 1.5;
/// Alternatively, Chronik's throughput over the producer tool's ceiling on this machine: the remainder is CPU time that
/// the broker takes from the tool.
const CEILING_SHARE_MIN: f64 = 0.9;
/// Chronik's peak of resident memory over Kafka's.
const RESIDENT_MAX: f64 = 0.25;
/// From `exec` to the first served request.
const START_MS_MAX: f64 = 300.0;

#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    rounds: rounds::Options,
}

pub(crate) fn run(options: &Options) -> Outcome {
    let options = &options.rounds;
    let store = store::open("single", options.resume)?;
    let cells = options.cells(&CELLS);
    let entrants = [KAFKA, CHRONIK].map(|contender| Entrant {
        contender,
        cells: cells.clone(),
    });
    let mut ceilings = Vec::new();
    let ground = options.ground()?;
    let entries = rounds::run(options, &ground, &[&entrants], &store, |round, cell| {
        if cell == THROUGHPUT_CELL {
            ceilings.push(tool_alone(options, round, &store)?);
        }
        Ok(())
    })?;
    table::print(&entries, &entrants, &cells);
    let mut checks = check(&entries, &cells);
    if !ceilings.is_empty() {
        checks.insert(0, throughput(&entries, &ceilings));
    }
    store.write("checks", &checks)?;
    verdict::conclude(&checks)
}

/// Records per second that the producer tool sends to a broker that discards everything.
fn tool_alone(options: &rounds::Options, round: u32, store: &Store) -> Result<f64, XtaskError> {
    let (cell, name) = (THROUGHPUT_CELL, format!("tool-round-{round}"));
    let stored: Option<Produced> = store.read(&name)?;
    let records = options.records(cell);
    let found = match stored.filter(|found| found.records == records) {
        Some(found) => found,
        None => ceiling::measure(cell, records)?,
    };
    store.write(&name, &found)?;
    let rate = found.records_per_second;
    output::heading(&format!(
        "the producer tool and a broker that forgets everything: {rate:.0} records/s"
    ));
    Ok(rate)
}

/// Checks that throughput is far enough above Kafka's, or near the tool's maximum, which `ceilings` gives for each
/// round.
fn throughput(entries: &[Entry], ceilings: &[f64]) -> Check {
    let cell = THROUGHPUT_CELL;
    let rate = |found: &Measurement| found.produce.records_per_second;
    let ratio = ratio_of(entries, CHRONIK, KAFKA, cell, rate);
    let rates = of(entries, CHRONIK, cell).map(|entry| rate(&entry.found));
    let share = median(rates.zip(ceilings).map(|(rate, ceiling)| rate / ceiling));
    let ceiling = median(ceilings.iter().copied());
    let held_up = |contender| median_of(entries, contender, cell, Measurement::held_up) * 100.0;
    Check {
        requirement: format!(
            "throughput at {} >= {THROUGHPUT_MIN} x, or {CEILING_SHARE_MIN} of the tool's ceiling",
            cell.name()
        ),
        is_met: ratio >= THROUGHPUT_MIN || share >= CEILING_SHARE_MIN,
        detail: format!(
            "{ratio:.2} x, {share:.2} of {ceiling:.0} records/s; the tool waited {:.1} % of its time for Chronik, {:.1} % for Kafka",
            held_up(CHRONIK),
            held_up(KAFKA)
        ),
    }
}

fn check(entries: &[Entry], cells: &[Cell]) -> Vec<Check> {
    let ratio = |cell: Cell, value: &dyn Fn(&Measurement) -> f64| {
        ratio_of(entries, CHRONIK, KAFKA, cell, value)
    };
    let of_lives = |contender: Contender, value: &dyn Fn(&Entry) -> f64| {
        let entries = entries.iter();
        median(
            entries
                .filter(|entry| entry.contender == contender)
                .map(value),
        )
    };
    let mut checks = Vec::new();
    for &cell in cells {
        let produce = ratio(cell, &|found| found.produce.cpu_seconds_per_gigabyte());
        let consume = ratio(cell, &|found| found.consume.cpu_seconds_per_gigabyte());
        checks.push(verdict::cpu(cell, "produce", produce));
        checks.push(verdict::cpu(cell, "consume", consume));
    }
    // Peaks only grow, so a process's peak is that of its last cell.
    let last = cells.last().copied();
    let resident = |contender| {
        last.map_or(f64::NAN, |cell| {
            median_of(entries, contender, cell, |found| {
                found.resident_peak_bytes as f64
            })
        })
    };
    let value = resident(CHRONIK) / resident(KAFKA);
    checks.push(Check::at_most(
        "peak of resident memory",
        RESIDENT_MAX,
        value,
        " x",
    ));
    let start_ms = of_lives(CHRONIK, &|entry| entry.start_ms);
    checks.push(Check::at_most(
        "first served request",
        START_MS_MAX,
        start_ms,
        " ms",
    ));
    checks.extend(entries.iter().map(verdict::read_back));
    checks
}
