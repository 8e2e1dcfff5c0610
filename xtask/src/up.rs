//! Builds the server and chronikctl, and has chronikctl start nodes on localhost and leave them running.

use std::path::PathBuf;
use std::process::Command;

use clap::Args;
use xtask::step::{self, Profile};
use xtask::{output, workspace_dir};

use crate::{Outcome, setup};

#[derive(Args)]
#[command(after_help = "Examples:
  cargo xtask up                   three nodes of a debug build, which is the quickest to compile
  cargo xtask up --nodes 1         a single node
  cargo xtask up --release         an optimised build, for measurements")]
pub(crate) struct Options {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// Build with optimisations, which takes longer; a cluster for measurements needs them
    #[arg(long)]
    release: bool,
}

pub(crate) fn run(options: &Options) -> Outcome {
    setup::install_missing(setup::TO_RUN)?;
    let profile = if options.release {
        Profile::Release
    } else {
        Profile::Debug
    };

    // With the whole workspace selected, the features that chronik-bench needs would be compiled into shared libraries.
    let mut build = profile.build();
    build.args([
        "--package",
        "chronik-server",
        "--package",
        "chronikctl",
        "--bins",
    ]);
    step::run("build chronik-server and chronikctl", &mut build)?;

    let programs = profile.dir();
    let nodes = options.nodes.to_string();
    let mut up = Command::new(programs.join("chronikctl"));
    up.args(["cluster", "up", "--nodes", &nodes, "--program"])
        .arg(programs.join("chronik-server"))
        .arg("--dir")
        .arg(root_dir().join(format!("nodes-{nodes}")));
    step::run("start the nodes", &mut up)?;

    if !options.release {
        output::line(
            "\nThis is a debug build, so it is not for measurements. For those: cargo xtask down && cargo xtask up --release",
        );
    }
    output::line(&format!(
        "\nTo put chronikctl on your path: export PATH=\"$PATH:{}\"",
        programs.display()
    ));
    Ok(())
}

/// Returns where this checkout's clusters keep their data, with one directory per cluster size.
pub(crate) fn root_dir() -> PathBuf {
    workspace_dir().join(".chronik")
}
