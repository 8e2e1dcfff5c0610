//! Runs an operation on Kafka, in waves of AlterPartitionReassignments.
//!
//! Each step locks and reads the ledger again. So another command can pause, throttle or cancel the operation meanwhile,
//! and any command can continue it after this one was killed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chronik_admin::v1::{Operation, PlacementPlan};
use chronik_admin::{CheckCode, Code};

use super::waves::{self, Revert, Step};
use super::{Request, throttle};
use crate::change::partitions::{elect, reassign_all};
use crate::change::verify::{VERIFY_TIMEOUT, await_writes};
use crate::change::{Change, Plan, Target};
use crate::cluster::kafka::inflow;
use crate::cluster::placement::kafka::{measure_progress, observe};
use crate::cluster::placement::ledger::{Ledger, LocalOperation, LockedLedger, Move, MoveState};
use crate::cluster::{Cluster, NodeId};
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::output::{bytes, note, plural};
use crate::session::Session;
use crate::views::placement::DRAIN_CAVEAT;
use crate::{args, clock};

/// The span over which the writes to the moving partitions are compared with the throttle.
const INFLOW_SPAN: Duration = Duration::from_secs(600);

pub(crate) struct KafkaMover<'a> {
    session: &'a Session,
    kafka: Kafka,
}

impl<'a> KafkaMover<'a> {
    pub(super) async fn connect(session: &'a Session) -> Result<KafkaMover<'a>, Failure> {
        Ok(KafkaMover {
            session,
            kafka: session.verified_kafka().await?,
        })
    }

    /// Rejects a stale plan, and adds the checks and remarks that concern only Kafka.
    pub(super) async fn check(
        &mut self,
        cluster: &Cluster,
        request: &Request,
        plan: &mut Plan,
    ) -> Result<(), Failure> {
        let moves = read_moves(cluster, &request.wanted)?;
        let ledger = Ledger::read(self.session, &cluster.id)?;
        if let Some(operation) = find_resumable(&ledger, &moves) {
            let left = plural(operation.unfinished_moves().count() as u64, "partition");
            plan.change(format!(
                "this continues operation {}, which has {left} left",
                operation.id
            ));
            return Ok(());
        }
        ledger.require_idle()?;

        let observed = observe(&mut self.kafka, None).await?;
        let mut differences = Vec::new();
        for planned in &moves {
            let unknown = planned
                .adding()
                .into_iter()
                .find(|node| cluster.node(*node).is_none());
            let conflict = waves::find_conflict(planned, &observed)
                .or(unknown.map(|node| format!("node {node} is not a live broker")));
            if let Some(conflict) = conflict {
                differences.push(format!("{}: {conflict}", planned.name()));
            }
        }
        if !differences.is_empty() {
            let message = format!("the assignment has changed: {}", differences.join("; "));
            return Err(Failure::new(Code::Stale, message).hint("chronikctl rebalance plan"));
        }

        let message = match observed.targets.keys().next() {
            Some(name) => {
                format!("another tool is reassigning {name}, and shares the brokers' throttles")
            }
            None => "no other reassignment is running".to_owned(),
        };
        plan.check(
            CheckCode::OperationRunning,
            observed.targets.is_empty(),
            message,
        );

        plan.change("this command submits the reassignments in waves, and has to run until the last one is done");
        if request.wanted.goal == "drain" {
            plan.change(DRAIN_CAVEAT);
        }
        if let Some(rate) = request
            .throttle
            .map_or(ledger.throttle, |limit| limit.bytes_per_second)
        {
            self.warn_of_inflow(moves.iter(), rate).await;
        }
        Ok(())
    }

    /// Records the operation, or finds the one that an earlier command began for the same plan. Nothing is sent yet.
    pub(super) async fn start(
        &mut self,
        cluster: &Cluster,
        request: &Request,
    ) -> Result<Operation, Failure> {
        let moves = read_moves(cluster, &request.wanted)?;
        if moves.is_empty() {
            return Ok(Operation::default());
        }

        let mut locked = self.lock().await?;
        let id = match find_resumable(&locked.ledger, &moves) {
            Some(operation) => operation.id,
            None => locked.ledger.add_operation(moves)?,
        };
        locked.ledger.operation_mut(id)?.is_paused = false;
        if let Some(limit) = request.throttle {
            locked.ledger.throttle = limit.bytes_per_second;
        }
        self.save_and_describe(locked, id).await
    }

    pub(super) async fn set_paused(
        &mut self,
        id: u64,
        is_paused: bool,
    ) -> Result<Operation, Failure> {
        let mut locked = self.lock().await?;
        locked.ledger.operation_mut(id)?.is_paused = is_paused;
        self.save_and_describe(locked, id).await
    }

    /// Changes the throttle of the current wave, and of all later ones.
    pub(super) async fn set_throttle(&mut self, limit: Option<u64>) -> Result<(), Failure> {
        let mut locked = self.lock().await?;
        locked.ledger.throttle = limit;
        locked.save()?;

        let hint = "the new throttle is saved, and the command that runs the operation keeps trying to set it";
        throttle::restore(&mut self.kafka, &mut locked.ledger)
            .await
            .map_err(|failure| failure.hint(hint))?;
        throttle::apply(&mut self.kafka, &mut locked)
            .await
            .map_err(|failure| failure.hint(hint))?;
        locked.save()?;

        if let Some(rate) = limit
            && let Some(operation) = locked.ledger.unfinished_operation()
        {
            self.warn_of_inflow(operation.unfinished_moves(), rate)
                .await;
        }
        Ok(())
    }

    /// Returns an operation without the moves that have arrived since a command last followed it.
    pub(crate) async fn find_unfinished(&mut self, id: u64) -> Result<Operation, Failure> {
        let mut ledger = Ledger::read(self.session, &self.kafka.cluster_id)?;
        let operation = ledger.operation_mut(id)?;
        waves::finish_arrived(operation, &observe(&mut self.kafka, None).await?);
        Ok(measure_progress(&mut self.kafka, operation).await)
    }

    /// Ends an operation, and records a new one that takes it back.
    pub(super) async fn revert(
        &mut self,
        id: u64,
        scope: Revert,
        is_dry_run: bool,
    ) -> Result<Operation, Failure> {
        let mut locked = self.lock().await?;
        let new_id = locked.ledger.next_id();
        let operation = locked.ledger.operation_mut(id)?;
        let is_void = operation
            .moves
            .iter()
            .all(|planned| matches!(planned.state, MoveState::Skipped { .. }));
        if is_void {
            let message = format!(
                "NOTHING_TO_ROLL_BACK: operation {id} has moved nothing, or has already been reverted"
            );
            return Err(Failure::new(Code::Blocked, message).hint("chronikctl rebalance status"));
        }

        waves::finish_arrived(operation, &observe(&mut self.kafka, None).await?);
        operation.reverted_by = Some(new_id);
        let moves = waves::revert(operation, scope);
        locked.ledger.add_operation(moves)?;

        if !is_dry_run {
            locked.save()?;
        }
        Ok(measure_progress(&mut self.kafka, locked.ledger.operation(new_id)?).await)
    }

    /// Takes the next step of an operation, and returns its progress.
    pub(crate) async fn advance(&mut self, id: u64) -> Result<Operation, Failure> {
        let mut locked = self.lock().await?;
        let operation = locked.ledger.operation_mut(id)?;
        if let Some(other) = operation.reverted_by {
            let message = format!("operation {id} was reverted by operation {other}");
            return Err(Failure::new(Code::Stale, message)
                .hint(format!("chronikctl rebalance status {other}")));
        }

        let topics = waves::topics_to_observe(operation);
        let observed = observe(&mut self.kafka, Some(&topics)).await?;
        let step = waves::next_step(operation, &observed, clock::wall_ms());
        self.follow_wave(operation, &step).await?;

        // The end of a move is saved only after this, so an operation is never done while its throttle is set.
        Box::pin(throttle::restore(&mut self.kafka, &mut locked.ledger)).await?;
        if step.cancel.is_empty() {
            Box::pin(self.submit_or_give_up(&mut locked, id, &step)).await?;
        }
        self.save_and_describe(locked, id).await
    }

    /// Cancels, elects and verifies as the step demands.
    async fn follow_wave(
        &mut self,
        operation: &LocalOperation,
        step: &Step,
    ) -> Result<(), Failure> {
        let moves = &operation.moves;
        if !step.cancel.is_empty() {
            let cancelled = step
                .cancel
                .iter()
                .map(|at| (moves[*at].topic.as_str(), moves[*at].partition, None));
            if let Some((_, failure)) = reassign_all(&mut self.kafka, cancelled).await?.pop_first()
            {
                return Err(failure);
            }
        }
        if !step.elect.is_empty() {
            // The next step repeats an election that has failed.
            elect(
                &mut self.kafka,
                step.elect
                    .iter()
                    .map(|at| (moves[*at].topic.as_str(), moves[*at].partition)),
            )
            .await?;
        }

        // The next command may ask any broker.
        let mut writes = Vec::new();
        for arrived in step.arrived.iter().map(|at| &moves[*at]) {
            writes.push(Change::new(
                Target::Replicas {
                    partition: arrived.name(),
                },
                arrived.from.as_slice(),
                arrived.to.as_slice(),
            ));
        }
        await_writes(&mut self.kafka, &writes, VERIFY_TIMEOUT).await?;
        Ok(())
    }

    /// A refusal would be the same for every later wave. It ends the moves that have not begun, so that they neither
    /// block the next operation nor keep a throttle.
    async fn submit_or_give_up(
        &mut self,
        locked: &mut LockedLedger,
        id: u64,
        step: &Step,
    ) -> Result<(), Failure> {
        let Err(mut failure) = self.submit(locked, id, step).await else {
            return Ok(());
        };

        // A topic was deleted just now, which the next step observes.
        failure.error.retryable |= failure.error.code == Code::NotFound;
        if matches!(
            failure.error.code,
            Code::PermissionDenied | Code::InvalidArgument | Code::Blocked
        ) {
            for planned in &mut locked.ledger.operation_mut(id)?.moves {
                if matches!(planned.state, MoveState::Queued | MoveState::Submitting) {
                    planned.state = MoveState::Skipped {
                        reason: failure.error.message.clone(),
                    };
                }
            }
            throttle::restore(&mut self.kafka, &mut locked.ledger).await?;
            locked.save()?;
        }
        Err(failure)
    }

    async fn submit(
        &mut self,
        locked: &mut LockedLedger,
        id: u64,
        step: &Step,
    ) -> Result<(), Failure> {
        locked.save()?;
        throttle::apply(&mut self.kafka, locked).await?;
        if step.submit.is_empty() {
            return Ok(());
        }

        let moves = &mut locked.ledger.operation_mut(id)?.moves;
        let wave: Vec<&Move> = step.submit.iter().map(|at| &moves[*at]).collect();
        let wave = wave.into_iter().map(|planned| {
            (
                planned.topic.as_str(),
                planned.partition,
                Some(planned.to.as_slice()),
            )
        });
        let mut rejections = reassign_all(&mut self.kafka, wave).await?;

        for at in &step.submit {
            let planned = &mut moves[*at];
            planned.state = match rejections.remove(&planned.name()) {
                None => MoveState::Running,
                Some(failure) if failure.error.retryable => MoveState::Submitting,
                Some(failure) => MoveState::Skipped {
                    reason: failure.error.message,
                },
            };
        }
        Ok(())
    }

    /// A new replica never catches up if clients write faster than it may copy. Kafka also counts the writes to the
    /// throttled replicas that are in sync.
    async fn warn_of_inflow(&self, moves: impl Iterator<Item = &Move>, rate: u64) {
        let copies: Vec<&Move> = moves
            .filter(|planned| !planned.adding().is_empty())
            .collect();
        let topics: BTreeSet<String> = copies.iter().map(|planned| planned.topic.clone()).collect();
        if topics.is_empty() {
            return;
        }

        let inflows = match Box::pin(inflow::measure(
            self.session,
            Some(Vec::from_iter(topics)),
            INFLOW_SPAN,
        ))
        .await
        {
            Ok(inflows) => BTreeMap::from_iter(
                inflows
                    .into_iter()
                    .map(|inflow| (inflow.topic, inflow.bytes_per_second)),
            ),
            Err(failure) => {
                return note(&format!(
                    "warning: the throttle could not be compared with the inflow: {}",
                    failure.error.message
                ));
            }
        };

        let mut received: BTreeMap<NodeId, u64> = BTreeMap::new();
        for planned in copies {
            let inflow = inflows
                .get(&planned.topic)
                .and_then(|rates| rates.get(planned.partition as usize));
            for node in planned.adding() {
                *received.entry(node).or_default() +=
                    inflow.copied().unwrap_or(0).max(0).unsigned_abs();
            }
        }
        if let Some((node, inflow)) = received.into_iter().max_by_key(|(_, inflow)| *inflow)
            && inflow >= rate
        {
            note(&format!(
                "warning: the throttle of {}/s is below the inflow of ~{}/s to the partitions that node {node} receives, so they may never catch up; raise it with chronikctl rebalance throttle",
                bytes(rate),
                bytes(inflow)
            ));
        }
    }

    async fn lock(&self) -> Result<LockedLedger, Failure> {
        LockedLedger::open(self.session, &self.kafka.cluster_id).await
    }

    async fn save_and_describe(
        &mut self,
        mut locked: LockedLedger,
        id: u64,
    ) -> Result<Operation, Failure> {
        locked.save()?;
        Ok(measure_progress(&mut self.kafka, locked.ledger.operation(id)?).await)
    }
}

/// Checks the reassignments of a plan, which an operator may have edited.
fn read_moves(cluster: &Cluster, plan: &PlacementPlan) -> Result<Vec<Move>, Failure> {
    let mut names = BTreeSet::new();
    let mut moves = Vec::new();
    for planned in &plan.reassignments {
        let (topic, partition) = args::partition(&planned.group).map_err(Failure::usage)?;
        if planned.to.is_empty() || BTreeSet::from_iter(&planned.to).len() < planned.to.len() {
            return Err(Failure::usage(format!(
                "{}: the replicas must be one or more distinct nodes",
                planned.group
            )));
        }
        if !names.insert((topic.clone(), partition)) {
            return Err(Failure::usage(format!(
                "{} is in the plan twice",
                planned.group
            )));
        }

        moves.push(Move {
            bytes: cluster
                .partition(&topic, partition)
                .and_then(|found| found.size_bytes.get()),
            topic_id: cluster
                .topic(&topic)
                .map(|found| found.id.clone())
                .unwrap_or_default(),
            topic,
            partition,
            from: planned.from.clone(),
            to: planned.to.clone(),
            state: MoveState::Queued,
        });
    }
    Ok(moves)
}

fn find_resumable<'a>(ledger: &'a Ledger, moves: &[Move]) -> Option<&'a LocalOperation> {
    let operation = ledger.unfinished_operation()?;
    let is_same_plan = operation.moves.len() == moves.len()
        && operation
            .moves
            .iter()
            .zip(moves)
            .all(|(begun, planned)| begun.name() == planned.name() && begun.to == planned.to);
    if is_same_plan { Some(operation) } else { None }
}
