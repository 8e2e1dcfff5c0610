//! Bootstrap of a node with an empty data directory: it forms a new cluster with other empty nodes, or joins an
//! existing one.
//!
//! `chronik_core::discovery` decides whether a cluster is formed. This module asks the other nodes, and tells operators
//! what the node is waiting for.
//!
//! The configuration may name only some nodes of a cluster that has grown, such as those of its first zone. If all of
//! those start empty, they must not form a second cluster. The remaining members keep dialing them, so an empty node
//! also asks its *callers*, the nodes that have connected to it, and joins their cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_admin::LogCode;
use chronik_core::discovery::{
    self, Obstacle, PeerListBootstrap, PeerListRules, PeerState, ProbeRound, Survivors, Voter,
};
use chronik_core::feature::UnsupportedLevel;
use chronik_core::ids::{ClusterHistory, NodeId};
use chronik_core::membership::fencing::MemberStatus;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::cluster::discovery::{Discovery, Probed};
use crate::cluster::fencing::query_member_status;
use crate::cluster::version::request_admission;
use crate::config::{Bootstrap, Config};
use crate::peer::{self, ConnectFailure, DescribeError, Peers, REDIAL_AFTER_REFUSAL};
use crate::rpc::{BootstrapState, NodeDescription, Reply, Request};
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
/// What a member needs for the attempt that follows its backoff, on a network without delays.
const LOCAL_DIAL_TIME: Duration = Duration::from_millis(200);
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

        let mut bootstrap = PeerListBootstrap::new(PeerListRules {
            me: (NodeId(self.config.node.id.into()), identity.node_uuid),
            requires_all_nodes: self.requires_all_nodes().is_some(),
            redial_time: self.redial_time(),
            awaits_rejoin: identity.awaits_rejoin(),
        });
        let mut logged_at = None;
        loop {
            let (mut states, mut causes) = self.probe_peers().await;
            let responded_at = self.started.elapsed();
            self.add_calling_members(&identity, &mut states, discovery)
                .await;
            if let Some(joined) = self.try_join(&identity, &states).await? {
                return Ok(joined);
            }

            let peers = self.assess_peers(&states, &mut causes, discovery).await;
            let round = ProbeRound {
                peers,
                responded_at,
                ended_at: self.started.elapsed(),
                calling_members: self.list_known_members(&identity, &states),
            };
            let obstacle = match bootstrap.decide(&round) {
                Ok(seen) => return Ok(self.form_cluster(identity, &states, seen)),
                Err(obstacle) => obstacle,
            };

            let mut reasons = vec![self.explain(obstacle, &identity, &states)];
            reasons.extend(causes.into_values());
            self.wait(reasons.join("; "), &mut logged_at).await;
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
        let mut survivors = Survivors::default();
        let mut logged_at = None;
        loop {
            let has_awaited_callers = self.started.elapsed() >= self.redial_time();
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

            for node in responses().filter(|node| cluster_of(&node.state).is_none()) {
                survivors.forget(node.node);
            }
            for node in self.list_known_members(&identity, &states) {
                survivors.remember(node);
            }

            let reports = probed
                .iter()
                .map(|(_, node)| Some(node.as_ref().ok()?.report()));
            let reports: Vec<_> = reports
                .chain(answer.unusable.iter().map(|_| None))
                .collect();
            let decision = voter_ids.clone().map(|ids| {
                if survivors.first().is_some() {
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

            let reason = if identity.awaits_rejoin() {
                self.explain(Obstacle::AwaitsRejoin, &identity, &states)
            } else if let Some(node) = survivors.first()
                && (expected.is_some() || !states.is_empty())
            {
                self.explain(Obstacle::Survivor(node), &identity, &states)
            } else {
                format!("the node has no data and waits for its cluster: {cause}")
            };
            let mut reasons = vec![reason];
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

    /// How long the members of an existing cluster, if there is one, may take to dial this node after its start.
    ///
    /// The wait delays every bootstrap, so a trial cluster waits only for a member that is in its backoff. That is a
    /// cluster that has no zones, and that may be formed without some of its nodes anyway.
    fn redial_time(&self) -> Duration {
        if self.config.node.rack.is_none() && self.requires_all_nodes().is_none() {
            return REDIAL_AFTER_REFUSAL + LOCAL_DIAL_TIME;
        }

        peer::redial_time(self.config.peer.connect_timeout)
    }

    /// The members among `states`, and the callers whose hello names a cluster that this node may join. Such a caller
    /// counts even if this node cannot connect to it in turn.
    fn list_known_members(
        &self,
        identity: &DirectoryIdentity,
        states: &BTreeMap<NodeId, BootstrapState>,
    ) -> Vec<NodeId> {
        let mut members = Vec::new();
        for (node, state) in states {
            if cluster_of(state).is_some() {
                members.push(*node);
            }
        }
        for (node, cluster) in self.peers.calling_members() {
            if self.may_join(identity, &cluster) {
                members.push(node);
            }
        }
        members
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
    async fn probe_peers(&self) -> (BTreeMap<NodeId, BootstrapState>, BTreeMap<NodeId, String>) {
        let probe = Request::Probe {
            peers: peers_hash(self.config),
        };
        let probe = &probe;
        let probes = self.others().map(|node| async move {
            let reply = probe.send(self.peers, node, PROBE_TIMEOUT).await;
            (node, reply)
        });
        let mut states = BTreeMap::new();
        let mut rejections = BTreeMap::new();

        for (node, reply) in futures_util::future::join_all(probes).await {
            match reply {
                Some(Reply::BootstrapState(state)) => _ = states.insert(node, state),
                Some(Reply::Rejected(reason)) => {
                    rejections.insert(node, format!("node {node} refuses: {reason}"));
                }
                _ => {
                    if let Some(cause) = self.peers.connect_failure(node) {
                        rejections.insert(node, format!("node {node}: {cause}"));
                    }
                }
            }
        }

        (states, rejections)
    }

    /// Returns the state of every peer, and adds to `causes` why one is unknown.
    ///
    /// A peer that is missing from `states` is asked again on a new connection. The transport's own connection proves
    /// nothing: it may be in its backoff, and a request fails alike whether the peer is down or paused.
    async fn assess_peers(
        &self,
        states: &BTreeMap<NodeId, BootstrapState>,
        causes: &mut BTreeMap<NodeId, String>,
        discovery: &Discovery,
    ) -> BTreeMap<NodeId, PeerState> {
        let missing: Vec<NodeId> = self
            .others()
            .filter(|node| !states.contains_key(node))
            .collect();
        let responses = discovery.probe_nodes(&missing).await;

        let mut peers = BTreeMap::new();
        for node in self.others() {
            let state = match (states.get(&node), responses.get(&node)) {
                (Some(BootstrapState::Empty { directory }), _) => PeerState::Empty(*directory),
                (Some(BootstrapState::Bootstrapping { seen }), _) => {
                    PeerState::Bootstrapping(seen.clone())
                }
                (Some(BootstrapState::Member { .. }), _) => PeerState::Member,
                (None, Some(Ok(description))) => self.assess_description(node, description),
                (None, Some(Err(DescribeError::NotRunning(_)))) => PeerState::NotRunning,
                (None, Some(Err(DescribeError::Unreachable(_)))) => PeerState::Unreachable,
                (None, Some(Err(DescribeError::Inconclusive(cause)))) => {
                    causes
                        .entry(node)
                        .or_insert_with(|| format!("node {node}: {cause}"));
                    PeerState::Unknown
                }
                (None, None) => PeerState::Unknown,
            };
            peers.insert(node, state);
        }
        peers
    }

    /// Assesses the node that runs at the address of `peer`, but has not responded over the transport.
    fn assess_description(&self, peer: NodeId, description: &NodeDescription) -> PeerState {
        // With another id or another version there, the node that was meant may be serving a cluster elsewhere.
        let failure = self.peers.connect_failure(peer);
        let is_mismatched =
            description.node != peer || matches!(failure, Some(ConnectFailure::Mismatch(_)));
        match description.state {
            BootstrapState::Member { .. } => PeerState::Member,
            BootstrapState::Empty { .. } if !is_mismatched => PeerState::Excluded,
            BootstrapState::Empty { .. } | BootstrapState::Bootstrapping { .. } => {
                PeerState::Unknown
            }
        }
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
        seen: Vec<Voter>,
    ) -> DirectoryIdentity {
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

    /// Tells operators what the node is waiting for.
    fn explain(
        &self,
        obstacle: Obstacle,
        identity: &DirectoryIdentity,
        states: &BTreeMap<NodeId, BootstrapState>,
    ) -> String {
        let reaches_member = states.values().any(|state| cluster_of(state).is_some());
        match obstacle {
            Obstacle::AwaitsRejoin => format!(
                "the node has no current data and waits until a majority of cluster {} admits it; if all nodes are lost, restore a snapshot with --new-cluster",
                identity.cluster_id
            ),
            Obstacle::Survivor(_) if reaches_member => {
                "the node has no data and waits until its cluster admits it, which takes a majority of nodes with their data; see `chronikctl doctor`".to_owned()
            }
            Obstacle::Survivor(node) => format!(
                "the node has no data and waits for its cluster: node {node} holds a cluster, but this node has no connection to it; start node {node} or repair the network. To form a new cluster instead, stop node {node} and restart the empty nodes"
            ),
            Obstacle::UnknownState(node) => format!(
                "the node has no data and waits for its cluster: node {node} may be running and hold one, so no new cluster is formed until node {node} responds or is stopped"
            ),
            Obstacle::NotVoter
            | Obstacle::JustStarted
            | Obstacle::TooFewNodes
            | Obstacle::AwaitsRemainingNodes => self.explain_missing_nodes(states),
        }
    }

    fn explain_missing_nodes(&self, states: &BTreeMap<NodeId, BootstrapState>) -> String {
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
