//! Finds the leader of a partition or a coordinator, and keeps one connection to it.

use std::sync::Arc;
use std::time::Duration;

use chronik_client::{ClientError, Metadata};

use super::TOPIC;
use crate::kafka::{Connection, CoordinatorKey, Endpoint, find_coordinator, metadata};
use crate::scenario::{Cluster, NodeIds};
use crate::seed::Rng;

/// Connect timeout; a node that exceeds it is retried later.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
pub(super) const METADATA_TIMEOUT: Duration = Duration::from_secs(1);
const DEPLOYED_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// A leader's node id and a connection to it.
pub(crate) type LeaderConnection<'a> = (i32, &'a mut Connection);

/// The node that a router looks for.
#[derive(Clone, Debug)]
pub(crate) enum Destination {
    Leader(&'static str, i32),
    /// Any replica; each lookup chooses one at random.
    Replica(&'static str, i32),
    Coordinator(CoordinatorKey),
}

/// One client's view of its destination.
#[derive(Debug)]
pub(crate) struct Router {
    bootstrap: Arc<Vec<Endpoint>>,
    destination: Destination,
    rng: Rng,
    leader: Option<(i32, Endpoint)>,
    connection: Option<Connection>,
    /// For Metadata requests, by node: a login for each would take more CPU time than the load.
    lookups: Vec<Connection>,
}

impl Router {
    pub(crate) fn new(bootstrap: Arc<Vec<Endpoint>>, partition: i32, rng: Rng) -> Router {
        Router::to(bootstrap, Destination::Leader(TOPIC, partition), rng)
    }

    pub(crate) fn to(bootstrap: Arc<Vec<Endpoint>>, destination: Destination, rng: Rng) -> Router {
        Router {
            lookups: bootstrap
                .iter()
                .map(|endpoint| endpoint.link(CONNECT_TIMEOUT))
                .collect(),
            bootstrap,
            destination,
            rng,
            leader: None,
            connection: None,
        }
    }

    /// Returns the leader's node id and a connection to it, or `None` if no leader is currently known.
    pub(crate) fn connect(&mut self) -> Option<Result<LeaderConnection<'_>, (i32, ClientError)>> {
        if self.leader.is_none() {
            self.leader = self.find_leader();
        }
        let (node, endpoint) = self.leader.as_ref()?;
        let node = *node;
        if self.connection.is_none() {
            match endpoint.connect(CONNECT_TIMEOUT) {
                Ok(connection) => self.connection = Some(connection),
                Err(failed) => {
                    self.leader = None;
                    return Some(Err((node, failed)));
                }
            }
        }

        self.connection
            .as_mut()
            .map(|connection| Ok((node, connection)))
    }

    /// Call after an error: the next use looks up the leader again and reconnects.
    pub(crate) fn reset(&mut self) {
        self.leader = None;
        self.connection = None;
    }

    /// Gives up the connection without closing it; the next use opens another.
    pub(crate) fn take_connection(&mut self) -> Option<Connection> {
        self.connection.take()
    }

    /// Whether nodes respond and none of them knows this partition of the run's topic.
    pub(crate) fn is_partition_unknown(&self, partition: i32) -> bool {
        let views: Vec<Metadata> = self.bootstrap.iter().filter_map(fetch_metadata).collect();
        !views.is_empty()
            && !views
                .iter()
                .any(|view| view.partition(TOPIC, partition).is_some())
    }

    fn find_leader(&mut self) -> Option<(i32, Endpoint)> {
        let mut order: Vec<usize> = (0..self.bootstrap.len()).collect();
        self.rng.shuffle(&mut order);
        order.into_iter().find_map(|index| {
            let endpoint = &self.bootstrap[index];
            let connection = &mut self.lookups[index];
            let broker = match &self.destination {
                Destination::Leader(topic, partition) => {
                    let view = metadata(connection, topic, METADATA_TIMEOUT).ok()?;
                    view.leader(topic, *partition)?.clone()
                }
                Destination::Replica(topic, partition) => {
                    let view = metadata(connection, topic, METADATA_TIMEOUT).ok()?;
                    let node = *self
                        .rng
                        .pick(&view.partition(topic, *partition)?.replicas)?;
                    view.brokers.into_iter().find(|broker| broker.id == node)?
                }
                Destination::Coordinator(key) => {
                    find_coordinator(connection, key, METADATA_TIMEOUT).ok()??
                }
            };
            Some((broker.id, endpoint.user.at(broker.endpoint())))
        })
    }
}

fn fetch_metadata(endpoint: &Endpoint) -> Option<Metadata> {
    metadata(&mut endpoint.link(CONNECT_TIMEOUT), TOPIC, METADATA_TIMEOUT).ok()
}

/// Number of the topic's replicas assigned to a node, according to the first node that responds.
pub(crate) fn replicas_on(bootstrap: &[Endpoint], node: u32) -> Option<usize> {
    let node = i32::try_from(node).ok()?;
    let view = bootstrap.iter().find_map(fetch_metadata)?;
    Some(
        view.partitions(TOPIC)
            .iter()
            .filter(|partition| partition.replicas.contains(&node))
            .count(),
    )
}

/// A fault is skipped if no node names its victim, and a login to a distant or busy cluster can take seconds.
fn connect_for_roles(endpoint: &Endpoint) -> Option<Connection> {
    let timeout = if endpoint.user.is_pinned() {
        DEPLOYED_CONNECT_TIMEOUT
    } else {
        CONNECT_TIMEOUT
    };
    endpoint.connect(timeout).ok()
}

/// The cluster as clients see it, according to the first node that responds and knows leaders.
pub(crate) fn cluster_view(
    bootstrap: &[Endpoint],
    ids: &NodeIds,
    partitions: u32,
    group: Option<&'static str>,
) -> Cluster {
    let mut cluster = Cluster {
        nodes: u32::try_from(bootstrap.len()).expect("a cluster has few nodes"),
        ids: ids.clone(),
        leaders: vec![None; partitions as usize],
        ..Cluster::default()
    };
    for endpoint in bootstrap {
        let Some(mut connection) = connect_for_roles(endpoint) else {
            continue;
        };
        let Ok(view) = metadata(&mut connection, TOPIC, METADATA_TIMEOUT) else {
            continue;
        };

        cluster.metadata_leader = view.controller.and_then(|id| ids.number_of(id));
        for partition in view.partitions(TOPIC) {
            let leader = partition.leader.and_then(|id| ids.number_of(id));
            let slot = usize::try_from(partition.index)
                .ok()
                .and_then(|index| cluster.leaders.get_mut(index));
            if let (Some(slot), Some(leader)) = (slot, leader) {
                *slot = Some(leader);
            }
        }

        if cluster.leaders.iter().all(Option::is_some) {
            break;
        }
    }

    cluster.coordinator =
        group.and_then(|group| coordinator_of(bootstrap, ids, &CoordinatorKey::Group(group)));
    cluster
}

/// The coordinator, according to the first node that knows one.
pub(crate) fn coordinator_of(
    bootstrap: &[Endpoint],
    ids: &NodeIds,
    key: &CoordinatorKey,
) -> Option<u32> {
    bootstrap.iter().find_map(|endpoint| {
        let mut connection = connect_for_roles(endpoint)?;
        let found = find_coordinator(&mut connection, key, METADATA_TIMEOUT).ok()??;
        ids.number_of(found.id)
    })
}
