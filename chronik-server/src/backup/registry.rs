//! The registry of this node's snapshots: existing ones, those being created, and failed attempts.

use std::collections::BTreeMap;

use chronik_core::ids::GroupUid;

use crate::storage::snapshot::FileInfo;
use crate::storage::snapshot::format::{Cause, FormatError, Header};

/// All snapshots by id. Ids increase with time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SnapshotRegistry {
    pub(crate) rows: BTreeMap<u64, Row>,
}

/// One snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    /// The single Raft group that it covers; `None` if it covers the whole node.
    pub(crate) group: Option<(GroupUid, String)>,
    pub(crate) cause: Cause,
    pub(crate) state: State,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// Being created: `done` of `total` groups are written.
    Creating {
        done: usize,
        total: usize,
    },
    Complete(FileInfo),
    /// The file exists but is invalid.
    Damaged(String),
    /// Creation failed, and there is no file.
    Failed(String),
}

/// Number of failed attempts that are remembered.
const FAILURES: usize = 4;

impl SnapshotRegistry {
    /// Allocates the id of a new snapshot. Ids are never reused, provided that the clock advances while the node is
    /// down.
    pub(crate) fn reserve(&mut self, now_ms: u64, row: Row) -> u64 {
        let newest = self.rows.last_key_value().map_or(0, |(id, _)| *id);
        let id = now_ms.max(newest + 1);
        self.rows.insert(id, row);
        id
    }

    pub(crate) fn set_state(&mut self, id: u64, state: State) {
        if let Some(row) = self.rows.get_mut(&id) {
            row.state = state;
        }
        let failed: Vec<u64> = self
            .rows
            .iter()
            .filter(|(_, row)| matches!(row.state, State::Failed(_)))
            .map(|(id, _)| *id)
            .collect();
        for id in &failed[..failed.len().saturating_sub(FAILURES)] {
            self.rows.remove(id);
        }
    }

    /// Registers a snapshot found in the directory at startup.
    pub(crate) fn add_existing(&mut self, id: u64, found: Result<(Header, FileInfo), FormatError>) {
        let row = match found {
            Ok((header, info)) => Row {
                group: header.group,
                cause: header.cause,
                state: State::Complete(info),
            },
            Err(error) => Row {
                group: None,
                cause: Cause::Operator,
                state: State::Damaged(error.to_string()),
            },
        };
        self.rows.insert(id, row);
    }

    /// Returns the snapshots beyond the newest `keep` of each kind: of the whole node, and of each group. A damaged one
    /// takes no place, and goes once the whole node has `keep` newer ones.
    pub(crate) fn surplus(&self, keep: usize) -> Vec<u64> {
        let mut kept: BTreeMap<Option<GroupUid>, usize> = BTreeMap::new();
        let is_surplus = |(_, row): &(&u64, &Row)| {
            let count = kept.entry(row.group.as_ref().map(|(group, _)| *group));
            let count = count.or_default();
            match row.state {
                State::Complete(_) => {
                    *count += 1;
                    *count > keep
                }
                State::Damaged(_) => *count >= keep,
                State::Creating { .. } | State::Failed(_) => false,
            }
        };
        let newest = self.rows.iter().rev();
        newest.filter(is_surplus).map(|(id, _)| *id).collect()
    }

    /// Returns the creation time of the newest snapshot of the whole node.
    pub(crate) fn newest_ms(&self) -> Option<u64> {
        let mut newest = self.rows.iter().rev();
        newest
            .find(|(_, row)| row.group.is_none() && matches!(row.state, State::Complete(_)))
            .map(|(id, _)| *id)
    }

    /// Returns the number of complete snapshot files and their total bytes.
    pub(crate) fn totals(&self) -> (usize, u64) {
        let info = self.rows.values().filter_map(|row| match &row.state {
            State::Complete(info) => Some(info.bytes),
            _ => None,
        });
        info.fold((0, 0), |(files, bytes), more| (files + 1, bytes + more))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(group: Option<u64>) -> Row {
        Row {
            group: group.map(|group| (GroupUid(group), String::new())),
            cause: Cause::Time,
            state: State::Complete(FileInfo::default()),
        }
    }

    #[test]
    fn ids_never_repeat_and_the_oldest_of_each_kind_expire() {
        let mut registry = SnapshotRegistry::default();
        let ids: Vec<u64> = [None, Some(1), None, None, Some(1), Some(7)]
            .map(|group| registry.reserve(50, row(group)))
            .to_vec();
        assert_eq!(ids, [50, 51, 52, 53, 54, 55]);
        assert_eq!(registry.surplus(1), [52, 51, 50]);
        assert_eq!(registry.surplus(2), [50]);
        assert_eq!(registry.newest_ms(), Some(53));

        registry.set_state(52, State::Damaged(String::new()));
        assert_eq!(registry.surplus(1), [52, 51, 50]);
        assert!(registry.surplus(2).is_empty());
        assert_eq!(registry.reserve(1000, row(None)), 1000);
    }

    #[test]
    fn only_recent_failures_are_remembered() {
        let mut registry = SnapshotRegistry::default();
        for now in 0..10 {
            let id = registry.reserve(now, row(None));
            registry.set_state(id, State::Failed("the disk is full".to_owned()));
        }
        assert_eq!(registry.rows.len(), FAILURES);
        assert_eq!((registry.newest_ms(), registry.totals()), (None, (0, 0)));
    }
}
