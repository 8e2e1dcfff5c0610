//! Builds the programs and runs `xtask/dist.py`, which packages them.

use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Args;
use xtask::step::{self, Profile};
use xtask::{XtaskError, target_dir, workspace_dir};

use crate::{Outcome, setup};

#[derive(Args)]
pub(crate) struct Options {
    /// Package the programs in this directory instead of building them
    #[arg(long, value_name = "DIR")]
    bin: Option<PathBuf>,
}

pub(crate) fn run(options: &Options) -> Outcome {
    let bin = find_or_build_programs(options.bin.as_deref())?;
    package(&bin).map(drop)
}

/// Returns the directory that was named, or that of a build with the profile `dist`. On macOS only `chronikctl` is built.
pub(crate) fn find_or_build_programs(named: Option<&Path>) -> Result<PathBuf, XtaskError> {
    if let Some(dir) = named {
        return Ok(dir.to_owned());
    }

    let mut build = Profile::Dist.build();
    if cfg!(target_os = "linux") {
        setup::install_missing(setup::TO_BUILD)?;
        build.arg("--bins");
    } else {
        build.args(["--bin", "chronikctl"]);
    }

    step::run("build (dist)", &mut build)?;
    Ok(Profile::Dist.dir())
}

/// Returns the directory with the packages.
pub(crate) fn package(bin: &Path) -> Result<PathBuf, XtaskError> {
    if cfg!(target_os = "linux") {
        setup::install_missing(setup::TO_PACKAGE)?;
    }
    let out = target_dir().join("packages");
    let mut script = Command::new("python3");
    script.arg(workspace_dir().join("xtask/dist.py"));
    script.arg("--bin").arg(bin).arg("--out").arg(&out);
    step::run("package", &mut script)?;
    Ok(out)
}
