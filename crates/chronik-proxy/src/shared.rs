//! What all connections of a proxy share, apart from sockets: rules, learned names, the clock and the observations.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use kafka_protocol::messages::MetadataResponse;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use uuid::Uuid;

use crate::active_rules::ActiveRules;
use crate::failure::Failure;
use crate::limits::{BUDGET_BYTES, MAX_PROBLEMS, MAX_TABLE_ENTRIES};
use crate::request::{Member, Topic, printable};
use crate::sequences::SequenceGaps;
use crate::{Api, Event, Observation, RuleId};

/// Where and when a request arrived.
#[derive(Clone, Debug, Default)]
pub(crate) struct Origin {
    pub(crate) connection: u64,
    pub(crate) broker: Option<i32>,
    pub(crate) client: String,
    pub(crate) requested_us: u64,
}

pub(crate) struct Shared {
    started: Instant,
    latest_us: Mutex<u64>,
    observations: SyncSender<Observation>,
    hasher: RandomState,
    decoded_budget: Arc<Semaphore>,
    rules: Mutex<ActiveRules>,
    gaps: Mutex<SequenceGaps>,
    topic_names: Mutex<HashMap<Uuid, Arc<str>>>,
    /// The version of ConsumerGroupHeartbeat that a member uses, by the hash of the member.
    heartbeat_versions: Mutex<HashMap<u64, i16>>,
    problems: Mutex<HashSet<u64>>,
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    pub(crate) fn new(seed: u64, observations: SyncSender<Observation>) -> Self {
        Self {
            started: Instant::now(),
            latest_us: Mutex::default(),
            observations,
            hasher: RandomState::new(),
            decoded_budget: Arc::new(Semaphore::new(BUDGET_BYTES)),
            rules: Mutex::new(ActiveRules::new(seed)),
            gaps: Mutex::default(),
            topic_names: Mutex::default(),
            heartbeat_versions: Mutex::default(),
            problems: Mutex::default(),
        }
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Never returns the same time twice, so that times also give the order of events.
    pub(crate) fn now_us(&self) -> u64 {
        let mut latest_us = lock(&self.latest_us);
        *latest_us = (*latest_us + 1).max(self.elapsed().as_micros() as u64);
        *latest_us
    }

    pub(crate) fn rules(&self) -> MutexGuard<'_, ActiveRules> {
        lock(&self.rules)
    }

    pub(crate) fn gaps(&self) -> MutexGuard<'_, SequenceGaps> {
        lock(&self.gaps)
    }

    pub(crate) fn keyed_hash(&self, value: impl Hash) -> u64 {
        self.hasher.hash_one(value)
    }

    /// Accounts for decoded data that a connection keeps. It fails instead of waiting, because the data exists already.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Failure> {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        self.decoded_budget.clone().try_acquire_many_owned(bytes).map_err(|_| {
            Failure::Problem("more partitions and records are in flight than the proxy has memory for; reduce the load".to_owned())
        })
    }

    /// Remembers topic ids. A client can only have learned an id from a Metadata response.
    pub(crate) fn learn_topics(&self, metadata: &MetadataResponse) {
        let mut names = lock(&self.topic_names);
        for topic in &metadata.topics {
            if let Some(name) = &topic.name
                && topic.error_code == 0
                && !topic.topic_id.is_nil()
                && names.len() < MAX_TABLE_ENTRIES
            {
                names.insert(topic.topic_id, printable(name).into());
            }
        }
    }

    /// Resolves a topic that a message gives either by name or by id.
    pub(crate) fn topic(&self, name: &str, id: Uuid) -> Topic {
        let name = if id.is_nil() || !name.is_empty() {
            printable(name).into()
        } else {
            let known = lock(&self.topic_names).get(&id).cloned();
            known.unwrap_or_else(|| id.to_string().into())
        };
        Topic { name, id }
    }

    pub(crate) fn learn_heartbeat_version(&self, member: Member<'_>, version: i16) {
        let mut versions = lock(&self.heartbeat_versions);
        if versions.len() >= MAX_TABLE_ENTRIES {
            // Live members come back with their next heartbeat.
            versions.clear();
        }
        versions.insert(self.keyed_hash(member), version);
    }

    /// Returns `None` for a member that uses the classic protocol.
    pub(crate) fn heartbeat_version(&self, member: Member<'_>) -> Option<i16> {
        lock(&self.heartbeat_versions)
            .get(&self.keyed_hash(member))
            .copied()
    }

    pub(crate) fn emit(&self, origin: &Origin, rule: Option<RuleId>, event: Event) {
        // A caller that has dropped the receiver wants no observations.
        _ = self.observations.send(Observation {
            at_us: self.now_us(),
            requested_us: origin.requested_us,
            connection: origin.connection,
            broker: origin.broker,
            client: origin.client.clone(),
            rule,
            event,
        });
    }

    pub(crate) fn record_injection(&self, origin: &Origin, rule: RuleId, api: Option<Api>) {
        self.emit(origin, Some(rule), Event::Injected { api });
        self.rules().confirm(rule);
    }

    /// Reports each problem once, since clients reconnect many times a second.
    pub(crate) fn report_problem(&self, origin: &Origin, message: String) {
        let mut problems = lock(&self.problems);
        let is_new = problems.len() < MAX_PROBLEMS && problems.insert(self.keyed_hash(&message));
        drop(problems);

        if is_new {
            self.emit(origin, None, Event::Problem { message });
        }
    }
}
