//! Loads without records: connection churn, group joins and leaves, and topic creation, lookup and deletion.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use chronik_client::Connection;
use chronik_security::credentials;
use kafka_protocol::messages::ApiVersionsRequest;
use rdkafka::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext, Rebalance};

use super::delivery::client_error_name;
use super::shared::Shared;
use crate::client::ClientSettings;
use crate::error::BenchError;
use crate::measurement_window::Phase;
use crate::pacer::{Pacing, Schedule};
use crate::recorder::{Recorder, Tag};
use crate::topic::Cluster;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Kafka waits three seconds for further members of a new group.
const JOIN_TIMEOUT_NS: u64 = 60_000_000_000;
const JOIN_SLICE: Duration = Duration::from_millis(5);

/// Repeatedly opens a connection, logs in if SASL is configured, sends ApiVersions and closes it.
pub(crate) struct Connector {
    pub(crate) addresses: Vec<String>,
    pub(crate) client: ClientSettings,
    pub(crate) security: credentials::Connector,
    pub(crate) shared: Arc<Shared>,
    pub(crate) recorder: Recorder,
    /// `None` is the closed loop.
    pub(crate) schedule: Option<Schedule>,
    pub(crate) pacing: Pacing,
    pub(crate) operations: Option<u64>,
    pub(crate) worker: u32,
}

/// Repeatedly creates a topic, looks it up and deletes it.
pub(crate) struct TopicWorker {
    pub(crate) cluster: Cluster,
    pub(crate) shared: Arc<Shared>,
    pub(crate) recorder: Recorder,
    pub(crate) partitions: u32,
    pub(crate) replicas: u32,
    pub(crate) operations: Option<u64>,
    pub(crate) prefix: String,
}

/// Repeatedly joins a group and leaves it.
pub(crate) struct Joiner {
    pub(crate) client: ClientSettings,
    pub(crate) group: String,
    pub(crate) topics: Vec<String>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) recorder: Recorder,
}

/// Detects when the group has assigned partitions.
#[derive(Default)]
struct Membership {
    has_joined: AtomicBool,
}

impl Connector {
    pub(crate) fn run(mut self) {
        let mut counted = 0;
        let mut number = self.worker as usize;
        while let Some(intended_ns) = self.next_instant() {
            let phase = self.shared.window.phase_of(intended_ns);
            let outcome = match self.addresses.get(number % self.addresses.len().max(1)) {
                Some(address) => request_api_versions(address, &self.security),
                None => Err("no broker has an address".to_owned()),
            };
            number += 1;
            record_operation(
                &mut self.recorder,
                &self.shared,
                Tag::Connect,
                (intended_ns, phase),
                outcome,
            );
            counted += u64::from(phase == Phase::Window);
            if self.operations.is_some_and(|limit| counted >= limit) {
                break;
            }
            self.client.refresh_connector(&mut self.security);
        }
    }

    fn next_instant(&mut self) -> Option<u64> {
        let clock = self.shared.clock();
        let intended_ns = self.schedule.as_mut().map(Schedule::next_ns);
        loop {
            let now_ns = clock.now_ns();
            self.recorder.rotate(now_ns);
            let due_ns = intended_ns.unwrap_or(now_ns);
            if self.shared.is_stopped() || due_ns >= self.shared.window.end_ns() {
                if let Some(schedule) = &mut self.schedule {
                    self.recorder
                        .record_unsent(&[Tag::Connect], schedule, due_ns, now_ns);
                }
                return None;
            }
            if now_ns >= due_ns {
                return Some(due_ns);
            }
            self.pacing.spend(due_ns - now_ns);
        }
    }
}

impl ClientContext for Membership {
    fn log(&self, _level: RDKafkaLogLevel, _facility: &str, _message: &str) {
        // Errors surface as a join timeout, which is counted.
    }
}

impl ConsumerContext for Membership {
    fn post_rebalance(&self, _consumer: &BaseConsumer<Self>, rebalance: &Rebalance<'_>) {
        if matches!(rebalance, Rebalance::Assign(_)) {
            self.has_joined.store(true, Ordering::Relaxed);
        }
    }
}

impl Joiner {
    pub(crate) fn run(mut self) {
        let clock = self.shared.clock();
        while !self.shared.is_stopped() && clock.now_ns() < self.shared.window.end_ns() {
            let begin_ns = clock.now_ns();
            let phase = self.shared.window.phase_of(begin_ns);
            let outcome = self.join(begin_ns + JOIN_TIMEOUT_NS);
            let Some(outcome) = outcome else {
                return;
            };
            let when = (begin_ns, phase);
            record_operation(
                &mut self.recorder,
                &self.shared,
                Tag::GroupJoin,
                when,
                outcome,
            );
        }
    }

    /// Becomes a member and leaves again; `None` if the load ended meanwhile.
    fn join(&mut self, deadline_ns: u64) -> Option<Result<(), String>> {
        let clock = self.shared.clock();
        let config = self.client.consumer(&self.group);
        let consumer: Arc<BaseConsumer<Membership>> =
            match self.client.create(&config, Membership::default()) {
                Ok(consumer) => consumer,
                Err(error) => return Some(Err(error.to_string())),
            };
        let topics: Vec<&str> = self.topics.iter().map(String::as_str).collect();
        if let Err(error) = consumer.subscribe(&topics) {
            return Some(Err(client_error_name(&error)));
        }

        while !consumer.context().has_joined.load(Ordering::Relaxed) {
            // Records are of no interest here.
            let _ = consumer.poll(JOIN_SLICE);
            let now_ns = clock.now_ns();
            self.recorder.rotate(now_ns);
            if self.shared.is_stopped() {
                return None;
            }
            if now_ns > deadline_ns {
                return Some(Err("NotJoined".to_owned()));
            }
        }

        Some(Ok(()))
    }
}

impl TopicWorker {
    pub(crate) fn run(mut self) {
        let clock = self.shared.clock();
        let mut counted = 0;
        let mut number = 0;
        while !self.shared.is_stopped() && clock.now_ns() < self.shared.window.end_ns() {
            let name = format!("{}-{number}", self.prefix);
            number += 1;

            let phase = self.shared.window.phase_of(clock.now_ns());
            let partitions = self.partitions;
            let replicas = self.replicas;
            self.time(Tag::TopicCreate, |cluster| {
                cluster
                    .create_topic(&name, partitions, replicas, &[])
                    .map(drop)
            });
            self.time(Tag::Metadata, |cluster| cluster.layout(&name).map(drop));
            self.time(Tag::TopicDelete, |cluster| cluster.delete_topic(&name));
            counted += u64::from(phase == Phase::Window);
            if self.operations.is_some_and(|limit| counted >= limit) {
                break;
            }
        }
    }

    fn time(&mut self, tag: Tag, act: impl FnOnce(&Cluster) -> Result<(), BenchError>) {
        let clock = self.shared.clock();
        let begin_ns = clock.now_ns();
        let phase = self.shared.window.phase_of(begin_ns);
        let outcome = act(&self.cluster).map_err(|error| error.to_string());
        self.recorder.rotate(clock.now_ns());

        record_operation(
            &mut self.recorder,
            &self.shared,
            tag,
            (begin_ns, phase),
            outcome,
        );
    }
}

/// Counts and times one operation.
fn record_operation(
    recorder: &mut Recorder,
    shared: &Shared,
    tag: Tag,
    (begin_ns, phase): (u64, Phase),
    outcome: Result<(), String>,
) {
    let now_ns = shared.clock().now_ns();
    let is_inside = shared.window.contains(now_ns);
    let counters = recorder.counters();
    counters.sent += 1;
    counters.intended += u64::from(phase == Phase::Window);

    match outcome {
        Ok(()) => {
            counters.operations += 1;
            recorder.acknowledged(begin_ns, now_ns, 0);
            recorder.record(tag, phase, (now_ns - begin_ns) / 1_000);
        }
        Err(name) => {
            counters.failed += 1;
            counters.window_failed += u64::from(is_inside);
            counters.intended_failed += u64::from(phase == Phase::Window);
            recorder.error(name);
        }
    }
}

fn request_api_versions(address: &str, connector: &credentials::Connector) -> Result<(), String> {
    Connection::open_with(address, "chronik-bench", CONNECT_TIMEOUT, connector)
        .and_then(|mut connection| {
            connection.call(0, &ApiVersionsRequest::default(), CONNECT_TIMEOUT)
        })
        .map(drop)
        .map_err(|error| error.to_string())
}
