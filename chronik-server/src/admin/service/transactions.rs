//! The `Transactions` service: lists, describes and aborts transactions, by way of each one's coordinator.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_admin::v1::*;
use chronik_admin::{AdminError, Code};
use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::transaction::Outcome;
use chronik_core::transaction_coordinator::{Description, Filter, Phase, TransactionError};
use futures_util::future::join_all;
use tracing::info;

use super::bounds::fetch_bounds;
use crate::admin::errors::{blocked, check_cluster};
use crate::admin::fanout::Fanout;
use crate::admin::names;
use crate::broker::Broker;
use crate::clock;
use crate::coordinator::TransactionHandle;

/// The phases in which a transaction holds back the last stable offset of its partitions.
const UNFINISHED: [Phase; 3] = [
    Phase::Ongoing,
    Phase::Prepare(Outcome::Commit),
    Phase::Prepare(Outcome::Abort),
];

pub(in crate::admin) struct TransactionService {
    fanout: Arc<Fanout>,
    broker: Broker,
    coordinator: TransactionHandle,
}

impl TransactionService {
    pub(super) fn new(fanout: Arc<Fanout>, broker: Broker, coordinator: TransactionHandle) -> Self {
        TransactionService {
            fanout,
            broker,
            coordinator,
        }
    }

    pub(in crate::admin) async fn list(
        &self,
        request: TransactionListRequest,
    ) -> Result<TransactionList, AdminError> {
        if !request.topic.is_empty() {
            names::find_topic(&self.broker.view().catalog, &request.topic)?;
        }
        let mut list = self.list_local(&request).await?;
        for (node, response) in self.fanout.broadcast(request).await? {
            match response.result {
                Ok(remote) => list.transactions.extend(remote.transactions),
                Err(_) => list.unreachable_nodes.push(node.0),
            }
        }

        list.transactions
            .sort_by_key(|transaction| Reverse(transaction.age_ms));
        Ok(list)
    }

    /// Lists the unfinished transactions that this node coordinates.
    pub(super) async fn list_local(
        &self,
        request: &TransactionListRequest,
    ) -> Result<TransactionList, AdminError> {
        let filter = Filter {
            phases: Some(UNFINISHED.to_vec()),
            open_longer_than_ms: request.older_than_ms,
            ..Filter::default()
        };
        let listed = self.coordinator.list(filter).await;
        let mut transactions = Vec::new();
        for description in listed.map_err(coordinator_error)? {
            if request.topic.is_empty() || self.has_topic(&description.id, &request.topic).await? {
                transactions.push(self.summarize(&description));
            }
        }

        Ok(TransactionList {
            cluster_id: self.broker.view().catalog.cluster_id.to_string(),
            transactions,
            unreachable_nodes: Vec::new(),
        })
    }

    pub(in crate::admin) async fn describe(
        &self,
        request: TransactionDescribeRequest,
    ) -> Result<Transaction, AdminError> {
        let mut transaction = match self.remote_coordinator(&request.transactional_id)? {
            Some(node) => self.fanout.forward(node, request).await?,
            None => self.describe_local(&request.transactional_id).await?,
        };
        self.add_offsets(&mut transaction.partitions).await;
        Ok(transaction)
    }

    /// Describes an id that this node coordinates, without the offsets of its partitions.
    pub(super) async fn describe_local(&self, id: &str) -> Result<Transaction, AdminError> {
        let description = match self.coordinator.describe(id.to_owned()).await {
            Err(TransactionError::NotFound) => return Err(unknown_id(id)),
            described => described.map_err(coordinator_error)?,
        };
        let partitions = description
            .participants
            .iter()
            .map(|participant| TransactionPartition {
                partition: format!("{}/{}", participant.topic, participant.partition),
                ..TransactionPartition::default()
            });

        Ok(Transaction {
            partitions: partitions.collect(),
            ..self.summarize(&description)
        })
    }

    pub(in crate::admin) async fn abort(
        &self,
        request: TransactionAbortRequest,
    ) -> Result<TransactionAborted, AdminError> {
        check_cluster(&self.broker.view().catalog, request.expect.as_ref())?;
        match self.remote_coordinator(&request.transactional_id)? {
            Some(node) => self.fanout.forward(node, request).await,
            None => self.abort_local(&request).await,
        }
    }

    pub(super) async fn abort_local(
        &self,
        request: &TransactionAbortRequest,
    ) -> Result<TransactionAborted, AdminError> {
        let id = &request.transactional_id;
        let transaction = self.describe_local(id).await?;
        if transaction.state != Phase::Ongoing.name() {
            return Err(not_open());
        }
        if request.started_at_ms.is_some() && request.started_at_ms != transaction.started_at_ms {
            let message = format!("that transaction of {id:?} has ended, and another one is open");
            return Err(AdminError::new(Code::Stale, message).hint("chronikctl txn list"));
        }

        if !request.dry_run {
            let aborted = self.coordinator.abort(id.clone()).await;
            aborted.map_err(coordinator_error)?;
            info!(request = request.request_id, transactional_id = %id, "transaction aborted by an operator; its producer is fenced");
        }

        Ok(TransactionAborted {
            transaction: Some(transaction),
            dry_run: request.dry_run,
        })
    }

    async fn has_topic(&self, id: &str, topic: &str) -> Result<bool, AdminError> {
        match self.coordinator.describe(id.to_owned()).await {
            Ok(described) => Ok(described
                .participants
                .iter()
                .any(|participant| &*participant.topic == topic)),
            Err(TransactionError::NotFound) => Ok(false),
            Err(error) => Err(coordinator_error(error)),
        }
    }

    fn summarize(&self, description: &Description) -> Transaction {
        let started_at_ms = if UNFINISHED.contains(&description.phase) {
            description.started_ms
        } else {
            None
        };
        let now_ms = clock::wall_ms().unsigned_abs();
        Transaction {
            transactional_id: description.id.clone(),
            state: description.phase.name().to_owned(),
            producer_id: description.producer.id,
            producer_epoch: description.producer.epoch.into(),
            coordinator: self.fanout.local_id().0,
            timeout_ms: description.timeout_ms.unsigned_abs().into(),
            started_at_ms,
            age_ms: started_at_ms.map(|at_ms| now_ms.saturating_sub(at_ms)),
            partitions: Vec::new(),
        }
    }

    /// Adds the leader and the offsets of those partitions whose leaders respond.
    async fn add_offsets(&self, partitions: &mut [TransactionPartition]) {
        let view = self.broker.view();
        let groups: Vec<Option<GroupUid>> = partitions
            .iter()
            .map(|partition| names::find_group(&view.catalog, &partition.partition).ok())
            .collect();
        let mut by_leader: BTreeMap<NodeId, Vec<LogPosition>> = BTreeMap::new();
        for group in groups.iter().flatten() {
            if let Some(leader) = view.reachable_leader(*group).node {
                // No record follows this position, so the leader looks up no timestamp.
                let position = LogPosition {
                    group_id: group.0,
                    offset: i64::MAX,
                    timestamp_ms: 0,
                };
                by_leader.entry(leader).or_default().push(position);
            }
        }

        let requests = by_leader.into_iter().map(|(leader, positions)| async move {
            let (response, _) = fetch_bounds(&self.fanout, &self.broker, leader, positions).await;
            response
                .partitions
                .into_iter()
                .map(move |bounds| (bounds.group_id, (leader, bounds)))
        });
        let found: BTreeMap<_, _> = join_all(requests).await.into_iter().flatten().collect();
        for (partition, group) in partitions.iter_mut().zip(groups) {
            if let Some((leader, bounds)) = group.and_then(|group| found.get(&group.0)) {
                partition.leader = Some(leader.0);
                partition.last_stable_offset = bounds.last_stable_offset;
                partition.high_watermark = Some(bounds.end);
            }
        }
    }

    /// Returns the coordinator of a transactional id if it is not this node.
    fn remote_coordinator(&self, id: &str) -> Result<Option<NodeId>, AdminError> {
        let partition = self.coordinator.place(id).ok_or_else(|| unknown_id(id))?;
        let leader = self.broker.view().leader(partition).node.ok_or_else(|| {
            let message = format!("the coordinator of transactional id {id:?} is not available");
            AdminError::new(Code::NoLeader, message)
                .hint(format!("chronikctl raft status {partition}"))
        })?;
        Ok(Some(leader).filter(|leader| *leader != self.fanout.local_id()))
    }
}

fn coordinator_error(error: TransactionError) -> AdminError {
    let code = match error {
        TransactionError::InvalidState => return not_open(),
        TransactionError::NotCoordinator
        | TransactionError::Loading
        | TransactionError::Unavailable
        | TransactionError::Concurrent => Code::NotLeader,
        TransactionError::NotFound => Code::NotFound,
        _ => Code::InvalidArgument,
    };
    AdminError::new(code, error.to_string()).hint("chronikctl txn list")
}

fn unknown_id(id: &str) -> AdminError {
    let message = format!("there is no transactional id {id:?}");
    AdminError::new(Code::NotFound, message).hint("chronikctl txn list")
}

fn not_open() -> AdminError {
    let message = "only a transaction in the state Ongoing can be aborted";
    blocked("TRANSACTION_NOT_OPEN", message).hint("chronikctl txn list")
}
