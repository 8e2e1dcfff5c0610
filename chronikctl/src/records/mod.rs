//! Reads and writes records: positions in a log, fetching, producing, and membership in a consumer group.

mod assignor;
mod fetch;
mod field;
mod isolation;
pub(crate) mod keys;
mod member;
mod offset_set;
mod position;
mod send;
mod suggest;
mod topic_reader;

pub(crate) use fetch::{Fetch, Fetched};
pub(crate) use field::{Field, encode_hex};
pub(crate) use isolation::Isolation;
pub(crate) use member::Member;
pub(crate) use offset_set::OffsetSet;
pub(crate) use position::{LogPosition, ResolvedOffset};
pub(crate) use send::{CHUNK_BYTES, FRAMING_BYTES, Produced, Producer, Unsent};
pub(crate) use suggest::{find_or_suggest, select_partitions};
pub(crate) use topic_reader::TopicReader;
