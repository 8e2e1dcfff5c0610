//! The load on the topics that the operator alters and deletes, and the reads that compare them with their ledgers.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{JoinHandle, sleep};
use std::time::Duration;

use chronik_records::BatchBuilder;

use super::auditor::{FETCH_BYTES, FETCH_WAIT};
use super::ledger::{Ledger, Lost, Policy, key_of};
use super::router::{Destination, Router};
use super::{TOPIC, spawn};
use crate::kafka::{
    CALL_TIMEOUT, CoordinatorKey, EARLIEST, Endpoint, LATEST, Produced, commit_offsets,
    committed_offsets, error_code, fetch, list_offsets, produce_all,
};
use crate::net::Network;
use crate::seed::Rng;
use crate::sys::now_ms;

pub(crate) const OPERATED_TOPICS: [&str; 3] = ["operated-a", "operated-b", "operated-c"];
/// Enough that each of five nodes leads some.
pub(crate) const OPERATED_PARTITIONS: usize = 3;
/// A consumer group that commits once and has no members, so that only its retention keeps its offset.
pub(crate) const IDLE_GROUP: &str = "chaos-idle-group";
const IDLE_OFFSET: u64 = 1;

const SEND_INTERVAL: Duration = Duration::from_millis(200);
const BROKER_TIMEOUT: Duration = Duration::from_millis(2_500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// More than fits into one packet.
const VALUE_BYTES: usize = 2_000;

/// One producer for each partition of the operated topics; dropping the handle ends them.
#[derive(Debug)]
pub(crate) struct OperatedTopics {
    shared: Arc<Shared>,
    producers: Vec<JoinHandle<()>>,
}

#[derive(Debug)]
struct Shared {
    bootstrap: Arc<Vec<Endpoint>>,
    seed: u64,
    should_stop: AtomicBool,
    /// Only the topics that are known to exist.
    topics: Mutex<BTreeMap<&'static str, TopicState>>,
}

#[derive(Debug)]
struct TopicState {
    ledger: Ledger,
    writes: [WriteStatus; OPERATED_PARTITIONS],
}

/// How the latest writes to a partition have ended.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WriteStatus {
    /// When the latest acknowledged record was sent.
    pub(crate) acked_ms: i64,
    /// Whether the latest write was refused with NOT_ENOUGH_REPLICAS.
    pub(crate) is_refused: bool,
}

/// What a backup must have of one topic.
#[derive(Clone, Debug)]
pub(crate) struct BackedUpTopic {
    name: &'static str,
    /// How many records of each partition had been answered when the backup began.
    answered: [usize; OPERATED_PARTITIONS],
    /// As of the backup's end. Until then, retention and compaction could still remove records.
    ledger: Ledger,
    ended_ms: i64,
}

impl BackedUpTopic {
    pub(crate) fn name(&self) -> &'static str {
        self.name
    }
}

/// The result of comparing what the cluster holds with what it has acknowledged.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Audit {
    Intact,
    /// The cluster answered, and this is missing.
    Lost(String),
    /// The cluster did not answer, which proves nothing.
    Unanswered,
}

impl OperatedTopics {
    pub(crate) fn start(
        bootstrap: Vec<Endpoint>,
        seed: u64,
        network: Option<&Network>,
    ) -> io::Result<Self> {
        let mut topics = OperatedTopics {
            shared: Arc::new(Shared {
                bootstrap: Arc::new(bootstrap),
                seed,
                should_stop: AtomicBool::new(false),
                topics: Mutex::default(),
            }),
            producers: Vec::new(),
        };

        for topic in OPERATED_TOPICS {
            for partition in 0..OPERATED_PARTITIONS {
                let shared = Arc::clone(&topics.shared);
                let produce = move || shared.produce_until_stopped(topic, partition);
                topics.producers.push(spawn("producer", network, produce)?);
            }
        }
        Ok(topics)
    }

    /// Begins to write to a topic that was just created.
    pub(crate) fn track_topic(&self, topic: &'static str, policy: Policy, is_recreated: bool) {
        let state = TopicState {
            ledger: Ledger::new(policy, OPERATED_PARTITIONS, now_ms(), is_recreated),
            writes: Default::default(),
        };
        self.shared.lock_topics().insert(topic, state);
    }

    /// Stops writing to a topic that may have been deleted, and expects none of its records any more.
    pub(crate) fn forget_topic(&self, topic: &str) {
        self.shared.lock_topics().remove(topic);
    }

    /// Runs a closure on the ledger of a topic, if it is tracked.
    pub(crate) fn with_ledger<T>(
        &self,
        topic: &str,
        work: impl FnOnce(&mut Ledger) -> T,
    ) -> Option<T> {
        let mut topics = self.shared.lock_topics();
        Some(work(&mut topics.get_mut(topic)?.ledger))
    }

    pub(crate) fn is_tracked(&self, topic: &str) -> bool {
        self.shared.lock_topics().contains_key(topic)
    }

    pub(crate) fn write_status(&self, topic: &str, partition: usize) -> Option<WriteStatus> {
        let topics = self.shared.lock_topics();
        topics.get(topic)?.writes.get(partition).copied()
    }

    /// Reads a partition from its leader, and compares it with the ledger.
    pub(crate) fn audit_partition(&self, topic: &'static str, partition: usize) -> Audit {
        let Some(answered) = self.with_ledger(topic, |ledger| ledger.count_answered(partition))
        else {
            return Audit::Intact;
        };
        let Some(read) = self.shared.read_partition(topic, partition as i32) else {
            return Audit::Unanswered;
        };

        let lost = self.with_ledger(topic, |ledger| {
            ledger.find_lost(partition, answered, &read, now_ms())
        });
        describe_losses(topic, partition, &lost.unwrap_or_default())
    }

    /// Runs a command that creates a backup, and returns what that backup must have if the command succeeds.
    pub(crate) fn record_backup<T>(&self, create: impl FnOnce() -> T) -> (T, Vec<BackedUpTopic>) {
        let mut answered_before = BTreeMap::new();
        for (name, state) in self.shared.lock_topics().iter() {
            let answered: [usize; OPERATED_PARTITIONS] =
                std::array::from_fn(|partition| state.ledger.count_answered(partition));
            answered_before.insert(*name, answered);
        }

        let result = create();

        let mut backed_up = Vec::new();
        for (name, answered) in answered_before {
            if let Some(ledger) = self.with_ledger(name, |ledger| ledger.clone()) {
                backed_up.push(BackedUpTopic {
                    name,
                    answered,
                    ledger,
                    ended_ms: now_ms(),
                });
            }
        }
        (result, backed_up)
    }

    /// Reads a partition of a restored topic. Its retention is paused, so it must have all that its backup had.
    pub(crate) fn audit_restored(
        &self,
        topic: &'static str,
        partition: usize,
        source: &BackedUpTopic,
    ) -> Audit {
        let Some(read) = self.shared.read_partition(topic, partition as i32) else {
            return Audit::Unanswered;
        };

        let mut ledger = source.ledger.clone();
        let lost = ledger.find_lost(
            partition,
            source.answered[partition],
            &read,
            source.ended_ms,
        );
        describe_losses(topic, partition, &lost)
    }

    /// Returns whether the coordinator has acknowledged the one commit of the idle group.
    pub(crate) fn commit_idle_offset(&self) -> bool {
        let mut router = self.shared.route_to_coordinator();
        let Some(Ok((_, connection))) = router.connect() else {
            return false;
        };

        let no_member = (-1, "");
        let offsets = [(0, IDLE_OFFSET)];
        let committed = commit_offsets(
            connection,
            IDLE_GROUP,
            no_member,
            TOPIC,
            &offsets,
            CALL_TIMEOUT,
        );
        matches!(committed, Ok(error_code::NONE))
    }

    pub(crate) fn audit_idle_offset(&self) -> Audit {
        let mut router = self.shared.route_to_coordinator();
        let Some(Ok((_, connection))) = router.connect() else {
            return Audit::Unanswered;
        };

        match committed_offsets(connection, IDLE_GROUP, TOPIC, &[0], CALL_TIMEOUT) {
            Ok(Ok(offsets)) if offsets == [(0, Some(IDLE_OFFSET))] => Audit::Intact,
            Ok(Ok(_)) => Audit::Lost(format!(
                "the offset that group {IDLE_GROUP} committed at the start of the run is gone"
            )),
            _ => Audit::Unanswered,
        }
    }
}

impl Drop for OperatedTopics {
    fn drop(&mut self) {
        self.shared.should_stop.store(true, Ordering::Relaxed);
        for producer in self.producers.drain(..) {
            // A panic has already shown in the run: the partition acknowledged nothing more.
            let _ = producer.join();
        }
    }
}

impl Shared {
    fn lock_topics(&self) -> MutexGuard<'_, BTreeMap<&'static str, TopicState>> {
        self.topics.lock().expect("no client panics")
    }

    fn route_to(&self, destination: Destination) -> Router {
        // A new router must not always ask the same node first, whose metadata may be stale.
        let rng = Rng::new(self.seed, &format!("route {destination:?} {}", now_ms()));
        Router::to(Arc::clone(&self.bootstrap), destination, rng)
    }

    fn route_to_coordinator(&self) -> Router {
        self.route_to(Destination::Coordinator(CoordinatorKey::Group(IDLE_GROUP)))
    }

    fn produce_until_stopped(&self, topic: &'static str, partition: usize) {
        let mut router = self.route_to(Destination::Leader(topic, partition as i32));
        while !self.should_stop.load(Ordering::Relaxed) {
            sleep(SEND_INTERVAL);
            self.produce_record(&mut router, topic, partition);
        }
    }

    /// Sends one record, once, and notes the outcome.
    fn produce_record(&self, router: &mut Router, topic: &str, partition: usize) -> Option<()> {
        let timestamp_ms = now_ms();
        let (ledger_id, sequence) = {
            let mut topics = self.lock_topics();
            let ledger = &mut topics.get_mut(topic)?.ledger;
            (ledger.id(), ledger.note_send(partition, timestamp_ms)?)
        };

        let response = send_record(router, (topic, partition as i32), sequence, timestamp_ms);
        let error = response.map(|produced| produced.error);
        if error != Some(error_code::NONE) {
            router.reset();
        }

        let mut topics = self.lock_topics();
        let state = topics.get_mut(topic)?;
        if state.ledger.id() != ledger_id {
            return None;
        }

        let status = &mut state.writes[partition];
        status.is_refused = error == Some(error_code::NOT_ENOUGH_REPLICAS);
        if error == Some(error_code::NONE) {
            status.acked_ms = timestamp_ms;
            let offset = response?.base_offset.cast_unsigned();
            state.ledger.note_ack(partition, sequence, offset);
        }
        Some(())
    }

    /// Returns the sequence number at each offset, if the whole partition could be read.
    fn read_partition(&self, topic: &'static str, partition: i32) -> Option<BTreeMap<u64, usize>> {
        let mut router = self.route_to(Destination::Leader(topic, partition));
        let (_, connection) = router.connect()?.ok()?;
        let place = (topic, partition);
        let end = list_offsets(connection, place, LATEST, CALL_TIMEOUT);
        let end = end.ok()?.ok()?;
        let start = list_offsets(connection, place, EARLIEST, CALL_TIMEOUT);
        let mut position = start.ok()?.ok()?;

        let mut read = BTreeMap::new();
        while position < end {
            let fetched = fetch(
                connection,
                place,
                position,
                FETCH_BYTES,
                FETCH_WAIT,
                CALL_TIMEOUT,
            );
            let fetched = fetched.ok()?;
            if fetched.error != error_code::NONE {
                return None;
            }

            for record in fetched.records().ok()? {
                if let Ok(sequence) = String::from_utf8_lossy(record.value).trim_end().parse() {
                    read.insert(record.offset.cast_unsigned(), sequence);
                }
            }

            let (next, _) = fetched.batches().last()?;
            if next <= position {
                return None;
            }
            position = next;
        }
        Some(read)
    }
}

fn describe_losses(topic: &str, partition: usize, lost: &[Lost]) -> Audit {
    let (Some(first), Some(last)) = (lost.first(), lost.last()) else {
        return Audit::Intact;
    };
    Audit::Lost(format!(
        "{} acknowledged records of {topic}/{partition} are gone before their retention: offsets {} to {}, written {} to {} ms ago",
        lost.len(),
        first.offset,
        last.offset,
        first.age_ms,
        last.age_ms
    ))
}

fn send_record(
    router: &mut Router,
    place: (&str, i32),
    sequence: usize,
    timestamp_ms: i64,
) -> Option<Produced> {
    let key = key_of(sequence);
    let value = format!("{sequence:<VALUE_BYTES$}");
    let mut batch = BatchBuilder::default();
    batch.push(
        timestamp_ms,
        Some(key.as_bytes()),
        Some(value.as_bytes()),
        &[],
    );

    let (_, connection) = router.connect()?.ok()?;
    let batches = [(place, batch.build().into())];
    let acks_all = -1;
    let timeouts = (BROKER_TIMEOUT, REQUEST_TIMEOUT);
    let responses = produce_all(connection, &batches, acks_all, timeouts);
    responses.ok()?.pop()
}
