//! `chronikctl man`: writes a man page for each command.

use std::path::PathBuf;

use crate::exit::{Failure, Verdict};
use crate::output::note;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Output directory; created if missing
    directory: PathBuf,
}

pub(crate) fn run(args: &Args, root: clap::Command) -> Result<Verdict, Failure> {
    note(&chronik_cli::write_man_pages(root, &args.directory).map_err(Failure::usage)?);
    Ok(Verdict::Yes)
}
