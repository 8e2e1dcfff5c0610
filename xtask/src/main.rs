//! The developer's commands: thin wrappers around the packages, cargo and third-party tools.

mod audit;
mod bench;
mod compat;
mod coverage;
mod dist;
mod docs;
mod down;
mod fuzz;
mod lint;
mod phases;
mod process;
mod regress;
mod setup;
mod sim;
mod test;
mod times;
mod up;
mod verify;

use std::env;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use xtask::{XtaskError, output, workspace_dir};

#[derive(Parser)]
#[command(name = "cargo xtask", about = "The developer's commands of Chronik")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Build and start nodes with sample traffic on localhost, with their data in ./.chronik
    Up(up::Options),
    /// Stop the nodes that `up` started
    Down,
    /// Check that Chronik works on this machine
    Test(test::Options),
    /// Check the format and run clippy
    Lint,
    /// Check the licences and security advisories of the dependencies; needs the network
    Audit,
    /// Run a regression tier and write one report; can be resumed
    Regress(regress::Options),
    /// Run a third-party client's own test suite against a node
    Compat(compat::Options),
    /// Send the admin API of three nodes thousands of requests generated from its OpenAPI document
    Schemathesis(compat::Options),
    /// Benchmark against a reference system on the same disk
    Bench(bench::Options),
    /// Build and run the fuzz targets
    Fuzz(fuzz::Options),
    /// Simulate clusters under faults, over many seeds
    Sim(sim::Options),
    /// Measure the line coverage of the tests
    Coverage(coverage::Options),
    /// Regenerate the reference documents and the Grafana dashboards
    Docs {
        /// Build the documentation site into target/site instead, and check its links
        #[arg(long)]
        site: bool,
    },
    /// Write the archives, the Debian package and the container image to target/packages
    Dist(dist::Options),
    /// Check the packages, the deployment files and the documentation with real programs
    Verify(verify::Options),
    /// Used by `test` and `regress`: run a command, and end all its processes when standard input ends
    #[command(hide = true)]
    Supervise(process::supervisor::Options),
}

fn main() -> ExitCode {
    match run(Arguments::parse().command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => output::failure(&error),
    }
}

fn run(command: Command) -> Outcome {
    if !matches!(command, Command::Supervise(_)) {
        check_checkout()?;
    }

    match command {
        Command::Up(options) => up::run(&options),
        Command::Down => down::run(),
        Command::Test(options) => test::run(&options),
        Command::Lint => lint::run(),
        Command::Audit => audit::run(audit::Advisories::Required),
        Command::Regress(options) => regress::run(&options),
        Command::Compat(options) => compat::run("compat", &options.arguments),
        Command::Schemathesis(options) => compat::run("schemathesis", &options.arguments),
        Command::Bench(options) => bench::run(&options),
        Command::Fuzz(options) => fuzz::run(&options),
        Command::Sim(options) => sim::run(&options),
        Command::Coverage(options) => coverage::run(&options),
        Command::Docs { site: false } => docs::run(),
        Command::Docs { site: true } => docs::build_site(),
        Command::Dist(options) => dist::run(&options),
        Command::Verify(options) => verify::run(&options),
        Command::Supervise(options) => process::supervisor::run(&options),
    }
}

/// Cargo does not rebuild this program when a checkout is copied or moved with its build directory. The program would
/// then build and test the original.
fn check_checkout() -> Outcome {
    let own = workspace_dir();
    let current = env::current_dir().unwrap_or_default();
    let is_in_own = own.canonicalize().is_ok_and(|own| current.starts_with(own));
    if is_in_own {
        return Ok(());
    }
    Err(XtaskError::Refused(format!(
        "this xtask was built for the checkout in {}; run `cargo clean --workspace` here, then repeat your command",
        own.display()
    )))
}

/// The result of every command.
type Outcome = Result<(), XtaskError>;

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Arguments::command().debug_assert();
    }
}
