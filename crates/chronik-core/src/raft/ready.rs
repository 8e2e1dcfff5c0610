//! Turns raft-rs readies into actions: acceptance, durability, commitment.

use chronik_fault::injected;
use raft::StateRole;
use raft::eraftpb::{self, Entry, Message, MessageType};

use super::backpressure::Signal;
use super::reads::ConfirmedRound;
use super::{
    HardState, Install, Leadership, Members, Persist, RaftAction, RaftGroup, Unpersisted,
    changes_members, erased_runs, members,
};

impl RaftGroup {
    /// Reports that all readies up to this number are durable.
    pub fn persisted(&mut self, number: u64, out: &mut Vec<RaftAction>) {
        while let Some(ready) = self
            .unpersisted
            .pop_front_if(|ready| ready.number <= number)
        {
            self.send(ready.messages, out);
        }

        self.node.on_persist_ready(number);

        // The owner evicts entries by the size of their records, so erased ones would stay in memory.
        if let Some(index) = self.erased_through {
            self.evict(index);
            if self.unpersisted.is_empty() && self.stored_last_index() == self.last_index() {
                self.erased_through = None;
                self.node.mut_store().shrink_tail();
            }
        }

        // A snapshot counts as applied only once it is durable.
        if self.installing.is_some_and(|ready| ready <= number) {
            self.installing = None;
            let trimmed = self.trim().index;
            if self.node.raft.raft_log.applied < trimmed {
                self.node.advance_apply_to(trimmed);
            }
        }
    }

    /// Runs after every event: turns Raft's pending output into actions.
    pub fn drain(&mut self, out: &mut Vec<RaftAction>) {
        loop {
            self.start_read_round();
            if !self.node.has_ready() {
                break;
            }
            self.accept_ready(out);
        }

        let unthrottled = self.catch_up.take_unthrottled(&self.node.raft);
        if !unthrottled.is_empty() {
            out.push(RaftAction::Send(unthrottled));
        }

        self.emit_commit(out);
        self.debug_assert_drained();

        let storage = self.node.mut_store();
        out.extend(storage.take_fetches().into_iter().map(RaftAction::Fetch));
        if storage.take_snapshot_request() {
            out.push(RaftAction::SnapshotWanted);
        }

        if self.confirmed_commit.is_none() && self.is_serving() {
            self.confirmed_commit = Some(self.committed);
        }

        if let Some(ConfirmedRound { round, index }) = self.reads.take_confirmed(self.committed) {
            self.confirmed_commit.get_or_insert(index);
            if self
                .awaited_confirmation
                .is_some_and(|awaited| awaited <= round)
            {
                self.awaited_confirmation = None;
            }
            out.push(RaftAction::ReadConfirmed { round, index });

            // Reads that were requested during that round need the next one. Start it now, because an idle group may
            // not be drained again soon.
            if self.reads.is_round_due() {
                self.drain(out);
            }
        }
    }

    /// Returns the snapshot and the entries that were accepted since the last [`RaftGroup::drain`].
    pub(crate) fn undrained(&self) -> (Option<Install>, &[Entry]) {
        let log = &self.node.raft.raft_log;
        let install = log
            .unstable_snapshot()
            .as_ref()
            .and_then(Install::from_raft);
        (install, log.unstable_entries())
    }

    /// Checks the order of the log's positions once every ready has been accepted. The commit index and the persisted
    /// index have no fixed order: a majority of other replicas may write an entry before this one does.
    fn debug_assert_drained(&self) {
        let log = &self.node.raft.raft_log;
        debug_assert!(
            log.applied <= log.committed,
            "only committed entries are applied"
        );
        debug_assert!(
            log.persisted <= log.last_index(),
            "a replaced entry no longer counts as durable"
        );
        debug_assert_eq!(
            self.stored_last_index(),
            log.last_index(),
            "every entry has been submitted for writing"
        );
        debug_assert_eq!(
            self.node.store().hard_state().term,
            self.term(),
            "the current term has been submitted for writing"
        );
    }

    /// Emits a send action for the messages that are not throttled, and queues the rest.
    fn send(&mut self, mut messages: Vec<Message>, out: &mut Vec<RaftAction>) {
        if !self.applies_entries {
            messages.iter_mut().for_each(erased_runs::omit_entries);
        }

        let messages = self.catch_up.hold_back(&self.node.raft, messages);
        if !messages.is_empty() {
            out.push(RaftAction::Send(messages));
        }
    }

    /// Starts a ReadIndex round. A leader that has not yet committed in its term drops such requests, so rounds wait
    /// here until it has.
    fn start_read_round(&mut self) {
        if self.reads.is_round_due() && self.node.raft.commit_to_current_term() {
            self.node.read_index(self.reads.start_round());
        }
    }

    /// Accepts one ready and emits the messages that may be sent now. No I/O happens between `ready` and `advance`.
    fn accept_ready(&mut self, out: &mut Vec<RaftAction>) {
        let mut ready = self.node.ready();
        let number = ready.number();
        let hard_state = ready.hs().map(HardState::from_raft);
        let changes_term_or_vote = ready.hs().is_some_and(|hs| self.changes_term_or_vote(hs));
        let mut immediate = ready.take_messages();
        let mut after_persist = ready.take_persisted_messages();
        let install = self.accept_snapshot(&ready);
        let entries = ready.take_entries();
        let committed = ready.take_committed_entries();
        for read in ready.take_read_states() {
            self.reads.confirm(&read.request_ctx, read.index);
        }

        let previous_hard_state = self.node.store().hard_state();
        self.node.mut_store().append(&entries);
        if let Some(hard_state) = hard_state {
            self.node.mut_store().set_hard_state(hard_state);
            self.unwritten = Some(hard_state);
        }
        self.emit_leadership(out);

        if changes_term_or_vote {
            // A single voter with learners wins inside `campaign`: its appends wait until its term is durable.
            after_persist.splice(0..0, immediate.drain(..));
        }

        let must_write = ready.must_sync();
        let waits_for_disk = must_write || !self.unpersisted.is_empty();
        let waiting = if waits_for_disk {
            &after_persist[..]
        } else {
            &[]
        };
        self.signal_for_leader(waiting).write_to(&mut after_persist);
        if waits_for_disk {
            immediate.extend(after_persist.extract_if(.., |message| may_overtake_writes(message)));
        }
        if injected!(AckBeforeSync) {
            immediate.append(&mut after_persist);
        }
        self.send(immediate, out);

        if must_write {
            debug_assert!(
                self.unpersisted
                    .back()
                    .is_none_or(|last| last.number < number),
                "readies are written in the order of their numbers"
            );
            if install.is_some() {
                self.installing = Some(number);
            }
            self.unpersisted.push_back(Unpersisted {
                number,
                messages: after_persist,
            });

            let needs_hard_state =
                changes_term_or_vote || install.is_some() || entries.iter().any(changes_members);
            let hard_state = if needs_hard_state {
                self.hard_state_to_write()
            } else if self.erased_through.is_some() {
                // After a restart, Raft loads all entries above the stored commit index at once. Erased entries take no
                // space in the WAL, so they do not bring about the checkpoint that would store a later one.
                Some(previous_hard_state)
            } else {
                None
            };

            out.push(RaftAction::Persist(Persist {
                number,
                install,
                hard_state,
                entries,
            }));
        } else if let Some(last) = self.unpersisted.back_mut() {
            // A ready with nothing to write may acknowledge entries of one that is still being written.
            last.messages.append(&mut after_persist);
        } else {
            self.send(after_persist, out);
        }

        self.node.advance_append_async(ready);
        if !waits_for_disk {
            self.node.on_persist_ready(number);
        }
        self.apply_committed(committed, out);
    }

    /// `waiting` has the messages of the present ready that wait for an fsync.
    fn signal_for_leader(&self, waiting: &[Message]) -> Signal {
        let earlier = self.unpersisted.iter().flat_map(|ready| &ready.messages);
        let mut waiting = waiting.iter().chain(earlier);
        let is_response =
            |message: &Message| message.get_msg_type() == MessageType::MsgAppendResponse;

        if self.are_appends_paused {
            Signal::Paused
        } else if !self.applies_entries && waiting.any(is_response) {
            // A state group gets repeated appends instead. They are small, and tell it the commit index sooner.
            Signal::Writing
        } else {
            Signal::Ready
        }
    }

    fn accept_snapshot(&mut self, ready: &raft::Ready) -> Option<Install> {
        if ready.snapshot().is_empty() {
            return None;
        }

        let install = Install::from_raft(ready.snapshot())
            .expect("a snapshot is checked before Raft sees it");
        self.node.mut_store().install(&install);
        self.members_as_of = install.members_as_of;
        Some(install)
    }

    /// A commit index alone is not worth a record, because the leader sends it again. But a replica must not
    /// acknowledge a membership change if it could forget that the previous change is committed.
    fn hard_state_to_write(&mut self) -> Option<HardState> {
        let mut hard_state = self.unwritten.take();
        if injected!(VoteNotPersisted)
            && let Some(hard_state) = &mut hard_state
        {
            hard_state.vote = 0;
        }
        hard_state
    }

    fn apply_committed(&mut self, mut committed: Vec<Entry>, out: &mut Vec<RaftAction>) {
        let Some(last) = committed.last().map(|entry| entry.index) else {
            return;
        };

        debug_assert!(
            last <= self.persisted_index(),
            "an entry is applied only once it is durable on this replica"
        );

        for entry in committed.iter_mut().filter(|entry| changes_members(entry)) {
            self.apply_membership_change(entry, out);
            // The owner of a state group sees it as an empty entry.
            *entry = Entry {
                index: entry.index,
                term: entry.term,
                ..Entry::default()
            };
        }

        if self.applies_entries {
            out.push(RaftAction::Apply(committed));
        } else {
            self.node.advance_apply_to(last);
        }
        self.step_down_if_removed();
    }

    fn apply_membership_change(&mut self, entry: &Entry, out: &mut Vec<RaftAction>) {
        if entry.index <= self.members_as_of {
            return;
        }

        self.members_as_of = entry.index;
        // Every replica rejects it alike, because all of them apply the same changes in the same order.
        let Ok(conf_state) = self
            .node
            .apply_conf_change(&members::committed(&entry.data))
        else {
            return;
        };

        let members = Members::from_raft(&conf_state);
        self.node.mut_store().set_conf_state(members.to_raft());
        self.catch_up.update_inflight_limits(&mut self.node.raft);
        out.push(RaftAction::Members {
            as_of: entry.index,
            members,
        });
    }

    /// Steps down if this leader is no longer a voter: it would otherwise lead forever, and raft-rs 0.7 panics at its
    /// next commit.
    fn step_down_if_removed(&mut self) {
        let raft = &mut self.node.raft;
        if raft.state == StateRole::Leader && !raft.promotable() {
            raft.become_follower(raft.term, 0);
        }
    }

    fn changes_term_or_vote(&self, hard_state: &eraftpb::HardState) -> bool {
        let stored = self.node.store().hard_state();
        hard_state.term != stored.term || hard_state.vote != stored.vote
    }

    fn emit_leadership(&mut self, out: &mut Vec<RaftAction>) {
        let known = Leadership {
            term: self.node.raft.term,
            leader: self.node.raft.leader_id,
        };
        assert!(known.term >= self.leadership.term, "a term never decreases");

        if known != self.leadership {
            self.leadership = known;
            self.node.mut_store().clear_requests();
            self.reads.mark_lost();
            // A new leader is confirmed by its first commit.
            self.awaited_confirmation = None;
            self.catch_up.on_leadership_change(&mut self.node.raft);
            out.push(RaftAction::Leadership(known));
        }
    }

    fn emit_commit(&mut self, out: &mut Vec<RaftAction>) {
        let committed = self.node.raft.raft_log.committed;
        assert!(
            committed >= self.committed,
            "a commit index never decreases"
        );
        debug_assert!(
            committed <= self.last_index(),
            "only entries of the log are committed"
        );

        if committed > self.committed {
            self.committed = committed;
            out.push(RaftAction::Committed { index: committed });
        }
    }
}

/// raft-rs holds back every message of a follower until its earlier writes are durable. These two promise nothing about
/// the disk: a heartbeat response says only that the sender has not voted in a later term, which a crash cannot make untrue.
/// If they waited, slow fsyncs would stop all reads, and make the leader fail its quorum check.
fn may_overtake_writes(message: &Message) -> bool {
    matches!(
        message.get_msg_type(),
        MessageType::MsgHeartbeatResponse | MessageType::MsgReadIndex
    )
}
