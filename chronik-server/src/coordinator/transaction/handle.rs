//! The client side of the transaction coordinator: one method per request type, each with its own response type.

use std::sync::Arc;
use std::time::Duration;

use chronik_core::catalog::Node;
use chronik_core::ids::GroupUid;
use chronik_core::pool::Tenant;
use chronik_core::transaction::{Outcome, ProducerEpoch, Serial};
use chronik_core::transaction_coordinator::{
    Connection, Coordinator, Description, Filter, Participant, Reply, Request, TransactionError,
};
use tokio::time::Instant;

use crate::broker::Broker;
use crate::coordinator::runtime::{MemoryGuard, RuntimeError, RuntimeHandle};
use crate::traffic::Meter;

const PRODUCER_ID_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends requests to this node's transaction coordinator. Cheap to clone.
#[derive(Clone)]
pub struct TransactionHandle {
    broker: Arc<Broker>,
    runtime: RuntimeHandle<Coordinator>,
    created_at: Instant,
}

/// Unwraps the reply of this name.
macro_rules! expect_reply {
    ($name:ident, $reply:expr) => {
        match $reply {
            Reply::$name(response) => Ok(response),
            other => unreachable!("expected the reply {}: {other:?}", stringify!($name)),
        }
    };
}

impl TransactionHandle {
    pub(super) fn new(broker: Broker, runtime: RuntimeHandle<Coordinator>) -> TransactionHandle {
        TransactionHandle {
            broker: Arc::new(broker),
            runtime,
            created_at: Instant::now(),
        }
    }

    /// Returns the node that coordinates an id. Creates the state topic on first use.
    pub async fn find(&self, id: &str) -> Result<Arc<Node>, TransactionError> {
        let node = self.runtime.find_coordinator(id).await;
        node.ok_or(TransactionError::Unavailable)
    }

    /// Returns a handle whose requests count against this tenant's share of the coordinator's time, and hold
    /// `memory` while they are queued. A limit that refuses them is reported to `meter`.
    pub(crate) fn for_tenant(
        &self,
        tenant: Tenant,
        memory: MemoryGuard,
        meter: Arc<Meter>,
    ) -> TransactionHandle {
        let mut handle = self.clone();
        handle.runtime = self.runtime.for_tenant(tenant, memory, meter);
        handle
    }

    /// Returns a handle for one request that reads these ids. It needs one round trip to a majority for all of them.
    pub(crate) fn for_reading<'a>(
        mut self,
        ids: impl Iterator<Item = &'a str>,
    ) -> TransactionHandle {
        self.runtime.share_rounds(ids);
        self
    }

    /// The Raft group that stores an id; `None` until the state topic exists.
    pub fn place(&self, id: &str) -> Option<GroupUid> {
        self.runtime.raft_group(id)
    }

    /// Identifies a client's connection by the time at which it was opened.
    pub fn connection(&self, opened_at: Instant) -> Connection {
        let since_start = opened_at.saturating_duration_since(self.created_at);
        Connection {
            order: since_start.as_nanos() as u64,
            age_ms: opened_at.elapsed().as_millis() as u64,
        }
    }

    pub async fn init(
        &self,
        id: &str,
        tenant: Tenant,
        timeout_ms: i32,
        expected: Option<ProducerEpoch>,
    ) -> Result<ProducerEpoch, TransactionError> {
        let request = |new_producer_id| Request::Init {
            id: id.to_owned(),
            tenant: tenant.clone(),
            timeout_ms,
            expected,
            new_producer_id,
        };
        self.send_with_producer_id(id, request).await
    }

    pub async fn add(
        &self,
        id: String,
        producer: ProducerEpoch,
        participants: Vec<Participant>,
        connection: Option<Connection>,
    ) -> Result<Serial, TransactionError> {
        let request = Request::Add {
            id: id.clone(),
            producer,
            participants,
            connection,
        };
        expect_reply!(Enlisted, self.send(id, request).await?)
    }

    pub async fn verify(
        &self,
        id: String,
        producer: ProducerEpoch,
        group: GroupUid,
    ) -> Result<Serial, TransactionError> {
        let request = Request::Verify {
            id: id.clone(),
            producer,
            group,
        };
        expect_reply!(Enlisted, self.send(id, request).await?)
    }

    /// Returns the pair for the next transaction, once the decision is committed.
    pub async fn end(
        &self,
        id: &str,
        producer: ProducerEpoch,
        outcome: Outcome,
        raises_epoch: bool,
        connection: Connection,
    ) -> Result<ProducerEpoch, TransactionError> {
        let request = |new_producer_id| Request::End {
            id: id.to_owned(),
            producer,
            outcome,
            raises_epoch,
            connection,
            new_producer_id,
        };
        self.send_with_producer_id(id, request).await
    }

    /// Returns whether a transaction is finished, so that no marker will come.
    pub async fn query(
        &self,
        coordinator: GroupUid,
        producer_id: i64,
        serial: Serial,
        aborts: bool,
    ) -> Result<bool, TransactionError> {
        let request = Request::Query {
            producer_id,
            serial,
            aborts,
        };
        let reply = self.runtime.send_to_group(coordinator, request).await;
        Ok(reply.map_err(transaction_error)?? == Reply::Finished)
    }

    pub async fn describe(&self, id: String) -> Result<Description, TransactionError> {
        let request = Request::Describe { id: id.clone() };
        let leadership = self.runtime.leadership(&id).map_err(transaction_error)?;
        let reply = self.send(id, request).await;
        if reply == Err(TransactionError::NotFound) {
            self.runtime
                .confirm(leadership)
                .await
                .map_err(transaction_error)?;
        }
        expect_reply!(Described, reply?)
    }

    /// The ids that this node coordinates, without their participants.
    pub async fn list(&self, filter: Filter) -> Result<Vec<Description>, TransactionError> {
        let request = || Request::List(filter.clone());
        let replies = self.runtime.broadcast(request).await;
        let mut all = Vec::new();
        for reply in replies.map_err(transaction_error)? {
            match reply? {
                Reply::Listed(listed) => all.extend(listed),
                other => unreachable!("expected the reply Listed: {other:?}"),
            }
        }
        Ok(all)
    }

    /// Aborts the ongoing transaction and fences its producer.
    pub async fn abort(&self, id: String) -> Result<(), TransactionError> {
        let request = Request::Abort { id: id.clone() };
        self.send(id, request).await.map(drop)
    }

    /// Allocates a producer id only if the coordinator asks for one.
    async fn send_with_producer_id(
        &self,
        id: &str,
        request: impl Fn(Option<i64>) -> Request,
    ) -> Result<ProducerEpoch, TransactionError> {
        let mut reply = self.send(id.to_owned(), request(None)).await;
        if reply == Err(TransactionError::NeedsProducerId) {
            let proposals = self.broker.proposals();
            let new = proposals.new_producer_id(PRODUCER_ID_TIMEOUT).await;
            let new = new.map_err(|_| TransactionError::Loading)?;
            reply = self.send(id.to_owned(), request(Some(new))).await;
        }
        expect_reply!(Producer, reply?)
    }

    async fn send(&self, id: String, request: Request) -> Result<Reply, TransactionError> {
        let reply = self.runtime.send(id, request).await;
        reply.map_err(transaction_error)?
    }
}

fn transaction_error(error: RuntimeError) -> TransactionError {
    match error {
        RuntimeError::NotCoordinator => TransactionError::NotCoordinator,
        RuntimeError::Loading => TransactionError::Loading,
        RuntimeError::Unavailable => TransactionError::Unavailable,
    }
}
