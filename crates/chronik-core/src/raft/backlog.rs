//! Lets a replica find out by itself whether it is caught up, and keeps that answer from flapping.
//!
//! Entries carry no time, so a replica measures its lag by how long it takes to reach a commit index that it has heard
//! of. Every append carries the leader's commit index. A replica that has heard nothing for a while asks with ReadIndex.

use std::time::Duration;

use chronik_analysis::availability::MAX_LAG;

use super::RaftGroup;
use crate::time::Time;

/// A replica that was late has caught up only once it reaches a goal in this time.
const RECOVERED_LAG: Duration = MAX_LAG.checked_div(2).expect("the divisor is not zero");

/// The committed entries that a replica lacks, or may lack.
#[derive(Clone, Copy, Debug)]
pub struct Backlog<T> {
    goal: Goal,
    goal_set_at: T,
    /// When the replica last knew a leader.
    led_at: T,
    is_late: bool,
}

#[derive(Clone, Copy, Debug)]
enum Goal {
    Index(u64),
    /// The commit index that this ReadIndex round returns.
    Round(u64),
}

impl<T: Time> Backlog<T> {
    /// Returns the backlog of a follower whose leader has committed more than it has sent. That is normal for a moment.
    pub fn find(raft: &RaftGroup, now: T) -> Option<Backlog<T>> {
        if raft.leader_commit() <= raft.committed() || raft.leadership().leader == 0 {
            return None;
        }

        Some(Backlog {
            goal: Goal::Index(raft.leader_commit()),
            goal_set_at: now,
            led_at: now,
            is_late: false,
        })
    }

    /// Returns the backlog of a replica that was paused or cut off. It is late until its leader has shown otherwise.
    /// The caller must drain the replica.
    pub fn after_absence(raft: &mut RaftGroup, now: T) -> Backlog<T> {
        Backlog {
            goal: Goal::Round(raft.read_index()),
            goal_set_at: now,
            led_at: now,
            is_late: true,
        }
    }

    /// Whether the replica is not known to be within [`MAX_LAG`] of its leader.
    pub fn is_late(&self) -> bool {
        self.is_late
    }

    /// Follows the replica's progress, and returns whether there is still a backlog.
    ///
    /// A replica cannot catch up without a leader, and the cause may be the failure of other nodes. So that time does not
    /// make the replica late, and after `leaderless_timeout` the backlog is given up.
    pub fn update(&mut self, raft: &RaftGroup, now: T, leaderless_timeout: Duration) -> bool {
        if raft.leadership().leader == 0 {
            if !self.is_late {
                self.goal_set_at = now;
            }
            return now - self.led_at < leaderless_timeout;
        }
        self.led_at = now;

        let lag = now - self.goal_set_at;
        let has_reached_goal = match self.goal {
            Goal::Index(index) => raft.committed() >= index || raft.is_serving(),
            Goal::Round(round) => raft.is_read_confirmed(round),
        };
        if !has_reached_goal {
            self.is_late |= lag > MAX_LAG;
            return true;
        }

        // The leader has gone on meanwhile, so a replica that took long for this goal may be as far behind as before.
        if self.is_late && lag > RECOVERED_LAG && raft.leader_commit() > raft.committed() {
            self.goal = Goal::Index(raft.leader_commit());
            self.goal_set_at = now;
            return true;
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::{Entry, Message, MessageType};

    use super::*;
    use crate::ids::GroupUid;
    use crate::raft::{Lag, Settings, Stored};

    const LEADER: u64 = 2;
    const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(12);

    fn follower() -> RaftGroup {
        let settings = Settings {
            uid: GroupUid(9),
            replica: 1,
            boot: 1,
            election_ticks: 10,
            heartbeat_ticks: 2,
            applies_entries: false,
            lag: Lag {
                max_ticks: 40,
                rejoin_ticks: 8,
            },
        };
        RaftGroup::new(&settings, Stored::new(vec![1, 2, 3]))
    }

    /// Delivers the entries up to `last`, from a leader that has committed up to `commit`.
    fn append(raft: &mut RaftGroup, last: u64, commit: u64) {
        let entries = (raft.last_index() + 1..=last).map(|index| Entry {
            index,
            term: 1,
            ..Entry::default()
        });
        let mut message = Message {
            from: LEADER,
            to: 1,
            term: 1,
            log_term: 1,
            index: raft.last_index(),
            commit,
            entries: entries.collect::<Vec<_>>().into(),
            ..Message::default()
        };
        message.set_msg_type(MessageType::MsgAppend);
        raft.step(message).unwrap();
        raft.drain(&mut Vec::new());
    }

    fn update(backlog: &mut Backlog<Duration>, raft: &RaftGroup, seconds: u64) -> bool {
        backlog.update(raft, Duration::from_secs(seconds), LEADERLESS_TIMEOUT)
    }

    #[test]
    fn a_follower_that_keeps_up_is_never_late() {
        let mut raft = follower();
        append(&mut raft, 10, 8);
        assert!(Backlog::find(&raft, Duration::ZERO).is_none());

        append(&mut raft, 20, 30);
        let mut backlog = Backlog::find(&raft, Duration::ZERO).unwrap();
        assert!(update(&mut backlog, &raft, 4) && !backlog.is_late());
        append(&mut raft, 30, 40);
        assert!(!update(&mut backlog, &raft, 4));
    }

    #[test]
    fn a_late_follower_has_caught_up_once_it_reaches_a_recent_commit() {
        let mut raft = follower();
        append(&mut raft, 10, 100);
        let mut backlog = Backlog::find(&raft, Duration::ZERO).unwrap();
        assert!(update(&mut backlog, &raft, 6) && backlog.is_late());

        append(&mut raft, 100, 150);
        assert!(update(&mut backlog, &raft, 20) && backlog.is_late());
        append(&mut raft, 150, 155);
        assert!(!update(&mut backlog, &raft, 21));
    }

    #[test]
    fn a_missing_leader_makes_no_follower_late_and_keeps_none_late() {
        let mut raft = follower();
        append(&mut raft, 10, 100);
        let mut backlog = Backlog::find(&raft, Duration::ZERO).unwrap();
        raft.forget_leader(LEADER);
        raft.drain(&mut Vec::new());
        assert!(update(&mut backlog, &raft, 10) && !backlog.is_late());

        let mut backlog = Backlog::after_absence(&mut raft, Duration::ZERO);
        assert!(update(&mut backlog, &raft, 10) && backlog.is_late());
        assert!(!update(&mut backlog, &raft, 12));
    }
}
