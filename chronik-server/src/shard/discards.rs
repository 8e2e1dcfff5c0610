//! Copies the records of replicas that a recovery from a lost majority has discarded, before their logs are destroyed.
//!
//! The majority that an operator has declared lost may only have been cut off, and may have acknowledged records since.
//! So such a replica leaves the replica table at once, but its log stays in the WAL until [`Discards`] has copied it to
//! a file. Only then does the event loop destroy the log and create the partition's new replica. After a restart the
//! old replica is recovered from the WAL, and is discarded again.
//!
//! One replica is copied at a time, in chunks: the shard plans a read, and a thread executes it and reports back. So no
//! plan keeps WAL segments from being recycled for long.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_core::catalog::Catalog;
use chronik_core::ids::GroupUid;
use chronik_inbox::Sender;
use chronik_wal::{From, Index, Plan, ReadError, Reader};
use tracing::{error, warn};

use super::event::{CopiedChunk, Event, LogEvent};
use super::replica::{Replica, batches_of};
use super::wal_records::stored_entry;
use crate::storage::discarded::DiscardedFile;

pub(crate) struct Discards {
    data_dir: PathBuf,
    reader: Reader,
    inbox: Sender<Event>,
    logs: BTreeMap<GroupUid, DiscardedLog>,
    /// The group of which a thread is copying a chunk.
    running: Option<GroupUid>,
}

/// The log of a discarded replica that has not been copied completely.
pub(crate) struct DiscardedLog {
    pub(crate) topic: Arc<str>,
    pub(crate) partition: usize,
    /// The first entry that has not been copied; 0 before the file is created.
    next_index: u64,
    /// It is in the future after a failure.
    due_at: Instant,
}

const CHUNK_BYTES: usize = 8 << 20;
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// Whether a replica that the catalog has removed holds records that a recovery has given up. A replica that has
/// reached the term of the recovery was copied from its outcome, and is being removed by an ordinary reassignment.
pub(crate) fn has_discarded_records(replica: &Replica, catalog: &Catalog) -> bool {
    let Some(recovery) = catalog.recoveries.forced_leader(replica.uid()) else {
        return false;
    };
    let Some(partition) = replica.partition() else {
        return false;
    };

    let log = partition.log();
    replica.group().term() < recovery.term && log.end_offset() > log.start_offset()
}

impl Discards {
    pub(crate) fn new(data_dir: PathBuf, reader: Reader, inbox: Sender<Event>) -> Discards {
        Discards {
            data_dir,
            reader,
            inbox,
            logs: BTreeMap::new(),
            running: None,
        }
    }

    pub(crate) fn add(&mut self, group: GroupUid, topic: Arc<str>, partition: usize) {
        let log = DiscardedLog {
            topic,
            partition,
            next_index: 0,
            due_at: Instant::now(),
        };
        self.logs.insert(group, log);
    }

    /// Whether the WAL still has a discarded log of this group, so that no new replica can be created.
    pub(crate) fn contains(&self, group: GroupUid) -> bool {
        self.logs.contains_key(&group)
    }

    /// Starts to copy a chunk, unless one is being copied or none is due.
    pub(crate) fn copy_next_chunk(&mut self, now: Instant, index: &Index) {
        if self.running.is_some() {
            return;
        }
        let Some((&group, log)) = self.logs.iter().find(|(_, log)| log.due_at <= now) else {
            return;
        };

        let chunk = Chunk {
            file: DiscardedFile::new(&self.data_dir, &log.topic, log.partition),
            plan: index.plan(group.0, From::Index(log.next_index), CHUNK_BYTES),
            first_index: log.next_index,
            log_bytes: index.bytes(group.0),
        };
        let reader = self.reader.clone();
        let inbox = self.inbox.clone();
        let thread = std::thread::Builder::new().name("discard".to_owned());
        let spawned = thread.spawn(move || {
            let result = chunk.copy(&reader);
            if result.is_err() {
                chunk.file.abandon();
            }
            drop(chunk);

            // Sending fails only after the shard has stopped.
            _ = inbox.send(LogEvent::ChunkCopied(Box::new(result)).into());
        });

        self.running = Some(group);
        if let Err(error) = spawned {
            self.on_chunk_copied(Err(error));
        }
    }

    /// Takes the result of the running chunk. Returns its log if all of that is now durable in a file.
    pub(crate) fn on_chunk_copied(
        &mut self,
        result: io::Result<CopiedChunk>,
    ) -> Option<(GroupUid, DiscardedLog)> {
        let group = self.running.take()?;
        let log = self.logs.get_mut(&group)?;
        let partition = format!("{}/{}", log.topic, log.partition);

        match result {
            Ok(CopiedChunk::More { next_index }) => log.next_index = next_index,
            Ok(CopiedChunk::Last { path }) => {
                warn!(partition, file = %path.display(), "a recovery has discarded this node's replica; its records were set aside, see docs/recovery.md");
                return self.logs.remove_entry(&group);
            }
            Err(error) => {
                error!(partition, %error, "cannot set aside the records of a discarded replica; the node keeps them, and does not replicate the partition until a retry succeeds");
                log.next_index = 0;
                log.due_at = Instant::now() + RETRY_AFTER;
            }
        }
        None
    }
}

/// The work of one thread.
struct Chunk {
    file: DiscardedFile,
    plan: Plan,
    first_index: u64,
    /// The size of the whole log.
    log_bytes: u64,
}

impl Chunk {
    fn copy(&self, reader: &Reader) -> io::Result<CopiedChunk> {
        let mut file = if self.first_index == 0 {
            self.file.create(self.log_bytes)?
        } else {
            self.file.open_to_append()?
        };

        let entries = match reader.read(&self.plan) {
            Ok(entries) => entries,
            // Nothing can bring these entries back, and those after them are still worth keeping.
            Err(ReadError::Damaged(damage)) => {
                let next_index = damage.last_index.max(self.first_index) + 1;
                return Ok(CopiedChunk::More { next_index });
            }
            Err(error) => return Err(io::Error::other(error)),
        };
        let Some(last) = entries.last() else {
            let path = self.file.finish(&file)?;
            return Ok(CopiedChunk::Last { path });
        };
        let next_index = last.row.index + 1;

        let mut batches = Vec::new();
        for stored in entries {
            let entry = stored_entry(&stored.row, stored.bytes);
            if let Some(bytes) = batches_of(&entry) {
                batches.extend_from_slice(bytes);
            }
        }
        file.write_all(&batches)?;
        // One large fsync at the end would stall those of the WAL.
        file.sync_data()?;
        Ok(CopiedChunk::More { next_index })
    }
}
