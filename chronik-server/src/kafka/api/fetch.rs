//! Fetch: whole committed batches from an offset on, waiting for them if the client wants to.

mod nearest;
mod request;
mod response;
#[cfg(test)]
mod tests;

use std::cell::LazyCell;
use std::sync::Arc;
use std::time::Duration;

use chronik_core::catalog::Topic;
use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::security::{Operation, Resource};
use chronik_records::batch::{self, Compression};

use super::convert::broker_id;
use super::redirect;
use crate::audit;
use crate::broker::{FetchLimits, Fetched, ReadError, ReadPartition, ReadSession, Source, View};
use crate::kafka::authorization::{self, Access};
use crate::kafka::budget::Reservation;
use crate::kafka::codec::response::Hold;
use crate::kafka::dispatch::Outcome;
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;
use crate::kafka::request_order::FetchPermit;
use crate::telemetry::metrics::FetchPhase;
use crate::telemetry::traces::ErrorName;
pub(in crate::kafka) use request::FetchRequest;
use request::{FetchPartition, FetchTopic, TopicKey};
use response::{PartitionResponse, TopicResponse};

/// Maximum size of a response regardless of what the client requests; at least one batch is always returned.
const MAX_RESPONSE_BYTES: i32 = 55 << 20;
/// What a response may carry outside the shared budget when slow readers have exhausted it.
const UNBUDGETED_BYTES: usize = 1 << 20;
const MAX_WAIT_MS: i32 = 5 * 60 * 1000;
/// Clients before this version cannot read zstd.
const ZSTD_FROM: i16 = 10;
/// Older clients do not know KAFKA_STORAGE_ERROR, and would not retry it.
const STORAGE_ERROR_FROM: i16 = 6;
/// From this version on, clients may be redirected to a follower and fetch from it (KIP-392).
const FOLLOWERS_FROM: i16 = 11;
/// Ends a session: such a request is complete in itself.
const FINAL_EPOCH: i32 = -1;

pub(in crate::kafka) async fn handle(
    context: RequestContext,
    request: FetchRequest,
    mut permit: FetchPermit,
) -> Outcome {
    let (read_committed, throttle) = (request.read_committed, context.throttle());
    let empty = |throttle_ms, error| {
        Outcome::Respond(response::encode(
            context.header(),
            throttle_ms,
            error,
            read_committed,
            Vec::new(),
            &[],
        ))
    };
    // This node opens no sessions, so any session that a client names is unknown.
    let continues_session = request.session_epoch != FINAL_EPOCH
        && (request.session_id != 0 || request.session_epoch != 0);
    if continues_session {
        let error = ErrorCode::FetchSessionIdNotFound;
        context.span().fail(ErrorName(&error));
        return empty(throttle.settle(), error);
    }
    let Some(quota_bytes) = throttle.admit_fetch() else {
        // Java expects a throttle time in a response without partitions.
        return empty(throttle.settle().max(1), ErrorCode::None);
    };
    let mut topics = fetch(&context, request, quota_bytes, &mut permit.read_session).await;
    context.span().start_phase("fetch.respond");
    let reservation = reserve_memory(&context, &mut topics);
    if context.span().is_sampled() {
        describe_response(&context, &topics);
    }
    record_metrics(&context, &topics);
    if quota_bytes != usize::MAX {
        let rows = topics.iter().flat_map(|topic| &topic.partitions);
        throttle.charge_fetch(rows.map(PartitionResponse::record_bytes).sum());
    }
    let hints = topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().filter_map(|row| row.leader));
    let endpoints = redirect::endpoints_of(&context, hints);
    let mut response = response::encode(
        context.header(),
        throttle.settle(),
        ErrorCode::None,
        read_committed,
        topics,
        &endpoints,
    );
    response.hold = Some(Hold {
        permit,
        _reservation: reservation,
    });
    Outcome::Respond(response)
}

/// Reserves the records' size in the shared response budget. If slow readers have exhausted it, only the first records
/// are sent, and the client fetches the rest again.
fn reserve_memory(context: &RequestContext, topics: &mut [TopicResponse]) -> Option<Reservation> {
    let rows = || topics.iter().flat_map(|topic| &topic.partitions);
    let reservation = context
        .kafka()
        .response_budget()
        .try_take(rows().map(PartitionResponse::record_bytes).sum());
    if reservation.is_none() {
        let mut total = 0;
        for row in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            row.records.retain(|batches| {
                let is_first = total == 0;
                total += batches.len();
                is_first || total <= UNBUDGETED_BYTES
            });
            let last = row
                .records
                .last()
                .and_then(|it| batch::each(it).flatten().last());
            let end = last.map_or(0, |(header, _)| header.next_offset());
            row.aborted.retain(|aborted| aborted.first_offset < end);
        }
    }
    reservation
}

fn record_metrics(context: &RequestContext, topics: &[TopicResponse]) {
    let metrics = &context.kafka().metrics().fetch;
    metrics
        .latency
        .at(FetchPhase::Total)
        .observe(context.arrived_at().elapsed());
    let view = LazyCell::new(|| context.broker().view());
    for row in topics.iter().flat_map(|topic| &topic.partitions) {
        context.count_error(row.error);
        let bytes = row.record_bytes() as u64;
        if bytes == 0 {
            continue;
        }
        metrics.bytes.add(bytes);
        if let Some(status) = row.group.and_then(|group| view.groups.get(&group)) {
            status.fetched().add(bytes, row.record_count());
        }
    }
}

fn describe_response(context: &RequestContext, topics: &[TopicResponse]) {
    let span = context.span();
    let rows = || topics.iter().flat_map(|topic| &topic.partitions);
    if let [only] = topics {
        if let Ok(topic) = find_topic(&context.broker().view(), &only.topic) {
            span.set_text("messaging.destination.name", &topic.name);
        }
        if let [row] = &only.partitions[..] {
            span.set_text("messaging.destination.partition.id", row.index);
        }
    }
    span.set_number("chronik.partitions", rows().count());
    let bytes: usize = rows().map(PartitionResponse::record_bytes).sum();
    span.set_number("chronik.bytes", bytes);
}

async fn fetch(
    context: &RequestContext,
    request: FetchRequest,
    quota_bytes: usize,
    read_session: &mut ReadSession,
) -> Vec<TopicResponse> {
    // A fetch that waits keeps the rights that it has now.
    let access = Access::of(context);
    let view = access.view();
    let rack = request.rack.as_deref();
    let mut reads = Vec::new();
    let mut has_resolved = false;
    let resolve = |FetchTopic { topic, partitions }: FetchTopic| {
        let found = match request.claims_replica {
            true => find_for_replica(context, &access, &topic),
            false => find_for_consumer(&access, &topic),
        };
        let row = |partition: FetchPartition| match resolve(context, view, &found, rack, &partition)
        {
            Ok(read) => {
                let row = Row::Read(partition.index, read.group);
                reads.push(read);
                row
            }
            Err(response) => {
                has_resolved = true;
                Row::Resolved(response)
            }
        };
        (topic, partitions.into_iter().map(row).collect::<Vec<_>>())
    };
    let topics: Vec<_> = request.topics.into_iter().map(resolve).collect();
    drop(access);
    let max_bytes = request.max_bytes.clamp(0, MAX_RESPONSE_BYTES) as usize;
    // Respond immediately if a partition's result is already known, or if there is nothing to read, as in a request
    // that closes a session.
    let max_wait_ms = if has_resolved || reads.is_empty() {
        0
    } else {
        request.max_wait_ms.clamp(0, MAX_WAIT_MS)
    };
    let limits = FetchLimits {
        source: match context.version() {
            FOLLOWERS_FROM.. => Source::AnyReplica,
            _ => Source::Leader,
        },
        read_committed: request.read_committed,
        // Whole batches rarely fill the quota's share exactly, so a fetch must not wait for that.
        min_bytes: (request.min_bytes.max(0) as usize)
            .min(max_bytes)
            .min(quota_bytes.div_ceil(2)),
        max_bytes: max_bytes.min(quota_bytes),
        max_wait: Duration::from_millis(max_wait_ms as u64),
    };
    let mut fetched = context
        .broker()
        .fetcher()
        .fetch(reads, limits, read_session, context.span())
        .await
        .into_iter();
    let mut response = |row: Row| match row {
        Row::Resolved(response) => response,
        Row::Read(index, group) => {
            let fetched = fetched.next().expect("one result per partition read");
            match return_to_leader(context, rack, group, &fetched) {
                Some(leader) => PartitionResponse::redirect(index, broker_id(leader).0),
                None => PartitionResponse {
                    group: Some(group),
                    ..partition_response(context.version(), index, fetched)
                },
            }
        }
    };
    let responses = topics.into_iter().map(|(topic, rows)| TopicResponse {
        topic,
        partitions: rows.into_iter().map(&mut response).collect(),
    });
    responses.collect()
}

/// A partition of the request: still to be read, or already resolved.
enum Row {
    Read(i32, GroupUid),
    Resolved(PartitionResponse),
}

fn find_for_consumer(access: &Access<'_>, key: &TopicKey) -> Result<Arc<Topic>, ErrorCode> {
    let found = find_topic(access.view(), key);
    let name: &str = match (key, &found) {
        (TopicKey::Name(name), _) => name,
        (TopicKey::Id(_), Ok(topic)) => &topic.name,
        // Ids are random, so it reveals nothing that one is unknown.
        (TopicKey::Id(_), Err(error)) => return Err(*error),
    };
    access.check(authorization::topic(name))?;
    found
}

fn find_for_replica(
    context: &RequestContext,
    access: &Access<'_>,
    key: &TopicKey,
) -> Result<Arc<Topic>, ErrorCode> {
    let checked = access.check(Resource::CLUSTER);
    checked.map_err(|_| ErrorCode::TopicAuthorizationFailed)?;
    let topic = find_topic(access.view(), key)?;
    // Otherwise a replica id would keep a read out of the audit log.
    let auth = context.kafka().auth();
    if auth.records_data_requests() {
        let identity = context.identity();
        let event = identity.event(Operation::Read, format_args!("topic:{}", topic.name));
        auth.audit().record(event, audit::Outcome::Allowed);
    }
    Ok(topic)
}

fn find_topic(view: &View, topic: &TopicKey) -> Result<Arc<Topic>, ErrorCode> {
    match topic {
        TopicKey::Name(name) => view
            .catalog
            .topic(name)
            .cloned()
            .ok_or(ErrorCode::UnknownTopicOrPartition),
        TopicKey::Id(id) => view
            .catalog
            .topic_by_id(*id)
            .cloned()
            .ok_or(ErrorCode::UnknownTopicId),
    }
}

fn resolve(
    context: &RequestContext,
    view: &View,
    topic: &Result<Arc<Topic>, ErrorCode>,
    rack: Option<&str>,
    requested: &FetchPartition,
) -> Result<ReadPartition, PartitionResponse> {
    let failed = |error| PartitionResponse::failed(requested.index, error);
    let topic = topic.as_ref().map_err(|error| failed(*error))?;
    let partition = usize::try_from(requested.index)
        .ok()
        .and_then(|index| topic.partitions.get(index));
    let partition = partition.ok_or_else(|| failed(ErrorCode::UnknownTopicOrPartition))?;
    let own = context.broker().settings().node;
    if let Some(node) = rack.and_then(|rack| nearest::replica(view, partition, own, rack))
        && !context.lacks_listener(view, node)
    {
        return Err(PartitionResponse::redirect(
            requested.index,
            broker_id(node).0,
        ));
    }
    Ok(ReadPartition {
        group: partition.group,
        offset: requested.fetch_offset,
        max_bytes: requested.max_bytes.max(0) as usize,
        expected_epoch: (requested.current_leader_epoch >= 0)
            .then_some(requested.current_leader_epoch),
    })
}

/// Returns the leader if this node cannot serve a client that was redirected to it. An error is not enough: older
/// librdkafka versions stay with their preferred read replica for as long as the leader does not change.
fn return_to_leader(
    context: &RequestContext,
    rack: Option<&str>,
    group: GroupUid,
    fetched: &Result<Fetched, ReadError>,
) -> Option<NodeId> {
    let (Some(rack), Err(ReadError::NotLeader(_) | ReadError::UnknownGroup)) = (rack, fetched)
    else {
        return None;
    };
    let broker = context.broker();
    nearest::leader(&broker.view(), group, broker.settings().node, rack)
}

fn partition_response(
    version: i16,
    index: i32,
    fetched: Result<Fetched, ReadError>,
) -> PartitionResponse {
    match fetched {
        Ok(fetched) if version < ZSTD_FROM && holds_zstd(&fetched) => {
            PartitionResponse::failed(index, ErrorCode::UnsupportedCompressionType)
        }
        Ok(Fetched {
            bounds,
            batches,
            aborted,
        }) => PartitionResponse {
            high_watermark: bounds.high_watermark,
            last_stable_offset: bounds.last_stable_offset,
            aborted,
            log_start_offset: bounds.start_offset,
            records: batches,
            ..PartitionResponse::failed(index, ErrorCode::None)
        },
        Err(ReadError::Storage(_)) if version < STORAGE_ERROR_FROM => {
            PartitionResponse::failed(index, ErrorCode::NotLeaderOrFollower)
        }
        Err(error) => {
            let leader = match error {
                ReadError::NotLeader(hint) => redirect::hint(hint),
                _ => None,
            };
            PartitionResponse {
                leader,
                ..PartitionResponse::failed(index, (&error).into())
            }
        }
    }
}

fn holds_zstd(fetched: &Fetched) -> bool {
    let headers = fetched.batches.iter().flat_map(|bytes| batch::each(bytes));
    headers
        .flatten()
        .any(|(header, _)| header.compression() == Ok(Compression::Zstd))
}
