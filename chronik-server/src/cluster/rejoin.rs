//! Decides whether a node whose log cannot be replayed may give up its data and rejoin as a new incarnation.

use std::time::Duration;

use tokio::time::Instant;

use super::discovery::Discovery;
use super::fencing::broadcast;
use crate::peer::Peers;
use crate::rpc::{Reply, Request, RollbackVerdict};
use crate::storage::data_dir::DirectoryIdentity;

/// Long enough for the other nodes to elect leaders, and for those that were started with this one to come up.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);
/// A node without a log gets no notifications, so it has to poll.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Why a damaged node keeps its data.
#[derive(Debug, thiserror::Error)]
pub enum NoRejoin {
    #[error("it knows no other member of its cluster")]
    Alone,
    #[error(
        "it still has the `damaged-*` directory of an earlier rejoin, so its disk may be failing"
    )]
    Repeated,
    #[error("no metadata leader responds")]
    NoLeader,
    #[error("{0} has no leader and in-sync majority without it")]
    NoMajority(String),
}

/// Returns once the metadata leader has confirmed that no Raft group depends on this node.
pub(crate) async fn await_consent(
    identity: &DirectoryIdentity,
    discovery: &mut Discovery,
    peers: &Peers,
) -> Result<(), NoRejoin> {
    if identity.incarnation == 0 || identity.cluster_id.is_empty() {
        return Err(NoRejoin::Alone);
    }

    let deadline = Instant::now() + CONFIRM_TIMEOUT;
    let mut refusal = NoRejoin::NoLeader;
    while Instant::now() < deadline {
        discovery.find_own_cluster().await;
        for reply in broadcast(peers, &Request::ConfirmRejoin).await {
            match reply {
                Reply::Rollback(RollbackVerdict::Rejoin) => return Ok(()),
                Reply::Rollback(RollbackVerdict::NoMajority(group)) => {
                    refusal = NoRejoin::NoMajority(group);
                }
                _ => {}
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    Err(refusal)
}
