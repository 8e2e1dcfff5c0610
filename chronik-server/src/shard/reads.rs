//! Serves fetches, offset queries and descriptions of partitions.
//!
//! These functions run on the shard's thread, after `read_index` has decided that the local state is recent enough, and
//! they never touch the disk. A fetch gets batches from the tail cache if they are there. Otherwise it gets a *plan*, a
//! list of disk positions that the requesting task reads itself, or the objects in the bucket that it has to download.

use std::collections::BTreeMap;
use std::time::Instant;

use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::partition::producers::Producer;
use chronik_core::raft::Peer;
use chronik_fault::injected;
use chronik_wal::{From, Index, Plan};

use super::damage::DamagedReplicas;
use super::event::{
    Data, Description, Find, Found, KeptState, Location, OffsetQuery, Position, ProducerState,
    Read, ReadError, ReadReply, RemoteLog, Source,
};
use super::replica::{PartitionReplica, Replica, ReplicaTable};
use super::request::{GroupError, Hint, ReadPartition};
use crate::rpc::{Quorum, QuorumMember};
use crate::telemetry::metrics::Metrics;

/// The remaining bytes of a response. The very first batch is returned regardless of its size (KIP-74).
struct ResponseBudget {
    bytes: usize,
    /// No batch has been added to the response yet.
    is_empty: bool,
}

impl ResponseBudget {
    fn spend(&mut self, bytes: usize) {
        self.is_empty &= bytes == 0;
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

/// Responds to a fetch. If it finds neither an error nor enough data, its waiter is left with the partitions. Its
/// session is registered with them in any case.
pub(crate) fn read_records(
    mut read: Read,
    reply: ReadReply,
    replicas: &mut ReplicaTable,
    index: &Index,
    damaged: &DamagedReplicas,
    metrics: &Metrics,
) {
    let mut budget = ResponseBudget {
        bytes: read.max_bytes,
        is_empty: true,
    };
    let mut results = Vec::with_capacity(read.partitions.len());
    for request in &read.partitions {
        let result = check_fetch(request, read.source, replicas, damaged).and_then(|partition| {
            read_partition(
                request,
                read.read_committed,
                partition,
                &mut budget,
                replicas,
                index,
                metrics,
            )
        });
        results.push(result);
    }
    metrics.fetch.partitions_visited.add(results.len() as u64);

    read.record_in_session();
    let now = Instant::now();
    for request in &read.partitions {
        let Some(partition) = replicas.partition_mut(request.group) else {
            continue;
        };

        partition.cache_mut().note_fetch(now);
        if let Some(session) = &read.session
            && let Some(number) = read.read_number
        {
            partition.register_session(session, number);
        }
    }

    if let Some(waiter) = read.waiter {
        let bytes = read.max_bytes - budget.bytes;
        if results.iter().any(Result::is_err) || waiter.count_initial_bytes(bytes as u64) {
            waiter.mark_satisfied();
        } else {
            for request in &read.partitions {
                if let Some(partition) = replicas.partition_mut(request.group) {
                    partition.add_waiter(&waiter);
                }
            }
        }
    }

    let _ = reply.send(results);
}

/// Returns the partition that a fetch asks for, if this node may serve it.
fn check_fetch<'a>(
    request: &ReadPartition,
    source: Source,
    replicas: &'a ReplicaTable,
    damaged: &DamagedReplicas,
) -> Result<&'a PartitionReplica, ReadError> {
    let replica = replicas.get(request.group).ok_or(ReadError::UnknownGroup)?;
    if replicas.is_cut_off() && source != Source::Own {
        let hint = redirect_from_cut_off(request.group, replicas);
        return Err(ReadError::NotLeader(hint));
    }

    let is_damaged = damaged.local(request.group).is_some();
    let partition = check_readable(Some(replica), request.expected_epoch, source, is_damaged)?;

    // An observer that is cut off from its leader cannot tell whether an offset beyond its own log exists. Calling it out
    // of range would make the consumer reset its position.
    let is_cut_off = replica.is_observer() && replica.leader().is_none();
    if is_cut_off && source != Source::Own && request.offset > partition.log().end_offset() {
        return Err(ReadError::NotLeader(replica.leader_hint()));
    }
    Ok(partition)
}

/// Returns where a node that is cut off from the metadata log sends a client. It never names itself, although it may
/// still lead the partition.
pub(crate) fn redirect_from_cut_off(group: GroupUid, replicas: &ReplicaTable) -> Hint {
    match replicas.get(group) {
        Some(replica) if !replica.group().is_leader() => replica.leader_hint(),
        _ => Hint {
            leader: None,
            epoch: -1,
        },
    }
}

/// Cuts results down to the size limit of a response, before any bytes are copied or read from disk. When several
/// shards serve one fetch, each allows itself the whole limit, so their joined results may exceed it. Returns how much
/// of the limit the results use.
pub(crate) fn limit_response(results: &mut [Result<Found, ReadError>], max_bytes: usize) -> usize {
    let mut budget = ResponseBudget {
        bytes: max_bytes,
        is_empty: true,
    };
    for found in results.iter_mut().flatten() {
        match &mut found.data {
            Data::Cached(batches) => {
                let mut count = 0;
                for batch in batches.iter() {
                    if batch.len() > budget.bytes && !budget.is_empty {
                        break;
                    }
                    budget.spend(batch.len());
                    count += 1;
                }
                batches.truncate(count);
            }
            Data::Stored(plan) => match plan.limit_bytes(budget.bytes) {
                0 if !budget.is_empty => found.data = Data::Cached(Vec::new()),
                bytes => budget.spend(bytes.max(1)),
            },
            Data::Remote(_) => {}
        }
    }

    max_bytes - budget.bytes
}

/// Responds to an offset query, which only the leader serves unless it is a stale read.
pub(crate) fn find_offset(find: Find, replicas: &ReplicaTable, index: &Index) {
    let group = find.group;
    if replicas.is_cut_off() {
        let hint = redirect_from_cut_off(group, replicas);
        let _ = find.reply.send(Err(ReadError::NotLeader(hint)));
        return;
    }

    let partition = check_readable(replicas.get(group), find.expected_epoch, find.source, false);

    let position = partition.and_then(|partition| {
        let bounds = partition.bounds();
        let log = partition.log();
        // Entries below the log start offset may still be on this disk, but must not be read.
        let start = |from: i64| from.max(log.start_offset()) as u64;
        let remote = |from: i64| find_remote(partition, start(from) as i64, replicas);

        Ok(match find.query {
            OffsetQuery::Bounds | OffsetQuery::End => Position::Bounds(bounds),
            OffsetQuery::Timestamp { from, timestamp } => {
                let plan = index.first_at_or_after_timestamp(group.0, start(from), timestamp);
                Position::Batch(bounds, plan, remote(from)?)
            }
            OffsetQuery::MaxTimestamp { from } => {
                let plan = index.max_timestamp(group.0, start(from));
                Position::Batch(bounds, plan, remote(from)?)
            }
            OffsetQuery::EpochEnd(epoch) => Position::EpochEnd(log.epoch_end(epoch)),
            OffsetQuery::EpochAt(offset) => Position::Epoch(log.epoch_at(offset)),
        })
    });
    let _ = find.reply.send(position);
}

/// Describes each partition, in order. The result has `None` for one without a local replica.
pub(crate) fn describe_partitions(
    groups: &[GroupUid],
    replicas: &ReplicaTable,
    index: &Index,
) -> Vec<Option<Description>> {
    let describe = |group: &GroupUid| {
        let replica = replicas.get(*group)?;
        let partition = replica.partition()?;
        Some(Description {
            bounds: partition.bounds(),
            trailing_markers: partition.log().count_trailing_markers(),
            aborted_tail_start: partition.log().find_aborted_tail(),
            bytes: index.bytes(group.0),
            leads: is_confirmed_leader(replica),
        })
    };
    groups.iter().map(describe).collect()
}

/// Returns a read plan for the entry at each of these offsets.
pub(crate) fn locate_entries(positions: &[(GroupUid, u64)], index: &Index) -> Vec<Plan> {
    positions
        .iter()
        .map(|(group, offset)| index.plan_first(group.0, From::Offset(*offset)))
        .collect()
}

/// Describes the members of the metadata group, or returns `None` unless this node is its confirmed leader.
pub(crate) fn describe_quorum(replicas: &ReplicaTable) -> Option<Quorum> {
    let replica = replicas.get(GroupUid::META)?;
    if !is_confirmed_leader(replica) {
        return None;
    }

    let group = replica.group();
    let members = group.members();
    let member = |peer: Peer| QuorumMember {
        node: ReplicaId(peer.replica).node(),
        is_voter: members.is_voter(peer.replica),
        matched: if peer.replica == group.replica() {
            group.last_index()
        } else {
            peer.matched
        },
    };

    // While a new replica of a node takes over, the old one still votes: to clients both are that node.
    let mut members_by_node = BTreeMap::<NodeId, QuorumMember>::new();
    for member in group.peers().into_iter().map(member) {
        let known = members_by_node.entry(member.node).or_insert(member);
        known.is_voter |= member.is_voter;
        known.matched = known.matched.max(member.matched);
    }

    Some(Quorum {
        leader: ReplicaId(group.replica()).node(),
        epoch: replica.epoch(),
        committed: group.committed(),
        members: members_by_node.into_values().collect(),
    })
}

pub(crate) fn describe_producers(
    group: GroupUid,
    source: Source,
    replicas: &ReplicaTable,
) -> Result<Vec<ProducerState>, GroupError> {
    let log = find_partition(group, source, replicas)?.log();
    let describe = |(id, producer): (i64, Producer)| ProducerState {
        id,
        producer,
        open: log
            .transactions()
            .open_of(id)
            .map(|transaction| transaction.open),
    };
    Ok(log.producers().iter().map(describe).collect())
}

/// Returns the latest snapshot that a coordinator has stored in its partition, and the offset from which to replay.
pub(crate) fn kept_state(
    group: GroupUid,
    source: Source,
    replicas: &ReplicaTable,
) -> Result<KeptState, GroupError> {
    let partition = find_partition(group, source, replicas)?;
    let log = partition.log();
    Ok(KeptState {
        offset: log.kept().map_or(log.start_offset(), |(offset, _)| *offset),
        state: log.kept().map(|(_, state)| state.clone()),
        bounds: Some(partition.bounds()),
    })
}

/// Returns a local partition; with [`Source::Leader`], only if this node serves as its leader.
pub(crate) fn find_partition(
    group: GroupUid,
    source: Source,
    replicas: &ReplicaTable,
) -> Result<&PartitionReplica, GroupError> {
    let replica = replicas.get(group).ok_or(GroupError::Unknown)?;
    let partition = replica.partition().ok_or(GroupError::Unknown)?;
    let is_serving = is_confirmed_leader(replica) && !partition.log().awaits_restore();
    if source == Source::Leader && !is_serving {
        return Err(GroupError::NotLeader(replica.leader_hint()));
    }
    Ok(partition)
}

fn is_confirmed_leader(replica: &Replica) -> bool {
    replica.group().is_serving() && !replica.group().awaits_confirmation()
}

/// Finds the data of one partition from the requested offset on, and charges it to the response's budget.
fn read_partition(
    request: &ReadPartition,
    read_committed: bool,
    partition: &PartitionReplica,
    budget: &mut ResponseBudget,
    replicas: &ReplicaTable,
    index: &Index,
    metrics: &Metrics,
) -> Result<Found, ReadError> {
    let bounds = partition.bounds();
    let offset = request.offset;
    if offset < bounds.start_offset || offset > bounds.end_offset {
        return Err(ReadError::OutOfRange(bounds));
    }

    let end = bounds.visible_end(read_committed);
    let nothing = Found {
        bounds,
        data: Data::Cached(Vec::new()),
        aborted: None,
    };
    if offset >= end {
        return Ok(nothing);
    }

    let aborted = || {
        let aborted = partition.log().transactions().aborted();
        if read_committed && !aborted.is_empty() {
            let mut aborted = aborted.clone();
            if aborted.has_unlisted() && was_ever_compacted(request.group, replicas) {
                aborted.mark_compacted();
            }
            Some(aborted)
        } else {
            None
        }
    };

    // Data in the bucket is not charged to the budget. Otherwise a download that stalls would keep the local partitions
    // of the same fetch from being read.
    if let Some(remote) = find_remote(partition, offset, replicas)? {
        return Ok(Found {
            bounds,
            data: Data::Remote(remote),
            aborted: if injected!(AbortedLeftOut) {
                None
            } else {
                aborted()
            },
        });
    }

    let max_bytes = request.max_bytes.min(budget.bytes);
    if max_bytes == 0 && !budget.is_empty {
        return Ok(nothing);
    }

    let cache = partition.cache();
    let data = if let Some(batches) = cache.read(offset, end, max_bytes, budget.is_empty) {
        metrics.fetch.cache_hits.increment();
        budget.spend(batches.iter().map(|batch| batch.len()).sum());
        Data::Cached(batches)
    } else {
        metrics.fetch.cache_misses.increment();
        // Data on disk is not measured here: it is charged at its maximum size.
        budget.spend(max_bytes.max(1));
        Data::Stored(index.plan(request.group.0, From::Offset(offset as u64), max_bytes))
    };

    Ok(Found {
        bounds,
        data,
        aborted: aborted(),
    })
}

fn was_ever_compacted(group: GroupUid, replicas: &ReplicaTable) -> bool {
    let topic = replicas
        .get(group)
        .and_then(|replica| replicas.topic_of(replica));
    topic.is_some_and(|(topic, _)| topic.was_ever_compacted)
}

/// Returns the entries of the manifest from `offset` up to the local log, if the offset is before that.
fn find_remote(
    partition: &PartitionReplica,
    offset: i64,
    replicas: &ReplicaTable,
) -> Result<Option<Box<RemoteLog>>, ReadError> {
    let entries = partition.log().remote_entries(offset);
    if entries.is_empty() {
        return Ok(None);
    }

    let group = partition.core().group().uid();
    let location = replicas
        .get(group)
        .and_then(|replica| Location::of(replica, replicas));
    Ok(Some(Box::new(RemoteLog {
        group,
        location: location.ok_or(ReadError::UnknownGroup)?,
        entries: entries.to_vec(),
    })))
}

/// Returns a partition if this node may serve a read of it now.
///
/// A leader may once it has committed an entry of its term and is not waiting to be confirmed after a stall. A follower
/// may if the source allows it, and it has a leader and no damage. In both cases the client's leader epoch must match.
fn check_readable(
    replica: Option<&Replica>,
    expected_epoch: Option<i32>,
    source: Source,
    is_damaged: bool,
) -> Result<&PartitionReplica, ReadError> {
    let replica = replica.ok_or(ReadError::UnknownGroup)?;
    let partition = replica.partition().ok_or(ReadError::UnknownGroup)?;
    if source == Source::Own {
        return Ok(partition);
    }

    // A stale read may be of the last copy, so damage does not rule out the whole replica. As on a leader, the read from
    // the disk verifies each entry, and fails at a damaged one.
    if source == Source::Stale {
        if partition.log().awaits_restore() {
            return Err(ReadError::NotReady);
        }
        check_epoch(replica, expected_epoch)?;
        return Ok(partition);
    }

    let group = replica.group();
    // An observer that is cut off serves what it knows to be committed: its readers cannot reach the leader either.
    let is_cut_off = replica.is_observer() && replica.leader().is_none() && group.last_index() > 0;
    let own = ReplicaId(group.replica()).node();
    let is_lagging = replica.is_observer() && !replica.status().is_in_sync(own);
    let is_current = is_cut_off || (replica.leader().is_some() && !is_lagging);
    let serves_as_follower = source != Source::Leader && is_current && !is_damaged;
    if !group.is_leader() && !serves_as_follower {
        return Err(ReadError::NotLeader(replica.leader_hint()));
    }
    if group.awaits_confirmation() || (source == Source::Leader && !group.is_serving()) {
        return Err(ReadError::NotReady);
    }

    if partition.log().awaits_restore() {
        return Err(ReadError::NotReady);
    }

    // After a restart the stored commit index may be below a high watermark that clients have seen.
    if !group.has_current_commit() && !is_cut_off {
        return Err(ReadError::NotLeader(replica.leader_hint()));
    }

    check_epoch(replica, expected_epoch)?;
    Ok(partition)
}

fn check_epoch(replica: &Replica, expected_epoch: Option<i32>) -> Result<(), ReadError> {
    let epoch = replica.epoch();
    match expected_epoch {
        Some(expected) if expected < epoch => Err(ReadError::FencedEpoch(epoch)),
        Some(expected) if expected > epoch => Err(ReadError::UnknownEpoch(epoch)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::shard::request::Bounds;

    /// The sizes of the batches that remain of each partition.
    fn limited(partitions: &[&[usize]], max_bytes: usize) -> Vec<Vec<usize>> {
        let found = |sizes: &&[usize]| {
            Ok(Found {
                bounds: Bounds {
                    start_offset: 0,
                    local_start_offset: 0,
                    last_remote_offset: None,
                    last_stable_offset: 9,
                    high_watermark: 9,
                    end_offset: 9,
                    epoch: 1,
                },
                data: Data::Cached(sizes.iter().map(|size| vec![0; *size].into()).collect()),
                aborted: None,
            })
        };
        let mut results: Vec<_> = partitions.iter().map(found).collect();
        limit_response(&mut results, max_bytes);

        results
            .into_iter()
            .flatten()
            .map(|found| match found.data {
                Data::Cached(batches) => batches.iter().map(Bytes::len).collect(),
                other => panic!("{other:?}"),
            })
            .collect()
    }

    #[test]
    fn only_the_first_batch_of_a_joined_response_may_exceed_its_limit() {
        assert_eq!(
            limited(&[&[], &[50], &[50]], 10),
            [vec![], vec![50], vec![]]
        );
        assert_eq!(limited(&[&[4], &[4, 4, 1], &[2]], 10), [[4], [4], [2]]);
    }
}
