//! Tells the transport which nodes to connect to and where. It follows the catalog, and while that is not enough, asks
//! the nodes at all known addresses who they are and whom they know.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chronik_core::catalog::Catalog;
use chronik_core::discovery::{AddressBook, Addresses, ForeignNode, ProbeResponse, Voter};
use chronik_core::ids::NodeId;
use futures_util::future::join_all;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;
use tracing::{info, warn};

use crate::broker::View;
use crate::cluster::dns::{Answer, DnsWatch};
use crate::config::Config;
use crate::peer::{DescribeError, Member, Peers};
use crate::rpc::{BootstrapState, NodeDescription};
use crate::shard::Health;
use crate::storage::data_dir::{DataDir, DataDirError};
use crate::telemetry::metrics::Metrics;
use crate::tls::Port;

/// The owner of this node's address book.
pub(crate) struct Discovery {
    book: AddressBook,
    join: Vec<String>,
    /// The addresses of `cluster.peers`.
    configured: Vec<String>,
    /// `None` unless the node uses DNS.
    dns: Option<watch::Receiver<Answer>>,
    /// Asks for a lookup before `cluster.dns_refresh` has passed.
    lookup_wanted: Arc<Notify>,
    /// Dropping it ends the lookups.
    _dns_task: JoinSet<()>,
    /// What this node responds to the probes of others.
    description: watch::Sender<NodeDescription>,
    state: watch::Receiver<BootstrapState>,
    peers: Peers,
    port: Port,
    probe_timeout: Duration,
    rack: Option<String>,
    data_dir: Arc<DataDir>,
}

/// An address, and the node that responded there or why none did.
pub(crate) type Probed = (String, Result<NodeDescription, DescribeError>);

/// Interval between the probes of a member that lacks a metadata leader or a connection.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// One member is enough to find the others. The limit keeps strangers from making this node open many connections.
const MAX_PROBED_CALLERS: usize = 16;

impl Discovery {
    pub(crate) fn new(
        config: &Config,
        data_dir: Arc<DataDir>,
        peers: Peers,
        port: Port,
        description: watch::Sender<NodeDescription>,
        state: watch::Receiver<BootstrapState>,
        metrics: Arc<Metrics>,
    ) -> Result<Self, DataDirError> {
        let configured = config.cluster.peers.iter();
        let configured: Addresses = configured
            .map(|peer| (NodeId(peer.id.into()), peer.endpoint.to_string()))
            .collect();
        let retired = data_dir.read_retired_addresses()?;
        let mut dns_task = JoinSet::new();
        let lookup_wanted = Arc::new(Notify::new());
        let dns = DnsWatch::new(config, metrics).map(|task| {
            let (sender, answer) = watch::channel(Answer::default());
            dns_task.spawn(task.run(sender, state.clone(), lookup_wanted.clone()));
            answer
        });
        let discovery = Self {
            join: Vec::from_iter(config.cluster.join.iter().map(ToString::to_string)),
            configured: configured.values().cloned().collect(),
            book: AddressBook::new(NodeId(config.node.id.into()), configured, retired),
            dns,
            lookup_wanted,
            _dns_task: dns_task,
            description,
            state,
            peers,
            port,
            probe_timeout: config.peer.connect_timeout,
            rack: config.node.rack.clone(),
            data_dir,
        };
        discovery.publish();
        Ok(discovery)
    }

    /// Runs on a member until its shard stops.
    pub(crate) async fn run(
        mut self,
        mut views: watch::Receiver<Arc<View>>,
        health: watch::Receiver<Health>,
    ) -> Result<(), DataDirError> {
        let mut ticks = tokio::time::interval(PROBE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut round = JoinSet::<Vec<Probed>>::new();
        views.mark_changed();

        loop {
            tokio::select! {
                biased;
                changed = views.changed() => {
                    if changed.is_err() {
                        return Ok(());
                    }
                    let view = views.borrow_and_update().clone();
                    self.follow_catalog(&view.catalog).await?;
                }
                Some(Ok(probed)) = round.join_next() => {
                    self.record_foreign_nodes(&probed);
                    self.learn_from_own_cluster(probed);
                }
                _ = ticks.tick(), if round.is_empty() => {
                    // A follower receives messages from a leader that has moved, although it cannot respond.
                    if !health.borrow().has_metadata_leader || !self.peers.open_breakers().is_empty() {
                        self.lookup_wanted.notify_one();
                        let mut addresses = self.seeds();
                        addresses.extend(self.book.candidates());
                        // If every member that this node knows was replaced while it was away, only the callers are left.
                        addresses.extend(self.caller_addresses(|_| true));
                        round.spawn(probe(self.peers.clone(), self.port.clone(), self.probe_timeout, addresses));
                    }
                }
            }
        }
    }

    pub(crate) async fn follow_catalog(&mut self, catalog: &Catalog) -> Result<(), DataDirError> {
        let was_moving = self.book.is_moving();
        let without_address = self.book.nodes_without_address();
        let has_changed = self.book.follow_catalog(catalog);
        if self.book.is_moving() && !was_moving {
            info!(
                "`cluster.peers` has a new address for every node; the stored addresses are no longer dialed, \
                 and `cluster.join` and DNS are ignored until all nodes have registered"
            );
        }

        for node in self.book.nodes_without_address() {
            if !without_address.contains(&node) {
                warn!(
                    "node {node} is missing from `cluster.peers` and is not dialed at its stored address; add it there"
                );
            }
        }

        if has_changed {
            let data_dir = self.data_dir.clone();
            let retired = self.book.retired().clone();
            let write = move || data_dir.write_retired_addresses(&retired);
            let written = tokio::task::spawn_blocking(write).await;
            written.expect("writing does not panic")?;
        }

        self.description.send_modify(|description| {
            description.catalog_version = catalog.version;
            description.members = self.book.registered_members();
        });

        // A node without a rack counts as near.
        let remote = catalog
            .nodes
            .values()
            .filter(|node| self.rack.is_some() && node.rack.is_some() && node.rack != self.rack);
        self.peers
            .set_remote_nodes(remote.map(|node| node.id).collect());
        self.publish();
        Ok(())
    }

    /// Whether the whole cluster was moved, and not all nodes have registered their new addresses yet.
    pub(crate) fn is_moving(&self) -> bool {
        self.book.is_moving()
    }

    /// Asks the nodes that the configuration and DNS name.
    pub(crate) async fn probe_seeds(&self) -> Vec<Probed> {
        probe(
            self.peers.clone(),
            self.port.clone(),
            self.probe_timeout,
            self.seeds(),
        )
        .await
    }

    /// Asks these nodes at the addresses where they are dialed, each on a new connection.
    pub(crate) async fn probe_nodes(
        &self,
        nodes: &[NodeId],
    ) -> BTreeMap<NodeId, Result<NodeDescription, DescribeError>> {
        let mut addresses = self.book.members();
        addresses.retain(|node, _| nodes.contains(node));
        let probed = probe(
            self.peers.clone(),
            self.port.clone(),
            self.probe_timeout,
            addresses.values().cloned().collect(),
        )
        .await;

        let by_address = BTreeMap::from_iter(probed);
        addresses
            .into_iter()
            .map(|(node, address)| (node, by_address[&address].clone()))
            .collect()
    }

    /// Asks the nodes that are connected to this one, other than those that are `known`. Returns those that are members
    /// of a cluster. A member dials only the nodes of its catalog and configuration, so its cluster expects this node.
    pub(crate) async fn probe_callers(&self, known: &[NodeId]) -> Vec<NodeDescription> {
        let addresses = self.caller_addresses(|node| !known.contains(&node));
        let probed = probe(
            self.peers.clone(),
            self.port.clone(),
            self.probe_timeout,
            addresses,
        )
        .await;
        probed
            .into_iter()
            .filter_map(|(_, response)| response.ok())
            .filter(|node| matches!(node.state, BootstrapState::Member { .. }))
            .collect()
    }

    /// Connects to the members that the seeds and the callers know, for a node that cannot use its catalog.
    pub(crate) async fn find_own_cluster(&mut self) {
        self.lookup_wanted.notify_one();
        let mut addresses = self.seeds();
        addresses.extend(self.caller_addresses(|_| true));
        let probed = probe(
            self.peers.clone(),
            self.port.clone(),
            self.probe_timeout,
            addresses,
        );
        self.learn_from_own_cluster(probed.await);
    }

    /// The latest answer; an empty one without DNS.
    pub(crate) fn dns_answer(&self) -> Answer {
        let answer = self.dns.as_ref().map(|answer| answer.borrow().clone());
        answer.unwrap_or_default()
    }

    /// Connects to these nodes, and to the members that they know.
    pub(crate) fn learn<'a>(&mut self, nodes: impl Iterator<Item = &'a NodeDescription>) {
        let response = |node: &NodeDescription| ProbeResponse {
            node: node.node,
            address: node.peer_address.clone(),
            catalog_version: node.catalog_version,
            members: node.members.clone(),
        };
        self.book.learn(&Vec::from_iter(nodes.map(response)));
        self.publish();
    }

    /// Publishes with which nodes this one would form a cluster.
    pub(crate) fn propose_voters(&self, voters: Vec<Voter>) {
        self.description
            .send_modify(|description| description.voters = voters);
    }

    /// Records the members at whose address a node of another cluster responds with their id. That node may not dial
    /// this one, and its refusal of a connection names its cluster only in words.
    fn record_foreign_nodes(&self, probed: &[Probed]) {
        let BootstrapState::Member { cluster: own } = self.state.borrow().clone() else {
            return;
        };

        let members = self.book.members();
        for (address, response) in probed {
            if let Ok(other) = response
                && let BootstrapState::Member { cluster } = &other.state
                && *cluster != own
                && members.get(&other.node) == Some(address)
            {
                self.peers.record_foreign_node(ForeignNode {
                    node: other.node,
                    peer_address: other.peer_address.clone(),
                    cluster: cluster.clone(),
                });
            }
        }
    }

    fn learn_from_own_cluster(&mut self, probed: Vec<Probed>) {
        let own = self.state.borrow().clone();
        let voters = self.description.borrow().voters.clone();
        let is_own = |other: &&NodeDescription| match (&own, &other.state) {
            (_, BootstrapState::Empty { .. }) => false,
            (BootstrapState::Member { .. }, BootstrapState::Member { .. }) => own == other.state,
            // A bootstrap voter does not know the cluster's id yet.
            _ => voters.contains(&(other.node, other.directory)),
        };
        let responses = probed.iter().filter_map(|(_, node)| node.as_ref().ok());
        self.learn(responses.filter(is_own));
    }

    fn seeds(&self) -> BTreeSet<String> {
        let answer = self.dns_answer();
        let seeds = self.configured.iter().chain(&self.join).cloned();
        let seeds = seeds.chain(answer.addresses);
        seeds.filter(|seed| self.book.may_probe(seed)).collect()
    }

    fn caller_addresses(&self, is_wanted: impl Fn(NodeId) -> bool) -> BTreeSet<String> {
        let callers = self.peers.callers().into_iter();
        callers
            .filter(|caller| is_wanted(caller.node) && self.book.may_probe(&caller.peer_address))
            .map(|caller| caller.peer_address)
            .take(MAX_PROBED_CALLERS)
            .collect()
    }

    fn publish(&self) {
        let members = self.book.members().into_iter();
        let members = members.map(|(node, peer_address)| Member { node, peer_address });
        self.peers.set_members(members.collect());
    }
}

async fn probe(
    peers: Peers,
    port: Port,
    timeout: Duration,
    addresses: BTreeSet<String>,
) -> Vec<Probed> {
    let peers = &peers;
    let port = &port;
    let probe_one = |address: String| async move {
        let response = peers.describe(port, &address, timeout).await;
        let node = response.and_then(|(bytes, certificate)| {
            let node = NodeDescription::decode(&bytes).map_err(|error| {
                DescribeError::Inconclusive(format!(
                    "invalid response: {error}; check that it runs the same version of chronik-server"
                ))
            })?;
            certificate
                .check(node.node)
                .map_err(DescribeError::Inconclusive)?;
            Ok(node)
        });
        (address, node)
    };
    join_all(addresses.into_iter().map(probe_one)).await
}
