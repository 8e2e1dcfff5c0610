//! Executes a placement plan: checks it, starts it as an operation, and follows that to its end.

use std::time::{Duration, Instant};

use chronik_admin::v1::{DrainMark, Limit, Operation, OperationList, Reassignment};
use chronik_admin::{CheckCode, Code, WaitCode};
use tokio::time::sleep;

use crate::args::{Consent, Rate, duration, rate};
use crate::change::mover::{self, KafkaMover, Mover, Request};
use crate::change::verify::{VERIFY_TIMEOUT, poll_until};
use crate::change::{Plan, Target};
use crate::cluster::{self, Cluster, NodeId, Part, Want, placement};
use crate::exit::{Failure, Verdict};
use crate::output::{Progress, Report, Tone, note, plural};
use crate::session::Session;
use crate::views;
use crate::views::operations::{describe_driving, format_limit};
use crate::views::placement::{DRAIN_CAVEAT, describe_copying, render, summary};
use crate::views::tracker::RateTracker;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A step on Kafka takes several requests.
const KAFKA_POLL_INTERVAL: Duration = Duration::from_millis(500);
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// Maximum number of reassignments shown before the confirmation prompt.
const MAX_LINES: usize = 12;

/// How long a command waits for the operation that it started.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct WaitOptions {
    /// Maximum time to wait for completion; by default 30m, and no limit on Kafka
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) within: Option<Duration>,
    /// Do not wait: print the operation ID (Chronik only)
    #[arg(long)]
    pub(crate) no_wait: bool,
}

impl WaitOptions {
    pub(crate) fn timeout(&self) -> Duration {
        self.within.unwrap_or(DEFAULT_TIMEOUT)
    }

    /// Submits the request without waiting.
    pub(crate) fn none() -> WaitOptions {
        WaitOptions {
            within: None,
            no_wait: true,
        }
    }
}

/// Throttle for the reassignments that a command starts.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct ThrottleArgs {
    /// Maximum bytes per second that each node sends, such as 50MiB/s, or none; unchanged if not given
    #[arg(long, value_name = "RATE", value_parser = rate)]
    throttle: Option<Rate>,
}

impl ThrottleArgs {
    /// The throttle to set together with the reassignments.
    pub(crate) fn limit(self) -> Option<Limit> {
        self.throttle
            .map(|Rate(bytes_per_second)| Limit { bytes_per_second })
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct WaitArgs {
    /// Operation ID
    operation: u64,
    /// How long to wait
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = duration)]
    within: Duration,
}

/// Executes the request if the checks pass and the operator confirms.
pub(crate) async fn run(
    session: &Session,
    change: Request,
    action: &str,
    max_wait: &WaitOptions,
    consent: &Consent,
) -> Result<Report, Failure> {
    let wanted = &change.wanted;
    if wanted.reassignments.is_empty() && change.mark.is_none() {
        return Ok(render(wanted, session.settings.printer.is_human_readable()));
    }

    let mut mover = connect(session, max_wait).await?;
    let is_chronik = mover.cluster.is_chronik;
    let throttle = placement::operations(session, None)
        .await?
        .throttle_bytes_per_second;
    let mut plan = Plan::new(session, &wanted.cluster_id, action);
    plan.status_command = "chronikctl rebalance status".to_owned();
    mover
        .check_moves(session, &wanted.reassignments, &mut plan)
        .await?;
    describe(&mut plan, &change, &mover.cluster, throttle);
    if is_chronik && let Some(mark) = change.mark {
        plan_mark(&mut plan, mark, &mover.cluster);
    }
    if let Some(limit) = change.throttle {
        plan.record(Target::Throttle, throttle, limit.bytes_per_second);
        plan.change(format!(
            "reassignment throttle: {}",
            format_limit(limit.bytes_per_second)
        ));
    }

    // A stale plan is rejected before the confirmation prompt.
    mover.check(&change, &mut plan).await?;
    let request = plan.clone();
    let act = async {
        let operation = mover.start(&change, &request).await?;
        let report = if wanted.reassignments.is_empty() {
            let report = render_operations(session, Vec::new()).await?;
            if max_wait.no_wait {
                report
            } else {
                mover::confirm(session, &operation, report).await?
            }
        } else {
            wait_for_operation(session, mover.driver(), operation, max_wait).await?
        };

        let is_done = report.verdict == Verdict::Yes && !max_wait.no_wait;
        match change.mark {
            Some(mark) if is_done && is_chronik => verify_mark(session, mark, report).await,
            Some(mark) if is_done => verify_empty(session, mark.node_id, report).await,
            _ => Ok(report),
        }
    };
    super::execute(session, consent, plan, Box::pin(act)).await
}

/// Connects for a command that starts an operation.
pub(crate) async fn connect<'a>(
    session: &'a Session,
    max_wait: &WaitOptions,
) -> Result<Mover<'a>, Failure> {
    if max_wait.no_wait && placement::is_client_side(session).await? {
        let message = "--no-wait needs Chronik: on Kafka, this command submits the waves and removes the throttle";
        return Err(Failure::usage(message).hint("run the command in the background instead"));
    }
    Box::pin(Mover::connect(session)).await
}

pub(crate) fn plan_mark(plan: &mut Plan, mark: DrainMark, cluster: &Cluster) {
    let node = mark.node_id;
    let is_drained = |node: NodeId| cluster.node_row(node).is_some_and(|row| row.drained);
    plan.record(Target::Drained { node }, is_drained(node), mark.drained);

    let others = cluster
        .nodes
        .iter()
        .filter(|other| other.id != node && !is_drained(other.id));
    if mark.drained {
        let most = plural(others.count() as u64, "replica");
        plan.change(format!(
            "node {node} will be assigned no more replicas; new topics can have at most {most}"
        ));
    } else {
        plan.change(format!("node {node} can be assigned replicas again"));
    }
}

/// Verifies the drain mark, and that a drained node really holds no replicas.
async fn verify_mark(
    session: &Session,
    mark: DrainMark,
    mut report: Report,
) -> Result<Report, Failure> {
    let node = mark.node_id;
    let fetch_state = async || {
        let plan = placement::plan(session, "balance", None).await?;
        let share = plan.nodes.iter().find(|share| share.node_id == node);
        let holds = share.map_or(0, |share| share.replicas_before);
        Ok((share.is_some_and(|share| share.drained), holds))
    };

    // The responding node may lag behind the one that accepted the request.
    let is_satisfied = |(is_marked, _): &(bool, u64)| *is_marked == mark.drained;
    let (is_marked, holds) = poll_until(VERIFY_TIMEOUT, is_satisfied, fetch_state).await?;
    let (tone, line) = match (mark.drained, is_marked) {
        (true, true) if holds == 0 => (
            Tone::Good,
            format!("node {node} is drained: it has no replicas and will be assigned none"),
        ),
        // A topic was created after the plan was made and before the mark was set.
        (true, true) => (
            Tone::Bad,
            format!("node {node} was assigned {holds} replicas in the meantime: drain it again"),
        ),
        (false, false) => (
            Tone::Good,
            format!("node {node} is no longer drained and has {holds} replicas"),
        ),
        _ => (
            Tone::Bad,
            format!("another operator changed whether node {node} is drained"),
        ),
    };

    if tone == Tone::Bad {
        report.verdict = Verdict::No;
    }
    report.headlines.push((tone, line));
    Ok(report)
}

/// Kafka has no drain mark, so only the replicas are verified.
async fn verify_empty(
    session: &Session,
    node: NodeId,
    mut report: Report,
) -> Result<Report, Failure> {
    let cluster = cluster::load(session, &Want::of(&[Part::Topics])).await?;
    let held = cluster
        .partitions()
        .filter(|(_, partition)| partition.replicas.contains(&node))
        .count() as u64;
    if held == 0 {
        report
            .headlines
            .push((Tone::Good, format!("node {node} has no replicas")));
        report.footers.push((Tone::Warn, DRAIN_CAVEAT.to_owned()));
    } else {
        report.verdict = Verdict::No;
        report.headlines.push((
            Tone::Bad,
            format!(
                "node {node} still has {}: drain it again",
                plural(held, "replica")
            ),
        ));
    }
    Ok(report)
}

/// Waits for a started operation, or only prints which one it is. A `driver` advances it meanwhile.
pub(crate) async fn wait_for_operation(
    session: &Session,
    driver: Option<&mut KafkaMover<'_>>,
    operation: Operation,
    max_wait: &WaitOptions,
) -> Result<Report, Failure> {
    let id = operation.operation_id;
    if max_wait.no_wait {
        note(&format!("chronikctl wait operation {id}"));
        return render_operations(session, vec![operation]).await;
    }

    let mut remark =
        format!("operation {id} is running; it continues if this command is interrupted");
    let mut interrupted = Failure::interrupted(format!(
        "interrupted: operation {id} continues in the background"
    ))
    .hint(format!("chronikctl wait operation {id}"));
    let mut within = max_wait.timeout();
    if driver.is_some() {
        remark = format!(
            "operation {id} is running; if this command is interrupted, `chronikctl rebalance resume {id}` continues it"
        );
        interrupted = Failure::interrupted(format!(
            "interrupted: operation {id} stops after its current wave, and keeps any throttle set"
        ))
        .hint(format!("chronikctl rebalance resume {id}"));
        within = max_wait.within.unwrap_or(Duration::MAX);
    } else if placement::is_client_side(session).await? {
        remark = describe_driving(id);
        interrupted = Failure::interrupted("interrupted");
    }
    if !operation.reassignments.is_empty() {
        note(&remark);
    }

    let watched = Box::pin(watch(session, driver, operation, within));
    tokio::select! {
        // First, so that the SIGINT handler is installed before anything is shown. An error means that interruption is
        // not possible.
        biased;
        Ok(()) = tokio::signal::ctrl_c() => Err(interrupted),
        watched = watched => watched,
    }
}

/// Polls until all reassignments are complete. Keeps waiting while nodes are temporarily unreachable.
async fn watch(
    session: &Session,
    mut driver: Option<&mut KafkaMover<'_>>,
    first: Operation,
    within: Duration,
) -> Result<Report, Failure> {
    let begun = Instant::now();
    let id = first.operation_id;
    let is_client_side = placement::is_client_side(session).await?;
    let mut progress = Progress::new();
    let mut tracker = RateTracker::default();
    let mut last_error = String::new();
    // Even an operation that is done may have a throttle to remove.
    let mut needs_step = driver.is_some();
    let mut newest = first;
    loop {
        tracker.record(begun.elapsed(), &newest);
        progress.show(&format!("{}{last_error}", tracker.line(&newest)));
        let is_parked = driver.is_some()
            && newest
                .reassignments
                .iter()
                .all(|waiting| waiting.waiting_code == WaitCode::Paused.name());
        let has_ended = !needs_step && (newest.reassignments.is_empty() || is_parked);
        if has_ended || begun.elapsed() >= within {
            break;
        }

        sleep(if is_client_side {
            KAFKA_POLL_INTERVAL
        } else {
            POLL_INTERVAL
        })
        .await;
        let polled = match &mut driver {
            Some(driver) => Box::pin(driver.advance(id)).await,
            None => placement::fetch_operation(session, id).await,
        };
        match polled {
            Ok(operation) => {
                newest = operation;
                needs_step = false;
                last_error.clear();
            }
            Err(failure) if failure.error.retryable => {
                last_error = format!("; retrying: {}", failure.error.message)
            }
            // All its partitions have since been reassigned elsewhere.
            Err(failure) if failure.error.code == Code::NotFound && !is_client_side => {
                progress.end();
                let message = format!(
                    "operation {id} was cancelled, or its partitions were reassigned again"
                );
                return Err(Failure::new(Code::Stale, message).hint("chronikctl rebalance status"));
            }
            Err(failure) => return Err(failure),
        }
    }

    progress.end();
    let mut report = render_operations(session, vec![newest.clone()]).await?;
    if !newest.reassignments.is_empty() {
        report.verdict = Verdict::No;
        if !is_client_side {
            return Ok(report);
        }
        report.footers.push((Tone::Warn, describe_driving(id)));
    }
    mover::confirm(session, &newest, report).await
}

/// Adds what the operator needs to know before confirming to the plan.
fn describe(plan: &mut Plan, request: &Request, cluster: &Cluster, throttle: Option<u64>) {
    let wanted = &request.wanted;
    plan.change(summary(wanted));
    plan.changes.extend(describe_copying(
        wanted,
        request
            .throttle
            .map_or(throttle, |limit| limit.bytes_per_second),
    ));

    let all = wanted.reassignments.iter();
    let shrinking = all
        .filter(|reassignment| reassignment.to.len() < reassignment.from.len())
        .count() as u64;
    if shrinking > 0 {
        plan.change(format!(
            "replicas of {} are deleted",
            plural(shrinking, "partition")
        ));
    } else if cluster.is_chronik && !wanted.reassignments.is_empty() {
        plan.change("no partition drops below its current number of voters");
    }

    list(plan, &wanted.reassignments);
}

/// Lists partitions with their source and target replicas, truncated to a readable length.
pub(crate) fn list(plan: &mut Plan, reassignments: &[Reassignment]) {
    let more = reassignments.len().saturating_sub(MAX_LINES);
    for (position, Reassignment { group, from, to }) in reassignments.iter().enumerate() {
        let target = Target::Replicas {
            partition: group.clone(),
        };
        if position < MAX_LINES {
            plan.write(target, from.as_slice(), to.as_slice());
        } else {
            plan.record(target, from.as_slice(), to.as_slice());
        }
    }
    if more > 0 {
        plan.change(format!("and {}", plural(more as u64, "more reassignment")));
    }
}

/// Checks that the operation has unfinished reassignments.
pub(crate) fn check_in_progress(plan: &mut Plan, present: &Operation) {
    plan.check(
        CheckCode::OperationComplete,
        !present.reassignments.is_empty(),
        match present.reassignments.len() {
            0 => "all its reassignments are already complete".to_owned(),
            count => format!("{} being reassigned", plural(count as u64, "partition")),
        },
    );
}

/// Builds the output for only these operations, possibly none, plus the state common to all reassignments.
pub(crate) async fn render_operations(
    session: &Session,
    wanted: Vec<Operation>,
) -> Result<Report, Failure> {
    let all = placement::operations(session, None).await?;
    Ok(views::operations::render(&OperationList {
        operations: wanted,
        ..all
    }))
}

/// Plans and applies in one step, for the dashboard, which shows the plan before asking for confirmation.
pub(crate) async fn balance_now(session: &Session, consent: Consent) -> Result<Report, Failure> {
    let wanted = placement::plan(session, "balance", None).await?;
    let request = Request {
        wanted,
        mark: None,
        throttle: None,
    };
    let action = "rebalance replicas and leaders";
    run(session, request, action, &WaitOptions::none(), &consent).await
}

/// Waits for an operation that is already running.
pub(crate) async fn wait(session: &Session, args: &WaitArgs) -> Result<Report, Failure> {
    let operation = placement::fetch_operation(session, args.operation).await?;
    let max_wait = WaitOptions {
        within: Some(args.within),
        no_wait: false,
    };
    wait_for_operation(session, None, operation, &max_wait).await
}
