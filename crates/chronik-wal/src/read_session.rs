//! Keeps one client's read positions in its Raft groups close together in the log. The groups' entries are interleaved
//! there, but the client fetches the same number of bytes from each. Groups with fewer bytes in a range of the log
//! therefore run ahead, eventually by more than the block cache holds, and then every window is loaded once per group.

use std::collections::HashMap;

use crate::block_cache::{Pace, Prefetch};
use crate::limits::SORTED_BIT;
use crate::record::{GroupUid, Row};

/// A read session: one client's position in the log for each group that it reads. It starts empty and is kept between
/// the client's requests.
#[derive(Debug, Default)]
pub struct ReadSession {
    turn: u64,
    members: HashMap<GroupUid, Member>,
    /// The members' positions at the start of this request, furthest behind first.
    places: Vec<(u64, GroupUid)>,
    pub(crate) pace: Pace,
    pub(crate) ahead: Option<Prefetch>,
}

#[derive(Debug)]
struct Member {
    /// Position of the newest entry returned, in bytes since the start of the log.
    place: u64,
    /// Index of the same entry in its group.
    index: u64,
    turn: u64,
}

/// How far apart the members may be.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reach {
    pub(crate) segment_bytes: u64,
    /// Total size of all cache windows.
    pub(crate) window_bytes: u64,
}

impl Reach {
    /// `None` for sorted segments: a group's entries are contiguous there, so they need not be read together with other
    /// groups.
    fn place(self, row: &Row) -> Option<u64> {
        let is_sorted = row.segment & u64::from(SORTED_BIT) != 0;
        (!is_sorted).then(|| row.segment * self.segment_bytes + u64::from(row.position))
    }
}

impl ReadSession {
    /// Takes the range that is worth prefetching before the client's next request.
    pub fn take_prefetch(&mut self) -> Option<Prefetch> {
        self.ahead.take()
    }

    /// Called at the start of each request. A member that has not been read for two rounds is no longer waited for.
    pub(crate) fn next_turn(&mut self) {
        self.turn += 1;
        let oldest = self.turn.saturating_sub(2 * self.members.len() as u64);
        self.members.retain(|_, member| member.turn >= oldest);
        self.places.clear();
        let members = self.members.iter();
        self.places
            .extend(members.map(|(&group, member)| (member.place, group)));
        self.places.sort_unstable();
    }

    /// Returns the index of the newest entry that the client recently received from this group, if any.
    pub(crate) fn index_of(&self, group: GroupUid) -> Option<u64> {
        self.members.get(&group).map(|member| member.index)
    }

    /// Returns how many of a group's rows may be read now: those still within cache reach of the member furthest
    /// behind. Members more than twice that distance behind use their own windows and are not waited for.
    pub(crate) fn count_near(&self, group: GroupUid, rows: &[Row], reach: Reach) -> usize {
        let Some(start) = rows.first().and_then(|row| reach.place(row)) else {
            return rows.len();
        };
        let near = start.saturating_sub(2 * reach.window_bytes);
        let from = self.places.partition_point(|(place, _)| *place < near);
        let mut others = self.places[from..].iter();
        let Some((last, _)) = others.find(|(_, other)| *other != group) else {
            return rows.len();
        };
        let horizon = last + reach.window_bytes / 4 * 3;
        rows.partition_point(|row| reach.place(row).is_none_or(|place| place <= horizon))
    }

    /// Records how far a group has been read, for later requests.
    pub(crate) fn note(&mut self, group: GroupUid, newest: &Row, reach: Reach) {
        if let Some(place) = reach.place(newest) {
            let (index, turn) = (newest.index, self.turn);
            self.members.insert(group, Member { place, index, turn });
        }
    }
}

#[cfg(test)]
mod tests;
