//! The state that a node starts with when its data directory was restored from a snapshot file.
//!
//! The file has one *part* per Raft group. When the shard creates the replica of such a group, it takes the part and
//! writes it to the WAL as an installed Raft snapshot. Once all parts are in the WAL, the file is no longer needed.

use std::collections::BTreeMap;

use chronik_core::catalog::Catalog;
use chronik_core::ids::GroupUid;
use chronik_core::partition::{Log, Restore};
use chronik_core::raft::{HardState, Install, RaftGroup, Settings as GroupSettings, Stored};
use chronik_core::shard::ShardId;
use chronik_core::wire::WireError;
use chronik_wal::{Kind, Record};

use super::{GroupName, InitialState, MetadataReplica, PartitionReplica, State};
use crate::shard::wal_records::install_record;
use crate::storage::snapshot::Part;

/// Parts from which no replica has been created yet.
#[derive(Default)]
pub(crate) struct RestoredState {
    parts: BTreeMap<GroupUid, Part>,
}

/// Why the parts cannot be used on this node.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RestoredStateError {
    #[error("cannot decode the state of {group}")]
    Wire {
        group: GroupName,
        #[source]
        source: WireError,
    },
}

const VALIDATED: &str = "the snapshot was validated at startup";

impl RestoredState {
    /// Validates the parts up front, rejecting any that would fail later.
    pub(crate) fn new(parts: Vec<Part>) -> Result<RestoredState, RestoredStateError> {
        for part in &parts {
            let group = GroupName::from_uid(part.group);
            let state = &part.install.state;
            let decoded = match part.group {
                GroupUid::META => Catalog::decode(state).map(drop),
                _ => Log::installed(state).map(drop),
            };
            if let Err(source) = decoded {
                return Err(RestoredStateError::Wire { group, source });
            }
        }

        let parts = parts.into_iter().map(|part| (part.group, part)).collect();
        Ok(RestoredState { parts })
    }

    /// Takes the parts of one shard's groups.
    pub(crate) fn split_off(&mut self, shard: ShardId) -> RestoredState {
        let parts = self.parts.extract_if(.., |group, _| shard.owns(*group));
        RestoredState {
            parts: parts.collect(),
        }
    }

    pub(crate) fn contains(&self, group: GroupUid) -> bool {
        self.parts.contains_key(&group)
    }

    /// Removes the part of a group, if there is one, and builds its replica.
    pub(crate) fn take(&mut self, settings: &GroupSettings) -> Option<InitialState> {
        let part = self.parts.remove(&settings.uid)?;
        Some(state_from_snapshot(&part.install, part.term, settings))
    }

    pub(crate) fn catalog(&self) -> Option<Catalog> {
        let part = self.parts.get(&GroupUid::META)?;
        Some(Catalog::decode(&part.install.state).expect(VALIDATED))
    }
}

/// Builds a replica that starts with a valid Raft snapshot, and has seen the elections up to `term`.
pub(super) fn state_from_snapshot(
    install: &Install,
    term: u64,
    settings: &GroupSettings,
) -> InitialState {
    let group = settings.uid;
    // This replica has not voted in any term.
    let hard_state = HardState {
        term: term.max(install.trim.term),
        vote: 0,
        commit: install.trim.index,
    };
    let state = match group {
        GroupUid::META => {
            let mut stored = Stored::empty();
            stored.hard_state = hard_state;
            stored.install(install);
            let catalog = Catalog::decode(&install.state).expect(VALIDATED);
            let applied = stored.applied;
            let group = RaftGroup::new(settings, stored);
            State::Metadata(Box::new(MetadataReplica::new(group, catalog, applied)))
        }
        _ => {
            let mut restore = Restore::joining();
            restore.hard_state(hard_state);
            restore.install(install).expect(VALIDATED);
            State::Partition(Box::new(PartitionReplica::new(
                restore.into_replica(settings),
            )))
        }
    };

    let log = match &state {
        State::Partition(partition) => Some(partition.log()),
        State::Metadata(_) => None,
    };
    let (installed, start) = install_record(group, install, log);
    let vote = Record::new(Kind::HardState, group.0, hard_state.encode());

    InitialState {
        state,
        start,
        records: vec![installed, vote],
    }
}
