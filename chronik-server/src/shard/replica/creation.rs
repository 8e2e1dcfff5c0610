//! The initial state of a new replica, and the record from which recovery can create it again.
//!
//! A replica is created in one of two ways. An initial voter of a new group starts with a log that is already trimmed
//! through index 1 and knows the other voters. A replica that is added to an existing group starts with nothing, and
//! gets the members and the log from the leader.

use bytes::Bytes;
use chronik_core::catalog::{Catalog, RestoredLog, Topic};
use chronik_core::ids::{GroupUid, NodeId, ReplicaId, TopicId};
use chronik_core::membership::hosting;
use chronik_core::partition::{Log, Restore};
use chronik_core::raft::{self, Install, Members, RaftGroup, Settings as GroupSettings, Stored};
use chronik_core::wire::{Reader, WireError, Writer};
use chronik_wal::{Record, Trim};

use super::restored_state::state_from_snapshot;
use super::{MetadataReplica, PartitionReplica, State};

/// The contents of a group's `GroupCreate` record, from which the group can be built before the catalog is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaCreation {
    pub(crate) topic: TopicId,
    pub(crate) partition: u32,
    /// The id of this node's replica.
    pub(crate) replica: ReplicaId,
    /// The initial voters, preferred leader first. It is empty if the replica joins an existing group.
    pub(crate) voters: Vec<ReplicaId>,
}

/// A newly created replica, and what is written to the log for it.
pub(crate) struct InitialState {
    pub(crate) state: State,
    /// Where its log begins.
    pub(crate) start: Trim,
    /// The records that follow the creation record. Only a replica that is restored from a snapshot has any.
    pub(crate) records: Vec<Record>,
}

const VERSION: u8 = 2;

impl ReplicaCreation {
    /// Returns the replica of a partition that `me`, this incarnation of the node, should have, if any.
    pub(crate) fn of_partition(
        me: ReplicaId,
        topic: &Topic,
        number: usize,
        is_restored: bool,
    ) -> Option<ReplicaCreation> {
        let new = hosting::plan_replica(me, &topic.partitions[number], is_restored)?;
        Some(ReplicaCreation {
            topic: topic.id,
            partition: number as u32,
            replica: new.id,
            voters: new.voters,
        })
    }

    /// Returns this node's replica of the metadata group. `voters` are the nodes that bootstrap the cluster, each in
    /// its first incarnation. If there are none, the replica joins an existing cluster.
    pub(crate) fn of_metadata(replica: ReplicaId, voters: &[NodeId]) -> ReplicaCreation {
        ReplicaCreation {
            topic: TopicId::ZERO,
            partition: 0,
            replica,
            voters: voters.iter().map(|node| ReplicaId::new(*node, 1)).collect(),
        }
    }

    /// Creates a replica of a new group, or one that joins an existing group.
    pub(crate) fn initial_state(&self, settings: &GroupSettings) -> InitialState {
        let voters: Vec<u64> = self.voters.iter().map(|voter| voter.0).collect();
        let start = if voters.is_empty() {
            Trim::default()
        } else {
            Trim {
                index: 1,
                term: 1,
                offset: 0,
            }
        };

        let state = match settings.uid {
            GroupUid::META => {
                let stored = if voters.is_empty() {
                    Stored::empty()
                } else {
                    Stored::new(voters)
                };
                let applied = stored.applied.max(stored.trim.index);
                let group = RaftGroup::new(settings, stored);
                State::Metadata(Box::new(MetadataReplica::new(
                    group,
                    Catalog::default(),
                    applied,
                )))
            }
            _ => {
                let restore = if voters.is_empty() {
                    Restore::joining()
                } else {
                    Restore::new_group(voters)
                };
                State::Partition(Box::new(PartitionReplica::new(
                    restore.into_replica(settings),
                )))
            }
        };

        InitialState {
            state,
            start,
            records: Vec::new(),
        }
    }

    /// Creates a replica of a partition that continues a backup. All initial voters start from the same Raft snapshot.
    pub(crate) fn state_after_backup(
        &self,
        restored: RestoredLog,
        settings: &GroupSettings,
    ) -> InitialState {
        if self.voters.is_empty() {
            return self.initial_state(settings);
        }

        let log = Log::awaiting_restore(restored.start_offset, restored.end_offset);
        let install = Install {
            trim: raft::Trim {
                index: restored.last_index,
                term: restored.last_term,
            },
            members: Members::of_voters(self.voters.iter().map(|voter| voter.0).collect()),
            members_as_of: restored.last_index,
            state: log.snapshot(restored.last_index),
        };
        state_from_snapshot(&install, restored.term, settings)
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Writer::new();
        out.u8(VERSION)
            .raw(&self.topic.0)
            .u32(self.partition)
            .u64(self.replica.0)
            .count(self.voters.len());
        for voter in &self.voters {
            out.u64(voter.0);
        }
        out.finish()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<ReplicaCreation, WireError> {
        let mut input = Reader::new(bytes);
        match input.u8()? {
            VERSION => {}
            other => return Err(input.unknown("replica creation version", other.into())),
        }

        let topic = TopicId(input.array()?);
        let partition = input.u32()?;
        let replica = ReplicaId(input.u64()?);
        let voters = (0..input.count(8)?)
            .map(|_| Ok(ReplicaId(input.u64()?)))
            .collect::<Result<_, _>>()?;
        input.end()?;

        Ok(ReplicaCreation {
            topic,
            partition,
            replica,
            voters,
        })
    }

    /// Returns the leader preference order to use until the catalog provides one.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.voters.iter().map(|voter| voter.node()).collect()
    }
}
