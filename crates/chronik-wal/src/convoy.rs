//! Keeps the groups that one client reads close together in the log. Their entries lie side by side there, but the client
//! takes equally many bytes of each. So groups with fewer bytes in a stretch of the log get ahead, at last by more than
//! the windows hold, and then every window is loaded once for each group.

use std::collections::HashMap;

use crate::limits::SORTED_BIT;
use crate::record::{GroupUid, Row};
use crate::window::{Pace, ReadAhead};

/// Where one client is in the log with each group that it reads. It begins empty and is kept between the client's requests.
#[derive(Debug, Default)]
pub struct Convoy {
    turn: u64,
    members: HashMap<GroupUid, Member>,
    /// The members' places when this turn began, the last one in the log first.
    places: Vec<(u64, GroupUid)>,
    pub(crate) pace: Pace,
    pub(crate) ahead: Option<ReadAhead>,
}

#[derive(Debug)]
struct Member {
    /// Of the newest entry it got, in bytes since the log began.
    place: u64,
    /// Of the same entry, in its group.
    index: u64,
    turn: u64,
}

/// How far apart the members may be.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reach {
    pub(crate) segment_bytes: u64,
    /// What all windows hold together.
    pub(crate) window_bytes: u64,
}

impl Reach {
    /// Nothing for sorted copies: they have a group's entries in a row, which need no company.
    fn place(self, row: &Row) -> Option<u64> {
        let is_sorted = row.segment & u64::from(SORTED_BIT) != 0;
        (!is_sorted).then(|| row.segment * self.segment_bytes + u64::from(row.position))
    }
}

impl Convoy {
    /// What is worth reading before the client's next request.
    pub fn take_ahead(&mut self) -> Option<ReadAhead> {
        self.ahead.take()
    }

    /// Begins with each request. Who was left out for two rounds is not waited for any more.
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

    /// The newest entry that the client got of this group, if it got one lately.
    pub(crate) fn index_of(&self, group: GroupUid) -> Option<u64> {
        self.members.get(&group).map(|member| member.index)
    }

    /// How many of a group's rows may be read now: those that still lie within the windows' reach of the last member.
    /// Members that are further behind than twice that have windows of their own, and nobody waits for them.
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

    /// Notes how far a group got, for the turns to come.
    pub(crate) fn note(&mut self, group: GroupUid, newest: &Row, reach: Reach) {
        if let Some(place) = reach.place(newest) {
            let (index, turn) = (newest.index, self.turn);
            self.members.insert(group, Member { place, index, turn });
        }
    }
}

#[cfg(test)]
mod tests;
