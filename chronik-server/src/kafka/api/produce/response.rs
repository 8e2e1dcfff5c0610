//! Produce responses of versions 3 to 13, in the order of the request's topics and partitions.

use chronik_core::ids::TopicId;

use super::request::TOPIC_IDS_FROM;
use crate::kafka::api::redirect::{self, Endpoint, LeaderHint};
use crate::kafka::codec::header::Header;
use crate::kafka::codec::response::{Response, begin};
use crate::kafka::codec::wire::WireWriter;
use crate::kafka::error_code::ErrorCode;

/// Size of a partition's row without an error message.
const ROW_BYTES: usize = 64;

#[derive(Debug)]
pub(super) struct TopicResponse {
    pub(super) name: Box<str>,
    pub(super) id: TopicId,
    pub(super) partitions: Vec<PartitionResponse>,
}

#[derive(Debug)]
pub(super) struct PartitionResponse {
    pub(super) index: i32,
    pub(super) error: ErrorCode,
    pub(super) base_offset: i64,
    /// -1 unless the topic's records carry the leader's time.
    pub(super) log_append_time_ms: i64,
    pub(super) log_start_offset: i64,
    pub(super) message: Option<String>,
    /// The records that made the whole batch invalid, where that is known: clients may send the others again.
    pub(super) bad_records: Vec<i32>,
    /// KIP-951: where the leader really is.
    pub(super) leader: Option<LeaderHint>,
}

impl PartitionResponse {
    pub(super) fn failed(index: i32, error: ErrorCode, message: Option<String>) -> Self {
        PartitionResponse {
            index,
            error,
            base_offset: -1,
            log_append_time_ms: -1,
            log_start_offset: -1,
            message,
            bad_records: Vec::new(),
            leader: None,
        }
    }
}

pub(super) fn encode(
    header: &Header,
    throttle_ms: i32,
    topics: &[TopicResponse],
    endpoints: &[Endpoint],
) -> Response {
    let version = header.version;
    let flexible = header.version >= 9;
    let rows = topics
        .iter()
        .map(|topic| topic.name.len() + ROW_BYTES * (1 + topic.partitions.len()));
    let mut out = WireWriter::new(begin(header, flexible, rows.sum()), flexible);
    out.count(topics.len());

    for topic in topics {
        match version {
            TOPIC_IDS_FROM.. => out.uuid(topic.id.0),
            _ => out.text(&topic.name),
        };
        out.count(topic.partitions.len());
        topic
            .partitions
            .iter()
            .for_each(|partition| write_partition(&mut out, version, partition));
        out.no_tags();
    }

    out.i32(throttle_ms);
    if version >= 10 && !endpoints.is_empty() {
        out.tags(&[(0, &redirect::endpoints(endpoints))]);
    } else {
        out.no_tags();
    }
    Response::finish(out.into_bytes(), Vec::new())
}

fn write_partition(out: &mut WireWriter, version: i16, row: &PartitionResponse) {
    out.i32(row.index)
        .i16(row.error.number())
        .i64(row.base_offset)
        .i64(row.log_append_time_ms);
    if version >= 5 {
        out.i64(row.log_start_offset);
    }

    if version >= 8 {
        out.count(row.bad_records.len());
        for position in &row.bad_records {
            // The partition's error message below covers all of them.
            out.i32(*position).nullable_text(None).no_tags();
        }
        out.nullable_text(row.message.as_deref());
    }

    match row.leader {
        Some(hint) if version >= 10 => _ = out.tags(&[(0, &redirect::leader(hint))]),
        _ => _ = out.no_tags(),
    }
}
