//! Builds the server and chronikctl, and has chronikctl start nodes on localhost and leave them running.

use std::path::PathBuf;
use std::process::Command;

use clap::Args;
use xtask::step::{self, Profile};
use xtask::{output, workspace_dir};

use crate::{Outcome, setup};

#[derive(Args)]
#[command(after_help = "Examples:
  cargo xtask up                   three nodes with sample traffic, of a debug build, which is the quickest to compile
  cargo xtask up --tools           also build chronik-bench and chronik-chaos; running nodes are left alone
  cargo xtask up --nodes 1         a single node
  cargo xtask up --release         an optimised build without sample traffic, for measurements")]
pub(crate) struct Options {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// Also build chronik-bench and chronik-chaos
    #[arg(long)]
    tools: bool,
    /// For measurements: build with optimisations, which takes longer, and run no sample traffic
    #[arg(long)]
    release: bool,
}

pub(crate) fn run(options: &Options) -> Outcome {
    let profile = if options.release {
        Profile::Release
    } else {
        Profile::Debug
    };
    build_programs(options, profile)?;

    let programs = profile.dir();
    let nodes = options.nodes.to_string();
    let mut up = Command::new(programs.join("chronikctl"));
    up.args(["cluster", "up", "--nodes", &nodes, "--program"])
        .arg(programs.join("chronik-server"))
        .arg("--data-dir")
        .arg(root_dir().join(format!("nodes-{nodes}")));
    if !options.release {
        up.arg("--demo");
    }
    step::run("start the nodes", &mut up)?;

    output::heading("what to do next");
    output::line(&format!(
        "Open the dashboard:\n\n    export PATH=\"{}:$PATH\"\n    chronikctl tui -c local\n",
        programs.display()
    ));
    if !options.tools {
        output::line("Build chronik-bench and chronik-chaos:  repeat this command with --tools");
    }
    output::line("Stop the nodes and keep their data:     cargo xtask down");
    if !options.release {
        output::line(
            "Measure with an optimised build:        cargo xtask down && cargo xtask up --release --tools",
        );
    }
    Ok(())
}

fn build_programs(options: &Options, profile: Profile) -> Outcome {
    let mut programs = vec!["chronik-server", "chronikctl"];
    if options.tools {
        programs.extend(["chronik-bench", "chronik-chaos"]);
        setup::install_missing(setup::TO_BUILD)?;
    } else if options.release {
        setup::install_missing(setup::TO_BUILD_SERVER)?;
    }

    let mut build = profile.build();
    for program in &programs {
        build.args(["--bin", program]);
    }
    step::run(&format!("build {}", programs.join(", ")), &mut build)
}

/// Returns where this checkout's clusters keep their data, with one directory per cluster size.
pub(crate) fn root_dir() -> PathBuf {
    workspace_dir().join(".chronik")
}
