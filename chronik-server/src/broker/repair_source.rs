//! Serves the repair of a damaged replica or a lost object: entries of the local log, or a check that all can be read.

use std::ops::ControlFlow;

use chronik_core::ids::GroupUid;
use chronik_core::repair::{Offer, OfferedEntry};
use chronik_wal::{ReadError, Reader, StoredEntry};

use crate::peer::CALL_BYTES;
use crate::rpc::Reply;
use crate::shard::{CHANGES_MEMBERS, ShardRouter};

/// About one block of a cold file. A response shares its connection with heartbeats.
const OFFER_BYTES: usize = 256 << 10;
/// Bytes that one request verifies.
pub(crate) const VERIFY_BYTES: usize = 4 << 20;
/// What an entry costs besides its data.
const ENTRY_OVERHEAD_BYTES: usize = 32;

#[derive(Clone)]
pub(crate) struct RepairSource {
    shard: ShardRouter,
    reader: Reader,
}

impl RepairSource {
    pub(super) fn new(shard: ShardRouter, reader: Reader) -> Self {
        RepairSource { shard, reader }
    }

    /// Offers the first entries of a range, up to any that are damaged here too.
    pub(crate) async fn offer(&self, group: GroupUid, first_index: u64, last_index: u64) -> Reply {
        let lacks = |through| Reply::Offer(Offer::Lacks { through });
        let log = match self.shard.stored_log(group, first_index, OFFER_BYTES).await {
            None => return overloaded(),
            Some(Some(log)) if log.first_index > first_index => return lacks(log.first_index - 1),
            Some(Some(log)) if first_index <= log.last_index => log,
            Some(_) => return lacks(u64::MAX),
        };

        let reader = self.reader.clone();
        let plan = log.plan;
        let committed = log.committed;
        let stored = match tokio::task::spawn_blocking(move || reader.read(&plan)).await {
            Ok(Ok(stored)) => stored,
            Ok(Err(ReadError::Damaged(damage))) => {
                return lacks(damage.last_index.max(first_index));
            }
            Ok(Err(error)) => return Reply::Rejected(error.to_string()),
            Err(_) => return overloaded(),
        };

        let mut bytes = 0;
        let is_wanted = |entry: &StoredEntry| {
            bytes += entry.bytes.len() + ENTRY_OVERHEAD_BYTES;
            entry.row.index <= last_index && bytes + ENTRY_OVERHEAD_BYTES <= CALL_BYTES
        };
        let entries = stored.into_iter().take_while(is_wanted);
        let entries = entries.map(|StoredEntry { row, bytes }| OfferedEntry {
            index: row.index,
            term: row.term,
            changes_members: row.flags & CHANGES_MEMBERS != 0,
            data: bytes,
        });
        let entries = entries.collect();
        Reply::Offer(Offer::Entries { committed, entries })
    }

    pub(crate) async fn local_start(&self, group: GroupUid) -> Reply {
        match self.shard.stored_log(group, 0, 0).await {
            Some(Some(log)) if log.last_index > 0 => Reply::LocalStart(Some(log.holding)),
            Some(_) => Reply::LocalStart(None),
            None => overloaded(),
        }
    }

    /// On the leader, reads the next part of the log.
    pub(crate) async fn verify(&self, group: GroupUid, first_index: u64) -> Reply {
        let log = self.shard.stored_log(group, first_index, usize::MAX).await;
        let Some(log) = log.flatten().filter(|log| log.is_leader) else {
            return Reply::NotLeader(None);
        };

        let reader = self.reader.clone();
        let verify = move || {
            let mut bytes = 0;
            let mut next_index = u64::MAX;
            let read = reader.each(&log.plan, &mut |entry| {
                bytes += entry.bytes.len() + ENTRY_OVERHEAD_BYTES;
                if bytes < VERIFY_BYTES {
                    return ControlFlow::Continue(());
                }
                next_index = entry.row.index + 1;
                ControlFlow::Break(())
            });
            match read {
                Ok(()) => Reply::Verified { next_index },
                Err(error) => Reply::Rejected(error.to_string()),
            }
        };
        let verified = tokio::task::spawn_blocking(verify).await;
        verified.unwrap_or_else(|_| overloaded())
    }
}

fn overloaded() -> Reply {
    Reply::Rejected("the node is overloaded or shutting down".to_owned())
}
