//! `chronikctl cluster down`: gracefully stops the nodes and the sample traffic that `up` started.

use super::local::ClusterArgs;
use crate::exit::Failure;
use crate::output::{Report, Tone, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    target: ClusterArgs,
}

pub(super) fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let (mut cluster, _lock) = args.target.lock_cluster(session)?;
    let mut stopped = plural(cluster.node_pids().len() as u64, "node");
    if cluster.demo_pid.is_some() {
        stopped.push_str(" and the sample traffic");
    }

    cluster.stop_all()?;
    cluster.write()?;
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
