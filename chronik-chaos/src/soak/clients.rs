//! What the client threads of a soak share: the topics with their leaders and offsets, and the backlog.

use std::collections::HashMap;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Mutex, MutexGuard};
use std::thread::{self, Scope, sleep};
use std::time::{Duration, Instant};

use chronik_check::header::partition_hash;
use chronik_check::history::{Action, Invariant, Name};
use chronik_client::ClientError;

use super::backlog::{Backlog, Delivery};
use super::{consumer, producer, reread};
use crate::cluster::Target;
use crate::history::Journal;
use crate::kafka::{
    Connection, Endpoint, all_metadata, create_topic, error_code, init_producer_id,
};
use crate::scenario::{ClusterSpec, Soak};

pub(crate) const TOPIC_PREFIX: &str = "chaos-soak-";
const NO_LEADER: u32 = u32::MAX;
/// Topics are created concurrently, so that they share the fsyncs of the metadata log.
const CREATORS: u32 = 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of a request; a failed one is retried.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const BACKOFF: Duration = Duration::from_millis(100);
/// Maximum age of the leaders while no request fails.
const METADATA_MAX_AGE: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct Clients {
    pub(super) spec: Soak,
    pub(super) journal: Journal,
    pub(super) run: u64,
    pub(super) topics: Vec<Topic>,
    /// With their broker ids.
    endpoints: Vec<(u32, Endpoint)>,
    followers_serve: bool,
    backlog: Mutex<Backlog>,
    is_metadata_stale: AtomicBool,
    is_stopped: AtomicBool,
    /// Records that were read again from a replica.
    pub(crate) reread_records: AtomicU64,
    /// Records that retention deleted before the consumer reached them.
    pub(crate) unread_records: AtomicU64,
}

/// A topic and its only partition.
#[derive(Debug)]
pub(super) struct Topic {
    pub(super) name: String,
    pub(super) partition: Name,
    pub(super) hash: u32,
    /// `NO_LEADER` while it is unknown.
    pub(super) leader: AtomicU32,
    replicas: Mutex<Vec<i32>>,
    /// The highest log start offset that the consumer saw, and its position.
    pub(super) log_start: AtomicU64,
    pub(super) read_end: AtomicU64,
}

/// A connection to one node that is opened again after an error.
#[derive(Debug)]
pub(super) struct NodeConnection {
    pub(super) node: u32,
    pub(super) connection: Connection,
}

impl Topic {
    fn new(index: u32) -> Topic {
        let name = format!("{TOPIC_PREFIX}{index}");
        Topic {
            partition: Name::from(format!("{name}/0").as_str()),
            hash: partition_hash(&name, 0),
            name,
            leader: AtomicU32::new(NO_LEADER),
            replicas: Mutex::default(),
            log_start: AtomicU64::new(0),
            read_end: AtomicU64::new(0),
        }
    }

    fn replicas(&self) -> MutexGuard<'_, Vec<i32>> {
        self.replicas.lock().expect("no client thread has panicked")
    }

    pub(super) fn is_led_by(&self, node: u32) -> bool {
        self.leader.load(Relaxed) == node
    }
}

impl Clients {
    /// Creates the topics, waits for their leaders and returns a producer id and epoch, or the last error.
    pub(crate) fn prepare(
        spec: &Soak,
        cluster: &ClusterSpec,
        mut configs: Vec<(&str, String)>,
        endpoint: &Endpoint,
        timeout: Duration,
    ) -> Result<(i64, i16), String> {
        let deadline = Instant::now() + timeout;
        configs.extend([
            ("retention.ms", spec.retention.0.as_millis().to_string()),
            ("min.insync.replicas", cluster.min_isr.to_string()),
        ]);
        let replicas = i16::try_from(cluster.rf).expect("a cluster has few nodes");
        let create_share = |first: u32| {
            let mut node = endpoint.link(CONNECT_TIMEOUT);
            let mut topics = (first..spec.topics)
                .step_by(CREATORS as usize)
                .map(Topic::new);
            topics.try_for_each(|Topic { name, .. }| {
                retry_until(deadline, &mut node, |connection| {
                    let created =
                        create_topic(connection, &name, 1, replicas, &configs, CALL_TIMEOUT);
                    Ok(match created? {
                        error_code::NONE | error_code::TOPIC_ALREADY_EXISTS => Ok(()),
                        code => Err(format!("error {code} for {name}")),
                    })
                })
            })
        };

        thread::scope(|scope| {
            let creators = (0..CREATORS).map(|first| scope.spawn(move || create_share(first)));
            Vec::from_iter(creators)
                .into_iter()
                .try_for_each(|creator| {
                    creator
                        .join()
                        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
                })
        })?;

        let mut node = endpoint.link(CONNECT_TIMEOUT);
        retry_until(deadline, &mut node, |connection| {
            let mut view = all_metadata(connection, CALL_TIMEOUT)?;
            view.topics
                .retain(|topic| topic.name.starts_with(TOPIC_PREFIX));
            if view.topics.len() < spec.topics as usize || !view.all_have_leaders() {
                return Ok(Err("not every partition has a leader".into()));
            }
            let identity = init_producer_id(connection, CALL_TIMEOUT)?;
            Ok(identity.map_err(|code| format!("error {code} for a producer id")))
        })
    }

    pub(crate) fn new(spec: &Soak, target: &Target, journal: Journal, run: u64) -> Clients {
        let ids = target.nodes.iter().map(|node| node.id.cast_unsigned());
        Clients {
            spec: spec.clone(),
            journal,
            run,
            topics: (0..spec.topics).map(Topic::new).collect(),
            endpoints: ids.zip(target.workload_bootstrap()).collect(),
            followers_serve: target.kind.followers_serve(),
            backlog: Mutex::new(Backlog::new(spec)),
            is_metadata_stale: AtomicBool::new(true),
            is_stopped: AtomicBool::new(false),
            reread_records: AtomicU64::new(0),
            unread_records: AtomicU64::new(0),
        }
    }

    /// Starts all threads; they run until [`Self::stop`].
    pub(crate) fn start<'scope>(
        &'scope self,
        scope: &'scope Scope<'scope, '_>,
        identity: (i64, i16),
    ) -> io::Result<()> {
        let named = |name: &str| thread::Builder::new().name(name.to_owned());
        named("metadata").spawn_scoped(scope, || self.track_leaders())?;
        named("consumer").spawn_scoped(scope, || consumer::consume(self))?;
        named("rereader").spawn_scoped(scope, || reread::reread_samples(self))?;
        for node in self.connections() {
            named("producer")
                .spawn_scoped(scope, move || producer::produce(self, node, identity))?;
        }
        Ok(())
    }

    /// No further records become due; those that are waiting are still sent.
    pub(crate) fn end_load(&self) {
        self.backlog().close();
    }

    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Relaxed);
    }

    pub(crate) fn delivery(&self) -> Delivery {
        self.backlog().delivery(self.journal.clock.elapsed())
    }

    pub(crate) fn acked_ends(&self) -> Vec<u64> {
        self.backlog().acked_ends()
    }

    /// The first topic in which the consumer has not reached the given offset.
    pub(crate) fn first_unread(&self, ends: &[u64]) -> Option<usize> {
        let mut topics = self.topics.iter().zip(ends);
        topics.position(|(topic, end)| topic.read_end.load(Relaxed) < *end)
    }

    pub(crate) fn topic_name(&self, index: usize) -> &str {
        &self.topics[index].name
    }

    pub(crate) fn read_records(&self) -> u64 {
        let passed = self.topics.iter().map(|topic| topic.read_end.load(Relaxed));
        passed
            .sum::<u64>()
            .saturating_sub(self.unread_records.load(Relaxed))
    }

    pub(crate) fn deleted_records(&self) -> u64 {
        self.topics
            .iter()
            .map(|topic| topic.log_start.load(Relaxed))
            .sum()
    }

    pub(super) fn backlog(&self) -> MutexGuard<'_, Backlog> {
        self.backlog.lock().expect("no client thread has panicked")
    }

    pub(super) fn connections(&self) -> Vec<NodeConnection> {
        self.endpoints
            .iter()
            .map(|(node, endpoint)| NodeConnection {
                node: *node,
                connection: endpoint.link(CONNECT_TIMEOUT),
            })
            .collect()
    }

    /// Whether this node must be able to return the topic's retained records.
    pub(super) fn is_served_by(&self, topic: &Topic, node: u32) -> bool {
        topic.is_led_by(node)
            || (self.followers_serve && topic.replicas().contains(&node.cast_signed()))
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Relaxed)
    }

    pub(super) fn request_metadata(&self) {
        self.is_metadata_stale.store(true, Relaxed);
    }

    pub(super) fn report_violation(&self, node: u32, kind: &str, text: String) {
        let violation = Invariant {
            node: Some(node),
            kind: kind.into(),
            text,
        };
        self.journal.record(0, Action::Invariant(violation));
    }

    /// Asks the nodes in turn for the leaders, whenever a request has failed.
    fn track_leaders(&self) {
        let by_name: HashMap<&str, &Topic> = self
            .topics
            .iter()
            .map(|topic| (topic.name.as_str(), topic))
            .collect();
        let mut nodes = self.connections();
        let mut refreshed = Instant::now();
        while !self.is_stopped() {
            if self.is_metadata_stale.swap(false, Relaxed) || refreshed.elapsed() > METADATA_MAX_AGE
            {
                refreshed = Instant::now();
                nodes.rotate_left(1);
                let view = nodes
                    .iter_mut()
                    .find_map(|node| all_metadata(&mut node.connection, CALL_TIMEOUT).ok());
                for found in view.iter().flat_map(|view| &view.topics) {
                    // A node that has just started may know no leader; the last known one is then the better guess.
                    let leader = found
                        .partitions
                        .first()
                        .and_then(|partition| partition.leader);
                    if let (Some(topic), Some(leader)) = (by_name.get(found.name.as_str()), leader)
                    {
                        topic.leader.store(leader.cast_unsigned(), Relaxed);
                        *topic.replicas() = found.partitions[0].replicas.clone();
                    }
                }

                if self.topics.iter().any(|topic| topic.is_led_by(NO_LEADER)) {
                    self.request_metadata();
                }
            }
            sleep(BACKOFF);
        }
    }
}

fn retry_until<T>(
    deadline: Instant,
    connection: &mut Connection,
    request: impl Fn(&mut Connection) -> Result<Result<T, String>, ClientError>,
) -> Result<T, String> {
    loop {
        match request(connection).unwrap_or_else(|failed| Err(failed.to_string())) {
            Err(_) if Instant::now() < deadline => sleep(BACKOFF),
            outcome => return outcome,
        }
    }
}
