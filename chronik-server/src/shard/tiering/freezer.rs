//! Freezes the logs of partitions for the cut of a backup; see `chronik_core::tier::backup::FrozenLog`.

use std::collections::BTreeSet;

use chronik_core::ids::{GroupUid, TopicId};
use chronik_core::tier::Span;
use chronik_core::tier::backup::FrozenLog;
use chronik_wal::Index;
use tokio::sync::oneshot;

use crate::shard::event::{FrozenPartition, Location, PlannedEntries, Tail};
use crate::shard::replica::{Replica, ReplicaKey, ReplicaTable};

#[derive(Default)]
pub(super) struct Freezer {
    /// At most one for each partition and cut.
    awaited: Vec<AwaitedEntries>,
}

/// The end of a tail, which was committed before it was durable on this disk.
struct AwaitedEntries {
    replica: ReplicaKey,
    first_index: u64,
    last_index: u64,
    reply: oneshot::Sender<PlannedEntries>,
}

impl Freezer {
    /// Returns `None` if this shard has no replica of the partition, or if a later state of its log fits the cut too.
    pub(super) fn freeze(
        &mut self,
        group: GroupUid,
        excluded: &BTreeSet<TopicId>,
        replicas: &ReplicaTable,
        index: &Index,
    ) -> Option<FrozenPartition> {
        let replica = replicas.get(group)?;
        let log = replica.partition()?.log();
        if !log.needs_cut() {
            return None;
        }

        let mut partition = FrozenPartition {
            group,
            log: None,
            tail: None,
        };
        let Some((topic, number)) = replicas.topic_of(replica) else {
            return Some(partition);
        };
        if excluded.contains(&topic.id) || !replica.group().is_serving() {
            return Some(partition);
        }

        // Of `__consumer_offsets`, a backup holds the offsets and not the log.
        let frozen = FrozenLog::new(topic.id, number as u32, replica.group(), log);
        if let Some(span) = frozen.tail()
            && !topic.internal
        {
            let location = Location::new(topic.id, number as u32);
            partition.tail = Some(self.plan_tail(replica, location, span, index));
        }
        partition.log = Some(frozen);
        Some(partition)
    }

    /// Completes the tails whose last entries have become durable. A reply is dropped if it can no longer be given.
    pub(super) fn tick(&mut self, replicas: &ReplicaTable, index: &Index) {
        for awaited in std::mem::take(&mut self.awaited) {
            let group = awaited.replica.group;
            let Some(replica) = replicas.get(group) else {
                continue;
            };

            // Compaction may have changed an entry that has reached a cold file.
            let is_unchanged =
                replica.key() == awaited.replica && index.cold_index(group.0) < awaited.first_index;
            if !is_unchanged || awaited.reply.is_closed() {
                continue;
            }

            if replica.group().persisted_index() < awaited.last_index {
                self.awaited.push(awaited);
            } else {
                let planned = plan_entries(group, awaited.first_index, awaited.last_index, index);
                _ = awaited.reply.send(planned);
            }
        }
    }

    fn plan_tail(
        &mut self,
        replica: &Replica,
        location: Location,
        span: Span,
        index: &Index,
    ) -> Tail {
        let group = replica.uid();
        let durable_index = replica.group().persisted_index().min(span.last_index);

        let mut later = None;
        if durable_index < span.last_index {
            let (reply, response) = oneshot::channel();
            self.awaited.push(AwaitedEntries {
                replica: replica.key(),
                first_index: span.first_index.max(durable_index + 1),
                last_index: span.last_index,
                reply,
            });
            later = Some(response);
        }

        Tail {
            group,
            location,
            durable: plan_entries(group, span.first_index, durable_index, index),
            later,
        }
    }
}

fn plan_entries(
    group: GroupUid,
    first_index: u64,
    last_index: u64,
    index: &Index,
) -> PlannedEntries {
    let from = chronik_wal::From::Index(first_index);
    PlannedEntries {
        plan: index.plan(group.0, from, usize::MAX),
        last_index,
    }
}
