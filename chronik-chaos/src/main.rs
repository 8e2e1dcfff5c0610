//! Injects faults into a running cluster and checks which guarantees it kept.

mod agent;
mod cli;
mod cluster;
mod commands;
mod contain;
mod disk;
mod history;
mod kafka;
mod nemesis;
mod net;
mod operator;
mod output;
mod proxy;
mod remote;
mod report;
mod run;
mod safety;
mod scenario;
mod schedule;
mod seed;
mod soak;
mod span;
mod sys;
mod tracer;
mod verdict;
mod workload;

use std::process::ExitCode;

use clap::{CommandFactory, Parser};

use cli::{Arguments, Command};

fn main() -> ExitCode {
    let outcome = match Arguments::parse().command {
        Command::Doctor(target) => commands::doctor::doctor(&target),
        Command::List { tags, mutants } => {
            if mutants {
                commands::list::mutants()
            } else {
                commands::list::list(tags.as_deref())
            }
        }
        Command::Run(arguments) => commands::run::run(&arguments),
        Command::Proxy(arguments) => commands::proxy::proxy(&arguments),
        Command::Check { run } => commands::check::check(&run),
        Command::Replay {
            run,
            times,
            options,
        } => commands::replay::replay(&run, times, &options),
        Command::Shrink {
            run,
            within,
            options,
        } => commands::shrink::shrink(&run, within, &options),
        Command::Fuzz(arguments) => commands::fuzz::fuzz(&arguments),
        Command::Report { run } => commands::report::report(&run),
        Command::Trace { run, offset } => commands::trace::trace(&run, &offset),
        Command::Diff { left, right } => commands::diff::diff(&left, &right),
        Command::Compare {
            targets,
            scenarios,
            suite,
            options,
        } => commands::compare::compare(&targets, &scenarios, &suite, &options),
        Command::Selftest { arguments, options } => {
            commands::selftest::selftest(&arguments, &options)
        }
        Command::Drill { name, options } => commands::drill::drill(name.as_deref(), &options),
        Command::Heal {
            run,
            target,
            consent,
        } => commands::heal::heal(run.as_deref(), &target, &consent),
        Command::Agent { timer, idle } => commands::agent::agent(timer.as_deref(), idle),
        Command::Describe(command) => match command.run(Arguments::command()) {
            Ok(text) => {
                output::line(text);
                Ok(0)
            }
            Err(problem) => Err(commands::CommandError::Usage(problem)),
        },
        Command::Janitor { run } => commands::inside::janitor(&run),
        Command::Stage {
            run,
            parent_process,
        } => commands::inside::stage(&run, &parent_process),
        Command::Worker { run } => commands::inside::worker(&run),
        Command::Supervisor { stop_max, command } => commands::proxy::supervise(&command, stop_max),
        Command::Mutant { command } => commands::inside::mutant(&command),
    };
    match outcome {
        Ok(code) => ExitCode::from(code),
        Err(failed) => {
            output::stderr_line(output::chain(&failed));
            ExitCode::from(failed.exit_code())
        }
    }
}
