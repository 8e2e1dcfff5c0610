//! Compares the cost of several server builds, or of one build with different settings.
//!
//! A shared machine is a third faster or slower from one minute to the next. So all builds run at once and are loaded
//! in turn, and the metric is broker CPU time per second of client CPU time: whatever slows one of them slows the
//! other.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use chronik_local::contender::{Contender, Kind};
use clap::Args;

use super::cell::{Cell, Measurement, Phase, median};
use super::rounds::{Life, turn};
use crate::error::XtaskError;
use crate::{Outcome, output, step};

#[derive(Args)]
pub(crate) struct Options {
    /// Servers to compare, each with settings of its own, as in `target/release/chronik-server,wal.gather_max=0s`
    #[arg(required = true, num_args = 2.., value_name = "SERVER[,KEY=VALUE..]")]
    builds: Vec<Build>,
    /// Number of nodes per build
    #[arg(long, default_value_t = 1)]
    nodes: usize,
    /// Record size and partitions
    #[arg(long, default_value = "1024x16")]
    cell: Cell,
    /// Number of measurements per build
    #[arg(long, default_value_t = 5)]
    rounds: u32,
    /// Records in each round
    #[arg(long, default_value_t = 700_000)]
    records: u64,
}

/// A server binary and its settings.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Build {
    program: PathBuf,
    settings: BTreeMap<String, String>,
}

/// A running build and the measurement of each round.
struct Running {
    name: String,
    life: Life,
    rounds: Vec<Measurement>,
}

pub(crate) fn run(options: &Options) -> Outcome {
    let dir = step::work_dir("bench")?;
    let mut running = Vec::new();
    for (position, build) in options.builds.iter().enumerate() {
        let name = (position + 1).to_string();
        output::line(&format!("{name}: {}", build.describe()));
        running.push(start(name, build, options, &dir)?);
    }
    output::line(
        "\n      produce: records/s  CPU s/GB  CPU/client's    consume: records/s  CPU s/GB  CPU/client's",
    );
    for round in 0..options.rounds {
        for position in turn(running.len(), round) {
            let one = &mut running[position];
            let found = one.life.measure(options.cell, options.records)?;
            let phases = [&found.produce, &found.consume];
            output::line(&row(&one.name, &phases.map(columns)));
            one.rounds.push(found);
        }
    }
    output::heading("medians");
    for mut one in running {
        let directions: [fn(&Measurement) -> &Phase; 2] =
            [|found| &found.produce, |found| &found.consume];
        let phases = directions.map(|direction| {
            [0, 1, 2].map(|column| {
                let rounds = one.rounds.iter();
                median(rounds.map(|found| columns(direction(found))[column]))
            })
        });
        output::line(&row(&one.name, &phases));
        one.life.cluster.stop()?;
    }
    Ok(())
}

fn start(
    name: String,
    build: &Build,
    options: &Options,
    dir: &Path,
) -> Result<Running, XtaskError> {
    let contender = Contender {
        kind: Kind::Chronik,
        nodes: options.nodes,
    };
    let server = step::server(Some(&build.program))?;
    let dir = tempfile::tempdir_in(dir).map_err(XtaskError::file("make a folder in", dir))?;
    let (cluster, start) = contender.start(&server, dir.path(), &build.settings)?;
    let life = Life {
        cluster,
        start_ms: start.as_secs_f64() * 1e3,
        dir,
    };
    life.create(contender, options.cell)?;
    // Warm-up: segments and memory cost more on first use.
    life.measure(options.cell, options.records)?;
    Ok(Running {
        name,
        life,
        rounds: Vec::new(),
    })
}

fn columns(phase: &Phase) -> [f64; 3] {
    [
        phase.records_per_second,
        phase.cpu_seconds_per_gigabyte(),
        phase.broker_cpu_seconds / phase.client_cpu_seconds,
    ]
}

fn row(name: &str, [produce, consume]: &[[f64; 3]; 2]) -> String {
    let cells =
        |[rate, cost, share]: &[f64; 3]| format!("{rate:>18.0}  {cost:>8.2}  {share:>12.3}");
    format!("{name:<6}{}    {}", cells(produce), cells(consume))
}

impl Build {
    fn describe(&self) -> String {
        let settings = self.settings.iter();
        let settings = settings.map(|(key, value)| format!(" {key}={value}"));
        format!("{}{}", self.program.display(), settings.collect::<String>())
    }
}

impl FromStr for Build {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut parts = text.split(',');
        let program = parts.next().unwrap_or_default().into();
        let setting = |part: &str| match part.split_once('=') {
            Some((key, value)) => Ok((key.to_owned(), value.to_owned())),
            None => Err(format!("{part:?} is no KEY=VALUE, as in wal.gather_max=0s")),
        };
        Ok(Self {
            program,
            settings: parts.map(setting).collect::<Result<_, _>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_build_has_settings_of_its_own() {
        let build: Build = "bin/server,wal.gather_max=0s,raft.tick=1ms"
            .parse()
            .unwrap();
        assert_eq!(
            build.describe(),
            "bin/server raft.tick=1ms wal.gather_max=0s"
        );
        assert!("bin/server,wal".parse::<Build>().is_err());
    }
}
