//! Builds the programs that a benchmark needs as they are packaged, and runs it.

use std::process::Command;

use clap::{Args, ValueEnum};
use xtask::step::{self, Profile};
use xtask::{CACHE_VARIABLE, XtaskError, target_dir};

use crate::{Outcome, setup};

#[derive(Args)]
pub(crate) struct Options {
    benchmark: Benchmark,
    /// Passed on to `chronik-bench suite`, `chronik-chaos compare` or the cargo benchmark
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Benchmark {
    /// Three nodes against three warmed nodes of Apache Kafka and against one node; draws the charts of the README
    Scoreboard,
    /// An hour on three nodes near the highest rate that they sustain
    Sustained,
    /// Three nodes against three nodes of Apache Kafka, loaded by Kafka's own tools
    Cluster,
    /// One node against one node of Apache Kafka, loaded by Kafka's own tools
    Single,
    /// Two server builds or settings on three nodes: `--server base=PATH`, `--set candidate:KEY=VALUE`
    Builds,
    /// Topic creation time and the cost of 1,500 idle partitions
    Topics,
    /// The CPU cost of chronik-bench against that of Kafka's producer tool
    Clients,
    /// The longest write pause of librdkafka and Java producers when a leader fails, against Apache Kafka
    Failover,
    /// The write-ahead log against a plain buffered append
    Wal,
    /// The connections between nodes, with requests alongside bulk traffic
    Peer,
}

pub(crate) fn run(options: &Options) -> Outcome {
    setup::install_missing(&setup::for_all_tests())?;
    let extra = &options.arguments;
    let suite = |name: &str| {
        // A resumed suite is read from its results folder.
        if has_flag(extra, "--resume") {
            return build_tool("chronik-bench", &["suite"], extra);
        }
        build_tool(
            "chronik-bench",
            &["suite", &format!("builtin:{name}")],
            extra,
        )
    };

    let mut command = match options.benchmark {
        Benchmark::Scoreboard => suite("scoreboard")?,
        Benchmark::Sustained => suite("sustained")?,
        Benchmark::Cluster => suite("cluster")?,
        Benchmark::Single => suite("single")?,
        Benchmark::Builds => suite("builds")?,
        Benchmark::Topics => suite("topics")?,
        Benchmark::Clients => suite("clients")?,
        Benchmark::Failover => {
            build_tool("chronik-chaos", &["compare", "--suite", "failover"], extra)?
        }
        Benchmark::Wal => cargo_bench("chronik-wal", "wal"),
        Benchmark::Peer => cargo_bench("chronik-server", "peer"),
    };
    step::run("benchmark", command.args(extra))
}

/// Builds the server too; both tools find it beside their own binary. Results go to `target/bench` by default.
fn build_tool(program: &str, arguments: &[&str], extra: &[String]) -> Result<Command, XtaskError> {
    step::build_program("chronik-server", Profile::Dist)?;
    let mut command = Command::new(step::build_program(program, Profile::Dist)?);
    command.args(arguments).env(CACHE_VARIABLE, target_dir());
    if !has_flag(extra, "--out") {
        command.arg("--out").arg(target_dir().join("bench"));
    }
    Ok(command)
}

fn cargo_bench(package: &str, name: &str) -> Command {
    step::cargo(&["bench", "-p", package, "--bench", name, "--locked", "--"])
}

fn has_flag(arguments: &[String], flag: &str) -> bool {
    let mut names = arguments.iter().map(|argument| argument.split('=').next());
    names.any(|name| name == Some(flag))
}
