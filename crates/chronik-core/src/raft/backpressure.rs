//! Lets a follower tell its leader to send no entries, while it keeps responding to heartbeats.
//!
//! raft-rs takes a heartbeat response as a sign that appends may have been lost, and sends the next one. That is wrong
//! for a follower that waits for its disk, so each heartbeat response says what the follower is ready for. The signal is in
//! `reject_hint`, which raft-rs does not read in such a message. A leader of version 0.1.0 therefore ignores it.

use raft::eraftpb::{Message, MessageType};
use raft::{Progress, ProgressState, StateRole};

use super::Raft;

/// What a follower is ready for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Signal {
    /// It has responded to every append that it has received.
    Ready = 0,
    /// Some responses wait for an fsync, so their absence does not mean that appends were lost.
    Writing = 1,
    /// It has no room for entries.
    Paused = 2,
}

/// The one state in which raft-rs sends a peer nothing is that of a snapshot in flight. So a paused peer waits for a
/// snapshot with this index, which it never reaches.
const PAUSED_INDEX: u64 = u64::MAX;

impl Signal {
    /// Puts the signal into the heartbeat responses among these messages.
    pub(super) fn write_to(self, messages: &mut [Message]) {
        for message in messages {
            if message.get_msg_type() == MessageType::MsgHeartbeatResponse {
                message.reject_hint = self as u64;
            }
        }
    }

    fn read_from(response: &Message) -> Signal {
        match response.reject_hint {
            1 => Signal::Writing,
            2 => Signal::Paused,
            _ => Signal::Ready,
        }
    }
}

/// On a follower: sends the leader a heartbeat response that it has not asked for, so that it learns the signal now.
/// Returns false if no leader is known.
pub(super) fn notify_leader(raft: &mut Raft) -> bool {
    if raft.state != StateRole::Follower || raft.leader_id == 0 {
        return false;
    }

    let mut response = Message {
        to: raft.leader_id,
        from: raft.id,
        term: raft.term,
        ..Message::default()
    };
    response.set_msg_type(MessageType::MsgHeartbeatResponse);
    raft.msgs.push(response);
    true
}

/// Whether a message is a heartbeat response that this replica has to handle as the leader.
pub(super) fn has_signal(raft: &Raft, message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgHeartbeatResponse
        && raft.state == StateRole::Leader
        && message.term == raft.term
}

/// On the leader: passes a heartbeat response to raft-rs, which then sends entries only if the signal allows it.
pub(super) fn step_heartbeat_response(raft: &mut Raft, response: Message) {
    let peer = response.from;
    let Some(progress) = raft.mut_prs().get_mut(peer) else {
        return;
    };

    let state = progress.state;
    let has_probe_in_flight = progress.paused;
    let mut is_held_for_this_step = false;
    match Signal::read_from(&response) {
        Signal::Paused => pause(progress),
        _ if is_paused(progress) => resume(progress),
        Signal::Writing => {
            progress.state = ProgressState::Snapshot;
            is_held_for_this_step = true;
        }
        Signal::Ready => {}
    }

    // A leader has no error for this type of message.
    let _ = raft.step(response);

    if is_held_for_this_step && let Some(progress) = raft.mut_prs().get_mut(peer) {
        progress.state = state;
        progress.paused = has_probe_in_flight;
    }
}

pub(super) fn is_paused(progress: &Progress) -> bool {
    progress.state == ProgressState::Snapshot && progress.pending_snapshot == PAUSED_INDEX
}

fn pause(progress: &mut Progress) {
    match progress.state {
        // It is paused already, or a real snapshot is in flight.
        ProgressState::Snapshot => return,
        // The follower has dropped the appends in flight.
        ProgressState::Replicate => progress.become_probe(),
        ProgressState::Probe => {}
    }
    progress.become_snapshot(PAUSED_INDEX);
}

/// Continues with one append. `become_probe` would forget the position up to which a new leader has probed.
fn resume(progress: &mut Progress) {
    progress.state = ProgressState::Probe;
    progress.pending_snapshot = 0;
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::ids::GroupUid;
    use crate::raft::{Lag, RaftAction, RaftGroup, Settings, Stored};

    const ELECTION_TICKS: usize = 10;
    const MAX_LAG_TICKS: u64 = 40;

    /// A replica whose writes complete only when the test says so.
    struct Node {
        raft: RaftGroup,
        last_write: u64,
        outbox: Vec<Message>,
        confirmed_reads: usize,
    }

    /// A leader and one follower. The third voter is down.
    struct Pair {
        leader: Node,
        follower: Node,
        /// The entries that the leader has sent to the follower, including repeated ones.
        sent_entries: usize,
    }

    impl Node {
        fn new(replica: u64) -> Node {
            let settings = Settings {
                uid: GroupUid(9),
                replica,
                boot: replica,
                election_ticks: ELECTION_TICKS,
                heartbeat_ticks: 2,
                applies_entries: false,
                lag: Lag {
                    max_ticks: MAX_LAG_TICKS,
                    rejoin_ticks: 8,
                },
            };
            Node {
                raft: RaftGroup::new(&settings, Stored::new(vec![1, 2, 3])),
                last_write: 0,
                outbox: Vec::new(),
                confirmed_reads: 0,
            }
        }

        fn execute(&mut self, mut actions: Vec<RaftAction>) {
            self.raft.drain(&mut actions);
            for action in actions {
                match action {
                    RaftAction::Send(messages) => self.outbox.extend(messages),
                    RaftAction::Persist(persist) => self.last_write = persist.number,
                    RaftAction::ReadConfirmed { .. } => self.confirmed_reads += 1,
                    _ => {}
                }
            }
        }

        fn sync(&mut self) {
            let mut actions = Vec::new();
            self.raft.persisted(self.last_write, &mut actions);
            self.execute(actions);
        }

        fn take_messages_for(&mut self, peer: u64) -> Vec<Message> {
            self.execute(Vec::new());
            let mut messages = std::mem::take(&mut self.outbox);
            messages.retain(|message| message.to == peer);
            messages
        }
    }

    impl Pair {
        fn new() -> Pair {
            let mut pair = Pair {
                leader: Node::new(1),
                follower: Node::new(2),
                sent_entries: 0,
            };
            pair.leader.raft.assume_initial_leadership();
            pair.exchange();
            pair.sync();
            pair.sent_entries = 0;
            pair
        }

        /// Delivers messages until there are none.
        fn exchange(&mut self) {
            loop {
                let requests = self.leader.take_messages_for(2);
                let responses = self.follower.take_messages_for(1);
                if requests.is_empty() && responses.is_empty() {
                    return;
                }

                for request in requests {
                    if request.get_msg_type() == MessageType::MsgAppend {
                        self.sent_entries += request.entries.len();
                    }
                    self.follower.raft.step(request).unwrap();
                }
                for response in responses {
                    self.leader.raft.step(response).unwrap();
                }
            }
        }

        fn sync(&mut self) {
            self.leader.sync();
            self.follower.sync();
            self.exchange();
        }

        fn propose(&mut self) -> u64 {
            let index = self.leader.raft.propose([Bytes::from_static(b"record")]);
            self.exchange();
            index.unwrap()
        }

        fn run(&mut self, ticks: u64) {
            for _ in 0..ticks {
                self.leader.raft.tick();
                self.follower.raft.tick();
                self.exchange();
            }
        }
    }

    #[test]
    fn slow_fsyncs_delay_commits_but_neither_reads_nor_the_quorum_check() {
        let mut pair = Pair::new();
        let index = pair.propose();
        pair.run(2 * MAX_LAG_TICKS);
        assert!(pair.leader.raft.is_serving());
        assert!(pair.leader.raft.is_in_sync(2), "the leader is no faster");

        pair.leader.raft.read_index();
        pair.follower.raft.read_index();
        pair.exchange();
        assert_eq!(pair.leader.confirmed_reads, 1);
        assert_eq!(pair.follower.confirmed_reads, 1);

        assert!(pair.leader.raft.committed() < index);
        pair.sync();
        assert_eq!(pair.leader.raft.committed(), index);
    }

    #[test]
    fn a_follower_that_is_slower_than_its_leader_leaves_the_isr() {
        let mut pair = Pair::new();
        pair.propose();
        pair.leader.sync();
        pair.run(2 * MAX_LAG_TICKS);
        assert!(!pair.leader.raft.is_in_sync(2));
    }

    #[test]
    fn a_probe_is_not_repeated_while_the_follower_writes_it() {
        let mut pair = Pair::new();
        pair.leader.raft.report_unreachable(2);
        pair.propose();
        pair.run(MAX_LAG_TICKS);
        assert_eq!(pair.sent_entries, 1);
    }

    #[test]
    fn a_paused_follower_gets_heartbeats_but_no_entries_until_it_resumes() {
        let mut pair = Pair::new();
        let before_pause = pair.propose();
        assert!(pair.follower.raft.pause_appends());
        assert!(!pair.follower.raft.pause_appends());
        pair.exchange();

        let during_pause = pair.propose();
        pair.sync();
        pair.run(3 * ELECTION_TICKS as u64);
        assert_eq!(pair.sent_entries, 1);
        assert_eq!(pair.leader.raft.committed(), before_pause);
        assert!(pair.leader.raft.is_serving());

        assert!(pair.follower.raft.resume_appends());
        pair.exchange();
        pair.sync();
        assert_eq!(pair.sent_entries, 2);
        assert_eq!(pair.leader.raft.committed(), during_pause);
    }

    #[test]
    fn a_heartbeat_makes_up_for_a_lost_request_to_resume() {
        let mut pair = Pair::new();
        pair.follower.raft.pause_appends();
        pair.exchange();
        let index = pair.propose();

        pair.follower.raft.resume_appends();
        pair.follower.take_messages_for(1);
        pair.run(2);
        assert_eq!(pair.follower.raft.last_index(), index);
    }
}
