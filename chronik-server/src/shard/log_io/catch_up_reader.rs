//! The thread that reads entries from disk for lagging followers, so that the event loop never blocks on a read.

use std::sync::mpsc::{SyncSender, sync_channel};

use chronik_core::ids::GroupUid;
use chronik_core::raft::Fetch;
use chronik_core::raft::eraftpb::Entry;
use chronik_fault::{Fault, Planted};
use chronik_inbox::Sender;
use chronik_wal::{Plan, ReadError, Reader};
use tracing::warn;

use super::stored_entry;
use crate::shard::event::{Event, LogEvent};
use crate::shard::replica::{GroupName, Replica};

pub(crate) struct CatchUpReader {
    jobs: SyncSender<Job>,
}

struct Job {
    group: GroupUid,
    name: GroupName,
    fetch: Fetch,
    plan: Plan,
}

const MAX_QUEUED_READS: usize = 256;

impl CatchUpReader {
    /// Starts the thread, which returns its results through the shard's inbox.
    pub(crate) fn start(
        reader: Reader,
        inbox: Sender<Event>,
        planted: Planted,
    ) -> std::io::Result<CatchUpReader> {
        let (jobs, queue) = sync_channel::<Job>(MAX_QUEUED_READS);
        let run = move || {
            for job in queue {
                let entries = read_entries(&reader, &job, planted);
                let Job { group, fetch, .. } = job;
                let read = LogEvent::EntriesRead {
                    group,
                    fetch,
                    entries,
                };
                // The shard has stopped, so the entries are no longer needed.
                if inbox.send(read.into()).is_err() {
                    return;
                }
            }
        };
        std::thread::Builder::new()
            .name("catch-up".to_owned())
            .spawn(run)?;
        Ok(CatchUpReader { jobs })
    }

    /// Returns false if the queue is full.
    pub(super) fn try_read(&self, replica: &Replica, fetch: Fetch, plan: Plan) -> bool {
        let (group, name) = (replica.uid(), replica.name());
        self.jobs
            .try_send(Job {
                group,
                name,
                fetch,
                plan,
            })
            .is_ok()
    }
}

fn read_entries(reader: &Reader, job: &Job, planted: Planted) -> Vec<Entry> {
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
    if planted.is(Fault::CatchUpDropsBatch)
        && let Some(last) = entries.last_mut()
    {
        last.data.clear();
    }
    entries
}
