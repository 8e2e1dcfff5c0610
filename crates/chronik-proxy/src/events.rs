//! Derives the events of observations from requests and responses.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashSet};

use chronik_client::complete_batches;
use chronik_records::{BatchHeader, Compression, Marker, batch, decompress_records, records};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{FetchRequest, FetchResponse, ProduceRequest};
use uuid::Uuid;

use crate::limits::{MAX_DECOMPRESSED_BYTES, MAX_HASHED_RECORDS};
use crate::message::{RequestBody, ResponseBody};
use crate::request::{Partition, Request, printable};
use crate::shared::Shared;
use crate::{
    Content, Delivered, ErrorCode, Event, FetchedPartition, PartitionOffset, ProducedBatch,
    RecordHash, Stored, error_codes,
};

/// The `isolation_level` of a Fetch request.
const READ_COMMITTED: i8 = 1;

/// Something that a request asks the broker to store. Its event is emitted whether or not a response arrives.
pub(crate) struct Write {
    /// `None` for the end of a transaction.
    pub(crate) partition: Option<Partition>,
    pub(crate) event: Event,
}

/// What a response says about a [`Write`].
#[derive(Clone, Copy)]
pub(crate) struct WriteResult {
    pub(crate) error: i16,
    base_offset: i64,
}

impl WriteResult {
    pub(crate) fn stored(self) -> Stored {
        match self.error {
            0 if self.base_offset >= 0 => Stored::At(self.base_offset),
            0 => Stored::Unknown,
            code if error_codes::leaves_outcome_unknown(ErrorCode(code)) => Stored::Unknown,
            _ => Stored::No,
        }
    }
}

/// Lists the writes of a request in its order, as neither stored nor answered.
pub(crate) fn list_writes(request: &Request, shared: &Shared) -> Vec<Write> {
    let commit = |transactional_id: Option<&str>, topic: &str, partition: i32, offset: i64| Write {
        partition: Some(shared.topic(topic, Uuid::nil()).partition(partition)),
        event: Event::Commit {
            group: group_of(request),
            transactional_id: transactional_id.map(printable),
            is_member: request.member().is_some(),
            topic: printable(topic),
            partition,
            offset,
            is_stored: false,
            error: None,
        },
    };

    let mut writes = Vec::new();
    match &request.body {
        RequestBody::Produce(body) => return list_batches(request, body, shared),
        RequestBody::OffsetCommit(body) => {
            for topic in &body.topics {
                for partition in &topic.partitions {
                    writes.push(commit(
                        None,
                        &topic.name,
                        partition.partition_index,
                        partition.committed_offset,
                    ));
                }
            }
        }
        RequestBody::TxnOffsetCommit(body) => {
            for topic in &body.topics {
                for partition in &topic.partitions {
                    writes.push(commit(
                        Some(body.transactional_id.as_str()),
                        &topic.name,
                        partition.partition_index,
                        partition.committed_offset,
                    ));
                }
            }
        }
        RequestBody::EndTxn(body) => writes.push(Write {
            partition: None,
            event: Event::EndTxn {
                transactional_id: printable(&body.transactional_id),
                producer_id: body.producer_id.0,
                producer_epoch: body.producer_epoch,
                commit: body.committed,
                is_stored: false,
                error: None,
            },
        }),
        _ => {}
    }
    writes
}

fn list_batches(request: &Request, body: &ProduceRequest, shared: &Shared) -> Vec<Write> {
    let mut hasher = RecordHasher {
        shared,
        bytes_left: MAX_DECOMPRESSED_BYTES,
        records_left: MAX_HASHED_RECORDS,
    };
    let all_data = body
        .topic_data
        .iter()
        .flat_map(|topic| &topic.partition_data);

    let mut writes = Vec::new();
    for (partition, data) in request.partitions.iter().zip(all_data) {
        let bytes = data.records.as_deref().unwrap_or_default();
        let header = BatchHeader::read(bytes).ok();
        let topic = partition.topic.name.to_string();
        let records = hasher.hash_records(bytes).unwrap_or_else(|| {
            let message = format!("a batch for topic {topic} is invalid or too large to inspect, so its records are not checked");
            shared.report_problem(&request.origin, message);
            Vec::new()
        });

        let batch = ProducedBatch {
            topic,
            partition: partition.index,
            acks: body.acks,
            transactional_id: body.transactional_id.as_ref().map(|id| printable(id)),
            producer_id: header.map_or(-1, |header| header.producer_id),
            producer_epoch: header.map_or(-1, |header| header.producer_epoch),
            base_sequence: header.map_or(-1, |header| header.base_sequence),
            records,
            stored: Stored::No,
            duplicate: None,
            error: None,
        };
        writes.push(Write {
            partition: Some(partition.clone()),
            event: Event::Produce(batch),
        });
    }
    writes
}

/// Hashes the records of one request. The limits span all of its batches, so many small bombs cost no more than one.
struct RecordHasher<'a> {
    shared: &'a Shared,
    bytes_left: usize,
    records_left: usize,
}

impl RecordHasher<'_> {
    fn hash_records(&mut self, batches: &[u8]) -> Option<Vec<RecordHash>> {
        let mut hashes = Vec::new();
        for batch in batch::each(batches) {
            let (header, bytes) = batch.ok()?;
            let data = self.decompress(&header, bytes)?;
            for record in records(&header, &data) {
                let record = record.ok()?;
                self.records_left = self.records_left.checked_sub(1)?;
                let key = record.key.map(|key| self.shared.keyed_hash(key));
                let payload = self.shared.keyed_hash((key, record.value));
                let content = record.headers().fold(payload, |hash, header| {
                    self.shared.keyed_hash((hash, header))
                });
                hashes.push(RecordHash {
                    key,
                    payload,
                    content,
                    timestamp_ms: record.timestamp_ms,
                });
            }
        }
        Some(hashes)
    }

    fn decompress<'b>(&mut self, header: &BatchHeader, bytes: &'b [u8]) -> Option<Cow<'b, [u8]>> {
        if header.compression().ok()? == Compression::None {
            return bytes.get(batch::HEADER_LEN..).map(Cow::Borrowed);
        }

        // A failure may have done all the work that the limit allows, so it leaves nothing for later batches.
        let limit = std::mem::take(&mut self.bytes_left);
        if limit == 0 {
            return None;
        }
        let data = decompress_records(bytes, limit).ok()?;
        self.bytes_left = limit.saturating_sub(data.len());
        Some(Cow::Owned(data))
    }
}

/// The results in a response, by [`Write::partition`].
pub(crate) fn write_results(
    response: &ResponseBody,
    shared: &Shared,
) -> BTreeMap<Option<Partition>, WriteResult> {
    let mut results = BTreeMap::new();
    let mut add = |partition, error, base_offset| {
        results.insert(partition, WriteResult { error, base_offset });
    };

    match response {
        ResponseBody::Produce(body) => {
            for entry in &body.responses {
                let topic = shared.topic(&entry.name, entry.topic_id);
                for result in &entry.partition_responses {
                    add(
                        Some(topic.partition(result.index)),
                        result.error_code,
                        result.base_offset,
                    );
                }
            }
        }
        ResponseBody::OffsetCommit(body) => {
            for entry in &body.topics {
                let topic = shared.topic(&entry.name, Uuid::nil());
                for result in &entry.partitions {
                    add(
                        Some(topic.partition(result.partition_index)),
                        result.error_code,
                        -1,
                    );
                }
            }
        }
        ResponseBody::TxnOffsetCommit(body) => {
            for entry in &body.topics {
                let topic = shared.topic(&entry.name, Uuid::nil());
                for result in &entry.partitions {
                    add(
                        Some(topic.partition(result.partition_index)),
                        result.error_code,
                        -1,
                    );
                }
            }
        }
        ResponseBody::EndTxn(body) => add(None, body.error_code, -1),
        _ => {}
    }
    results
}

/// The events for what a client learns from a response, apart from the results of its writes.
pub(crate) fn describe_response(
    request: &Request,
    response: &ResponseBody,
    shared: &Shared,
) -> Vec<Event> {
    // The offset responses have different types with the same fields.
    macro_rules! offsets {
        ($topics:expr, $offset:ident) => {{
            let mut offsets = Vec::new();
            for topic in &$topics {
                for partition in &topic.partitions {
                    if partition.error_code == 0 && partition.$offset >= 0 {
                        offsets.push(PartitionOffset {
                            topic: printable(&topic.name),
                            partition: partition.partition_index,
                            offset: partition.$offset,
                        });
                    }
                }
            }
            offsets
        }};
    }

    let group = group_of(request);
    let event = match (&request.body, response) {
        (RequestBody::Fetch(fetch), ResponseBody::Fetch(body)) if body.error_code == 0 => {
            Event::Fetch {
                partitions: fetched_partitions(fetch, body, shared),
            }
        }
        (_, ResponseBody::ShareFetch(body)) if body.error_code == 0 => Event::ShareFetch { group },
        (_, ResponseBody::ListOffsets(body)) => Event::ListOffsets {
            offsets: offsets!(body.topics, offset),
        },
        (_, ResponseBody::OffsetFetch(body)) if body.groups.is_empty() => Event::OffsetFetch {
            group,
            offsets: offsets!(body.topics, committed_offset),
        },
        (_, ResponseBody::OffsetFetch(body)) => {
            let events = body.groups.iter().map(|group| Event::OffsetFetch {
                group: printable(&group.group_id),
                offsets: offsets!(group.topics, committed_offset),
            });
            return events.collect();
        }
        (RequestBody::SyncGroup(sync), ResponseBody::SyncGroup(body)) if body.error_code == 0 => {
            Event::Assigned {
                group,
                generation: sync.generation_id,
            }
        }
        (RequestBody::LeaveGroup(_), _) => Event::Left { group },
        (RequestBody::ConsumerGroupHeartbeat(heartbeat), _) if heartbeat.member_epoch < 0 => {
            Event::Left { group }
        }
        (_, ResponseBody::ConsumerGroupHeartbeat(body))
            if body.error_code == 0 && body.assignment.is_some() =>
        {
            Event::Assigned {
                group,
                generation: body.member_epoch,
            }
        }
        _ => return Vec::new(),
    };
    vec![event]
}

fn fetched_partitions(
    request: &FetchRequest,
    response: &FetchResponse,
    shared: &Shared,
) -> Vec<FetchedPartition> {
    let blank = |partition: &Partition| FetchedPartition {
        topic: partition.topic.name.to_string(),
        partition: partition.index,
        fetch_offset: None,
        next_offset: None,
        high_watermark: -1,
        log_start_offset: -1,
        error: 0,
        reads_committed: request.isolation_level == READ_COMMITTED,
        delivered: Vec::new(),
    };

    let mut partitions = BTreeMap::new();
    for entry in &request.topics {
        let topic = shared.topic(&entry.topic, entry.topic_id);
        for wanted in &entry.partitions {
            let fetched = partitions
                .entry(topic.partition(wanted.partition))
                .or_insert_with_key(blank);
            fetched.fetch_offset = Some(wanted.fetch_offset);
        }
    }

    for entry in &response.responses {
        let topic = shared.topic(&entry.topic, entry.topic_id);
        for data in &entry.partitions {
            let fetched = partitions
                .entry(topic.partition(data.partition_index))
                .or_insert_with_key(blank);
            fetched.delivered = list_delivered(data, fetched.reads_committed);
            fetched.next_offset = fetched.delivered.last().map(|last| last.offsets.end);
            fetched.high_watermark = data.high_watermark;
            fetched.log_start_offset = data.log_start_offset;
            fetched.error = data.error_code;
        }
    }
    partitions.into_values().collect()
}

/// Classifies batches as a consumer does: a listed transaction is aborted from its first offset to its producer's marker.
fn list_delivered(data: &PartitionData, reads_committed: bool) -> Vec<Delivered> {
    let mut aborted: Vec<_> = data.aborted_transactions.iter().flatten().collect();
    aborted.sort_by_key(|transaction| transaction.first_offset);
    let mut aborted = aborted.into_iter().peekable();
    let mut aborting_producers = HashSet::new();

    let mut delivered: Vec<Delivered> = Vec::new();
    let batches = complete_batches(data.records.as_deref().unwrap_or_default());
    for (header, bytes) in batches.map_while(Result::ok) {
        let span = i64::from(header.last_offset_delta) + 1;
        let offsets = header.base_offset..header.base_offset.saturating_add(span);
        while let Some(transaction) = aborted.next_if(|next| next.first_offset < offsets.end) {
            aborting_producers.insert(transaction.producer_id.0);
        }

        let producer_id = header.producer_id;
        let content = if let Some(Marker { is_commit, .. }) = Marker::read(&header, bytes) {
            aborting_producers.remove(&producer_id);
            Content::Marker {
                producer_id,
                is_commit,
            }
        } else if header.is_control() || i64::from(header.record_count) != span {
            Content::Compacted
        } else if header.is_transactional() && !reads_committed {
            Content::Uncommitted { producer_id }
        } else if header.is_transactional() && aborting_producers.contains(&producer_id) {
            Content::Aborted
        } else {
            Content::Records
        };

        match delivered.last_mut() {
            Some(last) if last.content == content && last.offsets.end == offsets.start => {
                last.offsets.end = offsets.end
            }
            _ => delivered.push(Delivered { offsets, content }),
        }
    }
    delivered
}

/// The event for the first request of a connection.
pub(crate) fn describe_client(request: &Request) -> Event {
    let software = match &request.body {
        RequestBody::ApiVersions(body) if !body.client_software_name.is_empty() => {
            let name = printable(&body.client_software_name);
            let version = printable(&body.client_software_version);
            Some(format!("{name} {version}"))
        }
        _ => None,
    };
    Event::Connected { software }
}

/// The event for a consumer's request to join. Members of other groups, such as Kafka Connect's workers, need not fetch.
pub(crate) fn describe_join(request: &Request) -> Option<Event> {
    let is_joining = match &request.body {
        RequestBody::JoinGroup(body) => body.protocol_type.as_str() == "consumer",
        RequestBody::ConsumerGroupHeartbeat(body) => body.member_epoch == 0,
        _ => false,
    };
    if !is_joining {
        return None;
    }
    Some(Event::Joining {
        group: group_of(request),
    })
}

fn group_of(request: &Request) -> String {
    printable(request.groups().pop().unwrap_or_default())
}
