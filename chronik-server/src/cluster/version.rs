//! Tells the cluster which program this node runs: in its join request, and in the catalog. It also chooses the feature
//! level of a new cluster.

use std::time::Duration;

use chronik_core::catalog::{Command, NodeVersion, Outcome};
use chronik_core::feature::{Feature, FeatureLevel, LevelRange};
use chronik_core::ids::NodeId;
use tracing::info;

use crate::broker::Broker;
use crate::cluster::discovery::Discovery;
use crate::peer::Peers;
use crate::rpc::{Reply, Request};
use crate::storage::DirectoryId;
use crate::storage::data_dir::DirectoryIdentity;

const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);
/// Limits the rate of proposals that fail at once.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Returns the level that this node proposes if it bootstraps the cluster: the highest one that all bootstrap voters
/// support, as far as they respond. A voter with an older program could not follow the metadata log at a higher level.
pub(crate) async fn choose_initial_level(
    identity: &DirectoryIdentity,
    discovery: &Discovery,
) -> FeatureLevel {
    if identity.cluster().is_some() {
        return FeatureLevel::newest();
    }

    let voters: Vec<NodeId> = identity
        .seen
        .iter()
        .map(|(node, _)| NodeId((*node).into()))
        .collect();
    let responses = discovery.probe_nodes(&voters).await;
    responses
        .into_values()
        .flatten()
        .map(|voter| voter.max_level)
        .fold(FeatureLevel::newest(), Ord::min)
}

/// Asks a member to admit this node.
pub(super) async fn request_admission(
    peers: &Peers,
    member: NodeId,
    directory: DirectoryId,
    timeout: Duration,
) -> Option<Reply> {
    let levels = LevelRange::supported();
    let request = Request::Join { directory, levels };
    match request.send(peers, member, timeout).await? {
        // Such a refusal would end the process, and cannot be true.
        Reply::UnsupportedLevel(level) if levels.contains(level) => None,
        reply => Some(reply),
    }
}

/// Keeps this node's version registered. Never returns.
pub(crate) async fn keep_registered(broker: Broker, incarnation: u64) {
    let own = NodeVersion {
        node: broker.settings().node,
        incarnation,
        version: crate::telemetry::reported_version(),
        levels: LevelRange::supported(),
    };

    // Only a `chaos` build that stands in for a later version supports this level.
    let mut owes_test_command = own.levels.contains(Feature::TestCommand.level());
    let mut changes = broker.view_changes();
    loop {
        let view = changes.borrow_and_update().clone();
        let catalog = &view.catalog;
        let registered = catalog.nodes.get(&own.node);
        let is_member = registered.is_some_and(|node| node.incarnation == incarnation)
            && catalog.ending(own.node, incarnation).is_none();
        if is_member && catalog.versions.get(&own.node) != Some(&own) {
            let register = Command::RegisterVersion(own.clone());
            _ = broker.proposals().propose(register, REGISTER_TIMEOUT).await;
            tokio::time::sleep(RETRY_DELAY).await;
        } else if is_member && owes_test_command && catalog.require(Feature::TestCommand).is_ok() {
            let outcome = broker
                .proposals()
                .propose(Command::TestUpgrade, REGISTER_TIMEOUT)
                .await;
            if outcome == Ok(Outcome::Done) {
                info!("committed the command of the test level");
                owes_test_command = false;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        } else if changes.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}
