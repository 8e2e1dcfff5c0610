//! Tells the cluster which program this node runs: in its join request, and in the catalog.

use std::time::Duration;

use chronik_core::catalog::{Command, NodeVersion};
use chronik_core::feature::{Feature, LevelRange};
use chronik_core::ids::NodeId;

use crate::broker::Broker;
use crate::peer::Peers;
use crate::rpc::{LEVELS_REQUIRED, Reply, Request};
use crate::storage::DirectoryId;

const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);
/// Limits the rate of proposals that fail at once.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Asks a member to admit this node. The first request is one that a member of any version can decode.
pub(super) async fn request_admission(
    peers: &Peers,
    member: NodeId,
    directory: DirectoryId,
    timeout: Duration,
) -> Option<Reply> {
    let join = |levels| Request::Join { directory, levels };
    let reply = match join(None).send(peers, member, timeout).await? {
        Reply::Rejected(reason) if reason == LEVELS_REQUIRED => {
            let levels = Some(LevelRange::supported());
            join(levels).send(peers, member, timeout).await
        }
        reply => Some(reply),
    };
    // Such a refusal would end the process, and cannot be true.
    reply.filter(|reply| !matches!(reply, Reply::UnsupportedLevel(level) if LevelRange::supported().contains(*level)))
}

/// Keeps this node's version registered, once the feature level allows that. Never returns.
pub(crate) async fn keep_registered(broker: Broker, incarnation: u64) {
    let own = NodeVersion {
        node: broker.settings().node,
        incarnation,
        version: crate::telemetry::reported_version(),
        levels: LevelRange::supported(),
    };

    let mut changes = broker.view_changes();
    loop {
        let view = changes.borrow_and_update().clone();
        let catalog = &view.catalog;
        let registered = catalog.nodes.get(&own.node);
        let is_member = registered.is_some_and(|node| node.incarnation == incarnation)
            && catalog.ending(own.node, incarnation).is_none();
        if is_member
            && catalog.require(Feature::NodeVersions).is_ok()
            && catalog.versions.get(&own.node) != Some(&own)
        {
            let register = Command::RegisterVersion(own.clone());
            _ = broker.proposals().propose(register, REGISTER_TIMEOUT).await;
            tokio::time::sleep(RETRY_DELAY).await;
        } else if changes.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}
