//! Builds the release binaries, and has chronikctl start nodes on localhost and leave them running.

use std::path::PathBuf;
use std::process::Command;

use clap::Args;
use xtask::{output, step, target_dir, workspace_dir};

use crate::{Outcome, setup};

#[derive(Args)]
pub(crate) struct Options {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
}

pub(crate) fn run(options: &Options) -> Outcome {
    setup::install_missing(setup::TO_RUN)?;
    let mut build = step::cargo(&["build", "--release", "--workspace", "--locked"]);
    build.args(["--bin", "chronik-server", "--bin", "chronikctl"]);
    step::run("build chronik-server and chronikctl", &mut build)?;

    let program = target_dir().join("release/chronik-server");
    let nodes = options.nodes.to_string();
    let mut up = tool();
    up.args(["cluster", "up", "--nodes", &nodes, "--program"])
        .arg(program)
        .arg("--dir")
        .arg(root_dir().join(format!("nodes-{nodes}")));
    step::run("start the nodes", &mut up)?;

    let programs = target_dir().join("release");
    output::line(&format!(
        "\nTo put chronikctl on your path: export PATH=\"$PATH:{}\"",
        programs.display()
    ));
    Ok(())
}

/// The operators' tool as a user would run it.
pub(crate) fn tool() -> Command {
    Command::new(target_dir().join("release/chronikctl"))
}

/// Returns where this checkout's clusters keep their data, with one directory per cluster size.
pub(crate) fn root_dir() -> PathBuf {
    workspace_dir().join(".chronik")
}
