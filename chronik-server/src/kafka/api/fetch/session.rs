//! The fetch session of a connection (KIP-227), within the node's limit on partitions in sessions.

use std::fmt;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use chronik_core::fetch_session::{
    INITIAL_EPOCH, Offsets, Position, Served, Session, SessionError, SessionKey, SessionPool,
};
use chronik_core::ids::NodeId;

use super::request::{FetchPartition, FetchRequest, FetchTopic, TopicKey};
use super::response::{PartitionResponse, TopicResponse};
use crate::broker::{SessionMarks, View};
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;
use crate::telemetry::metrics::{Limit, Metrics, Pool};
use crate::traffic::Meter;

const TOPIC_IDS_FROM: i16 = 13;
/// No topic has a longer name. A session keeps none, so that its partition count bounds its memory.
const MAX_NAME_BYTES: usize = 249;
/// The fetches of a session with more partitions are heavy requests.
const LIGHT_SESSION_PARTITIONS: usize = 2_048;
/// The working memory for reading one partition, as for one that a request names.
const PARTITION_BYTES: usize = 512;
/// While its user has no working memory left, a fetch reads this many partitions. The others stay ready for the next.
const UNCHARGED_PARTITIONS: usize = 32;

type Key = (TopicKey, i32);
/// Empty once the session is evicted. The evicting request frees it, because the session's own connection may be idle.
/// This lock and that of the pool are never held together.
type SharedState = Arc<Mutex<Option<Session<Key>>>>;

/// What the sessions of a node share.
pub(in crate::kafka) struct SessionBudget {
    pool: Mutex<SessionPool<SharedState>>,
    metrics: Arc<Metrics>,
    opened: AtomicU32,
}

pub(in crate::kafka) struct FetchSession {
    id: i32,
    state: SharedState,
    marks: Arc<SessionMarks>,
    conditions: Conditions,
    key: SessionKey,
    budget: Arc<SessionBudget>,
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
    pub(in crate::kafka) fn new(partitions: usize, metrics: Arc<Metrics>) -> Arc<SessionBudget> {
        Arc::new(SessionBudget {
            pool: Mutex::new(SessionPool::new(partitions)),
            metrics,
            opened: AtomicU32::new(0),
        })
    }

    /// Ids are positive. They differ between connections, in case a proxy mixes those.
    fn next_id(&self) -> i32 {
        let number = self.opened.fetch_add(1, Ordering::Relaxed);
        (number % i32::MAX as u32) as i32 + 1
    }

    /// Sets the size of a session, if necessary by evicting sessions of larger tenants.
    fn resize(
        &self,
        key: &SessionKey,
        partitions: usize,
        meter: &Meter,
    ) -> Result<(), SessionError> {
        let metrics = &self.metrics.pool;
        let Some(evicted) = self.change_pool(|pool| pool.try_resize(key, partitions)) else {
            metrics.refusals.at(Pool::FetchSessions).increment();
            // With a capacity of zero, the operator has turned sessions off.
            let capacity = lock(&self.pool).usage().capacity;
            if capacity > 0 {
                meter.report_limit(Limit::FetchSessions);
            }
            return Err(SessionError::NotFound);
        };

        for state in evicted {
            *lock(&state) = None;
            metrics.evictions.at(Pool::FetchSessions).increment();
        }
        Ok(())
    }

    /// Changes the pool, and publishes its new usage.
    fn change_pool<T>(&self, change: impl FnOnce(&mut SessionPool<SharedState>) -> T) -> T {
        let mut pool = lock(&self.pool);
        let result = change(&mut pool);

        let usage = pool.usage();
        self.metrics.fetch.sessions.set_len(pool.session_count());
        self.metrics.fetch.session_partitions.set_len(usage.used);
        self.metrics.pool.usage.at(Pool::FetchSessions).set(usage);
        result
    }
}

impl FetchSession {
    /// Opens a session with the partitions of a full fetch, if it has any and they fit the budget.
    pub(super) fn open(context: &RequestContext, request: &FetchRequest) -> Option<Box<Self>> {
        let budget = context.kafka().session_budget();
        let id = budget.next_id();
        let uses_topic_ids = context.version() >= TOPIC_IDS_FROM;
        let state = Arc::new(Mutex::new(Some(Session::new(id, uses_topic_ids))));
        let key = budget.change_pool(|pool| pool.open(context.tenant(), state.clone()));
        let session = Box::new(FetchSession {
            id,
            state,
            marks: SessionMarks::new(),
            conditions: Conditions::default(),
            key,
            budget: budget.clone(),
        });

        match session.update_partitions(&request.topics, &[], context.meter()) {
            Ok(0) | Err(_) => None,
            Ok(_) => Some(session),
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
        let is_evicted = lock(&session.state).is_none();
        if is_evicted {
            context.meter().report_limit(Limit::FetchSessions);
        }

        let uses_topic_ids = context.version() >= TOPIC_IDS_FROM;
        lock(&session.state)
            .as_mut()
            .ok_or(SessionError::NotFound)?
            .advance(request.session_id, request.session_epoch, uses_topic_ids)?;

        let topics = std::mem::take(&mut request.topics);
        let partition_count =
            session.update_partitions(&topics, &request.forgotten, context.meter());
        if matches!(partition_count, Ok(0) | Err(_)) {
            *slot = None;
        }
        partition_count.map(drop)
    }

    pub(super) fn id(&self) -> i32 {
        self.id
    }

    /// Whether a visit to all its partitions takes too long for an I/O thread.
    pub(in crate::kafka) fn is_large(&self) -> bool {
        let partitions = lock(&self.state)
            .as_ref()
            .map_or(0, Session::partition_count);
        partitions > LIGHT_SESSION_PARTITIONS
    }

    pub(super) fn marks(&self) -> &Arc<SessionMarks> {
        &self.marks
    }

    /// Returns the partitions that a fetch begins with, in order.
    pub(super) fn list_ready(
        &mut self,
        context: &RequestContext,
        view: &View,
        request: &FetchRequest,
    ) -> Vec<FetchTopic> {
        let mut state = lock(&self.state);
        let Some(state) = state.as_mut() else {
            return Vec::new();
        };

        let conditions = Conditions {
            read_committed: request.read_committed,
            security_version: view.catalog.security.version(),
            unreachable: view.unreachable.keys().copied().collect(),
        };
        if conditions != self.conditions {
            self.conditions = conditions;
            state.mark_all();
        }

        for group in self.marks.take() {
            state.mark(group);
        }

        // A full fetch names all partitions, so it was charged for them on admission.
        if request.session_epoch == INITIAL_EPOCH || try_charge(context, state.ready_count()) {
            group_by_topic(state.ready())
        } else {
            group_by_topic(state.ready().take(UNCHARGED_PARTITIONS))
        }
    }

    /// Returns the partitions that have become ready while the fetch waited.
    pub(super) fn take_marked(&mut self, context: &RequestContext) -> Vec<FetchTopic> {
        let mut state = lock(&self.state);
        let Some(state) = state.as_mut() else {
            return Vec::new();
        };

        let marked = self.marks.take();
        let is_charged = try_charge(context, state.ready_count() + marked.len());

        let mut added = Vec::new();
        for group in marked {
            if let Some(partition) = state.mark(group)
                && (is_charged || state.ready_count() <= UNCHARGED_PARTITIONS)
            {
                added.push(partition);
            }
        }
        group_by_topic(added.into_iter())
    }

    /// Records the results, and removes those that tell the client nothing new.
    pub(super) fn settle(&mut self, topics: &mut Vec<TopicResponse>) {
        let mut state = lock(&self.state);
        let Some(state) = state.as_mut() else {
            return;
        };

        let read_committed = self.conditions.read_committed;
        topics.retain_mut(|TopicResponse { topic, partitions }| {
            let mut key = (topic.clone(), 0);
            partitions.retain(|row| {
                key.1 = row.index;
                state.settle(&key, served(row, read_committed))
            });
            !partitions.is_empty()
        });
    }

    /// Returns the new number of partitions. Fails if the session cannot hold them, or has been evicted.
    fn update_partitions(
        &self,
        topics: &[FetchTopic],
        forgotten: &[(TopicKey, Vec<i32>)],
        meter: &Meter,
    ) -> Result<usize, SessionError> {
        let requested = topics.iter().flat_map(|FetchTopic { topic, partitions }| {
            partitions
                .iter()
                .map(move |partition| ((topic.clone(), partition.index), partition.position))
        });
        if topics.iter().any(
            |topic| matches!(&topic.topic, TopicKey::Name(name) if name.len() > MAX_NAME_BYTES),
        ) {
            return Err(SessionError::NotFound);
        }

        let guard = lock(&self.state);
        let state = guard.as_ref().ok_or(SessionError::NotFound)?;
        let added = requested
            .clone()
            .filter(|(key, _)| !state.contains(key))
            .count();
        let reserved = state.partition_count() + added;
        drop(guard);

        // Most fetches only move offsets, and do not touch the pool.
        if added > 0 {
            self.budget.resize(&self.key, reserved, meter)?;
        }

        let mut guard = lock(&self.state);
        let state = guard.as_mut().ok_or(SessionError::NotFound)?;
        requested.for_each(|(key, position)| state.set_position(key, position));
        for (topic, indexes) in forgotten {
            for index in indexes {
                state.forget(&(topic.clone(), *index));
            }
        }
        let count = state.partition_count();
        drop(guard);

        if count < reserved {
            self.budget.resize(&self.key, count, meter)?;
        }
        Ok(count)
    }
}

impl Drop for FetchSession {
    fn drop(&mut self) {
        self.budget.change_pool(|pool| pool.close(&self.key));
    }
}

impl fmt::Debug for FetchSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "fetch session {}", self.id())
    }
}

/// Raises the charge of a fetch to the partitions that it reads. Charging the idle ones too would let the long polls of
/// ordinary consumers hold all working memory of their user.
fn try_charge(context: &RequestContext, partitions: usize) -> bool {
    let charge = context.charge();
    let before = charge.bytes();
    let is_covered = charge.try_cover(partitions * PARTITION_BYTES);

    let added = charge.bytes().saturating_sub(before);
    let metrics = &context.kafka().metrics().kafka;
    metrics.charged_bytes.at(context.api()).add(added as u64);
    is_covered
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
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
