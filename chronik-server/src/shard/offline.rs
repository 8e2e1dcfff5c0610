//! Reads the replicas of a stopped node, for the `wal` and `recover` commands.
//!
//! It runs the same replay as a start ([`super::recovery`]), but writes nothing, starts no shard, and goes on after
//! damage. What cannot be read is reported as a [`Gap`], so that an operator can export everything else.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{ControlFlow, Range};

use chronik_core::catalog::{Catalog, Command, Proposal};
use chronik_core::ids::{GroupUid, ReplicaId};
use chronik_core::raft::{Lag, RaftGroup, Settings as GroupSettings, changes_members};
use chronik_core::wire::WireError;
use chronik_records::{BatchError, BatchHeader, Record, RecordsError, batch, decompress_records};
use chronik_wal::{OpenError, ReadOnlyLog, Row, StoredEntry};

use super::recovery::Replay;
use super::replica::{GroupName, MetadataReplica, ReplicaCreation, State, batches_of};
use super::wal_records::stored_entry;
use crate::limits::LARGE_BATCH_BYTES;

/// What the log of a stopped node holds.
pub(crate) struct OfflineLog {
    pub(crate) wal: ReadOnlyLog,
    /// The metadata log, then the partitions by name.
    pub(crate) replicas: Vec<OfflineReplica>,
    /// The Raft groups that are missing from `replicas`.
    pub(crate) undecodable: Vec<Undecodable>,
}

pub(crate) struct OfflineReplica {
    pub(crate) name: GroupName,
    /// The partition's number, which is known even if its topic is not.
    pub(crate) number: usize,
    pub(crate) offsets: Range<i64>,
    /// The records below it are committed. Later ones may be too: the commit index is written lazily.
    pub(crate) high_watermark: i64,
    pub(crate) state: State,
}

#[derive(Debug, thiserror::Error)]
#[error("{group}: this version cannot decode its stored state")]
pub(crate) struct Undecodable {
    group: GroupName,
    source: WireError,
}

/// What [`OfflineLog::read_replica`] finds on its way through a log.
pub(crate) enum Found<'a> {
    /// An intact entry of this many stored bytes. Its records follow.
    Entry(usize),
    Record(&'a BatchHeader, Record<&'a [u8]>),
    Gap(Gap),
}

/// Consecutive entries that cannot be read.
pub(crate) struct Gap {
    offsets: Range<i64>,
    /// What is wrong with the first of them.
    cause: String,
}

const MISSING: &str = "the entries are in a damaged frame or in a missing segment";
const UNREPLAYED: &str = "the entries are in or after a damaged frame that no checkpoint covers";

impl OfflineLog {
    pub(crate) fn open(options: &chronik_wal::Options) -> Result<OfflineLog, OpenError> {
        let mut replay = Replay::default();
        let wal = chronik_wal::open_read_only(options, &mut replay)?;
        let mut names = BTreeMap::new();
        let mut replicas = Vec::new();
        let mut undecodable = Vec::new();

        // The metadata group has the lowest uid, so the names are known before the first partition.
        for group in &wal.groups {
            let uid = GroupUid(group.uid);
            let name = names.remove(&uid).unwrap_or(GroupName::from_uid(uid));
            let mut rebuild = || {
                let state = replay
                    .rebuild(group, |replica| idle_settings(uid, replica))?
                    .state;
                if let State::Metadata(replica) = &state {
                    names = partition_names(replica)?;
                }
                let number = ReplicaCreation::decode(&group.create)?.partition as usize;
                Ok(OfflineReplica::new(name.clone(), number, state))
            };

            match rebuild() {
                Ok(replica) => replicas.push(replica),
                Err(source) => undecodable.push(Undecodable {
                    group: name,
                    source,
                }),
            }
        }

        replicas.sort_by(|left, right| {
            left.name
                .topic_partition()
                .cmp(&right.name.topic_partition())
        });

        Ok(OfflineLog {
            wal,
            replicas,
            undecodable,
        })
    }

    /// Passes the entries and records of a replica's log to `visit` in order, and the gaps between them.
    pub(crate) fn read_replica<B>(
        &self,
        replica: &OfflineReplica,
        visit: &mut impl FnMut(Found<'_>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        let group = replica.group();
        let Range { start, end } = replica.offsets.clone();
        let gap = |from: i64, to: i64, cause: Option<String>| {
            Found::Gap(Gap {
                offsets: from.max(start)..to,
                cause: cause.unwrap_or_else(|| MISSING.to_owned()),
            })
        };

        // These are the index and the offset that the next entry has if nothing is missing. `cause` is the first read
        // error since the last intact entry.
        let mut next_index = replica.first_index();
        let mut next_offset = start;
        let mut cause = None;
        for entry in self.wal.entries(group.uid().0) {
            let entry = match entry {
                Ok(entry) => entry,
                Err(error) => {
                    cause.get_or_insert(error.to_string());
                    continue;
                }
            };
            if entry.row.index < next_index || !replica.has_entry(&entry.row) {
                continue;
            }

            let row = entry.row;
            let cause = cause.take();
            if row.index > next_index {
                visit(gap(next_offset, row.base_offset as i64, cause))?;
            }

            next_index = row.index + 1;
            next_offset = row.next_offset() as i64;
            visit(Found::Entry(entry.bytes.len()))?;
            match replica.read_records(entry, visit) {
                Ok(flow) => flow?,
                Err(error) => visit(gap(
                    row.base_offset as i64,
                    next_offset,
                    Some(error.to_string()),
                ))?,
            }
        }

        if next_index <= group.last_index() {
            visit(gap(next_offset, end, cause))?;
        }
        match self.wal.unreplayed.get(&group.uid().0) {
            Some(&last) => visit(gap(end, last as i64, Some(UNREPLAYED.to_owned()))),
            None => ControlFlow::Continue(()),
        }
    }
}

impl OfflineReplica {
    fn new(name: GroupName, number: usize, state: State) -> OfflineReplica {
        let (offsets, high_watermark) = match &state {
            State::Metadata(_) => (0..0, 0),
            State::Partition(replica) => {
                let group = replica.core().group();
                let mut log = replica.log().clone();
                // A sole member is its own majority, so everything on its disk is committed.
                if group.is_sole_member() {
                    log.committed(group.last_index());
                }
                (log.start_offset()..log.end_offset(), log.high_watermark())
            }
        };
        OfflineReplica {
            name,
            number,
            offsets,
            high_watermark,
            state,
        }
    }

    pub(crate) fn group(&self) -> &RaftGroup {
        self.state.group()
    }

    fn first_index(&self) -> u64 {
        match &self.state {
            State::Partition(partition) => partition.core().local_start().index,
            State::Metadata(_) => self.group().trim().index + 1,
        }
    }

    /// Whether a stored row is part of the replica's current log. One of another term was overwritten by a later
    /// leader, or stands in for an entry that is lost.
    fn has_entry(&self, row: &Row) -> bool {
        // Raft does not know the terms of backfilled entries, all of which are committed.
        let backfilled = self.first_index()..=self.group().trim().index;
        backfilled.contains(&row.index) || self.group().term_of(row.index) == Some(row.term)
    }

    /// Verifies the batches of an entry, and passes their records to `visit`. Transaction markers and records below the
    /// log start offset are left out.
    fn read_records<B>(
        &self,
        StoredEntry { row, bytes }: StoredEntry,
        visit: &mut impl FnMut(Found<'_>) -> ControlFlow<B>,
    ) -> Result<ControlFlow<B>, RecordsError> {
        let entry = stored_entry(&row, bytes);
        let (State::Partition(_), Some(batches)) = (&self.state, batches_of(&entry)) else {
            return Ok(ControlFlow::Continue(()));
        };

        read_batches(batches, self.offsets.start, visit)
    }
}

/// Verifies consecutive batches, and passes their records from `start_offset` on to `visit`, without transaction markers.
pub(crate) fn read_batches<B>(
    batches: &[u8],
    start_offset: i64,
    visit: &mut impl FnMut(Found<'_>) -> ControlFlow<B>,
) -> Result<ControlFlow<B>, RecordsError> {
    for batch in batch::each(batches) {
        let (header, batch) = batch?;
        let declared = header.crc;
        let computed = batch::checksum(batch);
        if declared != computed {
            return Err(BatchError::Checksum { declared, computed }.into());
        }

        let data = decompress_records(batch, LARGE_BATCH_BYTES)?;
        for record in chronik_records::records(&header, &data) {
            let record = record?;
            if !header.is_control()
                && record.offset(&header) >= start_offset
                && let stop @ ControlFlow::Break(_) = visit(Found::Record(&header, record))
            {
                return Ok(stop);
            }
        }
    }

    Ok(ControlFlow::Continue(()))
}

impl fmt::Display for Gap {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Range { start, end } = self.offsets;
        match end.saturating_sub(start) {
            ..=0 => out.write_str("Raft entries without records")?,
            1 => write!(out, "offset {start}")?,
            _ => write!(out, "offsets {start} to {}", end - 1)?,
        }
        write!(out, ": {}", self.cause)
    }
}

/// Names the partitions of the applied catalog, and those that the unapplied entries create or delete.
///
/// A stopped node cannot know how many of those entries the other nodes have committed, so a partition keeps its name
/// even if an entry deletes it. If a name was used again, it belongs to the newer partition.
pub(super) fn partition_names(
    replica: &MetadataReplica,
) -> Result<BTreeMap<GroupUid, GroupName>, WireError> {
    let mut catalog = replica.catalog().clone();
    let mut topics = BTreeMap::new();
    for command in unapplied_commands(replica) {
        let command = command?;
        if let Command::DeleteTopics(ids) = &command {
            let deleted = ids.iter().filter_map(|id| catalog.topic_by_id(*id));
            topics.extend(deleted.map(|topic| (topic.name.clone(), topic.clone())));
        }
        catalog.apply(command);
    }

    for (name, topic) in catalog.topics.iter() {
        topics.insert(name.clone(), topic.clone());
    }
    let names = topics.values().flat_map(|topic| {
        let partitions = topic.partitions.iter().enumerate();
        partitions.map(|(number, partition)| {
            (
                partition.group,
                GroupName::Partition(topic.name.clone(), number),
            )
        })
    });
    Ok(names.collect())
}

/// Applies the rest of the metadata log: the other nodes may have committed all of it.
pub(super) fn latest_catalog(replica: &MetadataReplica) -> Result<Catalog, WireError> {
    let mut catalog = replica.catalog().clone();
    for command in unapplied_commands(replica) {
        catalog.apply(command?);
    }
    Ok(catalog)
}

fn unapplied_commands(
    replica: &MetadataReplica,
) -> impl Iterator<Item = Result<Command, WireError>> {
    let entries = replica.group().unapplied();
    let proposals = entries.filter(|entry| !entry.data.is_empty() && !changes_members(entry));
    proposals.map(|entry| Ok(Proposal::decode(&entry.data)?.command))
}

/// The settings of a replica that is only inspected, and never ticked.
pub(super) fn idle_settings(uid: GroupUid, replica: ReplicaId) -> GroupSettings {
    GroupSettings {
        uid,
        replica: replica.0,
        boot: 0,
        election_ticks: 2,
        heartbeat_ticks: 1,
        applies_entries: uid == GroupUid::META,
        lag: Lag {
            max_ticks: 1,
            rejoin_ticks: 1,
        },
    }
}
