//! `capture`: measures the shape of a live workload, and writes a suite that replays it.
//!
//! It sends only Metadata, ListOffsets, Fetch, ListGroups and OffsetFetch. It does not use librdkafka, whose consumer
//! fetches ahead as it likes and hides the batch headers.

mod brokers;
mod command;
mod groups;
mod keys;
mod sample;
mod suite_file;
mod traffic;

pub(crate) use command::{CaptureArguments, run};
