//! Converts between binary formats and JSON. Schemas and records are both untrusted, so every conversion is bounded.

pub(super) mod avro;
mod cursor;
mod decimal;
pub(super) mod internal;
pub(super) mod json;
pub(super) mod json_schema;
mod mismatch;
pub(super) mod protobuf;

pub(super) use cursor::{Cursor, write_zigzag};
pub(super) use mismatch::Mismatch;
