//! Stops the nodes that `up` started; their data stays.

use std::fs;

use xtask::{output, step};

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

    for cluster in clusters {
        let mut down = up::tool();
        down.args(["cluster", "down", "--dir"]).arg(&cluster);
        step::run(
            &format!("stop the nodes in {}", cluster.display()),
            &mut down,
        )?;
    }

    Ok(())
}
