//! Stops the nodes that `up` started; their data stays.

use std::fs;
use std::process::Command;

use xtask::output;
use xtask::step::{self, Profile};

use crate::{Outcome, up};

pub(crate) fn run() -> Outcome {
    let folders = fs::read_dir(up::root_dir()).into_iter().flatten().flatten();
    let clusters: Vec<_> = folders
        .map(|folder| folder.path())
        .filter(|folder| folder.join("cluster.json").is_file())
        .collect();
    if clusters.is_empty() {
        output::line("no node is up");
        return Ok(());
    }

    // Either build of chronikctl can stop the nodes of the other.
    let mut chronikctl = Profile::Debug.dir().join("chronikctl");
    if !chronikctl.is_file() {
        chronikctl = Profile::Release.dir().join("chronikctl");
    }

    for cluster in clusters {
        let mut down = Command::new(&chronikctl);
        down.args(["cluster", "down", "--data-dir"]).arg(&cluster);
        step::run(
            &format!("stop the nodes in {}", cluster.display()),
            &mut down,
        )?;
    }

    Ok(())
}
