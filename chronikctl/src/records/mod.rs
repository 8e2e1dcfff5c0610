//! Reads and writes records: positions in a log, fetching, formats, filters, producing, and membership in a consumer group.

mod assignor;
mod codec;
mod decoded;
mod decoder;
mod encoder;
mod fetch;
mod field;
mod filter;
mod format;
mod isolation;
pub(crate) mod keys;
mod member;
mod offset_set;
mod position;
mod registry;
mod schema;
mod send;
mod suggest;
mod topic_reader;

pub(crate) use decoded::{Content, Datum, Decoded, RawRecord, readable};
pub(crate) use decoder::Decoder;
pub(crate) use encoder::Encoder;
pub(crate) use fetch::{Fetch, Fetched};
pub(crate) use field::{Field, encode_hex};
pub(crate) use filter::{JqFilter, Judgement, run_filter_if_requested};
pub(crate) use format::{DataFormat, FormatArgs, Side};
pub(crate) use isolation::Isolation;
pub(crate) use member::Member;
pub(crate) use offset_set::OffsetSet;
pub(crate) use position::{LogPosition, ResolvedOffset};
pub(crate) use send::{CHUNK_BYTES, FRAMING_BYTES, Produced, Producer, Unsent};
pub(crate) use suggest::{find_or_suggest, select_partitions};
pub(crate) use topic_reader::TopicReader;
