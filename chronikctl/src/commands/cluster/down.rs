//! `chronikctl cluster down`: gracefully stops all nodes that `up` started.

use super::local::{self, ClusterArgs};
use crate::exit::Failure;
use crate::output::{Report, Tone, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    target: ClusterArgs,
}

pub(super) fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut cluster = args.target.cluster(session)?;
    let running: Vec<u32> = cluster.nodes.iter().filter_map(|node| node.pid).collect();
    local::stop(&running)?;
    cluster.nodes.iter_mut().for_each(|node| node.pid = None);
    cluster.write()?;
    let stopped = plural(running.len() as u64, "node");
    let mut report = cluster.report();
    report.headlines.push((
        Tone::Good,
        format!(
            "stopped {stopped} of cluster {}; data is kept in {}",
            cluster.name,
            cluster.directory.display()
        ),
    ));
    Ok(report)
}
