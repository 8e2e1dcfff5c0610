//! Parses the command line, runs the command, prints the result and maps it to an exit code.

mod args;
mod change;
mod cli;
mod clock;
mod cluster;
mod commands;
mod complete;
mod config;
mod diagnosis;
mod exit;
#[cfg(test)]
mod golden;
mod help;
mod kafka;
mod output;
mod pattern;
mod records;
mod session;
#[cfg(test)]
mod tests;
mod tui;
mod usage;
mod views;
mod watch;

use std::process::ExitCode;

use tokio::runtime::Builder;

use cli::{Cli, Command};
use commands::cluster::Cluster;
use commands::{CommandOutput, check};
use config::{Environment, Settings};
use exit::{Failure, Verdict};
use output::Printer;
use session::Session;

fn main() -> ExitCode {
    records::run_filter_if_requested();
    complete::complete_if_requested();
    let mut environment = Environment::from_process();
    let cli = match Cli::parse_words(std::env::args_os()) {
        Ok(cli) => cli,
        Err(error) => return usage::report_clap_error(&error, &environment),
    };
    if let Command::Cluster(Cluster::Up(args)) = &cli.command {
        environment.created_context = Some(args.name().to_owned());
    }

    let printer = match config::printer(&cli.global, &environment) {
        Ok(printer) => printer,
        Err(failure) => return fail(&cli, &Printer::default(), &failure),
    };
    match run(&cli, &environment) {
        Ok(verdict) => ExitCode::from(verdict.code()),
        Err(failure) => fail(&cli, &printer, &failure),
    }
}

fn run(cli: &Cli, environment: &Environment) -> Result<Verdict, Failure> {
    let settings = Settings::new(&cli.global, environment)?;
    output::set_note_invocation(settings.invocation());
    let runtime = Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::new(chronik_admin::Code::Internal, error.to_string()))?;
    let session = Session::new(settings);
    let outcome = runtime.block_on(async {
        if let Some(every) = session.settings.watch {
            return watch::run(&session, cli, every).await;
        }
        match cli::run(&session, &cli.command).await? {
            CommandOutput::Report(report) => {
                // The process is about to exit, so dropping a large result would only waste time.
                let report = Box::leak(report);
                session.settings.printer.report(report)?;
                Ok(report.verdict)
            }
            CommandOutput::Printed(verdict) => Ok(verdict),
        }
    });

    // A DNS lookup may still be running on another thread; do not wait for it.
    runtime.shutdown_background();
    outcome
}

fn fail(cli: &Cli, printer: &Printer, failure: &Failure) -> ExitCode {
    if let Command::Check(_) = &cli.command {
        return ExitCode::from(check::report_failure(printer, failure));
    }
    printer.failure(failure);
    ExitCode::from(failure.code())
}
