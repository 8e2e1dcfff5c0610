//! Reads and writes records: positions in a log, fetching, producing, and membership in a consumer group.

mod assignor;
mod fetch;
mod field;
mod isolation;
mod member;
mod position;
mod send;
mod suggest;

pub(crate) use fetch::{Fetch, Fetched};
pub(crate) use field::{Field, encode_hex};
pub(crate) use isolation::Isolation;
pub(crate) use member::Member;
pub(crate) use position::{LogPosition, ResolvedOffset};
pub(crate) use send::{Produced, Unsent, send, send_batches};
pub(crate) use suggest::find_or_suggest;
