//! Serves reads and queries on partitions from memory, or returns a plan that the caller reads from disk.

use std::collections::BTreeMap;

use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::partition::producers::Producer;
use chronik_core::raft::Peer;
use chronik_wal::From;

use super::event::{
    Bounds, Data, Description, Find, Found, GroupError, KeptState, OffsetQuery, Position, Read,
    ReadError, ReadPartition, Source,
};
use super::records::Records;
use super::replica::{Replica, State};
use super::shard::Shard;
use crate::rpc::{Quorum, QuorumMember};

impl Shard {
    pub(super) fn read(&mut self, read: Box<Read>) {
        if let Some(read) = self.confirm_first(read) {
            self.answer_read(*read);
        }
    }

    pub(super) fn answer_read(&mut self, read: Read) {
        let mut room = Room {
            left: read.max_bytes,
            first: true,
        };
        let mut present = 0;
        let mut urgent = false;
        let mut answers = Vec::with_capacity(read.partitions.len());
        for partition in &read.partitions {
            let before = room.left;
            let answer = self.read_one(partition, read.source, &mut room);
            present += before - room.left;
            urgent |= answer.is_err();
            answers.push(answer);
        }
        if let Some(waiter) = read.waiter {
            if urgent || waiter.has_enough(present as u64) {
                waiter.settle();
            } else {
                for partition in &read.partitions {
                    if let Some(records) = self
                        .replicas
                        .get_mut(&partition.group)
                        .and_then(Replica::records)
                    {
                        records.wait(waiter.clone());
                    }
                }
            }
        }
        let _ = read.reply.send(answers);
    }

    pub(super) fn find(&mut self, find: Find) {
        match find.what {
            OffsetQuery::End => self.find_end(find),
            _ => self.answer_find(find),
        }
    }

    pub(super) fn answer_find(&self, find: Find) {
        let _ = find
            .reply
            .send(self.position(find.group, find.expected_epoch, find.what));
    }

    pub(super) fn describe(&self, groups: &[GroupUid]) -> Vec<Option<Description>> {
        let describe = |group: &GroupUid| {
            let replica = self.replicas.get(group)?;
            let State::Records(records) = &replica.state else {
                return None;
            };
            Some(Description {
                bounds: replica.bounds(records),
                bytes: self.index.bytes(group.0),
                leads: replica.is_serving(),
            })
        };
        groups.iter().map(describe).collect()
    }

    pub(super) fn quorum(&self) -> Option<Quorum> {
        let replica = self.replicas.get(&GroupUid::META)?;
        let group = replica.group();
        let members = group.members();
        let member = |peer: Peer| QuorumMember {
            node: ReplicaId(peer.replica).node(),
            votes: members.is_voter(peer.replica),
            matched: match peer.replica == group.replica() {
                true => group.last_index(),
                false => peer.matched,
            },
        };
        // While a new replica of a node takes over, the old one still votes: to clients both are that node.
        let mut members_by_node = BTreeMap::<NodeId, QuorumMember>::new();
        for member in group.peers().into_iter().map(member) {
            let known = members_by_node.entry(member.node).or_insert(member);
            known.votes |= member.votes;
            known.matched = known.matched.max(member.matched);
        }
        replica.is_serving().then(|| Quorum {
            leader: self.settings.node,
            epoch: replica.epoch(),
            committed: group.committed(),
            members: members_by_node.into_values().collect(),
        })
    }

    pub(super) fn producers(&self, group: GroupUid) -> Result<Vec<(i64, Producer)>, GroupError> {
        let (_, records) = self.led(group)?;
        Ok(records
            .log()
            .producers()
            .iter()
            .map(|(id, producer)| (id, producer.clone()))
            .collect())
    }

    pub(super) fn kept_state(
        &self,
        group: GroupUid,
        source: Source,
    ) -> Result<KeptState, GroupError> {
        let (replica, records) = self.held(group)?;
        if source == Source::Leader && !replica.is_serving() {
            return Err(GroupError::NotLeader(replica.hint()));
        }
        let bounds = Some(replica.bounds(records));
        Ok(match records.log().kept() {
            Some((offset, state)) => KeptState {
                offset: *offset,
                state: Some(state.clone()),
                bounds,
            },
            None => KeptState {
                offset: records.log().start_offset(),
                state: None,
                bounds,
            },
        })
    }

    fn read_one(
        &self,
        partition: &ReadPartition,
        source: Source,
        room: &mut Room,
    ) -> Result<Found, ReadError> {
        let (bounds, records) = self.readable(partition.group, partition.expected_epoch, source)?;
        let log = records.log();
        let offset = partition.offset;
        if offset < log.start_offset() || offset > log.end_offset() {
            return Err(ReadError::OutOfRange(bounds));
        }
        let most = partition.max_bytes.min(room.left);
        if offset >= records.visible_end() || (most == 0 && !room.first) {
            return Ok(Found {
                bounds,
                data: Data::Cached(Vec::new()),
            });
        }
        let data = match records.cached_from(offset, most, room.first) {
            Some(batches) => {
                self.metrics.fetch.cache_hits.increment();
                room.take(batches.iter().map(|batch| batch.len()).sum());
                Data::Cached(batches)
            }
            None => {
                self.metrics.fetch.cache_misses.increment();
                // Data on disk is not measured here: it is charged at its maximum size.
                room.take(most.max(1));
                Data::Stored(
                    self.index
                        .plan(partition.group.0, From::Offset(offset as u64), most),
                )
            }
        };
        Ok(Found { bounds, data })
    }

    fn position(
        &self,
        group: GroupUid,
        expected_epoch: Option<i32>,
        what: OffsetQuery,
    ) -> Result<Position, ReadError> {
        let (bounds, records) = self.readable(group, expected_epoch, Source::Leader)?;
        let log = records.log();
        // Entries below the log start offset may still be on this disk, but must not be read.
        let start = |from: i64| from.max(log.start_offset()) as u64;
        let index = &self.index;
        Ok(match what {
            OffsetQuery::Bounds | OffsetQuery::End => Position::Bounds(bounds),
            OffsetQuery::Timestamp { from, timestamp } => Position::Batch(
                bounds,
                index.first_at_or_after_timestamp(group.0, start(from), timestamp),
            ),
            OffsetQuery::MaxTimestamp { from } => {
                Position::Batch(bounds, index.max_timestamp(group.0, start(from)))
            }
            OffsetQuery::EpochEnd(epoch) => Position::EpochEnd(log.epoch_end(epoch)),
            OffsetQuery::EpochAt(offset) => Position::Epoch(log.epoch_at(offset)),
        })
    }

    /// Returns a partition if it may be read now: this node leads it and has committed in its term, or the source
    /// allows any replica; and the client's leader epoch matches.
    fn readable(
        &self,
        group: GroupUid,
        expected_epoch: Option<i32>,
        source: Source,
    ) -> Result<(Bounds, &Records), ReadError> {
        let replica = self.replicas.get(&group).ok_or(ReadError::UnknownGroup)?;
        let State::Records(records) = &replica.state else {
            return Err(ReadError::UnknownGroup);
        };
        let leads = replica.group().is_leader();
        if source == Source::Own {
            return Ok((replica.bounds(records), records));
        }
        // NOT_LEADER is what makes a client leave the follower that it was sent to.
        let serves_as_follower = source != Source::Leader
            && replica.group().leadership().leader != 0
            && self.damaged.local(group).is_none();
        if !leads && !serves_as_follower {
            return Err(ReadError::NotLeader(replica.hint()));
        }
        if source == Source::Leader && !replica.is_serving() {
            return Err(ReadError::NotReady);
        }
        // After a restart the stored commit index may be below a high watermark that clients have seen.
        if !replica.group().has_current_commit() {
            return Err(ReadError::NotLeader(replica.hint()));
        }
        let bounds = replica.bounds(records);
        match expected_epoch {
            Some(expected) if expected < bounds.epoch => Err(ReadError::FencedEpoch(bounds.epoch)),
            Some(expected) if expected > bounds.epoch => Err(ReadError::UnknownEpoch(bounds.epoch)),
            _ => Ok((bounds, records)),
        }
    }

    fn held(&self, group: GroupUid) -> Result<(&Replica, &Records), GroupError> {
        let replica = self.replicas.get(&group).ok_or(GroupError::Unknown)?;
        match &replica.state {
            State::Records(records) => Ok((replica, records)),
            State::Meta(_) => Err(GroupError::Unknown),
        }
    }

    fn led(&self, group: GroupUid) -> Result<(&Replica, &Records), GroupError> {
        let (replica, records) = self.held(group)?;
        match replica.is_serving() {
            true => Ok((replica, records)),
            false => Err(GroupError::NotLeader(replica.hint())),
        }
    }
}

/// The remaining byte budget of a response. The very first batch is returned regardless of its size (KIP-74).
struct Room {
    left: usize,
    first: bool,
}

impl Room {
    fn take(&mut self, bytes: usize) {
        self.first &= bytes == 0;
        self.left = self.left.saturating_sub(bytes);
    }
}
