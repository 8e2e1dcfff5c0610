//! `chronikctl completions`: prints a shell completion script.

use clap_complete::Shell;

use super::CommandOutput;
use crate::complete;
use crate::exit::Verdict;
use crate::output::print_bytes;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The shell
    #[arg(value_enum)]
    shell: Shell,
}

pub(crate) fn run(args: &Args) -> CommandOutput {
    let mut script = Vec::new();
    complete::write_script(&args.shell.to_string(), &mut script).expect("memory can be written to");
    // A closed pipe is not an error: the reader has read all it wants.
    _ = print_bytes(&script);
    CommandOutput::Printed(Verdict::Yes)
}
