//! Entry point of the benchmark for Kafka-compatible clusters: parse, dispatch, exit code.

mod audit;
mod calibration;
mod canary;
mod cli;
mod client;
mod clock;
mod collect;
mod commands;
mod comparable;
mod compare;
mod config;
mod context;
mod distributed;
mod error;
mod exit;
mod fingerprint;
mod import;
mod leak;
mod load;
mod measurement_window;
mod model;
mod native;
mod omb;
mod output;
mod pacer;
mod plan;
mod recorder;
mod report;
mod safety;
mod sampling;
mod secrets;
mod signals;
mod slo;
mod statistics;
mod stats;
mod store;
mod summary;
mod text_file;
mod threads;
mod token;
mod topic;
mod units;
mod workload;

use std::process::ExitCode;

use clap::{CommandFactory, Parser};

use crate::cli::{Action, Cli};
use crate::error::BenchError;
use crate::exit::Exit;
use crate::signals::Signals;

fn main() -> ExitCode {
    let exit = dispatch(Cli::parse()).unwrap_or_else(|failed| {
        output::error(&failed);
        failed.exit()
    });
    ExitCode::from(exit.worst(safety::clean_up()).code())
}

fn dispatch(mut cli: Cli) -> Result<Exit, BenchError> {
    secrets::refuse_in_arguments(&cli::argv())?;
    cli = omb::expand(cli)?;
    context::resolve(&mut cli)?;

    match &cli.action {
        None => run_loads(|signals| commands::run::run(&cli.run, signals)),
        Some(Action::Run(arguments)) => run_loads(|signals| commands::run::run(arguments, signals)),
        Some(Action::Schema) => commands::schema::run(),
        Some(Action::Describe(command)) => {
            output::line(&command.run(Cli::command()).map_err(BenchError::Usage)?);
            Ok(Exit::Pass)
        }
        Some(Action::FindMax(arguments)) => {
            run_loads(|signals| commands::find_max::run(arguments, signals))
        }
        Some(Action::Suite(arguments)) => {
            run_loads(|signals| commands::suite::run(arguments, signals))
        }
        Some(Action::Clean(arguments)) => commands::clean::run(arguments),
        Some(Action::Baseline(arguments)) => commands::baseline::run(arguments),
        Some(Action::Canary(arguments)) => commands::canary::run(arguments, &signals()?),
        Some(Action::Calibrate(arguments)) => commands::calibrate::run(arguments, &signals()?),
        Some(Action::Capture(arguments)) => commands::capture::run(arguments, &signals()?),
        Some(Action::Doctor(arguments)) => commands::doctor::run(arguments),
        Some(Action::Compare(arguments)) => commands::compare::run(arguments),
        Some(Action::Agent(arguments)) => commands::agent::run(arguments),
        Some(Action::Report(arguments)) => commands::report::run(arguments),
        Some(Action::Verify(arguments)) => commands::verify::run(arguments, &signals()?),
    }
}

/// Runs a command that loads a cluster. If a safety check has interrupted it, that is an error and not the user's wish.
fn run_loads(
    command: impl FnOnce(&Signals) -> Result<Exit, BenchError>,
) -> Result<Exit, BenchError> {
    let signals = signals()?;
    let outcome = command(&signals);
    let Some(reason) = signals.abort_reason() else {
        return outcome;
    };

    output::note(&format!("error: the load was stopped: {reason}"));
    match outcome {
        Ok(Exit::Integrity) => Ok(Exit::Integrity),
        Ok(_) | Err(BenchError::Interrupted) => Ok(Exit::CouldNotRun),
        Err(failed) => Err(failed),
    }
}

/// Installs handlers for subcommands that check for signals; the others are terminated by them.
fn signals() -> Result<Signals, BenchError> {
    Signals::install().map_err(|problem| {
        BenchError::CouldNotRun(format!("cannot install signal handlers: {problem}"))
    })
}
