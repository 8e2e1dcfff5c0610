//! Produce: validates every batch once, submits all of them in arrival order, and responds once they satisfy the
//! requested acks.

mod request;
mod response;
#[cfg(test)]
mod tests;
mod validation;

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use chronik_core::catalog::Topic;
use chronik_core::catalog::topic_config::LogConfig;
use chronik_core::ids::{GroupUid, TopicId};
use chronik_core::partition::{Admission, TransactionError};
use chronik_core::transaction::{Enlist, ProducerEpoch};
use chronik_records::BatchHeader;
use chronik_records::batch::Compression;
use tokio::time::{Instant, timeout_at};

use super::redirect;
use crate::broker::{Acks, AppendError, Appended, Appends, PendingAppend, check_batch_size};
use crate::kafka::authorization::{self, Access, Denied};
use crate::kafka::dispatch::{CloseReason, Outcome, Reply};
use crate::kafka::error_code::{ErrorCode, Rejection};
use crate::kafka::request_context::RequestContext;
use crate::kafka::request_order::RequestOrder;
use crate::metadata::{GroupStatus, View};
use crate::telemetry::metrics::{Limit, Operation};
use crate::telemetry::produce_times::ProduceTimes;
use crate::telemetry::traces::Span;
use crate::traffic::Volume;
pub(in crate::kafka) use request::ProduceRequest;
use request::{PartitionData, TOPIC_IDS_FROM, TopicData};
use response::{PartitionResponse, TopicResponse};
use validation::{Batch, Row};

/// Clients before this version cannot read zstd.
const ZSTD_FROM: i16 = 7;
/// Clients before this version do not know TRANSACTION_ABORTABLE.
const ABORTABLE_FROM: i16 = 11;
/// From this version on, a transactional batch adds its partition to the transaction (KIP-890).
const ADDS_PARTITION_FROM: i16 = 12;
/// Each batch carries a copy of its transactional id to the coordinator, so a request with a long one may have only few.
const LONG_ID_BYTES: usize = 1 << 10;
const LONG_ID_BATCHES: usize = 32;
const NO_ACK: i16 = 0;
const ALL: i16 = -1;
/// The default timeout of producers. A request holds its memory while it waits, so a client cannot ask for more.
const MAX_TIMEOUT_MS: i32 = 30_000;

/// Requests of a connection reach the log in order: either the batches are submitted within this call, or the
/// connection reads no further request until they are.
pub(in crate::kafka) fn start(
    context: RequestContext,
    request: ProduceRequest,
    order: &mut RequestOrder,
) -> Reply {
    context.span().start_phase("produce.check");
    let timeout = Duration::from_millis(request.timeout_ms.clamp(0, MAX_TIMEOUT_MS) as u64);
    let deadline = Instant::now() + timeout;
    let acks = request.acks;
    if context.charge().is_heavy() {
        // Even the headers are too many for the I/O thread, which calls this function but does not poll the reply.
        let pause = order.pause_reading();
        return Box::pin(async move {
            let (topics, rows) = check_headers(&context, request);
            let submitted = validate_and_submit(&context, rows).await;
            drop(pause);
            respond(context, acks, topics, submitted, deadline).await
        });
    }

    let (topics, mut rows) = check_headers(&context, request);
    let now_ms = record_time_ms(&context);
    if validation::try_validate_inline(&mut rows, now_ms) {
        let submitted = submit(&context, rows, now_ms);
        return Box::pin(respond(context, acks, topics, submitted, deadline));
    }

    let pause = order.pause_reading();
    Box::pin(async move {
        let submitted = validate_and_submit(&context, rows).await;
        drop(pause);
        respond(context, acks, topics, submitted, deadline).await
    })
}

async fn validate_and_submit(context: &RequestContext, rows: Vec<Row>) -> Submitted {
    let rows = validation::validate_off_thread(context, rows, record_time_ms(context)).await;
    submit(context, rows, record_time_ms(context))
}

/// Retention goes by the timestamps of records, so a clock that the other nodes outvote must not stamp or admit them.
fn record_time_ms(context: &RequestContext) -> i64 {
    let guard = context.broker().deletion_guard();
    guard.record_time_ms().cast_signed()
}

async fn respond(
    context: RequestContext,
    acks: i16,
    topics: Vec<TopicRows>,
    submitted: Submitted,
    deadline: Instant,
) -> Outcome {
    let Submitted { progress, times } = submitted;
    if context.span().is_sampled() {
        describe_request(context.span(), acks, &topics, &progress);
    }
    let responses = await_acks(&context, topics, progress, deadline).await;
    context.span().start_phase("produce.respond");

    times.record_phases(context.arrived_at().into_std(), context.kafka().metrics());

    let throttle_ms = context.throttle().settle();
    if acks != NO_ACK {
        let endpoints = redirect::endpoints_of(&context, responses.iter().flat_map(leader_hints));
        let mut response = response::encode(context.header(), throttle_ms, &responses, &endpoints);
        response.charge = Some(context.charge().clone());
        return Outcome::Respond(response);
    }

    if responses
        .iter()
        .flat_map(|topic| &topic.partitions)
        .all(|row| row.error == ErrorCode::None)
    {
        Outcome::Silent
    } else {
        Outcome::Close(CloseReason::FailedWithoutAck)
    }
}

fn describe_request(span: &Span, acks: i16, topics: &[TopicRows], progress: &[Progress]) {
    let mut records = 0;
    let mut bytes = 0;
    for row in progress {
        if let Progress::Pending(pending) = row {
            records += pending.records;
            bytes += pending.bytes;
        }
    }

    if let [(name, ..)] = topics {
        span.set_text("messaging.destination.name", name);
    }
    if let [
        Progress::Pending(Pending { index, .. })
        | Progress::Rejected(PartitionResponse { index, .. }),
    ] = progress
    {
        span.set_text("messaging.destination.partition.id", index);
    }

    span.set_number("messaging.batch.message_count", records);
    span.set_number("chronik.partitions", progress.len());
    span.set_number("chronik.bytes", bytes);
    span.set_number("chronik.acks", acks);
}

/// A request whose valid batches are on their way to the log.
struct Submitted {
    progress: Vec<Progress>,
    times: Arc<ProduceTimes>,
}

/// The state of a partition until its response is ready.
enum Progress {
    Rejected(PartitionResponse),
    Pending(Pending),
}

/// A batch that was submitted to the log.
struct Pending {
    index: i32,
    log_append_time_ms: i64,
    records: u64,
    bytes: u64,
    status: Option<Arc<GroupStatus>>,
    append: PendingAppend,
}

/// The name and id of a topic, and how many consecutive rows of the request belong to it.
type TopicRows = (Box<str>, TopicId, usize);

/// Parameters that apply to the whole request.
struct RequestParameters {
    view: Arc<View>,
    rejection: Option<(ErrorCode, &'static str)>,
    transactional_id: Option<Box<str>>,
    version: i16,
    acks: i16,
    /// The node's `cluster.min_insync_replicas`.
    min_insync_replicas: Option<u32>,
}

/// Checks everything but the records themselves.
fn check_headers(context: &RequestContext, request: ProduceRequest) -> (Vec<TopicRows>, Vec<Row>) {
    let broker = context.broker();
    let access = Access::of(context);
    let transaction = check_transaction(&access, &request);
    let parameters = RequestParameters {
        view: access.view().clone(),
        rejection: rejection(&request),
        transactional_id: request.transactional_id,
        version: context.version(),
        acks: request.acks,
        min_insync_replicas: broker.settings().min_insync_replicas,
    };

    let mut topics = Vec::with_capacity(request.topics.len());
    let mut rows = Vec::new();
    for TopicData {
        mut name,
        id,
        partitions,
    } in request.topics
    {
        let allowed = transaction.map_err(ErrorCode::from).and_then(|()| {
            if parameters.version >= TOPIC_IDS_FROM {
                let topic = parameters.view.catalog.topic_by_id(id);
                name = Box::from(&*topic.ok_or(ErrorCode::UnknownTopicId)?.name);
            }
            access
                .check(authorization::topic(&name))
                .map_err(ErrorCode::from)
        });

        if let Err(error) = allowed {
            rows.extend(
                partitions
                    .iter()
                    .map(|data| reject(data.index, error, None)),
            );
            topics.push((name, id, partitions.len()));
            continue;
        }

        let topic = parameters.view.catalog.topic(&name);
        let topic = topic.map(|topic| (topic, LogConfig::of(topic)));
        topics.push((name, id, partitions.len()));
        rows.extend(partitions.into_iter().map(|data| match &topic {
            Some((topic, _)) if topic.internal => {
                let message = "clients cannot produce to an internal topic".to_owned();
                reject(data.index, ErrorCode::InvalidTopic, Some(message))
            }
            Some((topic, _)) if topic.is_restoring() => {
                let message = "the topic is being restored from a backup".to_owned();
                reject(data.index, ErrorCode::KafkaStorageError, Some(message))
            }
            Some((topic, config)) => parameters.check_partition(topic, config, data),
            None => reject(data.index, ErrorCode::UnknownTopicOrPartition, None),
        }));
    }

    (topics, rows)
}

/// The batches decide, so that a client cannot avoid the check by leaving out its transactional id.
fn check_transaction(access: &Access<'_>, request: &ProduceRequest) -> Result<(), Denied> {
    let partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    let mut headers = partitions.filter_map(|data| BatchHeader::read(data.records.as_ref()?).ok());
    if !headers.any(|header| header.is_transactional()) {
        return Ok(());
    }
    let id = request.transactional_id.as_deref().unwrap_or_default();
    access.check(authorization::transactional_id(id))
}

fn submit(context: &RequestContext, rows: Vec<Row>, now_ms: i64) -> Submitted {
    let mut appends = Appends::default();
    if !context.identity().is_anonymous() {
        appends.charge_to(context.tenant());
    }
    if let Some(frame) = context.frame() {
        appends.hold_frame(frame);
    }

    let progress = rows.into_iter().map(|row| match row {
        Ok(batch) => push_batch(&mut appends, batch, now_ms),
        Err(response) => Progress::Rejected(response),
    });
    let progress = progress.collect();
    context.span().start_phase("produce.queue");
    appends.note_dequeue(context.span().add_phase("produce.commit"));
    let times = appends.start_timing();
    context.broker().append(appends);
    Submitted { progress, times }
}

fn push_batch(appends: &mut Appends, batch: Batch, now_ms: i64) -> Progress {
    let Batch {
        index,
        group,
        status,
        acks,
        config,
        header,
        bytes,
        enlist,
    } = batch;

    let len = bytes.len() as u64;
    let pushed = match enlist.map(|enlist| Admission::Ask(*enlist)) {
        None => appends.push(group, &config, header, bytes, acks, now_ms),
        Some(ask) => appends.push_transactional(group, &config, (header, bytes), acks, now_ms, ask),
    };
    match pushed {
        Ok(append) => Progress::Pending(Pending {
            index,
            log_append_time_ms: if config.log_append_time { now_ms } else { -1 },
            records: header.record_count as u64,
            bytes: len,
            status,
            append,
        }),
        Err(error) => Progress::Rejected(failed(index, &error)),
    }
}

fn rejection(request: &ProduceRequest) -> Option<(ErrorCode, &'static str)> {
    if !matches!(request.acks, -1..=1) {
        return Some((ErrorCode::InvalidRequiredAcks, "acks must be -1, 0 or 1"));
    }
    let id_bytes = request.transactional_id.as_deref()?.len();
    let batches: usize = request
        .topics
        .iter()
        .map(|topic| topic.partitions.len())
        .sum();
    let is_too_long = id_bytes > LONG_ID_BYTES && batches > LONG_ID_BATCHES;
    let message = "the transactional id is too long for a request with this many batches";
    if is_too_long {
        Some((ErrorCode::InvalidRequest, message))
    } else {
        None
    }
}

impl RequestParameters {
    fn check_partition(&self, topic: &Topic, config: &LogConfig, data: PartitionData) -> Row {
        let PartitionData { index, records } = data;
        if let Some((error, message)) = self.rejection {
            return reject(index, error, Some(message.to_owned()));
        }
        let Some(partition) = usize::try_from(index)
            .ok()
            .and_then(|index| topic.partitions.get(index))
        else {
            return reject(index, ErrorCode::UnknownTopicOrPartition, None);
        };

        let (header, bytes) = match self.check(records) {
            Ok(checked) => checked,
            Err((error, message)) => return reject(index, error, Some(message)),
        };
        check_batch_size(config, bytes.len()).map_err(|error| failed(index, &error))?;

        let enlist = self.plan_enlistment(&header, partition.group);
        let enlist = enlist
            .map_err(|(error, message)| PartitionResponse::failed(index, error, Some(message)))?;
        // A transaction must not commit without a batch that only an earlier leader had.
        let acks = if self.acks == ALL || enlist.is_some() {
            let replicas = partition.replication_factor();
            Acks::All {
                min_replicas: config.required_replicas(self.min_insync_replicas, replicas),
            }
        } else {
            Acks::Leader
        };

        Ok(Batch {
            index,
            group: partition.group,
            status: self.view.groups.get(&partition.group).cloned(),
            acks,
            config: *config,
            header,
            bytes,
            enlist,
        })
    }

    /// Returns what the partition's leader asks the coordinator, if this batch is its first of a transaction.
    fn plan_enlistment(
        &self,
        header: &BatchHeader,
        partition: GroupUid,
    ) -> Result<Option<Box<Enlist>>, Rejection> {
        if !header.is_transactional() {
            return Ok(None);
        }

        let Some(transactional_id) = self.transactional_id.as_deref() else {
            let message = "a transactional batch needs a transactional id".to_owned();
            return Err((ErrorCode::TransactionalIdAuthorizationFailed, message));
        };

        Ok(Some(Box::new(Enlist {
            transactional_id: transactional_id.to_owned(),
            producer: ProducerEpoch {
                id: header.producer_id,
                epoch: header.producer_epoch,
            },
            partition,
            adds_partition: self.version >= ADDS_PARTITION_FROM,
        })))
    }

    fn check(
        &self,
        records: Option<BytesMut>,
    ) -> Result<(BatchHeader, BytesMut), (ErrorCode, String)> {
        let invalid = |message: &str| (ErrorCode::InvalidRecord, message.to_owned());
        let batch = records.ok_or_else(|| invalid("the records of the partition are null"))?;
        let header =
            BatchHeader::check(&batch).map_err(|error| ((&error).into(), error.to_string()))?;
        if header.is_control() {
            return Err(invalid("clients cannot produce control batches"));
        }
        if self.version < ZSTD_FROM && header.compression() == Ok(Compression::Zstd) {
            let message = "zstd requires Produce version 7 or later".to_owned();
            return Err((ErrorCode::UnsupportedCompressionType, message));
        }
        Ok((header, batch))
    }
}

fn reject(index: i32, error: ErrorCode, message: Option<String>) -> Row {
    Err(PartitionResponse::failed(index, error, message))
}

async fn await_acks(
    context: &RequestContext,
    topics: Vec<TopicRows>,
    progress: Vec<Progress>,
    deadline: Instant,
) -> Vec<TopicResponse> {
    let mut responses = Vec::with_capacity(topics.len());
    let mut rows = progress.into_iter();
    for (name, id, count) in topics {
        let mut partitions = Vec::with_capacity(count);
        let mut volume = Volume::default();
        for row in rows.by_ref().take(count) {
            let mut response = match row {
                Progress::Rejected(response) => response,
                Progress::Pending(pending) => {
                    pending.await_acks(context, deadline, &mut volume).await
                }
            };
            if response.error == ErrorCode::TransactionAbortable
                && context.version() < ABORTABLE_FROM
            {
                response.error = ErrorCode::InvalidTxnState;
            }
            context.count_error(response.error);
            partitions.push(response);
        }

        context.meter().count_topic(&name, volume);
        responses.push(TopicResponse {
            name,
            id,
            partitions,
        });
    }

    responses
}

impl Pending {
    /// Adds the batch to `volume` if it is accepted.
    async fn await_acks(
        self,
        context: &RequestContext,
        deadline: Instant,
        volume: &mut Volume,
    ) -> PartitionResponse {
        let appended = timeout_at(deadline, self.append.wait()).await;
        let metrics = context.kafka().metrics();
        match appended {
            Ok(Ok(appended)) => {
                metrics.produce.batches.increment();
                metrics.produce.records.add(self.records);
                metrics.produce.bytes.add(self.bytes);
                volume.batches_in += 1;
                volume.records_in += self.records;
                volume.bytes_in += self.bytes;
                if let Some(status) = &self.status {
                    status.produced().add(self.bytes, self.records);
                }
                accepted(self.index, self.log_append_time_ms, appended)
            }
            Ok(Err(error)) => {
                if let Some(limit) = find_limit(&error) {
                    context.meter().report_limit(limit);
                }
                failed(self.index, &error)
            }
            Err(_) => {
                metrics.io.timeouts.at(Operation::Commit).increment();
                // After the append, the outcome is unknown.
                failed(self.index, &AppendError::Unknown)
            }
        }
    }
}

/// Returns the limit that has refused a batch. The client only sees an error that it retries.
fn find_limit(error: &AppendError) -> Option<Limit> {
    match error {
        AppendError::TooManyProducers => Some(Limit::Producers),
        AppendError::Overloaded => Some(Limit::ShardQueue),
        AppendError::Transaction(TransactionError::Busy) => Some(Limit::OpenTransactions),
        _ => None,
    }
}

fn accepted(index: i32, log_append_time_ms: i64, appended: Appended) -> PartitionResponse {
    PartitionResponse {
        base_offset: appended.base_offset,
        log_append_time_ms,
        log_start_offset: appended.log_start_offset,
        ..PartitionResponse::failed(index, ErrorCode::None, None)
    }
}

fn failed(index: i32, error: &AppendError) -> PartitionResponse {
    let leader = match error {
        AppendError::NotLeader(hint) => redirect::hint(*hint),
        _ => None,
    };
    PartitionResponse {
        leader,
        ..PartitionResponse::failed(index, error.into(), Some(error.to_string()))
    }
}

fn leader_hints(topic: &TopicResponse) -> impl Iterator<Item = redirect::LeaderHint> {
    topic.partitions.iter().filter_map(|row| row.leader)
}
