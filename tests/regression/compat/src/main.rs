//! Runs the test suites of third-party clients against fresh nodes, and keeps the lists of what must pass.
//!
//! `cargo xtask compat` and `cargo xtask schemathesis` run this program.

mod admin_api;
mod java;
mod kafka_python;
mod librdkafka;
mod lists;
mod report;
mod target;

use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, ValueEnum};

use self::target::Target;

type Failure = Box<dyn Error + Send + Sync>;
type Outcome = Result<(), Failure>;

/// Two cores, and tests that mostly wait.
const JOBS: usize = 2;

#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Command {
    /// Run a third-party client's own test suite against fresh nodes
    Compat(Options),
    /// Send the admin API of three nodes requests generated from its OpenAPI document
    Schemathesis(admin_api::Options),
}

#[derive(Args)]
pub(crate) struct Options {
    suite: Suite,
    /// The broker under test; `kafka` runs the suite against Apache Kafka
    #[arg(long, value_enum, default_value_t = Target::Chronik)]
    target: Target,
    /// Run only cases whose name contains this, and write no result
    #[arg(long)]
    only: Option<String>,
    /// Number of nodes per cluster; multi-node clusters have their own results and lists of required cases
    #[arg(long, default_value_t = 1)]
    nodes: usize,
    /// librdkafka only: its consumers use the group protocol of KIP-848; the same cases must pass
    #[arg(long)]
    consumer_protocol: bool,
    /// A server to test instead of this checkout's
    #[arg(long)]
    server: Option<PathBuf>,
    /// Number of cases that run concurrently
    #[arg(long, default_value_t = JOBS)]
    jobs: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Suite {
    Librdkafka,
    KafkaPython,
    Java,
}

fn main() -> ExitCode {
    let outcome = match Command::parse() {
        Command::Compat(options) => run(&options),
        Command::Schemathesis(options) => admin_api::run(&options),
    };
    outcome.map_or_else(
        |error| xtask::output::failure(&*error),
        |()| ExitCode::SUCCESS,
    )
}

fn run(options: &Options) -> Outcome {
    if options.consumer_protocol && options.suite != Suite::Librdkafka {
        return Err("only the librdkafka suite has --consumer-protocol".into());
    }
    match options.suite {
        Suite::Librdkafka => librdkafka::run(options),
        Suite::KafkaPython => kafka_python::run(options),
        Suite::Java => java::run(options),
    }
}
