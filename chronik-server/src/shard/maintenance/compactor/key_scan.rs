//! The thread that scans a log for the offsets of its keys.

use std::ops::ControlFlow;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use chronik_core::compaction::{self, OffsetMap, OffsetMapFull};
use chronik_core::ids::GroupUid;
use chronik_core::partition::Control;
use chronik_inbox::Sender;
use chronik_records::{BatchHeader, decompress_records};
use chronik_wal::{Plan, Reader, StoredEntry};
use tracing::warn;

use crate::limits::LARGE_BATCH_BYTES;
use crate::shard::event::{Event, LogEvent};
use crate::shard::log_io::CHANGES_MEMBERS;
use crate::shard::replica::GroupName;

/// The result of scanning the dirty part of a log.
#[derive(Debug)]
pub(crate) struct KeyScan {
    pub(super) group: GroupUid,
    pub(super) keys: OffsetMap,
    /// The last index covered by the keys; `None` if the log could not be read.
    pub(super) reached_index: Option<u64>,
}

/// A request to scan the dirty part of a log.
pub(super) struct Job {
    pub(super) name: GroupName,
    pub(super) group: GroupUid,
    pub(super) plan: Plan,
    pub(super) last_index: u64,
    pub(super) keys: OffsetMap,
}

/// Starts the thread, which scans one log at a time.
pub(super) fn start(reader: Reader, inbox: Sender<Event>) -> std::io::Result<SyncSender<Job>> {
    let (jobs, work) = sync_channel(1);
    std::thread::Builder::new()
        .name("compaction".to_owned())
        .spawn(move || run(&reader, &inbox, &work))?;
    Ok(jobs)
}

fn run(reader: &Reader, inbox: &Sender<Event>, work: &Receiver<Job>) {
    while let Ok(job) = work.recv() {
        // The shard has stopped, so the result is no longer needed.
        if inbox
            .send(LogEvent::KeysScanned(scan(reader, job)).into())
            .is_err()
        {
            return;
        }
    }
}

fn scan(reader: &Reader, job: Job) -> KeyScan {
    let Job {
        name,
        group,
        plan,
        last_index,
        mut keys,
    } = job;
    let mut reached_index = 0;
    let read = reader.each(&plan, &mut |entry| {
        if entry.row.index > last_index || scan_entry(&entry, &mut keys).is_err() {
            return ControlFlow::Break(());
        }
        reached_index = entry.row.index;
        ControlFlow::Continue(())
    });
    if let Err(error) = &read {
        warn!(partition = %name, %error, "cannot read the log for compaction; the pass will be retried");
    }
    KeyScan {
        group,
        keys,
        reached_index: read.ok().map(|()| reached_index),
    }
}

fn scan_entry(entry: &StoredEntry, keys: &mut OffsetMap) -> Result<(), OffsetMapFull> {
    let has_records = entry.row.flags & CHANGES_MEMBERS == 0 && !Control::is(&entry.bytes);
    let header = BatchHeader::read(&entry.bytes).ok().filter(|_| has_records);
    match (header, decompress_records(&entry.bytes, LARGE_BATCH_BYTES)) {
        (Some(header), Ok(records)) => compaction::index_keys(&header, &records, keys),
        _ => Ok(()),
    }
}
