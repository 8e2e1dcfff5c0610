//! The parts of a history: events, their JSON lines, and a bounded reader.

mod event;
mod line;
mod reader;

pub use event::{
    Action, Attempt, AttemptResult, Commit, CommitEnd, Content, Event, FetchCommittedEnd,
    FinalRead, Invariant, Isolation, KafkaError, LeaderView, ListOffsetsEnd, LogDigest, Name,
    Outcome, Poll, PollMode, Positions, RaftStatus, Record, RunInfo, SendEnd, SendInvoke,
    Transaction, Transform, Value, Wire,
};
pub use line::{LineError, write_line};
pub use reader::{ReadError, Reader};

/// Maximum records in one send or one run of a poll; a larger number indicates a damaged line.
pub const MAX_RUN_RECORDS: u32 = 1 << 20;

/// Maximum bytes of one history line; a poll of a few thousand uncompressed runs fits.
pub const MAX_LINE_BYTES: usize = 16 << 20;

/// The version of the line format that this crate writes and reads. Raise it when a field of [`Event`] changes.
pub const FORMAT: u32 = 2;
