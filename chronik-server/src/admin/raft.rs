//! Raft group status as seen by every node, and leadership changes.

use std::time::Duration;

use chronik_admin::v1::peer_request::Request as Question;
use chronik_admin::v1::peer_response::Response as Answer;
use chronik_admin::v1::{
    Expect, LeaderHoldRequest, RaftGroup, RaftStatus, RaftStatusRequest, StepDownRequest, Transfer,
    TransferRequest,
};
use chronik_admin::{AdminError, Code};
use chronik_core::ids::NodeId;
use tokio::time::{Instant, sleep_until};
use tracing::info;

use super::desk::{Desk, at_leader};
use super::{cluster, health, names};
use crate::shard::inspect::TransferError;

/// How long a command waits for a leader to be elected.
const ELECTION: Duration = Duration::from_secs(2);

impl Desk {
    pub(super) async fn raft_status(
        &self,
        request: RaftStatusRequest,
    ) -> Result<RaftStatus, AdminError> {
        let view = self.services()?.broker.view();
        let wanted = match request.group.as_str() {
            "" => None,
            name => Some(names::find(&view.catalog, name)?),
        };
        let asked = self.ask_all().await?;
        let words = cluster::words_of(&asked);
        let groups = health::groups(&names::all(&view.catalog), &words, None);
        let is_shown = |group: &RaftGroup| match wanted {
            Some(uid) => group.group_id == uid.0,
            None => request.all || !group.problems.is_empty(),
        };
        Ok(RaftStatus {
            cluster_id: view.catalog.cluster_id.to_string(),
            queried_node: self.about.node.0,
            ..health::raft_status(groups, &words, is_shown)
        })
    }

    /// Makes the leader step down. Any node accepts the request and forwards it to the leader, once.
    pub(super) async fn step_down(&self, request: StepDownRequest) -> Result<Transfer, AdminError> {
        at_leader!(self, step_down_here, StepDown(request) -> Transfer)
    }

    /// Transfers leadership to the specified node.
    pub(super) async fn transfer(&self, request: TransferRequest) -> Result<Transfer, AdminError> {
        at_leader!(self, transfer_here, Transfer(request) -> Transfer)
    }

    pub(super) async fn step_down_here(
        &self,
        request: &StepDownRequest,
    ) -> Result<Transfer, AdminError> {
        let order = Order {
            group: &request.group,
            to: None,
            expect: request.expect.as_ref(),
            dry_run: request.dry_run,
            request_id: &request.request_id,
        };
        self.obey(order).await
    }

    pub(super) async fn transfer_here(
        &self,
        request: &TransferRequest,
    ) -> Result<Transfer, AdminError> {
        let order = Order {
            group: &request.group,
            to: Some(NodeId(request.to)),
            expect: request.expect.as_ref(),
            dry_run: request.dry_run,
            request_id: &request.request_id,
        };
        self.obey(order).await
    }

    async fn obey(&self, order: Order<'_>) -> Result<Transfer, AdminError> {
        let services = self.services()?;
        let view = services.broker.view();
        let group = names::find(&view.catalog, order.group)?;
        let name = names::all(&view.catalog)
            .remove(&group)
            .map_or_else(|| group.to_string(), |wanted| wanted.name);
        self.check_cluster(order.expect)?;
        let term = order.expect.and_then(|expect| expect.term);
        let busy = || AdminError::new(Code::Overloaded, "the node has too much to do, or stops");
        let plan = services
            .shard
            .transfer_leadership(group, order.to, term, true);
        let plan = plan.await.ok_or_else(busy)?;
        let mut plan = plan.map_err(|refused| self.explain(&name, &refused))?;
        if !order.dry_run {
            // Without a hold, the preferred leader would get leadership back at once. If the request fails, that is the
            // only consequence.
            let hold = Question::LeaderHold(LeaderHoldRequest { group_id: group.0 });
            _ = self.forward(plan.to, hold).await;
            let transfer = services
                .shard
                .transfer_leadership(group, Some(plan.to), term, false);
            let outcome = transfer.await.ok_or_else(busy)?;
            plan = outcome.map_err(|refused| self.explain(&name, &refused))?;
        }
        if !order.dry_run {
            info!(request = order.request_id, group = %name, to = %plan.to, "leadership is handed over for an operator");
        }
        Ok(Transfer {
            group_id: group.0,
            group: name,
            from: self.about.node.0,
            to: plan.to.0,
            term: plan.term,
            lag_entries: plan.lag_entries,
            voters: plan.voters as u64,
            voters_alive: plan.voters_alive as u64,
            dry_run: order.dry_run,
        })
    }

    /// Returns the Raft group's leader, to forward to once; `None` if this node has become the leader. If this node
    /// cannot reach the leader, the error includes its address, since the caller may be able to.
    pub(super) async fn other_leader_of(&self, group: &str) -> Result<Option<NodeId>, AdminError> {
        let leader = self.present_leader_of(group).await?;
        if self.services()?.peers.open_breakers().contains(&leader) {
            let message = format!("node {leader} leads {group}, and this node cannot reach it");
            return Err(self.not_leader(group, Some(leader), message));
        }
        Ok((leader != self.about.node).then_some(leader))
    }

    /// Returns the Raft group's leader as known to this node. If there is none, waits for a possible election to
    /// finish.
    pub(super) async fn present_leader_of(&self, group: &str) -> Result<NodeId, AdminError> {
        let broker = &self.services()?.broker;
        let (mut own, mut others) = (broker.leader_changes(), broker.view_changes());
        let until = Instant::now() + ELECTION;
        loop {
            own.mark_unchanged();
            others.mark_unchanged();
            if let Some(leader) = self.known_leader_of(group).await? {
                return Ok(leader);
            }
            tokio::select! {
                Ok(()) = own.changed() => {}
                Ok(()) = others.changed() => {}
                () = sleep_until(until) => return Err(no_leader(group)),
            }
        }
    }

    /// Prefers the local replica's view of the leader, which is the most accurate.
    async fn known_leader_of(&self, group: &str) -> Result<Option<NodeId>, AdminError> {
        let view = self.services()?.broker.view();
        let uid = names::find(&view.catalog, group)?;
        let inspection = self.inspect().await?;
        let own = inspection.groups.iter().find(|view| view.group == uid);
        let own = own.and_then(|view| view.leader);
        Ok(own.or_else(|| view.leader(uid).node))
    }

    fn explain(&self, name: &str, refused: &TransferError) -> AdminError {
        let look = format!("chronikctl raft status --group {name}");
        let blocked = |check: &str| AdminError::new(Code::Blocked, format!("{check}: {refused}"));
        let not_leader = |leader| {
            let message = format!("node {} does not lead {name}", self.about.node);
            self.not_leader(name, leader, message)
        };
        match refused {
            // A node without a replica returns the same error as a follower.
            TransferError::Unknown => not_leader(None),
            TransferError::NotLeader(leader) => not_leader(*leader),
            TransferError::Stale { .. } => {
                AdminError::new(Code::Stale, refused.to_string()).hint(look)
            }
            TransferError::AlreadyLeader(_) => blocked("ALREADY_LEADER").hint(look),
            TransferError::NotAVoter(_) => blocked("NOT_A_VOTER").hint(look),
            TransferError::Unreachable(_) => {
                blocked("TARGET_UNREACHABLE").hint("chronikctl node list")
            }
            TransferError::Lagging { .. } => blocked("TARGET_LAGGING")
                .hint("wait until it has caught up, or choose another node"),
            TransferError::Damaged(_) => blocked("TARGET_DAMAGED").hint("chronikctl doctor"),
            TransferError::NoOtherVoter => {
                blocked("WOULD_LOSE_QUORUM").hint("chronikctl node list")
            }
            TransferError::InProgress => blocked("OPERATION_RUNNING").hint(look),
        }
    }
}

fn no_leader(group: &str) -> AdminError {
    AdminError::new(Code::NoLeader, format!("{group} has no leader now"))
        .hint(format!("chronikctl raft status --group {group}"))
}

/// Parameters shared by step-down and leadership transfer.
struct Order<'a> {
    group: &'a str,
    to: Option<NodeId>,
    expect: Option<&'a Expect>,
    dry_run: bool,
    request_id: &'a str,
}
