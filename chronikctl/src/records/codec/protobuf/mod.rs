//! Protobuf messages, to and from JSON. Unlike in Protobuf's own mapping, fields keep the names that the schema gives
//! them, defaults are shown, and 64-bit integers are numbers, so that a jq expression can compare them.

mod decode;
mod encode;
mod schema;
#[cfg(test)]
mod tests;
mod well_known;

pub(crate) use decode::decode;
pub(crate) use encode::encode;
pub(crate) use protox::prost_reflect::{FileDescriptor, MessageDescriptor};
pub(crate) use schema::{Imports, compile, find_message, message_at, read_indexes, write_indexes};
