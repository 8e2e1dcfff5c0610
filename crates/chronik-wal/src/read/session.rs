//! Keeps one client's read positions in its Raft groups close together in the log. The groups' entries are interleaved
//! there, but the client fetches the same number of bytes from each. Groups with fewer bytes in a range of the log
//! therefore run ahead, eventually by more than the block cache holds, and then every window is loaded once per group.

use std::collections::HashMap;

use crate::read::block_cache::{Prefetch, PrefetchState};
use crate::record::{GroupUid, Row};

/// A read session: one client's position in the log for each group that it reads. It starts empty and is kept between
/// the client's requests.
#[derive(Debug, Default)]
pub struct ReadSession {
    round: u64,
    groups: HashMap<GroupUid, GroupPosition>,
    /// The groups' positions at the start of this request, furthest behind first.
    positions: Vec<(u64, GroupUid)>,
    pub(crate) prefetch_state: PrefetchState,
    pub(crate) prefetch: Option<Prefetch>,
}

#[derive(Debug)]
struct GroupPosition {
    /// Position of the newest entry returned, in bytes since the start of the log.
    position: u64,
    /// Index of the same entry in its group.
    index: u64,
    round: u64,
}

/// How far apart the groups may be.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CacheReach {
    pub(crate) segment_bytes: u64,
    /// Total size of all cache windows.
    pub(crate) window_bytes: u64,
}

impl CacheReach {
    /// The position of a row, in bytes since the start of the log.
    fn position(self, row: &Row) -> u64 {
        row.segment * self.segment_bytes + u64::from(row.position)
    }
}

impl ReadSession {
    /// Takes the range that is worth prefetching before the client's next request.
    pub fn take_prefetch(&mut self) -> Option<Prefetch> {
        self.prefetch.take()
    }

    /// Called at the start of each request. A group that has not been read for two rounds is no longer waited for.
    pub(crate) fn start_request(&mut self) {
        self.round += 1;
        let oldest = self.round.saturating_sub(2 * self.groups.len() as u64);
        self.groups.retain(|_, read| read.round >= oldest);
        self.positions.clear();
        let groups = self.groups.iter();
        self.positions
            .extend(groups.map(|(&group, read)| (read.position, group)));
        self.positions.sort_unstable();
    }

    /// Returns the index of the newest entry that the client recently received from this group, if any.
    pub(crate) fn index_of(&self, group: GroupUid) -> Option<u64> {
        self.groups.get(&group).map(|read| read.index)
    }

    /// Returns how many of a group's rows may be read now: those still within cache reach of the group furthest
    /// behind. Groups more than twice that distance behind use their own windows and are not waited for.
    pub(crate) fn count_near(&self, group: GroupUid, rows: &[Row], reach: CacheReach) -> usize {
        let Some(start) = rows.first().map(|row| reach.position(row)) else {
            return rows.len();
        };

        let near = start.saturating_sub(2 * reach.window_bytes);
        let from = self
            .positions
            .partition_point(|(position, _)| *position < near);
        let mut others = self.positions[from..].iter();
        let Some((last, _)) = others.find(|(_, other)| *other != group) else {
            return rows.len();
        };

        let horizon = last + reach.window_bytes / 4 * 3;
        rows.partition_point(|row| reach.position(row) <= horizon)
    }

    /// Records how far a group has been read, for later requests.
    pub(crate) fn record_position(&mut self, group: GroupUid, newest: &Row, reach: CacheReach) {
        let read = GroupPosition {
            position: reach.position(newest),
            index: newest.index,
            round: self.round,
        };
        self.groups.insert(group, read);
    }
}

#[cfg(test)]
mod tests;
