//! Fetch: whole committed batches from an offset on, waiting for them if the client wants to.

mod nearest;
mod request;
mod response;
mod session;
#[cfg(test)]
mod tests;

use std::cell::LazyCell;
use std::sync::Arc;
use std::time::Duration;

use chronik_core::catalog::Topic;
use chronik_core::fetch_session::{FINAL_EPOCH, INITIAL_EPOCH};
use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::security::{Operation, Resource};
use chronik_records::batch::{self, Compression};
use tokio::time::Instant;

use super::convert::broker_id;
use super::redirect;
use crate::audit;
use crate::broker::{
    FetchAttempt, FetchLimits, Fetched, ReadError, ReadPartition, ReadSession, Source, View,
};
use crate::kafka::authorization::{self, Access};
use crate::kafka::budget::Reservation;
use crate::kafka::codec::response::Hold;
use crate::kafka::dispatch::{CloseReason, Outcome, Reply, RequestError};
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;
use crate::kafka::request_order::FetchPermit;
use crate::limits::FETCH_RESPONSE_BYTES;
use crate::telemetry::metrics::{FetchPhase, Limit};
use crate::telemetry::traces::ErrorName;
use crate::traffic::Volume;
pub(in crate::kafka) use request::FetchRequest;
use request::{FetchPartition, FetchTopic, TopicKey};
use response::{PartitionResponse, TopicResponse};
pub(in crate::kafka) use session::{FetchSession, SessionBudget};

/// What a response may carry outside the shared budget when slow readers have exhausted it.
const UNBUDGETED_BYTES: usize = 1 << 20;
/// How long a response is delayed whose records found no memory at all: the client fetches again at once.
const NO_MEMORY_DELAY: Duration = Duration::from_millis(100);
/// What a fetch keeps while it waits for records: for itself, and for each topic and partition in its [`Rows`]. The
/// latter includes the spare capacity of vectors, and the entry for its waiter in the partition.
const PARKED_FETCH_BYTES: usize = 2 << 10;
const PARKED_ROW_BYTES: usize = 128;
const MAX_WAIT_MS: i32 = 5 * 60 * 1000;
/// Clients before this version cannot read zstd.
const ZSTD_FROM: i16 = 10;
/// Older clients do not know KAFKA_STORAGE_ERROR, and would not retry it.
const STORAGE_ERROR_FROM: i16 = 6;
/// From this version on, clients may be redirected to a follower and fetch from it (KIP-392).
const FOLLOWERS_FROM: i16 = 11;
/// The session id of a response without a session.
const NO_SESSION: i32 = 0;

/// Serves a fetch off the I/O threads. Even an empty request may read every partition of a large session, or free them.
pub(in crate::kafka) fn handle_as_heavy(
    context: RequestContext,
    request: FetchRequest,
    permit: FetchPermit,
) -> Reply {
    let charge = context.charge().clone();
    let span = context.span().clone();
    let mut reply: Reply = Box::pin(handle(context, request, permit));
    if span.is_sampled() {
        reply = Box::pin(span.run(reply));
    }

    charge.continue_as_heavy(reply)
}

pub(in crate::kafka) async fn handle(
    context: RequestContext,
    mut request: FetchRequest,
    mut permit: FetchPermit,
) -> Outcome {
    let read_committed = request.read_committed;
    let throttle = context.throttle();
    let empty = |throttle_ms, error, session_id| {
        Outcome::Respond(response::encode(
            context.header(),
            throttle_ms,
            (error, session_id),
            read_committed,
            Vec::new(),
            &[],
        ))
    };

    let slot = &mut permit.fetch_session;
    let epoch = request.session_epoch;
    match epoch {
        INITIAL_EPOCH => *slot = None,
        FINAL_EPOCH => drop(slot.take_if(|session| session.id() == request.session_id)),
        _ => {
            if let Err(error) = FetchSession::advance(slot, &context, &mut request) {
                let error = ErrorCode::from(&error);
                context.span().fail(ErrorName(&error));
                return empty(throttle.settle(), error, NO_SESSION);
            }
        }
    }

    let quota_bytes = throttle.admit_fetch();
    if epoch == INITIAL_EPOCH && quota_bytes.is_some() {
        *slot = FetchSession::open(&context, &request);
    }

    let mut session = if epoch == FINAL_EPOCH {
        None
    } else {
        slot.as_deref_mut()
    };
    let session_id = session.as_deref().map_or(NO_SESSION, FetchSession::id);
    let Some(quota_bytes) = quota_bytes else {
        // Java expects a throttle time in a response without partitions. The ready partitions of a session stay so.
        return empty(throttle.settle().max(1), ErrorCode::None, session_id);
    };

    let sessions = (session.as_deref_mut(), &mut permit.read_session);
    let Ok((mut topics, planned)) = fetch(&context, request, quota_bytes, sessions).await else {
        return Outcome::Close(CloseReason::NoResponseMemory);
    };
    context.span().start_phase("fetch.respond");
    drop(planned);

    let reservation = reserve_memory(&context, &mut topics);
    if reservation.is_none() {
        tokio::time::sleep(NO_MEMORY_DELAY).await;
    }
    if let Some(session) = session {
        session.settle(&mut topics);
    }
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
        (ErrorCode::None, session_id),
        read_committed,
        topics,
        &endpoints,
    );

    context.charge().park_response();
    response.charge = Some(context.charge().clone());
    response.hold = Some(Box::new(Hold {
        permit,
        _reservation: reservation,
    }));
    Outcome::Respond(response)
}

/// Reserves the records' size in the user's share of the budget. If slow readers have exhausted that, only the first
/// records are sent, from the user's spare memory, and the client fetches the rest again. If that is exhausted too,
/// this removes all records and returns `None`.
fn reserve_memory(context: &RequestContext, topics: &mut [TopicResponse]) -> Option<Reservation> {
    let memory = context.charge().user();
    if let Some(reservation) = memory.records().try_take(record_bytes(topics)) {
        return Some(reservation);
    }

    let wanted_bytes = record_bytes(topics);
    truncate_records(topics, UNBUDGETED_BYTES);
    let reservation = memory.try_take_spare(record_bytes(topics));
    if reservation.is_none() {
        truncate_records(topics, 0);
    }

    if record_bytes(topics) < wanted_bytes {
        context.meter().report_limit(Limit::FetchMemory);
    }
    reservation
}

fn record_bytes(topics: &[TopicResponse]) -> usize {
    let rows = topics.iter().flat_map(|topic| &topic.partitions);
    rows.map(PartitionResponse::record_bytes).sum()
}

/// Unless the limit is zero, the first batch is kept whatever its size.
fn truncate_records(topics: &mut [TopicResponse], limit_bytes: usize) {
    let mut total = 0;
    for row in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        row.records.retain(|batches| {
            let is_first = total == 0;
            total += batches.len();
            (is_first && limit_bytes > 0) || total <= limit_bytes
        });

        let last = row
            .records
            .last()
            .and_then(|records| batch::each(records).flatten().last());
        let end = last.map_or(0, |(header, _)| header.next_offset());
        row.aborted.retain(|aborted| aborted.first_offset < end);
    }
}

fn record_metrics(context: &RequestContext, topics: &[TopicResponse]) {
    let metrics = &context.kafka().metrics().fetch;
    metrics
        .latency
        .at(FetchPhase::Total)
        .observe(context.arrived_at().elapsed());

    let view = LazyCell::new(|| context.broker().view());
    for topic in topics {
        let mut volume = Volume::default();
        let mut has_error = false;
        for row in &topic.partitions {
            context.count_error(row.error);
            has_error |= row.error != ErrorCode::None;
            let bytes = row.record_bytes() as u64;
            if bytes == 0 {
                continue;
            }

            let records = row.record_count();
            volume.bytes_out += bytes;
            volume.records_out += records;
            metrics.bytes.add(bytes);
            if let Some(status) = row.group.and_then(|group| view.groups.get(&group)) {
                status.fetched().add(bytes, records);
            }
        }

        if (volume.bytes_out > 0 || has_error)
            && let Ok(found) = find_topic(&view, &topic.topic)
        {
            context.meter().count_topic(&found.name, volume);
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

/// Also returns the reservation for a disk read. It is made before the read, or each blocking thread could hold a whole
/// response outside the budget. Fails if the fetch gets no working memory after its wait.
async fn fetch(
    context: &RequestContext,
    mut request: FetchRequest,
    quota_bytes: usize,
    (mut session, read_session): (Option<&mut FetchSession>, &mut ReadSession),
) -> Result<(Vec<TopicResponse>, Option<Reservation>), RequestError> {
    let mut rows = Rows::default();
    let access = Access::of(context);
    let authorized_version = access.view().catalog.security.version();
    let topics = match &mut session {
        Some(session) => session.list_ready(context, access.view(), &request),
        None => std::mem::take(&mut request.topics),
    };
    rows.add(context, &access, &request, topics);
    drop(access);
    // The session has what it needs of these, and a fetch that waits is not charged for them.
    request.topics = Vec::new();
    request.forgotten = Vec::new();

    let max_bytes = request.max_bytes.clamp(0, FETCH_RESPONSE_BYTES as i32) as usize;
    // There is nothing to wait for in a request that closes a session.
    let max_wait_ms = if rows.reads.is_empty() && session.is_none() {
        0
    } else {
        request.max_wait_ms.clamp(0, MAX_WAIT_MS)
    };
    let source = if request.allows_stale {
        Source::Stale
    } else if context.version() >= FOLLOWERS_FROM {
        Source::AnyReplica
    } else {
        Source::Leader
    };
    let mut limits = FetchLimits {
        source,
        read_committed: request.read_committed,
        // Whole batches rarely fill the quota's share exactly, so a fetch must not wait for that.
        min_bytes: (request.min_bytes.max(0) as usize)
            .min(max_bytes)
            .min(quota_bytes.div_ceil(2)),
        max_bytes: max_bytes.min(quota_bytes),
        max_wait: Duration::from_millis(max_wait_ms as u64),
    };

    // The client has no right to records that are written after its token has expired.
    if let Some(lifetime) = context.kafka().auth().session_lifetime(context.identity()) {
        limits.max_wait = limits.max_wait.min(lifetime);
    }

    let fetcher = context.broker().fetcher();
    let span = context.span();
    let deadline = Instant::now() + limits.max_wait;
    let (mut fetched, reservation) = loop {
        if rows.has_resolved {
            limits.max_wait = Duration::ZERO;
        }
        let marks = session.as_deref().map(FetchSession::marks);
        let mut reservation: Option<Reservation> = None;
        let reserve = |bytes: usize| {
            reservation = context.charge().user().records().try_take(bytes);
            if reservation.is_none() && bytes > UNBUDGETED_BYTES {
                context.meter().report_limit(Limit::FetchMemory);
            }
            let reserved = if reservation.is_some() { bytes } else { 0 };
            reserved.max(UNBUDGETED_BYTES)
        };
        let attempt =
            fetcher.try_fetch(&mut rows.reads, limits, marks, read_session, reserve, span);
        let outcome = attempt.await;
        match outcome {
            FetchAttempt::Done(fetched) => break (fetched.into_iter(), reservation),
            FetchAttempt::Retry => {}
            FetchAttempt::Wait(waiter) => {
                let parked = context
                    .charge()
                    .park(estimate_parked(context, &request, &rows));
                fetcher.await_records(&waiter, deadline, span).await;
                parked.resume().await?;
            }
        }

        limits.max_wait = deadline.saturating_duration_since(Instant::now());
        if let Some(session) = &mut session {
            rows.add(
                context,
                &Access::of(context),
                &request,
                session.take_marked(context),
            );
        }
    };

    let rack = request.rack.as_deref();
    let mut response = |row: Row| match row {
        Row::Resolved(response) => *response,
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

    let responses = rows.topics.into_iter().map(|(topic, rows)| TopicResponse {
        topic,
        partitions: rows.into_iter().map(&mut response).collect(),
    });
    let mut responses: Vec<TopicResponse> = responses.collect();

    if context.broker().view().catalog.security.version() != authorized_version {
        withhold_revoked_topics(context, &request, &mut responses);
    }
    Ok((responses, reservation))
}

/// The memory that a fetch keeps while it waits for records.
fn estimate_parked(context: &RequestContext, request: &FetchRequest, rows: &Rows) -> usize {
    let rack_bytes = request.rack.as_deref().map_or(0, str::len);
    let mut bytes = PARKED_FETCH_BYTES + context.client_id().len() + rack_bytes;
    for (topic, partitions) in &rows.topics {
        bytes += (1 + partitions.len()) * PARKED_ROW_BYTES;
        if let TopicKey::Name(name) = topic {
            bytes += name.len();
        }
    }
    bytes
}

/// Authorizes a fetch again after its records were read, because an ACL may have been revoked while it waited for them.
fn withhold_revoked_topics(
    context: &RequestContext,
    request: &FetchRequest,
    responses: &mut [TopicResponse],
) {
    let access = Access::of(context);
    for response in responses {
        if let Err(error) = find_authorized(context, &access, request, &response.topic) {
            for partition in &mut response.partitions {
                *partition = PartitionResponse::failed(partition.index, error);
            }
        }
    }
}

/// A partition of the request: still to be read, or already resolved.
enum Row {
    Read(i32, GroupUid),
    /// Boxed, so that the rows of a waiting fetch are small.
    Resolved(Box<PartitionResponse>),
}

/// The partitions that a fetch looks at.
#[derive(Default)]
struct Rows {
    topics: Vec<(TopicKey, Vec<Row>)>,
    /// One for each [`Row::Read`], in the same order.
    reads: Vec<ReadPartition>,
    /// The result of a partition is already known, so the fetch does not wait.
    has_resolved: bool,
}

impl Rows {
    fn add(
        &mut self,
        context: &RequestContext,
        access: &Access<'_>,
        request: &FetchRequest,
        topics: Vec<FetchTopic>,
    ) {
        let view = access.view();
        let rack = request.rack.as_deref();
        for FetchTopic { topic, partitions } in topics {
            let found = find_authorized(context, access, request, &topic);
            let row = |requested: FetchPartition| match resolve(
                context, view, &found, rack, &requested,
            ) {
                Ok(read) => {
                    self.reads.push(read);
                    Row::Read(requested.index, read.group)
                }
                Err(response) => {
                    self.has_resolved = true;
                    Row::Resolved(Box::new(response))
                }
            };
            let rows = partitions.into_iter().map(row).collect();
            self.topics.push((topic, rows));
        }
    }
}

fn find_authorized(
    context: &RequestContext,
    access: &Access<'_>,
    request: &FetchRequest,
    key: &TopicKey,
) -> Result<Arc<Topic>, ErrorCode> {
    if request.claims_replica {
        find_for_replica(context, access, key)
    } else {
        find_for_consumer(access, key)
    }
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

    let position = requested.position;
    Ok(ReadPartition {
        group: partition.group,
        offset: position.offset,
        max_bytes: position.max_bytes.max(0) as usize,
        expected_epoch: (position.leader_epoch >= 0).then_some(position.leader_epoch),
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
            has_uncommitted: bounds.end_offset > bounds.high_watermark,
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
