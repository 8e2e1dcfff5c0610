//! The threads that read entries from disk for lagging followers, so that the event loop never blocks on a read.
//!
//! When Raft needs entries that are no longer in memory, the shard looks up their positions in the index and queues a
//! job here. The entries return to the shard as [`LogEvent::EntriesRead`].
//!
//! Reads that `replica.catch_up_throttle` applies to have threads of their own, which pause after each read. To Raft
//! that looks like a slow disk, and the other reads are not held up.

use std::io;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use chronik_core::ids::GroupUid;
use chronik_core::raft::Fetch;
use chronik_core::raft::eraftpb::Entry;
use chronik_core::shard::ShardId;
use chronik_core::throttle::CatchUpLimit;
use chronik_fault::injected;
use chronik_inbox::Sender;
use chronik_wal::{Plan, ReadError, Reader};
use tracing::warn;

use crate::shard::event::{Event, LogEvent};
use crate::shard::replica::{GroupName, Replica};
use crate::shard::wal_records::stored_entry;
use crate::telemetry::metrics::Metrics;

/// The number of threads and the throttle. Clones share one throttle, because its rate is that of the whole node.
#[derive(Clone)]
pub(crate) struct CatchUpOptions {
    threads: usize,
    pacer: Option<Arc<Pacer>>,
}

/// The queues of the reader threads, one per thread. A group always uses the same one.
pub(crate) struct CatchUpReader {
    unthrottled: Vec<SyncSender<Job>>,
    /// It is empty if no throttle is configured.
    throttled: Vec<SyncSender<Job>>,
}

/// Computes the pauses that keep the throttled reads to their rate.
struct Pacer {
    started: Instant,
    limit: Mutex<CatchUpLimit>,
    metrics: Arc<Metrics>,
}

struct Job {
    group: GroupUid,
    name: GroupName,
    last_index: u64,
    fetch: Fetch,
    plan: Plan,
}

const MAX_QUEUED_READS: usize = 256;

impl CatchUpOptions {
    /// Returns the options of one shard, which gets its share of the threads.
    pub(crate) fn share_of(&self, shard: ShardId) -> CatchUpOptions {
        CatchUpOptions {
            threads: shard.share(self.threads),
            pacer: self.pacer.clone(),
        }
    }

    pub(crate) fn new(
        threads: usize,
        bytes_per_second: Option<u64>,
        metrics: Arc<Metrics>,
    ) -> CatchUpOptions {
        let pacer = bytes_per_second.map(|rate| Pacer {
            started: Instant::now(),
            limit: Mutex::new(CatchUpLimit::new(rate)),
            metrics,
        });
        CatchUpOptions {
            threads,
            pacer: pacer.map(Arc::new),
        }
    }
}

impl CatchUpReader {
    /// Starts the threads, which return their results through the shard's inbox.
    pub(crate) fn start(
        reader: Reader,
        inbox: Sender<Event>,
        options: &CatchUpOptions,
    ) -> io::Result<CatchUpReader> {
        let start_thread = |pacer: Option<Arc<Pacer>>| -> io::Result<SyncSender<Job>> {
            let (jobs, queue) = sync_channel(MAX_QUEUED_READS);
            let reader = reader.clone();
            let inbox = inbox.clone();
            std::thread::Builder::new()
                .name("catch-up".to_owned())
                .spawn(move || serve_reads(queue, &reader, &inbox, pacer.as_deref()))?;
            Ok(jobs)
        };

        let mut unthrottled = Vec::new();
        let mut throttled = Vec::new();
        for _ in 0..options.threads {
            unthrottled.push(start_thread(None)?);
            if let Some(pacer) = &options.pacer {
                throttled.push(start_thread(Some(pacer.clone()))?);
            }
        }

        Ok(CatchUpReader {
            unthrottled,
            throttled,
        })
    }

    /// Queues a read. Returns false if the thread's queue is full.
    pub(super) fn try_read(&self, replica: &Replica, fetch: Fetch, plan: Plan) -> bool {
        let queues = if !self.throttled.is_empty() && replica.group().may_throttle_fetch(&fetch) {
            &self.throttled
        } else {
            &self.unthrottled
        };
        let job = Job {
            group: replica.uid(),
            name: replica.name(),
            last_index: replica.group().last_index(),
            fetch,
            plan,
        };
        queues[job.group.spread_over(queues.len())]
            .try_send(job)
            .is_ok()
    }
}

impl Pacer {
    /// Returns how long the thread that read these entries must pause.
    fn charge(&self, job: &Job, entries: &[Entry]) -> Duration {
        let sizes = || entries.iter().map(|entry| entry.data.len() as u64);
        self.metrics.raft.throttled_read_bytes.add(sizes().sum());
        let now_ms = self.started.elapsed().as_millis() as u64;
        let mut limit = self.limit.lock().unwrap_or_else(PoisonError::into_inner);
        Duration::from_millis(limit.charge(job.group, job.last_index, sizes(), now_ms))
    }
}

/// The main loop of a reader thread.
fn serve_reads(
    queue: Receiver<Job>,
    reader: &Reader,
    inbox: &Sender<Event>,
    pacer: Option<&Pacer>,
) {
    for job in queue {
        let entries = read_entries(reader, &job);
        let pause = pacer.map(|pacer| pacer.charge(&job, &entries));
        let read = LogEvent::EntriesRead {
            group: job.group,
            fetch: job.fetch,
            entries,
        };

        // The job's plan keeps WAL segments from being recycled, so it must not live through the waits below.
        drop(job);

        // Sending fails only after the shard has stopped.
        if inbox.send(read.into()).is_err() {
            return;
        }

        if let Some(pause) = pause {
            std::thread::sleep(pause);
        }
    }
}

fn read_entries(reader: &Reader, job: &Job) -> Vec<Entry> {
    let mut entries: Vec<Entry> = match reader.read(&job.plan) {
        Ok(stored) => stored
            .into_iter()
            .map(|stored| stored_entry(&stored.row, stored.bytes))
            .take_while(|entry| entry.index < job.fetch.high)
            .collect(),
        // The reader has already reported the damage.
        Err(ReadError::Damaged(_)) => Vec::new(),
        Err(error) => {
            warn!(partition = %job.name, %error, "cannot read entries for a lagging follower; the read will be retried");
            Vec::new()
        }
    };

    if injected!(CatchUpDropsBatch)
        && let Some(last) = entries.last_mut()
    {
        last.data.clear();
    }
    entries
}
