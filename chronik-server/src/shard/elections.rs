//! Connects the replicas to the election policy in `chronik_core::election`.
//!
//! Raft groups do not start elections on their own timeouts here, because thousands of them would do so at once when a
//! node fails. The policy's scheduler decides which replica campaigns, steps down or transfers its leadership, and
//! when. The event loop passes it events, such as a suspected node or a newly created group. [`Elections::step`]
//! applies the resulting commands to the replicas, records their cause in the history, and logs one summary per
//! failover.

use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_admin::LogCode;
use chronik_core::election::{
    Action, Cause, Command, Event, Host, Liveness, LocalReplica, Scheduler, Settings,
};
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use tokio::sync::oneshot;
use tracing::{info, warn};

use super::damage::DamagedReplicas;
use super::event::NodeLiveness;
use super::history::History;
use super::incomplete::IncompleteReplicas;
use super::replica::ReplicaTable;
use crate::telemetry::metrics::{Metrics, Visit};

pub(crate) struct Elections {
    scheduler: Scheduler<Instant>,
    history: History,
    /// The caller waiting for the leadership transfers of a shutdown to finish.
    handoff_reply: Option<oneshot::Sender<()>>,
    /// The failover in progress, which is logged once the scheduler has visited all groups.
    failover: Option<Failover>,
    /// When the event loop last began to handle an event or to drain a group.
    progress_at: Instant,
    /// The scheduler does not see the only voter of a group, because the data directory may still turn out to be an older
    /// copy.
    holds_sole_voters: bool,
    metrics: Arc<Metrics>,
}

/// The failure or return of a node, and the actions that it has caused so far.
struct Failover {
    event: Event,
    actions: Vec<Action>,
}

/// The read-only view of the shard on which the scheduler bases its decisions.
struct ElectionHost<'a> {
    replicas: &'a ReplicaTable,
    damaged: &'a DamagedReplicas,
    incomplete: &'a IncompleteReplicas,
    is_disk_full: bool,
    /// Whether lookups count towards the metric of visited replicas. An event about one group has been counted already.
    counts_visits: bool,
    holds_sole_voters: bool,
}

impl Elections {
    pub(crate) fn new(
        settings: Settings,
        holds_sole_voters: bool,
        metrics: Arc<Metrics>,
    ) -> Elections {
        Elections {
            scheduler: Scheduler::new(settings),
            history: History::default(),
            handoff_reply: None,
            failover: None,
            progress_at: Instant::now(),
            holds_sole_voters,
            metrics,
        }
    }

    /// Returns whether the only voters of groups were held until now.
    pub(crate) fn release_sole_voters(&mut self) -> bool {
        std::mem::take(&mut self.holds_sole_voters)
    }

    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        self.scheduler.next_deadline(now)
    }

    /// Records that the event loop is running, and returns for how long it was stalled. Sleeping until `due`, the time of
    /// the next tick, is normal, so only the time after both `due` and the previous call counts.
    pub(crate) fn record_progress(&mut self, due: Instant) -> Duration {
        let expected_at = self.progress_at.max(due);
        self.progress_at = Instant::now();
        self.progress_at.saturating_duration_since(expected_at)
    }

    /// When [`Elections::record_progress`] was last called.
    pub(crate) fn progress_at(&self) -> Instant {
        self.progress_at
    }

    pub(crate) fn is_shutting_down(&self) -> bool {
        self.scheduler.is_shutting_down()
    }

    pub(crate) fn liveness(&self) -> &Liveness<Instant> {
        self.scheduler.liveness()
    }

    pub(crate) fn update_disks(&mut self, now: Instant, latencies: Vec<(NodeId, Duration)>) {
        self.scheduler.update_disks(now, latencies);
    }

    pub(crate) fn slow_disk_latency(&self) -> Option<Duration> {
        self.scheduler.slow_disk_latency()
    }

    /// Returns the liveness of every node that this node has ever seen.
    pub(crate) fn describe_liveness(&self) -> Vec<NodeLiveness> {
        self.liveness()
            .nodes()
            .map(|(node, is_alive, since)| NodeLiveness {
                node,
                is_alive,
                since: since.elapsed(),
            })
            .collect()
    }

    pub(crate) fn history(&mut self) -> &mut History {
        &mut self.history
    }

    /// Passes an event to the scheduler and executes its actions.
    pub(crate) fn step(
        &mut self,
        event: Event,
        replicas: &mut ReplicaTable,
        damaged: &DamagedReplicas,
        incomplete: &IncompleteReplicas,
        is_disk_full: bool,
    ) {
        let is_node_wide = !matches!(event, Event::Group(..));
        let host = ElectionHost {
            replicas,
            damaged,
            incomplete,
            is_disk_full,
            counts_visits: is_node_wide,
            holds_sole_voters: self.holds_sole_voters,
        };
        let actions = self.scheduler.step(Instant::now(), event, &host);
        if is_node_wide {
            self.log_actions(event, &actions, replicas);
        }

        for Action {
            group,
            command,
            cause,
        } in actions
        {
            // After a stall every leader gets this command. Its confirmation round begins with its next drain, so they
            // are not all touched at once.
            let replica = match command {
                Command::RequireConfirmation => replicas.get_mut(group),
                _ => replicas.touch(group),
            };
            command.apply(replica.expect("actions are for local replicas").group_mut());
            if command == Command::Campaign {
                self.metrics.raft.campaigns.increment();
            }
            match cause {
                Some(Cause::Leaderless) => self.history.set_default_cause(group, Cause::Leaderless),
                Some(cause) => self.history.set_cause(group, cause),
                None => {}
            }
        }
    }

    /// Logs what an event that concerns the whole node has caused. The scheduler spreads a failover over several steps,
    /// so its actions are collected until it has ended.
    fn log_actions(&mut self, event: Event, actions: &[Action], replicas: &ReplicaTable) {
        match event {
            Event::NodeAlive { .. } | Event::NodeSuspected { .. } => {
                let failover = Failover {
                    event,
                    actions: Vec::new(),
                };
                if let Some(previous) = self.failover.replace(failover) {
                    log_failover(&previous, replicas);
                }
            }
            Event::Stalled(stall) if !actions.is_empty() => {
                let affected = replicas.summarize(actions.iter().map(|action| action.group));
                let late_ms = stall.as_millis() as u64;
                warn!(
                    code = LogCode::EventLoopStalled.name(),
                    late_ms, affected, "event loop stalled; confirming leadership before serving"
                );
                self.metrics.shard.stalls.increment();
            }
            _ => {}
        }

        if let Some(failover) = &mut self.failover {
            failover.actions.extend(actions.iter().filter(|action| {
                matches!(action.command, Command::ForgetLeader(_) | Command::StepDown)
            }));
        }

        if !self.scheduler.is_failing_over()
            && let Some(failover) = self.failover.take()
        {
            log_failover(&failover, replicas);
        }
    }

    pub(crate) fn publish_gauges(&self) {
        let (waiting, in_flight) = self.scheduler.election_counts();
        self.metrics.raft.elections_waiting.set_len(waiting);
        self.metrics.raft.elections_in_flight.set_len(in_flight);
    }

    /// Registers the caller that waits until this node has handed off its leadership.
    pub(crate) fn await_handoff(&mut self, reply: oneshot::Sender<()>, replicas: &ReplicaTable) {
        let affected = replicas.summarize(self.scheduler.led_groups());
        info!(
            affected,
            "shutting down; transferring leadership to other nodes where possible"
        );
        self.handoff_reply = Some(reply);
    }

    /// Responds to the caller of a handoff once this shard leads no group that another node could take over.
    pub(crate) fn complete_handoff_if_done(
        &mut self,
        replicas: &ReplicaTable,
        damaged: &DamagedReplicas,
        incomplete: &IncompleteReplicas,
        is_disk_full: bool,
    ) {
        let host = ElectionHost {
            replicas,
            damaged,
            incomplete,
            is_disk_full,
            counts_visits: true,
            holds_sole_voters: self.holds_sole_voters,
        };
        if self.handoff_reply.is_some()
            && !self.scheduler.has_transferable_leadership(&host)
            && let Some(reply) = self.handoff_reply.take()
        {
            let _ = reply.send(());
        }
    }
}

impl Host for ElectionHost<'_> {
    fn replica(&self, group: GroupUid) -> Option<LocalReplica<'_>> {
        let replica = if self.counts_visits {
            self.replicas.visit(group, Visit::Scan)
        } else {
            self.replicas.get(group)
        }?;
        if self.holds_sole_voters && replica.group().is_sole_voter() {
            return None;
        }
        Some(LocalReplica {
            raft: replica.group(),
            assignment: replica.assignment().nodes(),
            is_ranked: replica.assignment().is_ranked(),
            incomplete: self.incomplete.nodes_of(group),
        })
    }

    fn groups(&self) -> impl Iterator<Item = GroupUid> {
        self.replicas.groups()
    }

    fn is_current_incarnation(&self, replica: ReplicaId) -> bool {
        self.replicas.is_current_incarnation(replica)
    }

    fn is_damaged_on(&self, node: NodeId, group: GroupUid) -> bool {
        self.damaged.is_damaged_on(node, group)
    }

    fn incomplete_groups(&self) -> impl Iterator<Item = GroupUid> {
        self.incomplete.local_groups()
    }

    fn is_disk_full(&self) -> bool {
        self.is_disk_full
    }

    fn nodes_in_maintenance(&self) -> impl Iterator<Item = NodeId> {
        let catalog = self.replicas.catalog().into_iter();
        catalog
            .flat_map(|catalog| &catalog.maintenance)
            .map(|mark| mark.node)
    }
}

/// Logs at most two lines per event, however many partitions it affects.
fn log_failover(failover: &Failover, replicas: &ReplicaTable) {
    let mut electing = Vec::new();
    let mut stepping_down = Vec::new();
    for action in &failover.actions {
        match action.command {
            Command::ForgetLeader(_) => electing.push(action.group),
            Command::StepDown => stepping_down.push(action.group),
            _ => {}
        }
    }

    let summarize = |groups: Vec<GroupUid>| {
        if groups.is_empty() {
            None
        } else {
            Some(replicas.summarize(groups))
        }
    };

    // Every shard learns of the event, but only the first reports one that has no effect on its groups.
    match failover.event {
        Event::NodeAlive { node, .. } => match summarize(electing) {
            Some(affected) => {
                info!(%node, affected, "node has restarted; electing new leaders for the Raft groups it led")
            }
            None if replicas.shard().is_first() => info!(%node, "node is reachable"),
            None => {}
        },
        Event::NodeSuspected { node, is_stalled } => {
            let cause = if is_stalled {
                "cannot write to its disk"
            } else {
                "is unreachable"
            };
            match summarize(electing) {
                Some(affected) => {
                    warn!(code = LogCode::LeadersLost.name(), %node, affected, "node {cause}; electing new leaders for the Raft groups it led")
                }
                None if replicas.shard().is_first() => info!(%node, "node {cause}"),
                None => {}
            }
        }
        _ => return,
    }

    if let Some(affected) = summarize(stepping_down) {
        warn!(
            code = LogCode::QuorumLost.name(),
            affected, "no quorum: too few nodes are reachable; stepping down as leader"
        );
    }
}
