//! Bootstrap of a node with an empty data directory: it forms a new cluster with other empty nodes, or joins an
//! existing one.
//!
//! Bootstrap voters take part in their first incarnation, all with the same list of voters, so a node may be one
//! only if it cannot be mistaken for a wiped node. A bootstrap voter lists the data directories that it saw empty; a
//! node that is missing from that list waits for the cluster and joins it with its own incarnation number.
//!
//! The configuration may name only some nodes of a cluster that has grown, such as those of its first zone. If all of
//! those start empty, they must not form a second cluster. The remaining members keep dialing them, so an empty node
//! also asks its *callers*, the nodes that have connected to it, and joins their cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chronik_admin::LogCode;
use chronik_core::discovery::{self, Voter};
use chronik_core::feature::UnsupportedLevel;
use chronik_core::ids::{ClusterHistory, NodeId};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::cluster::discovery::{Discovery, Probed};
use crate::cluster::fencing::query_member_status;
use crate::cluster::version::request_admission;
use crate::config::{Bootstrap, Config};
use crate::peer::{ConnectFailure, Limits, Peers};
use crate::rpc::{BootstrapState, MemberStatus, NodeDescription, Reply, Request};
use crate::storage::DirectoryId;
use crate::storage::data_dir::DirectoryIdentity;

/// The bootstrap state that an empty node exchanges with its peers.
pub(crate) struct Bootstrapper<'a> {
    config: &'a Config,
    peers: &'a Peers,
    boot: u64,
    bootstrap_state: &'a watch::Sender<BootstrapState>,
    /// What the node is waiting for, shown to operators.
    waiting_for: &'a watch::Sender<Option<String>>,
    started: Instant,
}

/// Why this process cannot join its cluster, however long it waits.
pub(crate) enum JoinError {
    /// Another live process has this node's id.
    IdInUse,
    UnsupportedLevel(UnsupportedLevel),
}

/// Timeout for a status request: one round trip, which a running node completes within this time.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for a join request, which needs a commit in the cluster being joined.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);
/// Poll interval for unreachable nodes: there is no notification when they start.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// How long a majority waits for the remaining nodes, so that nodes started together bootstrap together.
const WAIT_FOR_ALL: Duration = Duration::from_secs(1);
/// How often the reason for waiting is logged again.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

impl<'a> Bootstrapper<'a> {
    pub(crate) fn new(
        config: &'a Config,
        peers: &'a Peers,
        boot: u64,
        bootstrap_state: &'a watch::Sender<BootstrapState>,
        waiting_for: &'a watch::Sender<Option<String>>,
    ) -> Self {
        Self {
            config,
            peers,
            boot,
            bootstrap_state,
            waiting_for,
            started: Instant::now(),
        }
    }

    /// Waits until this node belongs to a cluster, and returns its identity in that cluster.
    pub(crate) async fn bootstrap_or_join(
        &self,
        identity: DirectoryIdentity,
        discovery: &mut Discovery,
    ) -> Result<DirectoryIdentity, JoinError> {
        if self.config.cluster.uses_seeds() {
            return self
                .bootstrap_or_join_through_seeds(identity, discovery)
                .await;
        }

        let mut majority_since = None;
        let mut logged_at: Option<Instant> = None;
        loop {
            let has_awaited_callers = self.has_awaited_callers();
            let (mut states, rejections) = self.probe_peers().await;
            self.add_calling_members(&identity, &mut states, discovery)
                .await;
            if let Some(joined) = self.try_join(&identity, &states).await? {
                return Ok(joined);
            }

            let is_begun = states
                .values()
                .any(|state| matches!(state, BootstrapState::Bootstrapping { .. }));
            match self.decide(&identity, &states) {
                _ if !is_begun && !has_awaited_callers => {}
                Decision::Bootstrap => return Ok(self.form_cluster(identity, &states)),
                Decision::BootstrapAfterGrace => {
                    let since = *majority_since.get_or_insert_with(Instant::now);
                    if since.elapsed() >= WAIT_FOR_ALL {
                        return Ok(self.form_cluster(identity, &states));
                    }
                }
                Decision::Wait => majority_since = None,
            }

            let reason = if rejections.is_empty() {
                self.waiting_reason(&identity, &states)
            } else {
                format!(
                    "the node has no data and waits for its cluster: {}",
                    rejections.join("; ")
                )
            };
            self.wait(reason, &mut logged_at).await;
        }
    }

    /// The same with `cluster.join` or DNS, which give addresses without node ids.
    async fn bootstrap_or_join_through_seeds(
        &self,
        identity: DirectoryIdentity,
        discovery: &mut Discovery,
    ) -> Result<DirectoryIdentity, JoinError> {
        let cluster = &self.config.cluster;
        let me = (NodeId(self.config.node.id.into()), identity.node_uuid);
        let may_bootstrap = cluster.join.is_empty() && !identity.awaits_rejoin();
        let first = u64::from(cluster.first_node_id);
        let expected = if may_bootstrap {
            cluster.expected_nodes
        } else {
            None
        };
        let voter_ids = expected.map(|nodes| first..=first + u64::from(nodes) - 1);

        // An outdated record may lead to another cluster, whose nodes have the same ids.
        let is_foreign = |node: &NodeDescription| match &node.state {
            BootstrapState::Member { cluster } => !self.may_join(&identity, cluster),
            _ => false,
        };
        let mut logged_at = None;
        loop {
            let has_awaited_callers = self.has_awaited_callers();
            let answer = discovery.dns_answer();
            let probed = discovery.probe_seeds().await;
            let responses = || probed.iter().filter_map(|(_, node)| node.as_ref().ok());
            let members = responses().filter(|node| {
                matches!(node.state, BootstrapState::Member { .. }) && node.boot != self.boot
            });
            let members: Vec<&NodeDescription> = members.filter(|node| !is_foreign(node)).collect();
            let is_one_cluster = members
                .iter()
                .all(|member| member.state == members[0].state);
            if is_one_cluster && members.iter().any(|member| member.node == me.0) {
                return Err(JoinError::IdInUse);
            }

            let states = members
                .iter()
                .map(|member| (member.node, member.state.clone()));
            let mut states: BTreeMap<NodeId, BootstrapState> = states.collect();
            if is_one_cluster {
                discovery.learn(members.iter().copied());
            }

            self.add_calling_members(&identity, &mut states, discovery)
                .await;
            if let Some(joined) = self.try_join(&identity, &states).await? {
                return Ok(joined);
            }

            let reports = probed
                .iter()
                .map(|(_, node)| Some(node.as_ref().ok()?.report()));
            let reports: Vec<_> = reports
                .chain(answer.unusable.iter().map(|_| None))
                .collect();
            let decision = voter_ids.clone().map(|ids| {
                if !states.is_empty() {
                    discovery::Decision::Wait(discovery::Wait::ClusterExists)
                } else if has_awaited_callers {
                    discovery::decide(me, ids, &reports)
                } else {
                    discovery::decide_without_proposing(me, ids, &reports)
                }
            });
            let (proposal, cause) =
                match decision {
                    Some(discovery::Decision::Bootstrap(voters)) => {
                        discovery.learn(responses().filter(|response| {
                            voters.contains(&(response.node, response.directory))
                        }));
                        discovery.propose_voters(voters.clone());
                        return Ok(self.form_discovered_cluster(identity, voters));
                    }
                    Some(discovery::Decision::Propose(voters)) => (
                        voters,
                        "the nodes in DNS do not all see each other yet".to_owned(),
                    ),
                    Some(discovery::Decision::Wait(cause)) => (Vec::new(), cause.to_string()),
                    None if may_bootstrap => (
                        Vec::new(),
                        "it forms none without `cluster.expected_nodes`".to_owned(),
                    ),
                    None => (Vec::new(), "it only joins an existing one".to_owned()),
                };
            discovery.propose_voters(proposal);

            let mut reasons = vec![if states.is_empty() && !identity.awaits_rejoin() {
                format!("the node has no data and waits for its cluster: {cause}")
            } else {
                self.waiting_reason(&identity, &states)
            }];
            reasons.extend(answer.problems().cloned());

            let foreign = responses().filter(|node| is_foreign(node));
            reasons.extend(foreign.map(|node| {
                format!(
                    "the node at {} belongs to another cluster",
                    node.peer_address
                )
            }));
            reasons.extend(probed.iter().filter_map(describe_failure));
            self.wait(reasons.join("; "), &mut logged_at).await;
        }
    }

    /// Whether the members of an existing cluster, if there is one, have had the time to dial this node.
    ///
    /// The wait delays every bootstrap by seconds, so a trial cluster skips it: one that has no zones, and that may be
    /// formed without some of its nodes anyway.
    fn has_awaited_callers(&self) -> bool {
        if self.config.node.rack.is_none() && self.requires_all_nodes().is_none() {
            return true;
        }

        // An attempt from before this start has to time out, and the next one follows after the backoff.
        let redial_time = 2 * self.config.peer.connect_timeout + Limits::default().backoff_max;
        self.started.elapsed() >= redial_time
    }

    /// Whether the configuration and the data directory allow this node to join a cluster.
    fn may_join(&self, identity: &DirectoryIdentity, cluster: &ClusterHistory) -> bool {
        let configured = self.config.cluster.id.as_deref();
        configured.is_none_or(|id| *id == *cluster.cluster_id)
            && identity.cluster().is_none_or(|own| own == *cluster)
    }

    /// Adds the callers that are members of a cluster which this node may join to `states`, and connects to them.
    async fn add_calling_members(
        &self,
        identity: &DirectoryIdentity,
        states: &mut BTreeMap<NodeId, BootstrapState>,
        discovery: &mut Discovery,
    ) {
        let known: Vec<NodeId> = states.keys().copied().collect();
        let mut callers = discovery.probe_callers(&known).await;

        // A cluster that the configuration leads to goes before one that only dials this address.
        let configured = states.values().find_map(cluster_of);
        callers.retain(|caller| {
            cluster_of(&caller.state).is_some_and(|cluster| {
                self.may_join(identity, cluster) && configured.is_none_or(|other| other == cluster)
            })
        });

        if callers
            .iter()
            .all(|caller| caller.state == callers[0].state)
        {
            discovery.learn(callers.iter());
        }
        states.extend(
            callers
                .into_iter()
                .map(|caller| (caller.node, caller.state)),
        );
    }

    fn form_discovered_cluster(
        &self,
        identity: DirectoryIdentity,
        mut voters: Vec<Voter>,
    ) -> DirectoryIdentity {
        let id = |node: NodeId| u32::try_from(node.0).expect("voters have small ids");
        let bootstrap_voters: Vec<u32> = voters.iter().map(|(node, _)| id(*node)).collect();
        info!(voters = ?bootstrap_voters, "bootstrapping a new cluster");
        voters.retain(|(node, _)| id(*node) != self.config.node.id);

        let seen = voters
            .iter()
            .map(|(node, directory)| (id(*node), *directory));
        let identity = DirectoryIdentity {
            incarnation: 1,
            bootstrap_voters,
            seen: seen.collect(),
            ..identity
        };
        self.bootstrap_state
            .send_replace(BootstrapState::Bootstrapping { seen: voters });
        identity
    }

    /// Shows the reason to operators, and pauses before the next probe.
    async fn wait(&self, reason: String, logged_at: &mut Option<Instant>) {
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            info!("{reason}");
            *logged_at = Some(Instant::now());
        }
        self.waiting_for.send_replace(Some(reason));
        tokio::time::sleep(PROBE_INTERVAL).await;
    }

    fn others(&self) -> impl Iterator<Item = NodeId> {
        let me = self.config.node.id;
        let peers = self.config.cluster.peers.iter();
        peers
            .filter(move |peer| peer.id != me)
            .map(|peer| NodeId(peer.id.into()))
    }

    /// Returns the states of the peers, and the reasons of those that refuse this node or its certificate.
    async fn probe_peers(&self) -> (BTreeMap<NodeId, BootstrapState>, Vec<String>) {
        let probe = Request::Probe {
            peers: peers_hash(self.config),
        };
        let probe = &probe;
        let probes = self.others().map(|node| async move {
            let reply = probe.send(self.peers, node, PROBE_TIMEOUT).await;
            (node, reply)
        });
        let mut states = BTreeMap::new();
        let mut rejections = Vec::new();

        for (node, reply) in futures_util::future::join_all(probes).await {
            match reply {
                Some(Reply::BootstrapState(state)) => _ = states.insert(node, state),
                Some(Reply::Rejected(reason)) => {
                    rejections.push(format!("node {node} refuses: {reason}"))
                }
                _ => {
                    let cause = self.peers.connect_failure(node);
                    rejections.extend(cause.map(|cause| format!("node {node}: {cause}")));
                }
            }
        }

        (states, rejections)
    }

    /// Asks the peers that already belong to a cluster to admit this node with a new incarnation number.
    async fn try_join(
        &self,
        identity: &DirectoryIdentity,
        states: &BTreeMap<NodeId, BootstrapState>,
    ) -> Result<Option<DirectoryIdentity>, JoinError> {
        let members = states
            .iter()
            .filter_map(|(node, state)| Some((*node, cluster_of(state)?)));
        let members: Vec<(NodeId, &ClusterHistory)> = members.collect();
        let Some((_, id)) = members.first() else {
            return Ok(None);
        };
        if let Some((node, other)) = members.iter().find(|(_, other)| other != id) {
            warn!(%node, "the other nodes belong to two clusters, {id} and {other}; joining neither");
            return Ok(None);
        }

        if let Some(configured) = &self.config.cluster.id
            && **configured != *id.cluster_id
        {
            warn!(
                "`cluster.id` is {configured}, but the other nodes belong to {id}: this node does not join"
            );
            return Ok(None);
        }

        if let Some(own) = identity.cluster()
            && own != **id
        {
            warn!(
                "this node was restored for cluster {own}, but the other nodes belong to {id}: it does not join"
            );
            return Ok(None);
        }

        // Admission ends the node's previous incarnation for good.
        match query_member_status(self.peers, 0, self.boot).await {
            Some(MemberStatus::Current) => {}
            Some(MemberStatus::InUse) => return Err(JoinError::IdInUse),
            _ => return Ok(None),
        }

        for (node, _) in &members {
            match request_admission(self.peers, *node, identity.node_uuid, JOIN_TIMEOUT).await {
                Some(Reply::UnsupportedLevel(level)) => {
                    return Err(JoinError::UnsupportedLevel(UnsupportedLevel(level)));
                }
                Some(Reply::Admitted {
                    incarnation,
                    cluster,
                }) => {
                    info!(cluster = %cluster.cluster_id, history = %cluster.history_id, incarnation, "joining the cluster");
                    return Ok(Some(DirectoryIdentity {
                        cluster_id: cluster.cluster_id.to_string(),
                        history_id: cluster.history_id,
                        incarnation,
                        bootstrap_voters: Vec::new(),
                        ..identity.clone()
                    }));
                }
                Some(Reply::Rejected(reason)) => warn!(%node, "join request rejected: {reason}"),
                _ => {}
            }
        }

        Ok(None)
    }

    fn decide(
        &self,
        identity: &DirectoryIdentity,
        states: &BTreeMap<NodeId, BootstrapState>,
    ) -> Decision {
        let me = (NodeId(self.config.node.id.into()), identity.node_uuid);
        let bootstrapping: Vec<&[Voter]> = states
            .values()
            .filter_map(|state| match state {
                BootstrapState::Bootstrapping { seen } => Some(seen.as_slice()),
                _ => None,
            })
            .collect();

        if identity.awaits_rejoin()
            || states
                .values()
                .any(|state| matches!(state, BootstrapState::Member { .. }))
            || (!bootstrapping.is_empty() && !discovery::is_listed_as_voter(me, &bootstrapping))
        {
            return Decision::Wait;
        }

        let nodes = self.config.cluster.nodes();
        let present = states.len() + 1;
        let has_majority = present > nodes / 2;

        // If another node has started the bootstrap, it counts on this node.
        if !bootstrapping.is_empty() || present == nodes {
            Decision::Bootstrap
        } else if has_majority && self.requires_all_nodes().is_none() && !self.has_mismatched_peer()
        {
            Decision::BootstrapAfterGrace
        } else {
            Decision::Wait
        }
    }

    /// Whether a node runs at the address of a peer but cannot be in one cluster with this node, for example because it
    /// has another version. Unlike a peer that is down, it is probably serving the cluster that was meant.
    fn has_mismatched_peer(&self) -> bool {
        self.others().any(|node| {
            let failure = self.peers.connect_failure(node);
            matches!(failure, Some(ConnectFailure::Mismatch(_)))
        })
    }

    /// The setting that forbids forming a cluster without every node, if there is one.
    fn requires_all_nodes(&self) -> Option<&'static str> {
        let cluster = &self.config.cluster;
        match cluster.bootstrap {
            Bootstrap::All => Some("`cluster.bootstrap` is \"all\""),
            // A missing node may belong to a cluster with this id, and clients could not tell the two apart.
            Bootstrap::Majority => {
                if cluster.id.is_some() {
                    Some("`cluster.id` is set")
                } else {
                    None
                }
            }
        }
    }

    /// The configured nodes that did not respond, as "node 3" or "nodes 2 and 3".
    fn unreachable(&self, states: &BTreeMap<NodeId, BootstrapState>) -> Option<String> {
        let unreachable = self.others().filter(|node| !states.contains_key(node));
        let unreachable: Vec<String> = unreachable.map(|node| node.to_string()).collect();
        let noun = if unreachable.len() == 1 {
            "node"
        } else {
            "nodes"
        };
        if unreachable.is_empty() {
            return None;
        }
        Some(format!("{noun} {}", unreachable.join(" and ")))
    }

    fn form_cluster(
        &self,
        identity: DirectoryIdentity,
        states: &BTreeMap<NodeId, BootstrapState>,
    ) -> DirectoryIdentity {
        let seen = empty_directories(NodeId(self.config.node.id.into()), states);
        info!(peers = ?seen.iter().map(|(node, _)| node.0).collect::<Vec<_>>(), "bootstrapping a new cluster");

        // If all nodes are required, the node that started the bootstrap has seen those that this one has not reached yet.
        if let Some(missing) = self.unreachable(states)
            && self.requires_all_nodes().is_none()
        {
            warn!(
                code = LogCode::PartialBootstrap.name(),
                "forming a new, empty cluster without {missing}: data there from an earlier cluster will not be part of \
                 it; in production set `cluster.bootstrap = \"all\"`"
            );
        }

        self.bootstrap_state
            .send_replace(BootstrapState::Bootstrapping { seen: seen.clone() });
        let mut bootstrap_voters: Vec<u32> = self
            .config
            .cluster
            .peers
            .iter()
            .map(|peer| peer.id)
            .collect();
        bootstrap_voters.sort_unstable();

        DirectoryIdentity {
            cluster_id: String::new(),
            incarnation: 1,
            bootstrap_voters,
            seen: seen
                .into_iter()
                .filter_map(|(node, directory)| Some((u32::try_from(node.0).ok()?, directory)))
                .collect(),
            ..identity
        }
    }

    fn waiting_reason(
        &self,
        identity: &DirectoryIdentity,
        states: &BTreeMap<NodeId, BootstrapState>,
    ) -> String {
        if identity.awaits_rejoin() {
            return format!(
                "the node has no current data and waits until a majority of cluster {} admits it; if all nodes are lost, restore a snapshot with --new-cluster",
                identity.cluster_id
            );
        }
        if states
            .values()
            .any(|state| matches!(state, BootstrapState::Member { .. }))
        {
            return "the node has no data and waits until its cluster admits it, which takes a majority of nodes with their data; see `chronikctl doctor`".to_owned();
        }

        match (self.unreachable(states), self.requires_all_nodes()) {
            (Some(missing), Some(setting)) => format!(
                "the node has no data and waits for {missing} of `cluster.peers`: {setting}, so a cluster is formed only when every node responds"
            ),
            (Some(missing), None) => format!(
                "the node has no data and waits for its cluster: no response from {missing} of `cluster.peers`"
            ),
            (None, _) => {
                "the node has no data and waits while the other nodes form the cluster".to_owned()
            }
        }
    }
}

/// The other nodes that may take part in the bootstrap: those that are empty, or that a bootstrapping node saw empty.
/// A node waits unless a bootstrapping node that it reaches lists it, so the lists are passed on.
fn empty_directories(
    me: NodeId,
    states: &BTreeMap<NodeId, BootstrapState>,
) -> Vec<(NodeId, DirectoryId)> {
    let seen = states.iter().flat_map(|(node, state)| match state {
        BootstrapState::Empty { directory } => vec![(*node, *directory)],
        BootstrapState::Bootstrapping { seen } => seen.clone(),
        BootstrapState::Member { .. } => Vec::new(),
    });
    let seen = Vec::from_iter(BTreeSet::from_iter(seen.filter(|(node, _)| *node != me)));

    // A node with two directories was wiped, perhaps after it had voted.
    let by_node = seen.chunk_by(|left, right| left.0 == right.0);
    by_node
        .filter(|all| all.len() == 1)
        .map(|all| all[0])
        .collect()
}

fn cluster_of(state: &BootstrapState) -> Option<&ClusterHistory> {
    match state {
        BootstrapState::Member { cluster } => Some(cluster),
        _ => None,
    }
}

fn describe_failure((address, response): &Probed) -> Option<String> {
    let error = response.as_ref().err()?;
    Some(format!("no node responds at {address} ({error})"))
}

/// Whether this node forms a new cluster.
enum Decision {
    Bootstrap,
    BootstrapAfterGrace,
    Wait,
}

/// Hash of the peer list, so that nodes with different lists do not form different clusters.
pub(crate) fn peers_hash(config: &Config) -> u64 {
    let mut ids: Vec<u32> = config.cluster.peers.iter().map(|peer| peer.id).collect();
    ids.sort_unstable();
    // FNV-1a: identical on every platform, and the input is not adversarial.
    ids.into_iter()
        .flat_map(u32::to_be_bytes)
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directories(nodes: &[u8]) -> Vec<(NodeId, DirectoryId)> {
        nodes
            .iter()
            .map(|node| (NodeId((*node).into()), [*node; 16]))
            .collect()
    }

    #[test]
    fn a_node_that_reaches_only_the_first_bootstrapping_node_excludes_no_other() {
        let seen = directories(&[1, 3, 4]);
        let states = BTreeMap::from([(NodeId(2), BootstrapState::Bootstrapping { seen })]);
        assert_eq!(empty_directories(NodeId(4), &states), directories(&[1, 3]));
    }

    #[test]
    fn a_node_that_was_wiped_during_the_bootstrap_is_excluded() {
        let seen = directories(&[1, 3, 4]);
        let states = BTreeMap::from([
            (NodeId(1), BootstrapState::Empty { directory: [1; 16] }),
            (NodeId(2), BootstrapState::Bootstrapping { seen }),
            (NodeId(3), BootstrapState::Empty { directory: [9; 16] }),
        ]);
        assert_eq!(empty_directories(NodeId(4), &states), directories(&[1]));
    }
}
