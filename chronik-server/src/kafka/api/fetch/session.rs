//! The fetch session of a connection (KIP-227), within the node's limit on partitions in sessions.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use chronik_core::fetch_session::{Offsets, Position, Served, Session, SessionError};
use chronik_core::ids::NodeId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::request::{FetchPartition, FetchRequest, FetchTopic, TopicKey};
use super::response::{PartitionResponse, TopicResponse};
use crate::broker::{SessionMarks, View};
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;
use crate::telemetry::metrics::Metrics;

const TOPIC_IDS_FROM: i16 = 13;
/// No topic has a longer name. A session keeps none, so that its partition count bounds its memory.
const MAX_NAME_BYTES: usize = 249;

type Key = (TopicKey, i32);

/// What the sessions of a node share.
pub(in crate::kafka) struct SessionBudget {
    partitions: Arc<Semaphore>,
    opened: AtomicU32,
}

pub(in crate::kafka) struct FetchSession {
    state: Session<Key>,
    marks: Arc<SessionMarks>,
    conditions: Conditions,
    /// One permit for each partition.
    reserved: OwnedSemaphorePermit,
    metrics: Arc<Metrics>,
}

/// What the result of a read depends on besides its partition. After a change, all partitions are read again.
#[derive(Default, PartialEq, Eq)]
struct Conditions {
    read_committed: bool,
    security_version: u64,
    /// Only a read finds out that a follower is cut off from its leader.
    unreachable: Vec<NodeId>,
}

impl SessionBudget {
    pub(in crate::kafka) fn new(partitions: usize) -> SessionBudget {
        SessionBudget {
            partitions: Arc::new(Semaphore::new(partitions)),
            opened: AtomicU32::new(0),
        }
    }

    /// Ids are positive. They differ between connections, in case a proxy mixes those.
    fn next_id(&self) -> i32 {
        let number = self.opened.fetch_add(1, Ordering::Relaxed);
        (number % i32::MAX as u32) as i32 + 1
    }

    fn try_reserve(&self, partitions: usize) -> Option<OwnedSemaphorePermit> {
        let count = u32::try_from(partitions).ok()?;
        self.partitions.clone().try_acquire_many_owned(count).ok()
    }
}

impl FetchSession {
    /// Opens a session with the partitions of a full fetch, if it has any and they fit the budget.
    pub(super) fn open(context: &RequestContext, request: &FetchRequest) -> Option<Box<Self>> {
        let budget = context.kafka().session_budget();
        let metrics = context.kafka().metrics();
        let uses_topic_ids = context.version() >= TOPIC_IDS_FROM;
        let mut session = Box::new(FetchSession {
            state: Session::new(budget.next_id(), uses_topic_ids),
            marks: SessionMarks::new(),
            conditions: Conditions::default(),
            reserved: budget.try_reserve(0)?,
            metrics: metrics.clone(),
        });
        metrics.fetch.sessions.add(1);
        let fits = session.try_update(budget, &request.topics, &[]);
        if fits && session.state.partition_count() > 0 {
            Some(session)
        } else {
            None
        }
    }

    /// Applies an incremental fetch to the connection's session. It is closed if it outgrows the budget or, as in Kafka,
    /// has no partition left.
    pub(super) fn advance(
        slot: &mut Option<Box<Self>>,
        context: &RequestContext,
        request: &mut FetchRequest,
    ) -> Result<(), SessionError> {
        let session = slot.as_mut().ok_or(SessionError::NotFound)?;
        let uses_topic_ids = context.version() >= TOPIC_IDS_FROM;
        session
            .state
            .advance(request.session_id, request.session_epoch, uses_topic_ids)?;

        let budget = context.kafka().session_budget();
        let topics = std::mem::take(&mut request.topics);
        let fits = session.try_update(budget, &topics, &request.forgotten);
        if !fits || session.state.partition_count() == 0 {
            *slot = None;
        }
        if fits {
            Ok(())
        } else {
            Err(SessionError::NotFound)
        }
    }

    pub(super) fn id(&self) -> i32 {
        self.state.id()
    }

    pub(super) fn marks(&self) -> &Arc<SessionMarks> {
        &self.marks
    }

    /// Returns the partitions that a fetch begins with, in order.
    pub(super) fn list_ready(&mut self, view: &View, read_committed: bool) -> Vec<FetchTopic> {
        let conditions = Conditions {
            read_committed,
            security_version: view.catalog.security.version(),
            unreachable: view.unreachable.keys().copied().collect(),
        };
        if conditions != self.conditions {
            self.conditions = conditions;
            self.state.mark_all();
        }

        for group in self.marks.take() {
            self.state.mark(group);
        }
        group_by_topic(self.state.ready())
    }

    /// Returns the partitions that have become ready while the fetch waited.
    pub(super) fn take_marked(&mut self) -> Vec<FetchTopic> {
        let marked = self.marks.take().into_iter();
        group_by_topic(marked.filter_map(|group| self.state.mark(group)))
    }

    /// Records the results, and removes those that tell the client nothing new.
    pub(super) fn settle(&mut self, topics: &mut Vec<TopicResponse>) {
        let read_committed = self.conditions.read_committed;
        topics.retain_mut(|TopicResponse { topic, partitions }| {
            let mut key = (topic.clone(), 0);
            partitions.retain(|row| {
                key.1 = row.index;
                self.state.settle(&key, served(row, read_committed))
            });
            !partitions.is_empty()
        });
    }

    /// Returns false, and changes nothing, if the session cannot hold the new partitions.
    fn try_update(
        &mut self,
        budget: &SessionBudget,
        topics: &[FetchTopic],
        forgotten: &[(TopicKey, Vec<i32>)],
    ) -> bool {
        let requested = topics.iter().flat_map(|FetchTopic { topic, partitions }| {
            partitions
                .iter()
                .map(move |partition| ((topic.clone(), partition.index), partition.position))
        });
        if topics.iter().any(
            |topic| matches!(&topic.topic, TopicKey::Name(name) if name.len() > MAX_NAME_BYTES),
        ) {
            return false;
        }

        let added = requested
            .clone()
            .filter(|(key, _)| !self.state.contains(key));
        let Some(reserved) = budget.try_reserve(added.count()) else {
            self.metrics.fetch.sessions_refused.increment();
            return false;
        };

        let before = self.state.partition_count();
        requested.for_each(|(key, position)| self.state.set_position(key, position));
        for (topic, indexes) in forgotten {
            for index in indexes {
                self.state.forget(&(topic.clone(), *index));
            }
        }

        let count = self.state.partition_count();
        self.reserved.merge(reserved);
        drop(self.reserved.split(self.reserved.num_permits() - count));
        self.metrics
            .fetch
            .session_partitions
            .add(count as i64 - before as i64);
        true
    }
}

impl Drop for FetchSession {
    fn drop(&mut self) {
        let metrics = &self.metrics.fetch;
        let count = self.state.partition_count();
        metrics.sessions.add(-1);
        metrics.session_partitions.add(-(count as i64));
    }
}

impl fmt::Debug for FetchSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "fetch session {}", self.id())
    }
}

fn served(row: &PartitionResponse, read_committed: bool) -> Option<Served> {
    if row.error != ErrorCode::None {
        return None;
    }

    Some(Served {
        group: row.group?,
        offsets: Offsets {
            log_start: row.log_start_offset,
            last_stable: row.last_stable_offset,
            high_watermark: row.high_watermark,
        },
        read_committed,
        has_records: row.record_bytes() > 0,
        has_uncommitted: row.has_uncommitted,
    })
}

/// Keeps the order, so a topic may appear more than once, as in Kafka's responses.
fn group_by_topic(partitions: impl Iterator<Item = (Key, Position)>) -> Vec<FetchTopic> {
    let mut topics: Vec<FetchTopic> = Vec::new();
    for ((topic, index), position) in partitions {
        let partition = FetchPartition { index, position };
        match topics.last_mut() {
            Some(last) if last.topic == topic => last.partitions.push(partition),
            _ => topics.push(FetchTopic {
                topic,
                partitions: vec![partition],
            }),
        }
    }

    topics
}
