//! The client side of the coordinator: one method per request type, each with its own response type.

use std::sync::Arc;

use chronik_core::catalog::Node;
use chronik_core::consumer_group::message::*;
use chronik_core::consumer_group::{Coordinator, GroupError};
use chronik_core::ids::GroupUid;
use chronik_core::pool::Tenant;
use chronik_core::transaction::End;

use crate::broker::Broker;
use crate::coordinator::runtime::{Leadership, MemoryGuard, RuntimeError, RuntimeHandle};
use crate::telemetry::metrics::{Limit, Pool};
use crate::traffic::Meter;

/// Sends requests to this node's group coordinator. Cheap to clone.
#[derive(Clone)]
pub struct CoordinatorHandle {
    runtime: RuntimeHandle<Coordinator>,
    broker: Broker,
}

/// Sends a request and unwraps the reply of the same name.
macro_rules! send {
    ($handle:expr, $group:expr, $name:ident $request:tt) => {
        match $handle.send($group, Request::$name $request).await? {
            Reply::$name(response) => response,
            other => unreachable!("unexpected reply to {}: {other:?}", stringify!($name)),
        }
    };
}

impl CoordinatorHandle {
    pub(super) fn new(runtime: RuntimeHandle<Coordinator>, broker: Broker) -> CoordinatorHandle {
        CoordinatorHandle { runtime, broker }
    }

    /// Returns the node that coordinates a group. Creates the offsets topic on first use.
    pub async fn find(&self, group: &str) -> Result<Arc<Node>, GroupError> {
        let node = self.runtime.find_coordinator(group).await;
        node.ok_or(GroupError::CoordinatorNotAvailable)
    }

    /// Returns a handle whose requests count against this tenant's share of the coordinator's time, and hold
    /// `memory` while they are queued. A limit that refuses them is reported to `meter`.
    pub(crate) fn for_tenant(
        &self,
        tenant: Tenant,
        memory: MemoryGuard,
        meter: Arc<Meter>,
    ) -> CoordinatorHandle {
        let mut handle = self.clone();
        handle.runtime = self.runtime.for_tenant(tenant, memory, meter);
        handle
    }

    /// Returns a handle for one request that reads these groups. It needs one round trip to a majority for all of them.
    pub(crate) fn for_reading<'a>(
        mut self,
        groups: impl Iterator<Item = &'a str>,
    ) -> CoordinatorHandle {
        self.runtime.share_rounds(groups);
        self
    }

    /// The Raft group that stores a consumer group; `None` until the offsets topic exists.
    pub fn place(&self, group: &str) -> Option<GroupUid> {
        self.runtime.raft_group(group)
    }

    pub async fn join(&self, request: JoinRequest) -> Result<Joined, JoinError> {
        let group = request.group.clone();
        let member_id = request.member_id.clone();
        match self.send(group, Request::Join(request)).await {
            Ok(Reply::Join(response)) => response,
            Ok(other) => unreachable!("unexpected reply to Join: {other:?}"),
            Err(error) => Err(JoinError { error, member_id }),
        }
    }

    pub async fn sync(&self, request: SyncRequest) -> Result<Synced, GroupError> {
        send!(self, request.group.clone(), Sync(request))
    }

    pub async fn heartbeat(&self, request: HeartbeatRequest) -> Result<(), GroupError> {
        send!(self, request.group.clone(), Heartbeat(request))
    }

    pub async fn leave(&self, request: LeaveRequest) -> Result<Vec<LeftMember>, GroupError> {
        send!(self, request.group.clone(), Leave(request))
    }

    pub async fn consumer_heartbeat(
        &self,
        request: ConsumerHeartbeatRequest,
    ) -> Result<ConsumerHeartbeatResponse, GroupError> {
        send!(
            self,
            request.group.clone(),
            ConsumerHeartbeat(Box::new(request))
        )
    }

    pub async fn commit_offsets(
        &self,
        request: CommitRequest,
    ) -> Result<Vec<TopicOutcome>, GroupError> {
        send!(self, request.group.clone(), CommitOffsets(request))
    }

    pub(crate) async fn restore_offsets(
        &self,
        request: CommitRequest,
    ) -> Result<Vec<TopicOutcome>, GroupError> {
        let group = request.group.clone();
        match self.send(group, Request::RestoreOffsets(request)).await? {
            Reply::CommitOffsets(response) => response,
            other => unreachable!("unexpected reply to RestoreOffsets: {other:?}"),
        }
    }

    /// This node's leadership of the group's partition, which a transaction enlists before it commits offsets.
    pub(crate) fn leadership(&self, group: &str) -> Result<Leadership, GroupError> {
        self.runtime.leadership(group).map_err(group_error)
    }

    /// `leadership` is from before the enlistment, whose grant is void in another leader epoch.
    pub(crate) async fn commit_transactional_offsets(
        &self,
        leadership: Leadership,
        request: CommitRequest,
        enlistment: Enlistment,
    ) -> Result<Vec<TopicOutcome>, GroupError> {
        let request = Request::CommitTransactionalOffsets(request, enlistment);
        match self.send_during(leadership, request).await? {
            Reply::CommitOffsets(response) => response,
            other => unreachable!("unexpected reply to CommitTransactionalOffsets: {other:?}"),
        }
    }

    /// Returns once the marker is committed in this partition of the offsets topic. After an error, send it again.
    pub async fn end_transaction(&self, partition: GroupUid, end: End) -> Result<(), GroupError> {
        let request = Request::EndTransaction(end);
        match self
            .runtime
            .send_to_group(partition, request)
            .await
            .map_err(group_error)?
        {
            Reply::EndTransaction(response) => response,
            other => unreachable!("unexpected reply to EndTransaction: {other:?}"),
        }
    }

    /// A deposed coordinator returns no stable offsets: the next one may have newer or pending ones.
    pub async fn fetch_offsets(
        &self,
        request: FetchRequest,
    ) -> Result<Vec<FetchedTopic>, GroupError> {
        if request.stability == Stability::Any {
            return send!(self, request.group.clone(), FetchOffsets(request));
        }

        let leadership = self
            .runtime
            .confirm_leadership(&request.group)
            .await
            .map_err(group_error)?;
        let request = Request::FetchOffsets(request);
        match self.send_during(leadership, request).await? {
            Reply::FetchOffsets(response) => response,
            other => unreachable!("unexpected reply to FetchOffsets: {other:?}"),
        }
    }

    pub async fn delete_offsets(
        &self,
        request: DeleteOffsetsRequest,
    ) -> Result<Vec<TopicOutcome>, GroupError> {
        send!(self, request.group.clone(), DeleteOffsets(request))
    }

    pub async fn delete_group(&self, group: String) -> Result<(), GroupError> {
        send!(self, group.clone(), DeleteGroup { group })
    }

    /// None if there is no such group.
    pub async fn describe(&self, group: String) -> Result<Option<GroupDescription>, GroupError> {
        Ok(send!(self, group.clone(), Describe { group }))
    }

    /// Every group that this node coordinates.
    pub async fn list(&self) -> Result<Vec<GroupListing>, GroupError> {
        let replies = self.runtime.broadcast(|| Request::List).await;
        Ok(replies
            .map_err(group_error)?
            .into_iter()
            .flat_map(|reply| match reply {
                Reply::List(groups) => groups,
                other => unreachable!("unexpected reply to List: {other:?}"),
            })
            .collect())
    }

    async fn send(&self, group: String, request: Request) -> Result<Reply, GroupError> {
        self.send_during(self.leadership(&group)?, request).await
    }

    async fn send_during(
        &self,
        leadership: Leadership,
        request: Request,
    ) -> Result<Reply, GroupError> {
        let reply = self.runtime.send_during(leadership, request).await;
        let reply = reply.map_err(group_error)?;
        self.count_refusal(&reply);

        if is_final_refusal(&reply) {
            self.runtime
                .confirm(leadership)
                .await
                .map_err(group_error)?;
        }
        Ok(reply)
    }

    fn count_refusal(&self, reply: &Reply) {
        let (Reply::Join(Err(JoinError { error, .. }))
        | Reply::Sync(Err(error))
        | Reply::ConsumerHeartbeat(Err(error))
        | Reply::CommitOffsets(Err(error))) = reply
        else {
            return;
        };

        let refusals = &self.broker.metrics().pool.refusals;
        let limit = match error {
            GroupError::NoRoomForMembers => {
                refusals.at(Pool::GroupMembers).increment();
                Limit::GroupMembers
            }
            GroupError::NoRoomForOffsets => {
                refusals.at(Pool::GroupOffsets).increment();
                Limit::GroupOffsets
            }
            GroupError::NoRoomForTransaction => {
                refusals.at(Pool::OpenTransactions).increment();
                Limit::OpenTransactions
            }
            GroupError::GroupMaxSizeReached => Limit::GroupSize,
            _ => return,
        };
        self.runtime.report_limit(limit);
    }
}

/// Whether the reply has an error after which a client does not simply try again.
fn is_final_refusal(reply: &Reply) -> bool {
    match reply {
        Reply::Join(Err(JoinError { error, .. }))
        | Reply::Sync(Err(error))
        | Reply::Heartbeat(Err(error))
        | Reply::Leave(Err(error))
        | Reply::ConsumerHeartbeat(Err(error))
        | Reply::CommitOffsets(Err(error))
        | Reply::FetchOffsets(Err(error))
        | Reply::DeleteOffsets(Err(error))
        | Reply::DeleteGroup(Err(error)) => !matches!(
            error,
            GroupError::NotCoordinator
                | GroupError::CoordinatorLoadInProgress
                | GroupError::CoordinatorNotAvailable
                | GroupError::NoRoomForMembers
                | GroupError::NoRoomForOffsets
                | GroupError::RebalanceInProgress
                | GroupError::MemberIdRequired
        ),
        Reply::Leave(Ok(members)) => members.iter().any(|member| member.error.is_some()),
        Reply::Describe(description) => description.is_none(),
        _ => false,
    }
}

fn group_error(error: RuntimeError) -> GroupError {
    match error {
        RuntimeError::NotCoordinator => GroupError::NotCoordinator,
        RuntimeError::Loading => GroupError::CoordinatorLoadInProgress,
        RuntimeError::Unavailable => GroupError::CoordinatorNotAvailable,
    }
}
