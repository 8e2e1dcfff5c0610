//! `chronikctl bundle analyze`: runs the doctor on a bundle collected elsewhere, without contacting any node.

use std::path::PathBuf;

use super::archive;
use crate::cluster::admin::evidence::Evidence;
use crate::exit::Failure;
use crate::output::Report;
use crate::views::diagnosis;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The bundle
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

pub(super) fn run(args: &Args) -> Result<Report, Failure> {
    let path = args.file.display();
    let hint = "chronikctl bundle create";
    let files = archive::read(&args.file)
        .map_err(|error| Failure::usage(format!("cannot read {path}: {error}")).hint(hint))?;
    if !files.contains_key("manifest.json") {
        let message = format!("{path} is not a support bundle: it has no manifest");
        return Err(Failure::usage(message).hint(hint));
    }

    let evidence = Evidence::read(&files);
    Ok(diagnosis::render(
        &path.to_string(),
        &evidence.into_cluster(),
    ))
}
