//! `chronikctl man`: writes a man page for each command.

use std::fs;
use std::path::{Path, PathBuf};

use clap_mangen::Man;

use crate::exit::{Failure, Verdict};
use crate::output::note;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Output directory; created if missing
    directory: PathBuf,
}

pub(crate) fn run(args: &Args, mut root: clap::Command) -> Result<Verdict, Failure> {
    let failed = |error: std::io::Error| {
        Failure::usage(format!(
            "cannot write to {}: {error}",
            args.directory.display()
        ))
    };
    fs::create_dir_all(&args.directory).map_err(failed)?;

    // This propagates global flags to subcommands.
    root.build();
    let pages = write(&root, "chronikctl", &args.directory).map_err(failed)?;
    note(&format!(
        "wrote {pages} pages to {}",
        args.directory.display()
    ));
    Ok(Verdict::Yes)
}

/// Writes the man pages of a command and all its subcommands.
fn write(command: &clap::Command, name: &str, directory: &Path) -> std::io::Result<usize> {
    let mut page = Vec::new();
    Man::new(command.clone()).render(&mut page)?;
    fs::write(directory.join(format!("{name}.1")), page)?;
    let mut pages = 1;
    for sub in command
        .get_subcommands()
        .filter(|sub| sub.get_name() != "help" && !sub.is_hide_set())
    {
        pages += write(sub, &format!("{name}-{}", sub.get_name()), directory)?;
    }
    Ok(pages)
}
