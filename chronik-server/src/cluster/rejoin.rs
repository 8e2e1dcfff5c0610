//! Decides whether a node that cannot use its log may set its data aside and rejoin as a new incarnation. The log may be
//! damaged, missing, or an older copy. The node runs no replica meanwhile.

use std::time::Duration;

use chronik_core::membership::fencing::{Fenced, MemberStatus, RollbackVerdict};
use tokio::time::Instant;

use super::discovery::Discovery;
use super::fencing::{broadcast, query_member_status};
use crate::peer::Peers;
use crate::rpc::{Reply, Request};
use crate::storage::data_dir::DirectoryIdentity;

/// Long enough for the other nodes to elect leaders, and for those that were started with this one to come up.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);
/// A node without a log gets no notifications, so it has to poll.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Why a node keeps its data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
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

impl NoRejoin {
    /// Says how an operator lets the cluster go on without the node's data.
    pub(crate) fn remedy(&self) -> &'static str {
        match self {
            NoRejoin::Alone | NoRejoin::Repeated => {
                "If it is the only node, stop it, run `chronik-server wal set-aside`, and start it empty or restore a backup"
            }
            NoRejoin::NoLeader => {
                "Start the nodes that are down; if a majority is lost, use `chronik-server recover plan`"
            }
            NoRejoin::NoMajority(_) => {
                "Start the nodes that are down; to give up what only this node had, run `chronikctl partition recover --all --accept-data-loss`"
            }
        }
    }
}

/// Returns once the metadata leader has confirmed that no Raft group depends on this node, or fails after a while.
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
        match request_consent(peers).await {
            Ok(()) => return Ok(()),
            Err(latest @ NoRejoin::NoMajority(_)) => refusal = latest,
            Err(_) => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    Err(refusal)
}

/// The same for a node that has forgotten something, which waits for as long as it takes. It returns
/// [`Fenced::RolledBack`] on consent, or else why the process has to end. `report` gets every refusal.
pub(crate) async fn wait_until_dispensable(
    identity: &DirectoryIdentity,
    boot: u64,
    discovery: &mut Discovery,
    peers: &Peers,
    mut report: impl FnMut(NoRejoin),
) -> Fenced {
    // A bootstrap that this node never saw complete has promised nothing that a new incarnation could break.
    if identity.cluster_id.is_empty() {
        return Fenced::RolledBack;
    }

    loop {
        discovery.find_own_cluster().await;
        match query_member_status(peers, identity.incarnation, boot).await {
            Some(MemberStatus::InUse) => return Fenced::IdInUse,
            Some(MemberStatus::Barred) => return Fenced::Barred,
            Some(MemberStatus::Removed) => return Fenced::Removed,
            Some(MemberStatus::Undecided) => {}
            Some(MemberStatus::Current | MemberStatus::Replaced) | None => {
                match request_consent(peers).await {
                    Ok(()) => return Fenced::RolledBack,
                    Err(refusal) => report(refusal),
                }
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn request_consent(peers: &Peers) -> Result<(), NoRejoin> {
    if peers.members().is_empty() {
        return Err(NoRejoin::Alone);
    }

    let mut refusal = NoRejoin::NoLeader;
    for reply in broadcast(peers, &Request::ConfirmRejoin).await {
        match reply {
            Reply::Rollback(RollbackVerdict::Rejoin) => return Ok(()),
            Reply::Rollback(RollbackVerdict::NoMajority(group)) => {
                refusal = NoRejoin::NoMajority(group);
            }
            _ => {}
        }
    }
    Err(refusal)
}
