//! Produce: validates every batch once, submits all of them in arrival order, and responds once they satisfy the
//! requested acks.

mod request;
mod response;
#[cfg(test)]
mod tests;
mod validation;

use std::time::Duration;

use bytes::BytesMut;
use chronik_core::catalog::Topic;
use chronik_core::catalog::topic_config::LogConfig;
use chronik_records::BatchHeader;
use chronik_records::batch::Compression;
use tokio::time::{Instant, timeout_at};

use super::redirect;
use crate::broker::{
    Acks, AppendError, Appended, Appends, PendingAppend, all_replicas, check_batch_size,
};
use crate::clock::wall_ms;
use crate::kafka::dispatch::{CloseReason, Outcome, Reply};
use crate::kafka::error_code::ErrorCode;
use crate::kafka::fetch_order::Turns;
use crate::kafka::request_context::RequestContext;
use crate::telemetry::metrics::{Operation, ProducePhase};
pub(in crate::kafka) use request::ProduceRequest;
use request::{PartitionData, TopicData};
use response::{PartitionAnswer, TopicAnswer};
use validation::{Batch, Row};

/// Clients before this version cannot read zstd.
const ZSTD_FROM: i16 = 7;
const NO_ACK: i16 = 0;
const ALL: i16 = -1;
/// The default timeout of producers. A request holds its memory while it waits, so a client cannot ask for more.
const MAX_TIMEOUT_MS: i32 = 30_000;

/// Requests of a connection reach the log in order: either the batches are submitted within this call, or the
/// connection reads no further request until they are.
pub(in crate::kafka) fn start(
    call: RequestContext,
    request: ProduceRequest,
    turns: &mut Turns,
) -> Reply {
    let timeout = Duration::from_millis(request.timeout_ms.clamp(0, MAX_TIMEOUT_MS) as u64);
    let deadline = Instant::now() + timeout;
    let acks = request.acks;
    let now_ms = wall_ms();
    let (topics, mut rows) = check_headers(&call, request);
    if validation::is_cheap(&rows) {
        validation::validate_inline(&mut rows, now_ms);
        let progress = hand_over(&call, rows, now_ms);
        return Box::pin(respond(call, acks, topics, progress, deadline));
    }
    let pause = turns.pause_reading();
    Box::pin(async move {
        let rows =
            validation::validate_off_thread(&call.kafka.produce_decompression, rows, now_ms).await;
        let progress = hand_over(&call, rows, wall_ms());
        drop(pause);
        respond(call, acks, topics, progress, deadline).await
    })
}

async fn respond(
    call: RequestContext,
    acks: i16,
    topics: Vec<TopicRows>,
    progress: Vec<Progress>,
    deadline: Instant,
) -> Outcome {
    let answers = settle(&call, topics, progress, deadline).await;
    let latency = &call.kafka.metrics().produce.latency;
    latency
        .at(ProducePhase::Total)
        .observe(call.arrived_at.elapsed());
    if acks != NO_ACK {
        let endpoints = redirect::endpoints_of(&call, answers.iter().flat_map(leader_hints));
        return Outcome::Respond(response::encode(&call.header, &answers, &endpoints));
    }
    match answers
        .iter()
        .flat_map(|topic| &topic.partitions)
        .all(|row| row.error == ErrorCode::None)
    {
        true => Outcome::Silent,
        false => Outcome::Close(CloseReason::UnansweredFailure),
    }
}

/// The state of a partition until its response is ready.
enum Progress {
    Refused(PartitionAnswer),
    Pending(Pending),
}

/// A batch that was submitted to the log.
struct Pending {
    index: i32,
    log_append_time_ms: i64,
    records: u64,
    bytes: u64,
    append: PendingAppend,
}

/// The name of a topic and how many consecutive rows of the request belong to it.
type TopicRows = (Box<str>, usize);

/// Parameters that apply to the whole request.
struct Terms {
    refusal: Option<(ErrorCode, &'static str)>,
    version: i16,
    acks: i16,
}

/// Checks everything but the records themselves.
fn check_headers(call: &RequestContext, request: ProduceRequest) -> (Vec<TopicRows>, Vec<Row>) {
    let broker = call.broker();
    let terms = Terms {
        refusal: refusal(&request),
        version: call.version(),
        acks: request.acks,
    };
    let min_insync_replicas = broker.settings().min_insync_replicas;
    let mut topics = Vec::with_capacity(request.topics.len());
    let mut rows = Vec::new();
    for TopicData { name, partitions } in request.topics {
        let topic = broker.topic(&name);
        let topic = topic
            .as_ref()
            .map(|topic| (topic, LogConfig::of(topic, min_insync_replicas)));
        topics.push((name, partitions.len()));
        rows.extend(partitions.into_iter().map(|data| match &topic {
            Some((topic, _)) if topic.internal => {
                let message = "the broker alone writes to this topic".to_owned();
                refuse(data.index, ErrorCode::InvalidTopic, Some(message))
            }
            Some((topic, config)) => terms.judge(topic, config, data),
            None => refuse(data.index, ErrorCode::UnknownTopicOrPartition, None),
        }));
    }
    (topics, rows)
}

fn hand_over(call: &RequestContext, rows: Vec<Row>, now_ms: i64) -> Vec<Progress> {
    let mut appends = Appends::default();
    let progress = rows.into_iter().map(|row| match row {
        Ok(batch) => push_batch(&mut appends, batch, now_ms),
        Err(answer) => Progress::Refused(answer),
    });
    let progress = progress.collect();
    call.broker().append(appends);
    let latency = &call.kafka.metrics().produce.latency;
    latency
        .at(ProducePhase::Check)
        .observe(call.arrived_at.elapsed());
    progress
}

fn push_batch(appends: &mut Appends, batch: Batch, now_ms: i64) -> Progress {
    let Batch {
        index,
        group,
        acks,
        config,
        header,
        bytes,
    } = batch;
    let len = bytes.len() as u64;
    match appends.push(group, &config, header, bytes, acks, now_ms) {
        Ok(append) => Progress::Pending(Pending {
            index,
            log_append_time_ms: if config.log_append_time { now_ms } else { -1 },
            records: header.record_count as u64,
            bytes: len,
            append,
        }),
        Err(error) => Progress::Refused(failed(index, &error)),
    }
}

fn refusal(request: &ProduceRequest) -> Option<(ErrorCode, &'static str)> {
    if !matches!(request.acks, -1..=1) {
        return Some((ErrorCode::InvalidRequiredAcks, "acks is one of -1, 0 and 1"));
    }
    let transactional = request.transactional_id.is_some();
    transactional.then_some((ErrorCode::InvalidRequest, "transactions are not supported"))
}

impl Terms {
    fn judge(&self, topic: &Topic, config: &LogConfig, data: PartitionData) -> Row {
        let PartitionData { index, records } = data;
        if let Some((error, message)) = self.refusal {
            return refuse(index, error, Some(message.to_owned()));
        }
        let Some(partition) = usize::try_from(index)
            .ok()
            .and_then(|index| topic.partitions.get(index))
        else {
            return refuse(index, ErrorCode::UnknownTopicOrPartition, None);
        };
        let (header, bytes) = match self.check(records) {
            Ok(checked) => checked,
            Err((error, message)) => return refuse(index, error, Some(message)),
        };
        check_batch_size(config, bytes.len()).map_err(|error| failed(index, &error))?;
        let acks = match self.acks {
            ALL => all_replicas(config, partition.replicas.len()),
            _ => Acks::Leader,
        };
        Ok(Batch {
            index,
            group: partition.group,
            acks,
            config: *config,
            header,
            bytes,
        })
    }

    fn check(
        &self,
        records: Option<BytesMut>,
    ) -> Result<(BatchHeader, BytesMut), (ErrorCode, String)> {
        let invalid = |message: &str| (ErrorCode::InvalidRecord, message.to_owned());
        let batch = records.ok_or_else(|| invalid("a partition without records"))?;
        let header =
            BatchHeader::check(&batch).map_err(|error| ((&error).into(), error.to_string()))?;
        if header.is_control() {
            return Err(invalid("control batches are written by the broker alone"));
        }
        if header.is_transactional() {
            return Err((
                ErrorCode::InvalidRequest,
                "transactions are not supported".to_owned(),
            ));
        }
        if self.version < ZSTD_FROM && header.compression() == Ok(Compression::Zstd) {
            let message = "zstd needs produce version 7".to_owned();
            return Err((ErrorCode::UnsupportedCompressionType, message));
        }
        Ok((header, batch))
    }
}

fn refuse(index: i32, error: ErrorCode, message: Option<String>) -> Row {
    Err(PartitionAnswer::failed(index, error, message))
}

async fn settle(
    call: &RequestContext,
    topics: Vec<TopicRows>,
    progress: Vec<Progress>,
    deadline: Instant,
) -> Vec<TopicAnswer> {
    let mut answers = Vec::with_capacity(topics.len());
    let mut rows = progress.into_iter();
    for (name, count) in topics {
        let mut partitions = Vec::with_capacity(count);
        for row in rows.by_ref().take(count) {
            let answer = match row {
                Progress::Refused(answer) => answer,
                Progress::Pending(pending) => pending.settle(call, deadline).await,
            };
            call.count(answer.error);
            partitions.push(answer);
        }
        answers.push(TopicAnswer { name, partitions });
    }
    answers
}

impl Pending {
    async fn settle(self, call: &RequestContext, deadline: Instant) -> PartitionAnswer {
        let appended = timeout_at(deadline, self.append.wait()).await;
        let metrics = call.kafka.metrics();
        match appended {
            Ok(Ok(appended)) => {
                metrics.produce.batches.increment();
                metrics.produce.records.add(self.records);
                metrics.produce.bytes.add(self.bytes);
                accepted(self.index, self.log_append_time_ms, appended)
            }
            Ok(Err(error)) => failed(self.index, &error),
            Err(_) => {
                metrics.io.timeouts.at(Operation::Commit).increment();
                // After the append, the outcome is unknown.
                failed(self.index, &AppendError::Unknown)
            }
        }
    }
}

fn accepted(index: i32, log_append_time_ms: i64, appended: Appended) -> PartitionAnswer {
    PartitionAnswer {
        base_offset: appended.base_offset,
        log_append_time_ms,
        log_start_offset: appended.log_start_offset,
        ..PartitionAnswer::failed(index, ErrorCode::None, None)
    }
}

fn failed(index: i32, error: &AppendError) -> PartitionAnswer {
    let leader = match error {
        AppendError::NotLeader(hint) => redirect::hint(*hint),
        _ => None,
    };
    PartitionAnswer {
        leader,
        ..PartitionAnswer::failed(index, error.into(), Some(error.to_string()))
    }
}

fn leader_hints(topic: &TopicAnswer) -> impl Iterator<Item = redirect::LeaderHint> {
    topic.partitions.iter().filter_map(|row| row.leader)
}
