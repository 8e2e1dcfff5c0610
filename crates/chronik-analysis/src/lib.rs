//! Judgements that the server and `chronikctl` share. This crate does no I/O and reads no clock.

pub mod availability;
pub mod lag;
pub mod pattern;
pub mod placement;
pub mod retention;
