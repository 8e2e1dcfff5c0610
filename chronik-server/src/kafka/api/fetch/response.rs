//! Fetch responses of versions 4 to 18: a skeleton of fields with the stored batches chained in between, uncopied.

use bytes::{Bytes, BytesMut};
use chronik_core::ids::GroupUid;
use chronik_core::partition::Aborted;
use chronik_records::batch;

use super::request::TopicKey;
use crate::kafka::api::redirect::{self, Endpoint, LeaderHint};
use crate::kafka::codec::header::Header;
use crate::kafka::codec::response::{Response, begin};
use crate::kafka::codec::wire::WireWriter;
use crate::kafka::error_code::ErrorCode;

/// Size of a partition's row without its records.
const ROW_BYTES: usize = 64;
/// The client should keep fetching from this node.
const NO_PREFERRED_REPLICA: i32 = -1;

#[derive(Debug)]
pub(super) struct TopicResponse {
    pub(super) topic: TopicKey,
    pub(super) partitions: Vec<PartitionResponse>,
}

#[derive(Debug)]
pub(super) struct PartitionResponse {
    pub(super) index: i32,
    pub(super) error: ErrorCode,
    pub(super) high_watermark: i64,
    pub(super) last_stable_offset: i64,
    pub(super) log_start_offset: i64,
    /// Whether the replica has records above its high watermark.
    pub(super) has_uncommitted: bool,
    /// The client drops the records of these transactions.
    pub(super) aborted: Vec<Aborted>,
    /// Whole batches in the order of their offsets.
    pub(super) records: Vec<Bytes>,
    /// The Raft group that the records were read from.
    pub(super) group: Option<GroupUid>,
    pub(super) leader: Option<LeaderHint>,
    /// The preferred read replica, which is closer to the client.
    pub(super) preferred: Option<i32>,
}

impl PartitionResponse {
    pub(super) fn failed(index: i32, error: ErrorCode) -> Self {
        let records = Vec::new();
        PartitionResponse {
            index,
            error,
            high_watermark: -1,
            last_stable_offset: -1,
            log_start_offset: -1,
            has_uncommitted: false,
            aborted: Vec::new(),
            records,
            group: None,
            leader: None,
            preferred: None,
        }
    }

    /// An empty result that redirects the client to a closer replica.
    pub(super) fn redirect(index: i32, preferred: i32) -> Self {
        PartitionResponse {
            preferred: Some(preferred),
            ..PartitionResponse::failed(index, ErrorCode::None)
        }
    }

    pub(super) fn record_bytes(&self) -> usize {
        self.records.iter().map(Bytes::len).sum()
    }

    pub(super) fn record_count(&self) -> u64 {
        let batches = self.records.iter().flat_map(|bytes| batch::each(bytes));
        let counts = batches.flatten().map(|(header, _)| header.record_count);
        counts.map(|count| count.max(0) as u64).sum()
    }
}

pub(super) fn encode(
    header: &Header,
    throttle_ms: i32,
    (error, session_id): (ErrorCode, i32),
    read_committed: bool,
    topics: Vec<TopicResponse>,
    endpoints: &[Endpoint],
) -> Response {
    let version = header.version;
    let flexible = header.version >= 12;
    let field_bytes = topics
        .iter()
        .map(|topic| ROW_BYTES * (4 + topic.partitions.len()))
        .sum();
    let mut out = ChunkWriter::new(WireWriter::new(
        begin(header, flexible, field_bytes),
        flexible,
    ));
    out.fields.i32(throttle_ms);
    if version >= 7 {
        out.fields.i16(error.number()).i32(session_id);
    }

    out.fields.count(topics.len());
    for topic in topics {
        match topic.topic {
            TopicKey::Name(name) => _ = out.fields.text(&name),
            TopicKey::Id(id) => _ = out.fields.uuid(id.0),
        }
        out.fields.count(topic.partitions.len());
        topic
            .partitions
            .into_iter()
            .for_each(|row| write_partition(&mut out, version, read_committed, row));
        out.fields.no_tags();
    }

    if version >= 16 && !endpoints.is_empty() {
        out.fields.tags(&[(0, &redirect::endpoints(endpoints))]);
    } else {
        out.fields.no_tags();
    }
    out.finish()
}

fn write_partition(
    out: &mut ChunkWriter,
    version: i16,
    read_committed: bool,
    row: PartitionResponse,
) {
    let fields = &mut out.fields;
    fields
        .i32(row.index)
        .i16(row.error.number())
        .i64(row.high_watermark)
        .i64(row.last_stable_offset);
    if version >= 5 {
        fields.i64(row.log_start_offset);
    }

    if read_committed {
        fields.count(row.aborted.len());
        for aborted in &row.aborted {
            fields
                .i64(aborted.producer_id)
                .i64(aborted.first_offset)
                .no_tags();
        }
    } else {
        fields.null_array();
    }

    if version >= 11 {
        fields.i32(row.preferred.unwrap_or(NO_PREFERRED_REPLICA));
    }

    // Write length zero if there are no records: null would be a protocol error for librdkafka.
    fields.count(row.record_bytes());
    out.chain(row.records);
    match row.leader {
        Some(hint) if version >= 12 => _ = out.fields.tags(&[(1, &redirect::leader(hint))]),
        _ => _ = out.fields.no_tags(),
    }
}

/// Fields written so far, and the chunks that are complete.
struct ChunkWriter {
    fields: WireWriter,
    first: Option<BytesMut>,
    rest: Vec<Bytes>,
}

impl ChunkWriter {
    fn new(fields: WireWriter) -> Self {
        ChunkWriter {
            fields,
            first: None,
            rest: Vec::new(),
        }
    }

    fn chain(&mut self, records: Vec<Bytes>) {
        if records.is_empty() {
            return;
        }
        self.close_chunk();
        self.rest.extend(records);
    }

    fn close_chunk(&mut self) {
        let chunk = self.fields.split();
        match self.first {
            None => self.first = Some(chunk),
            Some(_) => self.rest.push(chunk.freeze()),
        }
    }

    fn finish(mut self) -> Response {
        self.close_chunk();
        let first = self.first.expect("a response has at least its length");
        Response::finish(first, self.rest)
    }
}
