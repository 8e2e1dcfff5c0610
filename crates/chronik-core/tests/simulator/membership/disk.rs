//! A node's data directory: its identity, its log, and the positions that it has heard from its peers.

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_core::ids::{GroupUid, ReplicaId};
use chronik_core::membership::hosting::NewReplica;
use chronik_core::membership::witness::Memory;
use chronik_core::raft::eraftpb::Entry;
use chronik_core::raft::{HardState, Install, Members, Stored};

/// Everything that survives a power cut. A clone is a volume snapshot.
#[derive(Clone, Default)]
pub(super) struct Directory {
    pub(super) id: [u8; 16],
    /// 0 until the node has been admitted.
    pub(super) incarnation: u64,
    /// The first voters of the metadata group, if this directory is one of them.
    pub(super) founders: Vec<ReplicaId>,
    /// `None` before the first start, and after the log was removed.
    pub(super) log: Option<Log>,
    pub(super) is_new: bool,
    /// The node has found out that this is an older copy.
    pub(super) is_outdated: bool,
    pub(super) memory: Memory,
}

#[derive(Clone, Default)]
pub(super) struct Log {
    /// The number of writes so far.
    pub(super) lsn: u64,
    pub(super) replicas: BTreeMap<GroupUid, StoredReplica>,
}

#[derive(Clone)]
pub(super) struct StoredReplica {
    pub(super) id: ReplicaId,
    pub(super) stored: Stored,
    /// The entries after the trim point.
    entries: Vec<Entry>,
    /// The encoded catalog as of the trim point, if a snapshot of the metadata group was installed.
    pub(super) state: Option<Bytes>,
}

/// One atomic write.
#[derive(Clone)]
pub(super) struct Write {
    pub(super) group: GroupUid,
    pub(super) record: Record,
}

#[derive(Clone)]
pub(super) enum Record {
    Create(NewReplica),
    Destroy,
    HardState(HardState),
    Members { as_of: u64, members: Members },
    Ready(Ready),
}

#[derive(Clone)]
pub(super) struct Ready {
    pub(super) replica: ReplicaId,
    pub(super) number: u64,
    pub(super) install: Option<Install>,
    pub(super) hard_state: Option<HardState>,
    pub(super) entries: Vec<Entry>,
}

impl Directory {
    pub(super) fn empty(number: u64) -> Directory {
        Directory {
            id: u128::from(number).to_le_bytes(),
            is_new: true,
            ..Directory::default()
        }
    }

    pub(super) fn lsn(&self) -> u64 {
        self.log.as_ref().map_or(0, |log| log.lsn)
    }
}

impl Log {
    pub(super) fn apply(&mut self, write: &Write) {
        self.lsn += 1;
        let group = write.group;
        match &write.record {
            Record::Create(new) => _ = self.replicas.insert(group, StoredReplica::new(new)),
            Record::Destroy => _ = self.replicas.remove(&group),
            Record::HardState(hard_state) => self.replica(group).stored.hard_state = *hard_state,
            Record::Members { as_of, members } => {
                self.replica(group).stored.members(*as_of, members.clone())
            }
            Record::Ready(ready) => self.replica(group).write_ready(group, ready),
        }
    }

    fn replica(&mut self, group: GroupUid) -> &mut StoredReplica {
        let replica = self.replicas.get_mut(&group);
        replica.expect("a replica is created before it writes")
    }
}

impl StoredReplica {
    fn new(new: &NewReplica) -> StoredReplica {
        let stored = if new.voters.is_empty() {
            Stored::empty()
        } else {
            Stored::new(new.voters.iter().map(|voter| voter.0).collect())
        };
        StoredReplica {
            id: new.id,
            stored,
            entries: Vec::new(),
            state: None,
        }
    }

    /// Returns the stored entries from `low` on and before `high`.
    pub(super) fn read(&self, low: u64, high: u64) -> &[Entry] {
        let first = self.stored.trim.index + 1;
        let end = (high.saturating_sub(first) as usize).min(self.entries.len());
        let start = (low.saturating_sub(first) as usize).min(end);
        &self.entries[start..end]
    }

    fn write_ready(&mut self, group: GroupUid, ready: &Ready) {
        if let Some(install) = &ready.install {
            self.stored.install(install);
            self.entries.clear();
            self.state = Some(install.state.clone());
        }
        if let Some(hard_state) = ready.hard_state {
            self.stored.hard_state = hard_state;
        }

        for entry in &ready.entries {
            if group == GroupUid::META {
                self.stored.unapplied_entry(entry);
            } else {
                self.stored.entry(entry);
            }
            self.entries
                .truncate((entry.index - self.stored.trim.index - 1) as usize);
            self.entries.push(entry.clone());
        }
    }
}
