//! Checks a peer's message before raft-rs sees it.
//!
//! raft-rs panics on a message that no correct peer sends, and a term or an entry that it accepted is still there after
//! a restart. These checks keep such messages out. They do not make Raft tolerate a member that lies plausibly.

use protobuf::Message as _;
use raft::StateRole;
use raft::eraftpb::{ConfChangeV2, EntryType, Message, MessageType};

use super::{Install, Raft};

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
    /// No leader lacks a committed entry, unless a majority was put back from older copies of their data directories.
    #[error("the leader has another entry at index {index} than the one that is committed here")]
    Diverged { index: u64 },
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

/// Checks a message against the state of the replica that receives it.
pub(super) fn validate_message(raft: &Raft, message: &Message) -> Result<(), InvalidMessage> {
    use MessageType::*;

    let kind = message.get_msg_type();
    if message.from == 0 {
        return Err(InvalidMessage::NotMember);
    }

    // raft-rs treats a message without a term as local. Only a forwarded ReadIndex request lacks one.
    let max_term = (raft.term + MAX_TERM_STEP).clamp(MAX_PLAUSIBLE_TERM, MAX_TERM);
    if (message.term == 0) != (kind == MsgReadIndex) || message.term > max_term {
        return Err(InvalidMessage::Term(message.term));
    }

    match kind {
        MsgReadIndex if message.entries.len() != 1 => Err(InvalidMessage::Entries),
        MsgAppend | MsgHeartbeat | MsgSnapshot => validate_from_leader(raft, message),
        MsgAppendResponse => validate_append_response(raft, message),
        MsgRequestVoteResponse if is_unsolicited_vote(raft, message) => Err(InvalidMessage::Vote),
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

fn validate_from_leader(raft: &Raft, message: &Message) -> Result<(), InvalidMessage> {
    // A deposed leader only gets a response with the current term.
    if message.term < raft.term {
        return Ok(());
    }
    let leader = raft.leader_id;
    if message.term == raft.term && leader != 0 && leader != message.from {
        return Err(InvalidMessage::SecondLeader);
    }

    let commit = message.commit;
    let last_index = raft.raft_log.last_index();
    match message.get_msg_type() {
        // A heartbeat's commit index never exceeds what the follower has acknowledged.
        MessageType::MsgHeartbeat if commit > last_index => {
            Err(InvalidMessage::CommitBeyondLog { commit, last_index })
        }
        MessageType::MsgAppend => {
            validate_entries(message)?;
            check_against_committed(raft, message.index, message.log_term)?;
            let mut entries = message.entries.iter();
            entries.try_for_each(|entry| check_against_committed(raft, entry.index, entry.term))
        }
        MessageType::MsgSnapshot => {
            validate_snapshot(message)?;
            let last = message.get_snapshot().get_metadata();
            check_against_committed(raft, last.index, last.term)
        }
        _ => Ok(()),
    }
}

/// Checks that an entry of the leader agrees with the committed part of this log. raft-rs takes that for granted: it
/// would acknowledge its own committed entries as if they were the leader's.
fn check_against_committed(raft: &Raft, index: u64, term: u64) -> Result<(), InvalidMessage> {
    let log = &raft.raft_log;
    if index > log.committed {
        return Ok(());
    }

    // A trimmed entry has no term any more, but it cannot have had a later one than the last committed entry.
    let has_diverged = match (log.term(index), log.term(log.committed)) {
        (Ok(own @ 1..), _) => own != term,
        (_, Ok(last @ 1..)) => term > last,
        _ => false,
    };
    if has_diverged {
        return Err(InvalidMessage::Diverged { index });
    }
    Ok(())
}

/// A candidate sends its vote requests only once its whole log is durable.
fn is_unsolicited_vote(raft: &Raft, message: &Message) -> bool {
    raft.state == StateRole::Candidate
        && message.term == raft.term
        && raft.raft_log.persisted != raft.raft_log.last_index()
}

fn validate_append_response(raft: &Raft, message: &Message) -> Result<(), InvalidMessage> {
    if raft.state != StateRole::Leader || message.term != raft.term {
        return Ok(());
    }

    let is_valid = message.index <= raft.raft_log.last_index()
        && message.reject_hint <= message.index
        && message.request_snapshot == 0;
    if is_valid {
        Ok(())
    } else {
        Err(InvalidMessage::Index)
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
    let install = Install::from_raft(message.get_snapshot()).ok_or(InvalidMessage::Snapshot)?;

    let is_valid = (1..=MAX_POSITION).contains(&install.trim.index)
        && (1..=message.term).contains(&install.trim.term)
        && install.members_as_of <= MAX_POSITION
        && install.members.is_consistent();
    if is_valid {
        Ok(())
    } else {
        Err(InvalidMessage::Snapshot)
    }
}
