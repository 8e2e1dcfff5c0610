//! Connects the replicas to the election policy in `chronik_core::election`: executes and logs its actions.

use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_core::election::{
    Action, Cause, Command, Event, Host, Liveness, LocalReplica, Scheduler, Settings,
};
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use tokio::sync::oneshot;
use tracing::{info, warn};

use super::damage::DamagedReplicas;
use super::event::NodeLiveness;
use super::history::History;
use super::replica::{Replica, ReplicaTable};
use crate::telemetry::metrics::{Metrics, Visit};

pub(crate) struct Elections {
    scheduler: Scheduler<Instant>,
    history: History,
    /// The caller waiting for the leadership transfers of a shutdown to finish.
    handoff_reply: Option<oneshot::Sender<()>>,
    /// A node's failure or return, and its actions so far. It is logged once all groups have been visited.
    unlogged: Option<(Event, Vec<Action>)>,
    /// When the event loop last began to handle an event or to drain a group.
    progress_at: Instant,
    metrics: Arc<Metrics>,
}

/// What the scheduler reads.
struct ElectionHost<'a> {
    replicas: &'a ReplicaTable,
    damaged: &'a DamagedReplicas,
    is_disk_full: bool,
    /// Lookups count as visits, unless the event is about one group.
    counts_visits: bool,
}

impl Elections {
    pub(crate) fn new(settings: Settings, metrics: Arc<Metrics>) -> Elections {
        Elections {
            scheduler: Scheduler::new(settings),
            history: History::default(),
            handoff_reply: None,
            unlogged: None,
            progress_at: Instant::now(),
            metrics,
        }
    }

    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        self.scheduler.next_deadline(now)
    }

    /// Records that the event loop runs. Returns for how long it has not, although it had to run at `due`.
    pub(crate) fn record_progress(&mut self, due: Instant) -> Duration {
        let before = std::mem::replace(&mut self.progress_at, Instant::now());
        self.progress_at.saturating_duration_since(before.max(due))
    }

    pub(crate) fn is_shutting_down(&self) -> bool {
        self.scheduler.is_shutting_down()
    }

    pub(crate) fn liveness(&self) -> &Liveness<Instant> {
        self.scheduler.liveness()
    }

    /// Returns the liveness of every node that this node has ever seen.
    pub(crate) fn describe_liveness(&self) -> Vec<NodeLiveness> {
        let describe = |(node, is_alive, since): (_, _, Instant)| NodeLiveness {
            node,
            is_alive,
            since: since.elapsed(),
        };
        self.liveness().nodes().map(describe).collect()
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
        is_disk_full: bool,
    ) {
        let host = ElectionHost {
            replicas,
            damaged,
            is_disk_full,
            counts_visits: !matches!(event, Event::Group(..)),
        };
        let actions = self.scheduler.step(Instant::now(), event, &host);
        if !matches!(event, Event::Group(..)) {
            self.report(event, &actions, replicas);
        }

        for Action {
            group,
            command,
            cause,
        } in actions
        {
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

    fn report(&mut self, event: Event, actions: &[Action], replicas: &ReplicaTable) {
        match event {
            Event::NodeAlive { .. } | Event::NodeSuspected { .. } => {
                if let Some((event, actions)) = self.unlogged.replace((event, Vec::new())) {
                    log_failover(event, &actions, replicas);
                }
            }
            Event::Stalled(stall) if !actions.is_empty() => {
                let affected = replicas.summarize(actions.iter().map(|action| action.group));
                let late_ms = stall.as_millis() as u64;
                warn!(
                    late_ms,
                    affected, "event loop stalled; confirming leadership before serving"
                );
                self.metrics.shard.stalls.increment();
            }
            _ => {}
        }

        if let Some((_, earlier)) = &mut self.unlogged {
            earlier.extend(actions.iter().filter(|action| {
                matches!(action.command, Command::ForgetLeader(_) | Command::StepDown)
            }));
        }

        if let Some((event, actions)) = self.unlogged.take_if(|_| !self.scheduler.is_failing_over())
        {
            log_failover(event, &actions, replicas);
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

    pub(crate) fn complete_handoff_if_done(
        &mut self,
        replicas: &ReplicaTable,
        damaged: &DamagedReplicas,
        is_disk_full: bool,
    ) {
        let host = ElectionHost {
            replicas,
            damaged,
            is_disk_full,
            counts_visits: true,
        };
        if let Some(reply) = self
            .handoff_reply
            .take_if(|_| !self.scheduler.has_transferable_leadership(&host))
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
        };
        replica.map(local_replica)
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

    fn is_disk_full(&self) -> bool {
        self.is_disk_full
    }
}

fn local_replica(replica: &Replica) -> LocalReplica<'_> {
    LocalReplica {
        raft: replica.group(),
        assignment: replica.assignment().nodes(),
        is_ranked: replica.assignment().is_ranked(),
    }
}

/// Logs at most two lines per event, however many partitions it affects.
fn log_failover(event: Event, actions: &[Action], replicas: &ReplicaTable) {
    let affected = |is_meant: fn(Command) -> bool| {
        let mut meant = actions
            .iter()
            .filter(|action| is_meant(action.command))
            .peekable();
        meant.peek()?;
        Some(replicas.summarize(meant.map(|action| action.group)))
    };
    let electing = || affected(|command| matches!(command, Command::ForgetLeader(_)));
    let stepping_down = || affected(|command| command == Command::StepDown);

    match event {
        Event::NodeAlive { node, .. } => match electing() {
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
            match electing() {
                Some(affected) => {
                    warn!(%node, affected, "node {cause}; electing new leaders for the Raft groups it led")
                }
                None if replicas.shard().is_first() => info!(%node, "node {cause}"),
                None => {}
            }
        }
        _ => return,
    }

    if let Some(affected) = stepping_down() {
        warn!(
            affected,
            "no quorum: too few nodes are reachable; stepping down as leader"
        );
    }
}
