//! `chronikctl cluster down`: gracefully stops all nodes that `up` started.

use super::local::{self, Place};
use crate::exit::Failure;
use crate::output::{Answer, Tone, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    place: Place,
}

pub(super) fn run(session: &Session, args: &Args) -> Result<Answer, Failure> {
    let mut cluster = args.place.cluster(session)?;
    let running: Vec<u32> = cluster.nodes.iter().filter_map(|node| node.pid).collect();
    local::stop(&running)?;
    cluster.nodes.iter_mut().for_each(|node| node.pid = None);
    cluster.write()?;
    let stopped = plural(running.len() as u64, "node");
    let mut answer = cluster.answer();
    answer.headlines.push((
        Tone::Good,
        format!(
            "stopped {stopped} of cluster {}; data is kept in {}",
            cluster.name,
            cluster.directory.display()
        ),
    ));
    Ok(answer)
}
