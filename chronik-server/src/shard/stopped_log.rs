//! The WAL of a stopped node during an offline recovery from a lost metadata majority (`chronik-server recover`).
//!
//! [`StoppedLog::open`] reports how far each replica's log reaches, from which the recovery plans a new catalog.
//! [`StoppedLog::rewrite`] then installs that catalog as a Raft snapshot of the metadata group. No shard runs
//! meanwhile.

use std::collections::BTreeMap;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use bytes::Bytes;
use chronik_core::ids::GroupUid;
use chronik_core::plan::recovery::{ReplicaLog, Survivor};
use chronik_core::raft::{HardState, Install};
use chronik_core::wire::WireError;
use chronik_wal::{Kind, Record, Recovered, Task, WalEvent};

use super::offline::{idle_settings, latest_catalog};
use super::recovery::Replay;
use super::replica::{GroupName, State};
use super::wal_records::install_record;

/// An open log whose threads do not run yet.
pub(crate) struct StoppedLog {
    recovered: Recovered,
    /// What this node has, as the planner of the recovery needs it.
    survivor: Survivor,
    metadata_commit: u64,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum StoppedLogError {
    #[error("the log cannot be opened")]
    Open(#[from] chronik_wal::OpenError),
    #[error("this version cannot decode the stored state of {group}")]
    State {
        group: GroupName,
        #[source]
        source: WireError,
    },
    #[error("the node has never received the metadata of a cluster; leave it out of the plan")]
    NoMetadata,
    #[error("the log could not be written; repeat the command once the disk works")]
    Write(#[source] chronik_wal::WalError),
    #[error("the log was not written; free some disk space, and repeat the command")]
    NotWritten,
}

/// The log waits for space for as long as the disk is full.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

impl StoppedLog {
    /// Reads the log as a start of the node would. The caller holds the lock of the data directory.
    pub(crate) fn open(options: chronik_wal::Options) -> Result<StoppedLog, StoppedLogError> {
        let directory = options.node_uuid;
        let mut replay = Replay::default();
        let recovered = chronik_wal::open(options, &mut replay)?;
        let mut metadata = None;
        let mut partitions = BTreeMap::new();
        for group in &recovered.groups {
            let uid = GroupUid(group.uid);
            let unreadable = |source| StoppedLogError::State {
                group: GroupName::from_uid(uid),
                source,
            };
            let rebuilt = replay.rebuild(group, |replica| idle_settings(uid, replica));
            match rebuilt.map_err(unreadable)?.state {
                State::Metadata(replica) => {
                    metadata = Some((latest_catalog(&replica).map_err(unreadable)?, replica));
                }
                State::Partition(replica) => {
                    let log = ReplicaLog {
                        is_incomplete: replica.log().starts_in_bucket(),
                        ..ReplicaLog::of(replica.core().group(), replica.log().end_offset())
                    };
                    partitions.insert(uid, log);
                }
            }
        }

        let metadata = metadata.filter(|(catalog, _)| !catalog.cluster_id.is_empty());
        let (catalog, replica) = metadata.ok_or(StoppedLogError::NoMetadata)?;
        Ok(StoppedLog {
            recovered,
            survivor: Survivor {
                directory,
                catalog,
                metadata: ReplicaLog::of(replica.group(), 0),
                partitions,
            },
            metadata_commit: replica.group().committed(),
        })
    }

    pub(crate) fn survivor(&self) -> &Survivor {
        &self.survivor
    }

    /// Replaces the metadata log with `snapshot`, if there is one, and destroys the replicas of `deleted`. Returns once
    /// that is durable.
    ///
    /// Replaces the metadata log with `snapshot`, if there is one, and destroys the replicas of `deleted`. Returns once
    /// that is durable.
    ///
    /// A crash in between is safe, because the snapshot's record alone decides whether the node is recovered. The hard
    /// state before it only raises the term, and the replicas that are destroyed after it are no longer in the catalog.
    pub(crate) fn rewrite(
        self,
        snapshot: Option<&Install>,
        deleted: &[GroupUid],
    ) -> Result<(), StoppedLogError> {
        let mut records = Vec::new();
        if let Some(snapshot) = snapshot {
            let hard_state = HardState {
                term: snapshot.trim.term,
                vote: 0,
                commit: self.metadata_commit,
            };
            records.push(Record::new(
                Kind::HardState,
                GroupUid::META.0,
                hard_state.encode(),
            ));
            let (install, _start) = install_record(GroupUid::META, snapshot, None);
            records.push(install);
        }

        records.extend(
            deleted
                .iter()
                .map(|group| Record::new(Kind::GroupDestroy, group.0, Bytes::new())),
        );
        if records.is_empty() {
            return Ok(());
        }

        let (sender, outcome) = sync_channel(1);
        let (writer, _reader, _index) = self.recovered.start(move |event| match event {
            WalEvent::Durable(tasks) if !tasks.is_empty() => _ = sender.try_send(Ok(())),
            WalEvent::Failed(error) => _ = sender.try_send(Err(StoppedLogError::Write(error))),
            _ => {}
        })?;
        let written = match writer.submit(vec![Task { records, token: () }]) {
            Ok(()) => outcome.recv_timeout(WRITE_TIMEOUT).ok(),
            Err(_) => None,
        };
        writer.close();
        written.unwrap_or(Err(StoppedLogError::NotWritten))
    }
}
