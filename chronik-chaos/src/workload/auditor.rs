//! Consumers that record everything they read: one tails a partition, another repeatedly rereads it from the start.

use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::{Duration, Instant};

use chronik_check::Contract;
use chronik_check::history::{
    Action, Content, Invariant, Isolation, ListOffsetsEnd, Name, Poll, PollMode, Record,
};

use super::router::Router;
use super::{Clients, TOPIC};
use crate::kafka::{Fetched, LATEST, error_code, fetch, list_offsets};
use crate::seed::Rng;

/// The name of the invariant in histories and reports.
pub(crate) const DAMAGE_SERVED: &str = "damage-served";
pub(super) const FETCH_TIMEOUT: Duration = Duration::from_secs(3);
pub(super) const FETCH_WAIT: Duration = Duration::from_millis(200);
pub(super) const FETCH_BYTES: i32 = 1 << 20;
const BACKOFF: Duration = Duration::from_millis(60);
/// How often the end offset is queried while reading.
const END_OFFSET_INTERVAL: Duration = Duration::from_millis(500);
/// A pause before reading everything again, so that a long log does not become the load itself.
const REREAD_PAUSE: Duration = Duration::from_secs(2);

/// One reader of one partition.
#[derive(Debug)]
pub(super) struct Auditor {
    clients: Clients,
    proc: u32,
    partition: i32,
    name: Name,
    router: Router,
    position: u64,
    rereads: bool,
    queries_end_offset: bool,
    next_query: Instant,
}

impl Auditor {
    /// Tails the partition.
    pub(super) fn tail(clients: Clients, partition: i32, queries_end_offset: bool) -> Auditor {
        Auditor::new(clients, partition, false, queries_end_offset)
    }

    /// Reads from the start to the end, again and again: a restart must not change what was read before.
    pub(super) fn rereading(clients: Clients, partition: i32) -> Auditor {
        Auditor::new(clients, partition, true, false)
    }

    fn new(clients: Clients, partition: i32, rereads: bool, queries_end_offset: bool) -> Auditor {
        let proc = clients.journal.next_proc();
        let rng = Rng::new(clients.seed, &format!("auditor {proc}"));
        Auditor {
            proc,
            partition,
            name: clients.name_of(partition),
            router: Router::new(clients.bootstrap.clone(), partition, rng),
            position: 0,
            rereads,
            queries_end_offset,
            next_query: Instant::now(),
            clients,
        }
    }

    pub(super) fn run(mut self) {
        self.record(Action::Assign(vec![(self.name.clone(), Some(0))]));
        while !self.clients.progress.readers_stop() {
            if !self.read_once() {
                self.router.reset();
                sleep(BACKOFF);
            } else if self.queries_end_offset && Instant::now() >= self.next_query {
                self.next_query = Instant::now() + END_OFFSET_INTERVAL;
                self.query_end_offset();
            }
        }

        self.record(Action::ProcExit {
            node: None,
            expected: true,
        });
    }

    /// Performs one fetch; `false` means that the caller should reconnect.
    fn read_once(&mut self) -> bool {
        let partition = self.partition;
        let position = self.position;
        let Some(Ok((_, connection))) = self.router.connect() else {
            return false;
        };

        let op = self.clients.journal.next_operation();
        self.clients
            .journal
            .record(self.proc, Action::PollInvoke { op });

        let fetched = fetch(
            connection,
            (TOPIC, partition),
            position,
            FETCH_BYTES,
            FETCH_WAIT,
            FETCH_TIMEOUT,
        );

        match fetched {
            Ok(fetched) if fetched.error == error_code::NONE => self.record_fetch(op, &fetched),
            Ok(fetched) if fetched.error == error_code::OFFSET_OUT_OF_RANGE => {
                self.record(Action::PollFailed { op });
                // The log is shorter than what was read. The final read decides whether that is a loss.
                self.seek(0);
                false
            }
            _ => {
                self.record(Action::PollFailed { op });
                false
            }
        }
    }

    fn record_fetch(&mut self, op: u64, fetched: &Fetched) -> bool {
        let hash = self.clients.hash_of(self.partition);
        let Some((records, next)) = runs_of(fetched, self.position, self.clients.run, hash) else {
            self.record(Action::PollFailed { op });
            // Apache Kafka leaves the checksums to its consumers.
            if self.clients.contract == Contract::Chronik {
                let name = &self.name;
                let position = self.position;
                let served = Invariant {
                    node: None,
                    kind: DAMAGE_SERVED.into(),
                    text: format!(
                        "a fetch of {name} from offset {position} returned a damaged batch"
                    ),
                };
                self.clients.journal.record(0, Action::Invariant(served));
            }
            return false;
        };

        let count: u64 = records.iter().map(|record| u64::from(record.count)).sum();
        self.clients
            .progress
            .read_records
            .fetch_add(count, Ordering::Relaxed);

        let high_watermark = u64::try_from(fetched.high_watermark).ok();
        self.record(Action::Poll(Poll {
            op,
            mode: PollMode::Assign,
            group: None,
            generation: None,
            isolation: Isolation::Uncommitted,
            transaction: None,
            records: vec![(self.name.clone(), records)],
            high_watermarks: high_watermark
                .map(|end| (self.name.clone(), end))
                .into_iter()
                .collect(),
        }));
        self.position = next;
        if self.rereads && high_watermark.is_some_and(|end| next >= end) && next > 0 {
            sleep(REREAD_PAUSE);
            self.seek(0);
        }

        true
    }

    fn seek(&mut self, to: u64) {
        self.position = to;
        self.record(Action::Seek(vec![(self.name.clone(), Some(to))]));
    }

    fn query_end_offset(&mut self) {
        let partition = self.partition;
        let Some(Ok((_, connection))) = self.router.connect() else {
            return;
        };

        let op = self.clients.journal.next_operation();
        self.clients
            .journal
            .record(self.proc, Action::ListOffsetsInvoke { op });

        let response = list_offsets(connection, (TOPIC, partition), LATEST, FETCH_TIMEOUT);
        let latest = match &response {
            Ok(Ok(end)) => vec![(self.name.clone(), *end)],
            _ => Vec::new(),
        };
        self.record(Action::ListOffsetsEnd(ListOffsetsEnd { op, latest }));
        if !matches!(response, Ok(Ok(_))) {
            self.router.reset();
        }
    }

    fn record(&self, action: Action) {
        self.clients.journal.record(self.proc, action);
    }
}

/// What was read from a position on, as runs of consecutive records, and the next position.
pub(crate) fn runs_of(
    fetched: &Fetched,
    position: u64,
    run: u64,
    partition_hash: u32,
) -> Option<(Vec<Record>, u64)> {
    let mut runs: Vec<Record> = Vec::new();
    let mut next = position;
    // An undecodable batch counts as no response; if that persists, the final read never finishes, which is reported.
    for record in fetched.records().ok()? {
        let offset = u64::try_from(record.offset).ok()?;
        // A broker sends whole batches, from the one that holds the position.
        if offset < position {
            continue;
        }

        next = next.max(offset + 1);
        if record.is_control {
            continue;
        }

        let content = Content::of_payload(record.value, run, partition_hash);
        let leader_epoch = Some(record.leader_epoch).filter(|epoch| *epoch >= 0);
        match runs.last_mut() {
            Some(last) if continues(last, offset, content, leader_epoch) => last.count += 1,
            _ => runs.push(Record {
                offset,
                content,
                leader_epoch,
                count: 1,
            }),
        }
    }

    Some((runs, next))
}

fn continues(last: &Record, offset: u64, content: Content, leader_epoch: Option<i32>) -> bool {
    let count = u64::from(last.count);
    match (last.content, content) {
        (Content::Value(first), Content::Value(value)) => {
            last.offset + count == offset
                && first.plus(count) == value
                && last.leader_epoch == leader_epoch
        }
        _ => false,
    }
}
