//! The client side of a runtime: finds the coordinator of a key, and sends requests to the local one.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_core::catalog::Node;
use chronik_core::coordinator::StateMachine;
use chronik_core::ids::GroupUid;
use chronik_core::pool::Tenant;
use futures_util::future::join_all;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{OnceCell, mpsc, oneshot};

use super::MemoryGuard;
use super::partition::PendingRequest;
use super::topic::{self, InternalTopic};
use crate::broker::{Broker, ReadError};
use crate::telemetry::metrics::{Limit, Queue};
use crate::traffic::Meter;

/// Why a request did not reach a state machine. Clients retry in each case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RuntimeError {
    NotCoordinator,
    Loading,
    /// The inbox is full, or the node is stopping.
    Unavailable,
}

/// Selects the partition that serves a request.
pub(super) enum Route {
    Key(String),
    Partition(usize),
    /// Only while this leadership lasts.
    Leadership(Leadership),
}

/// This node's leadership of a partition, in one leader epoch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Leadership {
    pub(crate) group: GroupUid,
    pub(crate) partition: usize,
    pub(super) epoch: i32,
    /// The image must cover the log below this offset.
    pub(super) high_watermark: i64,
}

pub(super) struct Message<M: StateMachine> {
    pub(super) tenant: Tenant,
    pub(super) route: Route,
    pub(super) request: PendingRequest<M>,
}

/// One confirmation for all keys that a client's request reads. It begins after the request has arrived, so it shows for
/// each of them that no other node had acknowledged a newer write by then.
struct SharedRound {
    /// This node's leaderships of the keys' partitions.
    leaderships: Vec<Leadership>,
    /// In the same order. They are all confirmed at once when the first is needed.
    confirmed: OnceCell<Vec<Result<Leadership, RuntimeError>>>,
}

pub(crate) struct RuntimeHandle<M: StateMachine> {
    /// Whose turn the requests wait for. The nodes' own requests and the admin API share the default.
    tenant: Tenant,
    memory: Option<MemoryGuard>,
    /// That of the Kafka connection which sends the requests.
    meter: Option<Arc<Meter>>,
    shared_round: Option<Arc<SharedRound>>,
    /// Shared, because a handle is copied for every request.
    broker: Arc<Broker>,
    topic: InternalTopic,
    inbox: mpsc::Sender<Message<M>>,
}

impl SharedRound {
    fn position_of(&self, wanted: Leadership) -> Option<usize> {
        self.leaderships.iter().position(|leadership| {
            leadership.group == wanted.group && leadership.epoch == wanted.epoch
        })
    }
}

impl<M: StateMachine> Clone for RuntimeHandle<M> {
    fn clone(&self) -> Self {
        RuntimeHandle {
            tenant: self.tenant.clone(),
            memory: self.memory.clone(),
            meter: self.meter.clone(),
            shared_round: self.shared_round.clone(),
            broker: self.broker.clone(),
            topic: self.topic,
            inbox: self.inbox.clone(),
        }
    }
}

impl<M: StateMachine> RuntimeHandle<M> {
    pub(super) fn new(
        broker: Broker,
        topic: InternalTopic,
        inbox: mpsc::Sender<Message<M>>,
    ) -> Self {
        RuntimeHandle {
            tenant: Tenant::default(),
            memory: None,
            meter: None,
            shared_round: None,
            broker: Arc::new(broker),
            topic,
            inbox,
        }
    }

    pub(crate) fn for_tenant(
        &self,
        tenant: Tenant,
        memory: MemoryGuard,
        meter: Arc<Meter>,
    ) -> Self {
        RuntimeHandle {
            tenant,
            memory: Some(memory),
            meter: Some(meter),
            ..self.clone()
        }
    }

    /// Reports that a limit has refused the Kafka client of this handle, if there is one.
    pub(crate) fn report_limit(&self, limit: Limit) {
        if let Some(meter) = &self.meter {
            meter.report_limit(limit);
        }
    }

    /// Lets the reads of these keys share their ReadIndex rounds. The handle must then serve only the one request that
    /// names the keys.
    pub(crate) fn share_rounds<'a>(&mut self, keys: impl Iterator<Item = &'a str>) {
        let by_group: BTreeMap<GroupUid, Leadership> = keys
            .filter_map(|key| self.leadership(key).ok())
            .map(|leadership| (leadership.group, leadership))
            .collect();
        self.shared_round = Some(Arc::new(SharedRound {
            leaderships: by_group.into_values().collect(),
            confirmed: OnceCell::new(),
        }));
    }

    /// Returns the node that coordinates a key, if there is one now. Creates the topic on first use.
    pub(crate) async fn find_coordinator(&self, key: &str) -> Option<Arc<Node>> {
        let topic = self.topic.get_or_create(&self.broker).await.inspect_err(|error| {
            let topic = self.topic.name;
            tracing::warn!(code = topic::classify_failure(error).name(), topic, %error, "cannot create the internal topic; clients find no coordinator and retry");
        });
        let topic = topic.ok()?;
        let partition = topic::partition_for(&topic, key)?;
        self.broker
            .leadership()
            .await_leaders(vec![partition])
            .await;

        let view = self.broker.view();
        let leader = view.leader(partition.group).node?;
        view.catalog.nodes.get(&leader).cloned()
    }

    /// The Raft group that stores a key; `None` until the topic exists.
    pub(crate) fn raft_group(&self, key: &str) -> Option<GroupUid> {
        let topic = self.topic.get(&self.broker)?;
        Some(topic::partition_for(&topic, key)?.group)
    }

    pub(crate) async fn send(
        &self,
        key: String,
        request: M::Request,
    ) -> Result<M::Reply, RuntimeError> {
        self.send_to(Route::Key(key), request).await
    }

    /// Sends a request to the partition that is stored in this Raft group.
    pub(crate) async fn send_to_group(
        &self,
        group: GroupUid,
        request: M::Request,
    ) -> Result<M::Reply, RuntimeError> {
        let topic = self.topic.get(&self.broker);
        let partition = topic.and_then(|topic| {
            topic
                .partitions
                .iter()
                .position(|partition| partition.group == group)
        });
        let partition = partition.ok_or(RuntimeError::NotCoordinator)?;
        self.send_to(Route::Partition(partition), request).await
    }

    /// Returns this node's leadership of a key's partition, as far as it knows.
    pub(crate) fn leadership(&self, key: &str) -> Result<Leadership, RuntimeError> {
        let topic = self
            .topic
            .get(&self.broker)
            .ok_or(RuntimeError::NotCoordinator)?;
        let partition = topic::partition_index(key, topic.partitions.len());
        let group = topic
            .partitions
            .get(partition)
            .ok_or(RuntimeError::NotCoordinator)?
            .group;
        let leader = self.broker.view().leader(group);
        if leader.node != Some(self.broker.settings().node) {
            return Err(RuntimeError::NotCoordinator);
        }

        Ok(Leadership {
            group,
            partition,
            epoch: leader.epoch,
            high_watermark: 0,
        })
    }

    /// Like [`Self::leadership`], once a majority has confirmed it: no other node has acknowledged a newer write.
    pub(crate) async fn confirm_leadership(&self, key: &str) -> Result<Leadership, RuntimeError> {
        self.confirm(self.leadership(key)?).await
    }

    /// Has a majority confirm that this leadership still lasts.
    ///
    /// A refusal needs this, because it writes nothing. A coordinator that does not know yet that it was deposed would
    /// otherwise refuse a member or an epoch that its successor has given out, and the client would not retry.
    pub(crate) async fn confirm(&self, leadership: Leadership) -> Result<Leadership, RuntimeError> {
        if let Some(shared) = &self.shared_round
            && let Some(position) = shared.position_of(leadership)
        {
            let confirmed = shared
                .confirmed
                .get_or_init(|| self.confirm_all(&shared.leaderships));
            return confirmed.await[position];
        }
        self.confirm_alone(leadership).await
    }

    async fn confirm_all(
        &self,
        leaderships: &[Leadership],
    ) -> Vec<Result<Leadership, RuntimeError>> {
        let mut rounds = Vec::with_capacity(leaderships.len());
        for leadership in leaderships {
            rounds.push(self.confirm_alone(*leadership));
        }
        join_all(rounds).await
    }

    async fn confirm_alone(&self, leadership: Leadership) -> Result<Leadership, RuntimeError> {
        let offsets = self.broker.offsets();
        match offsets
            .log_end(leadership.group, Some(leadership.epoch))
            .await
        {
            Ok(bounds) => Ok(Leadership {
                high_watermark: bounds.high_watermark,
                ..leadership
            }),
            Err(ReadError::NotLeader(_) | ReadError::Stopping) => Err(RuntimeError::NotCoordinator),
            Err(_) => Err(RuntimeError::Loading),
        }
    }

    /// Sends a request that is rejected if this leadership has ended.
    pub(crate) async fn send_during(
        &self,
        leadership: Leadership,
        request: M::Request,
    ) -> Result<M::Reply, RuntimeError> {
        self.send_to(Route::Leadership(leadership), request).await
    }

    /// Sends a request to each partition that this node leads, one after the other.
    pub(crate) async fn broadcast(
        &self,
        request: impl Fn() -> M::Request,
    ) -> Result<Vec<M::Reply>, RuntimeError> {
        let topic = self.topic.get(&self.broker);
        let mut replies = Vec::new();
        for partition in 0..topic.map_or(0, |topic| topic.partitions.len()) {
            match self.send_to(Route::Partition(partition), request()).await {
                Ok(reply) => replies.push(reply),
                Err(RuntimeError::NotCoordinator) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(replies)
    }

    /// Rejects the request if the inbox is full: the client retries, and by then the queue is shorter.
    async fn send_to(&self, route: Route, request: M::Request) -> Result<M::Reply, RuntimeError> {
        let (reply, response) = oneshot::channel();
        let message = Message {
            tenant: self.tenant.clone(),
            route,
            request: PendingRequest {
                request,
                reply,
                _memory: self.memory.clone(),
            },
        };
        if let Err(error) = self.inbox.try_send(message) {
            if matches!(error, TrySendError::Full(_)) {
                let rejected = &self.broker.metrics().queue.rejected;
                rejected.at(Queue::Coordinator).increment();
                self.report_limit(Limit::CoordinatorQueue);
            }
            return Err(RuntimeError::Unavailable);
        }

        let result = response.await.unwrap_or(Err(RuntimeError::NotCoordinator));
        if matches!(result, Err(RuntimeError::Unavailable)) {
            self.report_limit(Limit::CoordinatorQueue);
        }
        result
    }
}
