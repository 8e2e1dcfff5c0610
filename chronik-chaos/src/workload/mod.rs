//! The clients of a run: producers, readers, group members and transactional processors, each one thread.

mod auditor;
mod black_box;
mod committed_reader;
mod finals;
mod health;
mod ledger;
mod member;
mod offset_prober;
mod operated;
mod processor;
mod producer;
mod replicas;
mod router;
mod transfers;
mod watcher;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle, sleep};
use std::time::{Duration, Instant};

use chronik_check::Contract;
use chronik_check::header::partition_hash;
use chronik_check::history::Name;

pub(crate) use auditor::{DAMAGE_SERVED, runs_of};
pub(crate) use black_box::{FIRST_BLACK_BOX_PRODUCER, Library};
pub(crate) use committed_reader::read_final_output;
pub(crate) use finals::read_final;
pub(crate) use health::{HEALTHY_BUT_UNREADABLE, ReadOutcome, read_at};
pub(crate) use ledger::Policy;
pub(crate) use operated::{
    Audit, BackedUpTopic, IDLE_GROUP, OPERATED_PARTITIONS, OPERATED_TOPICS, OperatedTopics,
};
pub(crate) use processor::{OUTPUT_TOPIC, STATE_TOPIC, TRANSACTIONAL_ID_PREFIX, transactional_id};
pub(crate) use producer::{attempt_result, is_final};
pub(crate) use replicas::read_replicas;
pub(crate) use router::{cluster_view, coordinator_of, replicas_on};
pub(crate) use transfers::{TRANSFERS_PARTITIONS, TRANSFERS_TOPIC, Transfers};

use self::black_box::BlackBox;
use self::member::{Behavior, Member};
use self::router::{Destination, Router};
use crate::cluster::HealthSource;
use crate::history::Journal;
use crate::kafka::Endpoint;
use crate::net::Network;
use crate::scenario::{NodeIds, Workload};
use crate::seed::Rng;

/// The topic of a run; with transactions, their input.
pub(crate) const TOPIC: &str = "chaos";
/// The one consumer group of a run.
pub(crate) const GROUP: &str = "chaos-group";
/// The name of the invariant that an authentication or authorization error violates.
pub(crate) const VALID_USER_REFUSED: &str = "valid-user-refused";

/// What every client needs.
#[derive(Clone, Debug)]
pub(crate) struct Clients {
    pub(crate) journal: Journal,
    pub(crate) bootstrap: Arc<Vec<Endpoint>>,
    /// The broker id of each entry of `bootstrap`. The history names nodes by these.
    pub(crate) ids: NodeIds,
    pub(crate) health: HealthSource,
    pub(crate) contract: Contract,
    pub(crate) run: u64,
    pub(crate) seed: u64,
    pub(crate) partitions: u32,
    pub(crate) workload: Workload,
    /// The command line of each black-box producer.
    pub(crate) black_box_commands: Vec<Vec<String>>,
    pub(crate) progress: Arc<Progress>,
}

/// Live progress counters that the run monitors.
#[derive(Debug)]
pub(crate) struct Progress {
    stop_producers: AtomicBool,
    stop_readers: AtomicBool,
    partitions: Vec<PartitionProgress>,
    /// When the group last began a commit that was acknowledged.
    committed_ns: AtomicU64,
    pub(crate) read_records: AtomicU64,
    /// How many black-box producers have had a record acknowledged.
    acked_black_boxes: AtomicU64,
    /// Incremented whenever a fault begins or ends.
    fault_changes: AtomicU64,
}

#[derive(Debug, Default)]
pub(crate) struct PartitionProgress {
    pub(crate) acked_batches: AtomicU64,
    /// When the latest acknowledged batch was sent.
    pub(crate) acked_invoked_ns: AtomicU64,
    /// One past the highest acknowledged offset.
    pub(crate) acked_end: AtomicU64,
    /// When the last committed transaction that consumed this partition began.
    transformed_ns: AtomicU64,
}

impl PartitionProgress {
    /// Records the acknowledgement of a batch sent at this time; the batch ends before this offset, if known.
    fn acked(&self, invoked_ns: u64, end: u64) {
        self.acked_batches.fetch_add(1, Ordering::Relaxed);
        self.acked_invoked_ns
            .fetch_max(invoked_ns, Ordering::Relaxed);
        self.acked_end.fetch_max(end, Ordering::Relaxed);
    }
}

impl Progress {
    pub(crate) fn new(partitions: u32) -> Progress {
        Progress {
            stop_producers: AtomicBool::new(false),
            stop_readers: AtomicBool::new(false),
            partitions: (0..partitions)
                .map(|_| PartitionProgress::default())
                .collect(),
            committed_ns: AtomicU64::new(0),
            read_records: AtomicU64::new(0),
            acked_black_boxes: AtomicU64::new(0),
            fault_changes: AtomicU64::new(0),
        }
    }

    pub(crate) fn of(&self, partition: i32) -> &PartitionProgress {
        &self.partitions[usize::try_from(partition).expect("partitions count from zero")]
    }

    pub(crate) fn acked(&self) -> u64 {
        let batches = self.partitions.iter();
        batches
            .map(|partition| partition.acked_batches.load(Ordering::Relaxed))
            .sum()
    }

    pub(crate) fn acked_black_boxes(&self) -> u64 {
        self.acked_black_boxes.load(Ordering::Relaxed)
    }

    fn note_first_black_box_ack(&self) {
        self.acked_black_boxes.fetch_add(1, Ordering::Relaxed);
    }

    /// Whether a partition has acknowledged something that was sent after this.
    pub(crate) fn has_acked_after(&self, partition: i32, time_ns: u64) -> bool {
        self.of(partition).acked_invoked_ns.load(Ordering::Relaxed) > time_ns
    }

    /// Whether every partition has acknowledged something that was sent after this.
    pub(crate) fn all_acked_after(&self, time_ns: u64) -> bool {
        let mut partitions = self.partitions.iter();
        partitions.all(|partition| partition.acked_invoked_ns.load(Ordering::Relaxed) > time_ns)
    }

    /// Whether the group has committed something since; with transactions, for every partition.
    pub(crate) fn has_committed_after(&self, time_ns: u64) -> bool {
        let is_after = |time: &AtomicU64| time.load(Ordering::Relaxed) > time_ns;
        let mut partitions = self.partitions.iter();
        is_after(&self.committed_ns)
            || partitions.all(|partition| is_after(&partition.transformed_ns))
    }

    pub(crate) fn note_fault_change(&self) {
        self.fault_changes.fetch_add(1, Ordering::Relaxed);
    }

    fn fault_changes(&self) -> u64 {
        self.fault_changes.load(Ordering::Relaxed)
    }

    fn producers_stop(&self) -> bool {
        self.stop_producers.load(Ordering::Relaxed)
    }

    fn readers_stop(&self) -> bool {
        self.stop_readers.load(Ordering::Relaxed)
    }
}

/// All running clients.
#[derive(Debug)]
pub(crate) struct Load {
    clients: Clients,
    producers: Vec<JoinHandle<()>>,
    readers: Vec<JoinHandle<()>>,
}

impl Load {
    pub(crate) fn start(clients: Clients, network: Option<&Network>) -> io::Result<Load> {
        let workload = clients.workload.clone();
        let partitions = i32::try_from(clients.partitions).expect("a topic has few partitions");
        let mut load = Load {
            clients,
            producers: Vec::new(),
            readers: Vec::new(),
        };
        for partition in 0..partitions {
            for number in 0..workload.producers {
                let producer = number * partitions.cast_unsigned() + partition.cast_unsigned() + 1;
                let work = producer::Producer::new(load.clients.clone(), producer, partition);
                load.producers
                    .push(spawn("producer", network, move || work.run())?);
            }

            for number in 0..workload.assign {
                let work = auditor::Auditor::tail(load.clients.clone(), partition, number == 0);
                load.readers
                    .push(spawn("auditor", network, move || work.run())?);
            }

            for _ in 0..workload.reread {
                let work = auditor::Auditor::rereading(load.clients.clone(), partition);
                load.readers
                    .push(spawn("rereader", network, move || work.run())?);
            }

            if workload.transactions.is_some() {
                load.add_processor(partition, network)?;
            }
        }

        load.add_black_boxes(&workload, network)?;
        let nodes = Arc::clone(&load.clients.bootstrap);
        for (number, endpoint) in (1..).zip(nodes.iter()) {
            let node = load.clients.ids.id_of(number).cast_unsigned();
            let work = watcher::Watcher::new(load.clients.clone(), node, endpoint.clone());
            load.readers
                .push(spawn("watcher", network, move || work.run())?);
            if workload.probe_end_offsets {
                let work = offset_prober::OffsetProber::new(load.clients.clone(), endpoint.clone());
                load.readers
                    .push(spawn("offset prober", network, move || work.run())?);
            }
        }

        if load.clients.health.has_ports() {
            let work = health::HealthCheck::new(load.clients.clone());
            load.readers
                .push(spawn("health", network, move || work.run())?);
        }

        let normal = (0..workload.group).map(|_| Behavior::Normal);
        for behavior in normal.chain((0..workload.zombies).map(|_| Behavior::Zombie)) {
            let work = Member::new(load.clients.clone(), behavior);
            load.readers
                .push(spawn("member", network, move || work.run())?);
        }
        Ok(load)
    }

    /// Adds the processor of an input partition, and the readers of the output partition with that number.
    fn add_processor(&mut self, partition: i32, network: Option<&Network>) -> io::Result<()> {
        let work = processor::Processor::new(self.clients.clone(), partition);
        self.producers
            .push(spawn("processor", network, move || work.run())?);
        for rereads in [false, true] {
            let clients = self.clients.clone();
            let work = move || committed_reader::follow_output(&clients, partition, rereads);
            self.readers.push(spawn("output reader", network, work)?);
        }
        Ok(())
    }

    fn add_black_boxes(
        &mut self,
        workload: &Workload,
        network: Option<&Network>,
    ) -> io::Result<()> {
        for (number, library) in (0..).zip(&workload.black_box) {
            let command = &self.clients.black_box_commands[number as usize];
            let start = || BlackBox::start(self.clients.clone(), *library, number, command);
            let work = match network {
                Some(network) => network.hosts[0].enter(start)?,
                None => start()?,
            };
            self.producers
                .push(spawn("black box", network, move || work.run())?);
        }
        Ok(())
    }

    /// Lets every producer finish its current batch, and consumers read the remainder.
    pub(crate) fn stop(mut self) {
        if let Err(panic) = self.end() {
            std::panic::resume_unwind(panic);
        }
    }

    fn end(&mut self) -> thread::Result<()> {
        let progress = &self.clients.progress;
        progress.stop_producers.store(true, Ordering::Relaxed);
        let produced = join(&mut self.producers);
        progress.stop_readers.store(true, Ordering::Relaxed);
        produced.and(join(&mut self.readers))
    }
}

/// An aborted run leaves no client running: the history ends when the last client does.
impl Drop for Load {
    fn drop(&mut self) {
        // The reason for ending the run is already known.
        let _ = self.end();
    }
}

/// Joins all threads and returns the first panic, if any.
fn join(threads: &mut Vec<JoinHandle<()>>) -> thread::Result<()> {
    let ended: Vec<thread::Result<()>> = threads.drain(..).map(JoinHandle::join).collect();
    ended.into_iter().collect()
}

/// Starts a client's thread on the clients' host.
pub(crate) fn spawn<T: Send + 'static>(
    name: &str,
    network: Option<&Network>,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    let spawn = || thread::Builder::new().name(name.to_owned()).spawn(work);
    match network {
        // A thread inherits the network namespace of the thread that spawns it.
        Some(network) => network.hosts[0].enter(spawn),
        None => spawn(),
    }
}

impl Clients {
    pub(crate) fn name_of(&self, partition: i32) -> Name {
        Name::from(format!("{TOPIC}/{partition}").as_str())
    }

    fn router(&self, destination: Destination) -> Router {
        let rng = Rng::new(self.seed, &format!("route {destination:?}"));
        Router::to(Arc::clone(&self.bootstrap), destination, rng)
    }

    pub(crate) fn hash_of(&self, partition: i32) -> u32 {
        partition_hash(TOPIC, partition.cast_unsigned())
    }
}

/// Sleeps until a time, in steps short enough to notice the end of the load.
fn sleep_until(time: Instant, stops: impl Fn() -> bool) {
    const STEP: Duration = Duration::from_millis(50);
    loop {
        let left = time.saturating_duration_since(Instant::now());
        if left.is_zero() || stops() {
            return;
        }
        sleep(left.min(STEP));
    }
}
