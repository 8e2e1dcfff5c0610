//! Checks a peer's message before raft-rs sees it.
//!
//! raft-rs panics on a message that no correct peer sends, and a term or an entry that it accepted is still there after
//! a restart. These checks keep such messages out. They do not make Raft tolerate a member that lies plausibly.

use protobuf::Message as _;
use raft::eraftpb::{ConfChangeV2, Entry, EntryType, Message, MessageType};

use super::{Install, RaftGroup};

/// No real history of elections leads beyond this term, so a replica does not jump past it.
const MAX_PLAUSIBLE_TERM: u64 = 1 << 30;
/// Elections must still be possible from a term near that limit.
const MAX_TERM_STEP: u64 = 1 << 16;
/// A term is also a Kafka leader epoch, an `i32`.
pub(crate) const MAX_TERM: u64 = i32::MAX as u64 - MAX_TERM_STEP;
/// Far above any real log index or offset, and far below an overflow.
pub(crate) const MAX_POSITION: u64 = 1 << 62;

/// Why a peer's message was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidMessage {
    #[error("the sender is not a member of the cluster")]
    NotMember,
    #[error("peers do not send this message type")]
    Type,
    #[error("term {0} is out of range")]
    Term(u64),
    #[error("another replica is the leader of this term")]
    SecondLeader,
    /// Either the message is false, or this replica has lost entries that it acknowledged.
    #[error("the leader reports entry {commit} as acknowledged, but the log ends at {last_index}")]
    CommitBeyondLog { commit: u64, last_index: u64 },
    #[error("it responds to a vote request that was not sent yet")]
    Vote,
    #[error("it refers to an entry that was never sent")]
    Index,
    #[error("its entries are malformed or out of order")]
    Entries,
    #[error("an entry's payload is malformed")]
    Payload,
    #[error("its snapshot is malformed")]
    Snapshot,
    /// A catalog command or a snapshot that only a newer program can decode.
    #[error("this version does not know {what} {value}")]
    Unsupported { what: &'static str, value: u64 },
}

impl RaftGroup {
    pub(super) fn validate(&self, message: &Message) -> Result<(), InvalidMessage> {
        use MessageType::*;

        let kind = message.get_msg_type();
        if message.from == 0 {
            return Err(InvalidMessage::NotMember);
        }
        let max_term = (self.term() + MAX_TERM_STEP).clamp(MAX_PLAUSIBLE_TERM, MAX_TERM);

        // raft-rs treats a message without a term as local.
        if (message.term == 0) != (kind == MsgReadIndex) || message.term > max_term {
            return Err(InvalidMessage::Term(message.term));
        }

        match kind {
            MsgReadIndex if message.entries.len() != 1 => Err(InvalidMessage::Entries),
            MsgAppend | MsgHeartbeat | MsgSnapshot => self.validate_from_leader(message),
            MsgAppendResponse => self.validate_append_response(message),
            MsgRequestVoteResponse if self.is_unsolicited_vote(message) => {
                Err(InvalidMessage::Vote)
            }
            MsgHeartbeatResponse
            | MsgRequestVote
            | MsgRequestVoteResponse
            | MsgRequestPreVote
            | MsgRequestPreVoteResponse
            | MsgTimeoutNow
            | MsgReadIndex
            | MsgReadIndexResp => Ok(()),
            MsgHup | MsgBeat | MsgPropose | MsgUnreachable | MsgSnapStatus | MsgCheckQuorum
            | MsgTransferLeader => Err(InvalidMessage::Type),
        }
    }

    /// The entries of a message that this replica would append to its log.
    pub fn new_entries<'message>(&self, message: &'message Message) -> &'message [Entry] {
        let log = &self.node.raft.raft_log;
        let is_accepted = message.get_msg_type() == MessageType::MsgAppend
            && message.term >= self.term()
            && message.index >= log.committed
            && log.match_term(message.index, message.log_term);
        if !is_accepted {
            return &[];
        }

        let is_known = |entry: &&Entry| log.match_term(entry.index, entry.term);
        let entries = message.get_entries();
        &entries[entries.iter().take_while(is_known).count()..]
    }

    /// The snapshot and the entries that were accepted since the last [`RaftGroup::drain`].
    pub(crate) fn undrained(&self) -> (Option<Install>, &[Entry]) {
        let log = &self.node.raft.raft_log;
        let snapshot = log.unstable_snapshot().as_ref();
        (
            snapshot.and_then(Install::from_raft),
            log.unstable_entries(),
        )
    }

    fn validate_from_leader(&self, message: &Message) -> Result<(), InvalidMessage> {
        // A deposed leader only gets a response with the current term.
        if message.term < self.term() {
            return Ok(());
        }
        let leader = self.node.raft.leader_id;
        if message.term == self.term() && leader != 0 && leader != message.from {
            return Err(InvalidMessage::SecondLeader);
        }

        let commit = message.commit;
        let last_index = self.last_index();
        match message.get_msg_type() {
            // A heartbeat's commit index never exceeds what the follower has acknowledged.
            MessageType::MsgHeartbeat if commit > last_index => {
                Err(InvalidMessage::CommitBeyondLog { commit, last_index })
            }
            MessageType::MsgAppend => validate_entries(message),
            MessageType::MsgSnapshot => validate_snapshot(message),
            _ => Ok(()),
        }
    }

    /// A candidate sends its vote requests only once its whole log is durable.
    fn is_unsolicited_vote(&self, message: &Message) -> bool {
        self.is_candidate()
            && message.term == self.term()
            && self.persisted_index() != self.last_index()
    }

    fn validate_append_response(&self, message: &Message) -> Result<(), InvalidMessage> {
        if !self.is_leader() || message.term != self.term() {
            return Ok(());
        }
        let is_valid = message.index <= self.last_index()
            && message.reject_hint <= message.index
            && message.request_snapshot == 0;
        is_valid.then_some(()).ok_or(InvalidMessage::Index)
    }
}

fn validate_entries(message: &Message) -> Result<(), InvalidMessage> {
    // raft-rs takes term 0 to match every index outside the log.
    if message.log_term == 0 || message.index > MAX_POSITION {
        return Err(InvalidMessage::Entries);
    }

    let mut previous_term = message.log_term;
    for (entry, index) in message.entries.iter().zip(message.index + 1..) {
        if entry.index != index || !(previous_term..=message.term).contains(&entry.term) {
            return Err(InvalidMessage::Entries);
        }
        previous_term = entry.term;
        let is_readable = match entry.get_entry_type() {
            EntryType::EntryNormal => true,
            EntryType::EntryConfChangeV2 => ConfChangeV2::parse_from_bytes(&entry.data).is_ok(),
            EntryType::EntryConfChange => false,
        };
        if !is_readable {
            return Err(InvalidMessage::Payload);
        }
    }

    Ok(())
}

fn validate_snapshot(message: &Message) -> Result<(), InvalidMessage> {
    let is_valid = Install::from_raft(message.get_snapshot()).is_some_and(|install| {
        (1..=MAX_POSITION).contains(&install.trim.index)
            && (1..=message.term).contains(&install.trim.term)
            && install.members_as_of <= MAX_POSITION
            && install.members.is_consistent()
    });
    is_valid.then_some(()).ok_or(InvalidMessage::Snapshot)
}
