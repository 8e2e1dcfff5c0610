//! Rebuilds the replicas at startup, from this node's storage alone.
//!
//! The WAL reads its last checkpoint and then every later record in write order, and calls [`Replay`] as its
//! [`Visitor`] for each. That yields a [`Replayed`] state per Raft group. The WAL itself keeps the newest hard state,
//! members and trim of each group, and [`Replay::rebuild`] adds those to produce the replica.

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_core::catalog::Catalog;
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::partition::Restore;
use chronik_core::raft::{
    HardState, Install, Members, RaftGroup, Settings as GroupSettings, Stored, Trim,
};
use chronik_core::wire::{Reader, WireError};
use chronik_records::batch;
use chronik_wal::{RecoveredGroup, Row, Visitor};

use super::replica::{MetadataReplica, PartitionReplica, ReplicaCreation, State, batches_of};
use super::wal_records::{FORCES_LEADER, stored_entry};

/// The state replayed from the log after the checkpoint.
#[derive(Default)]
pub(crate) struct Replay {
    /// By group id. The visitor cannot report a state that it fails to decode, so the error waits here for `rebuild`.
    groups: BTreeMap<u64, Result<Replayed, WireError>>,
}

/// One group's state as of the last replayed record.
pub(crate) enum Replayed {
    Metadata {
        stored: Box<Stored>,
        catalog: Box<Catalog>,
        applied: u64,
    },
    Partition(Box<Restore>),
}

/// A replica as recovery has rebuilt it.
pub(crate) struct Rebuilt {
    pub(crate) state: State,
    /// The nodes of its initial voters, which are the order of preference until the catalog provides one.
    pub(crate) nodes: Vec<NodeId>,
}

impl Replay {
    /// Builds the replica of one group after the replay. The hard state, the members and the trim in `recovered` are
    /// applied last, because they are as of the newest record.
    pub(crate) fn rebuild(
        &mut self,
        recovered: &RecoveredGroup,
        settings: impl Fn(ReplicaId) -> GroupSettings,
    ) -> Result<Rebuilt, WireError> {
        let uid = GroupUid(recovered.uid);
        let creation = ReplicaCreation::decode(&recovered.create)?;
        let mut replayed = match self.groups.remove(&recovered.uid) {
            Some(replayed) => replayed?,
            None if creation.voters.is_empty() => Replayed::joining(uid),
            None => Replayed::created(uid),
        };

        // A group whose members have never changed has them only in its creation record.
        let stored = replayed.stored();
        if stored.members_as_of == 1 && stored.members == Members::default() {
            let voters = creation.voters.iter().map(|voter| voter.0).collect();
            replayed.set_members(1, Members::of_voters(voters));
        }

        if let Some(bytes) = &recovered.hard_state {
            let mut hard_state = HardState::decode(bytes)?;
            // A hard state record is written for a new term or vote, but not when only the commit index advances. The
            // checkpoint may therefore have a higher commit index, which holds unless a snapshot has replaced the log
            // since.
            if recovered.snapshot.is_none() {
                hard_state.commit = hard_state.commit.max(replayed.stored().hard_state.commit);
            }
            replayed.set_hard_state(hard_state);
        }

        if let Some((as_of, bytes)) = &recovered.conf_state
            && *as_of > replayed.stored().members_as_of
        {
            let mut input = Reader::new(bytes);
            let members = Members::decode(&mut input)?;
            input.end()?;
            replayed.set_members(*as_of, members);
        }

        if recovered.trim.index > replayed.stored().trim.index {
            let trim = Trim {
                index: recovered.trim.index,
                term: recovered.trim.term,
            };
            replayed.trim_log(trim, recovered.trim.offset as i64);
        }

        if let Replayed::Metadata { stored, .. } = &replayed {
            MetadataReplica::check_entries(&stored.tail)?;
        }
        let mut state = replayed.into_state(&settings(creation.replica));
        if let State::Partition(partition) = &mut state {
            partition.extend_back_to(recovered.trim);
        }

        Ok(Rebuilt {
            state,
            nodes: creation.nodes(),
        })
    }
}

impl Visitor for Replay {
    fn checkpointed(&mut self, group: &RecoveredGroup) {
        if let Some(state) = &group.state {
            // An unreadable state is reported, with the group's name, when the group is rebuilt.
            let replayed = Replayed::decode(GroupUid(group.uid), state);
            self.groups.insert(group.uid, replayed);
        }
    }

    fn term(&self, group: u64, index: u64) -> Option<u64> {
        let stored = self.groups.get(&group)?.as_ref().ok()?.stored();
        let start = stored.terms.iter().rfind(|start| start.index <= index)?;
        if index > stored.last_index {
            return None;
        }
        Some(start.term)
    }

    fn installed(&mut self, group: u64, _trim: chronik_wal::Trim, stored: &[u8]) {
        let replayed = self
            .groups
            .remove(&group)
            .unwrap_or_else(|| Ok(Replayed::joining(GroupUid(group))));
        let installed = replayed.and_then(|replayed| replayed.install_snapshot(stored));
        self.groups.insert(group, installed);
    }

    fn destroyed(&mut self, group: u64) {
        self.groups.remove(&group);
    }

    fn entry(&mut self, group: u64, row: &Row, stored: &[u8]) -> Result<(), String> {
        let fresh = || Ok(Replayed::created(GroupUid(group)));
        match self.groups.entry(group).or_insert_with(fresh) {
            Ok(replayed) => replayed.append_entry(row, stored),
            // Reported when the group is rebuilt.
            Err(_) => Ok(()),
        }
    }
}

impl Replayed {
    /// Returns the state of a replica that was one of the initial voters of its group. The voters are filled in from
    /// its creation record after the replay.
    fn created(group: GroupUid) -> Replayed {
        match group {
            GroupUid::META => Replayed::metadata(Stored::new(Vec::new())),
            _ => Replayed::Partition(Box::new(Restore::new_group(Vec::new()))),
        }
    }

    /// Returns the state of a replica that was added to an existing group, and has received nothing from its leader
    /// yet.
    fn joining(group: GroupUid) -> Replayed {
        match group {
            GroupUid::META => Replayed::metadata(Stored::empty()),
            _ => Replayed::Partition(Box::new(Restore::joining())),
        }
    }

    fn metadata(stored: Stored) -> Replayed {
        Replayed::Metadata {
            applied: stored.applied.max(stored.trim.index),
            stored: Box::new(stored),
            catalog: Box::default(),
        }
    }

    /// Reads what `Replica::encode` wrote.
    pub(crate) fn decode(group: GroupUid, state: &[u8]) -> Result<Replayed, WireError> {
        if group != GroupUid::META {
            return Ok(Replayed::Partition(Box::new(Restore::decode(state)?)));
        }

        let mut input = Reader::new(state);
        let (applied, catalog) = MetadataReplica::decode_state(&mut input)?;
        let stored = Box::new(Stored::decode(&mut input)?);
        input.end()?;
        Ok(Replayed::Metadata {
            stored,
            catalog: Box::new(catalog),
            applied,
        })
    }

    fn install_snapshot(self, bytes: &[u8]) -> Result<Replayed, WireError> {
        let install = Install::decode(bytes)?;
        Ok(match self {
            Replayed::Metadata { mut stored, .. } => {
                stored.install(&install);
                Replayed::Metadata {
                    stored,
                    catalog: Box::new(Catalog::decode(&install.state)?),
                    applied: install.trim.index,
                }
            }
            Replayed::Partition(mut restore) => {
                restore.install(&install)?;
                Replayed::Partition(restore)
            }
        })
    }

    fn append_entry(&mut self, row: &Row, bytes: &[u8]) -> Result<(), String> {
        let entry = stored_entry(row, Bytes::copy_from_slice(bytes));
        // The term is also the Kafka leader epoch, which has 32 bits.
        if row.term > i32::MAX as u64 {
            return Err(format!("term {} is too large", row.term));
        }

        match self {
            Replayed::Metadata { stored, .. } => stored.unapplied_entry(&entry),
            Replayed::Partition(restore) => {
                if let Some(batches) = batches_of(&entry)
                    && batch::each(batches).any(|batch| batch.is_err())
                {
                    return Err("an entry ends in the middle of a record batch".to_owned());
                }
                if row.flags & FORCES_LEADER != 0 {
                    restore.end_history();
                }
                restore.entry(&entry);
            }
        }

        Ok(())
    }

    fn stored(&self) -> &Stored {
        match self {
            Replayed::Metadata { stored, .. } => stored,
            Replayed::Partition(restore) => restore.stored(),
        }
    }

    fn set_members(&mut self, as_of: u64, members: Members) {
        match self {
            Replayed::Metadata { stored, .. } => stored.members(as_of, members),
            Replayed::Partition(restore) => restore.members(as_of, members),
        }
    }

    fn set_hard_state(&mut self, hard_state: HardState) {
        match self {
            Replayed::Metadata { stored, .. } => stored.hard_state = hard_state,
            Replayed::Partition(restore) => restore.hard_state(hard_state),
        }
    }

    fn trim_log(&mut self, trim: Trim, offset: i64) {
        match self {
            Replayed::Metadata { stored, .. } => stored.trim(trim),
            Replayed::Partition(restore) => restore.trim(trim, offset),
        }
    }

    fn into_state(self, settings: &GroupSettings) -> State {
        match self {
            Replayed::Metadata {
                stored,
                catalog,
                applied,
            } => {
                let group = RaftGroup::new(settings, *stored);
                State::Metadata(Box::new(MetadataReplica::new(group, *catalog, applied)))
            }
            Replayed::Partition(restore) => State::Partition(Box::new(PartitionReplica::new(
                restore.into_replica(settings),
            ))),
        }
    }
}
