//! Executes a placement plan: the reassignments are submitted once and then only monitored.

use std::time::{Duration, Instant};

use chronik_admin::Code;
use chronik_admin::client::Client;
use chronik_admin::v1::{
    ApplyRequest, ClusterView, DrainMark, Expect, Limit, Operation, OperationList, PlacementPlan,
};
use tokio::time::sleep;

use crate::args::{Consent, Rate, duration, rate};
use crate::change::verify::{VERIFY_TIMEOUT, poll_until};
use crate::change::{Plan, Target, propagation};
use crate::cluster::{admin, placement};
use crate::exit::{Failure, Verdict};
use crate::output::{Progress, Report, Tone, listed, note, plural};
use crate::session::Session;
use crate::views;
use crate::views::operations::format_limit;
use crate::views::placement::{render, summary};
use crate::views::tracker::RateTracker;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A node whose disk is fuller than this gets no new replicas, since copying would fill it further.
const DISK_TOO_FULL_PERCENT: u32 = 95;
/// Maximum number of reassignments shown before the confirmation prompt.
const MAX_LINES: usize = 12;

/// How long a command waits for the operation that it started.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct WaitOptions {
    /// Maximum time to wait for completion
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = duration)]
    pub(crate) within: Duration,
    /// Do not wait: print the operation ID
    #[arg(long)]
    pub(crate) no_wait: bool,
}

impl WaitOptions {
    /// Submits the request without waiting.
    pub(crate) fn none() -> WaitOptions {
        WaitOptions {
            within: Duration::ZERO,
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

/// Changes that are submitted together and applied atomically.
pub(crate) struct Request {
    pub(crate) wanted: PlacementPlan,
    /// Whether a node is to be marked as drained from then on.
    pub(crate) mark: Option<DrainMark>,
    /// The new reassignment throttle, if it is to change.
    pub(crate) throttle: Option<Limit>,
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

    let (client, view) = admin::view(session).await?;
    let mut plan = Plan::new(session, &wanted.cluster_id, action);
    plan.status_command = "chronikctl rebalance status".to_owned();
    describe(&mut plan, wanted, &view);
    if let Some(mark) = change.mark {
        plan_mark(&mut plan, mark, &view);
    }
    if let Some(limit) = change.throttle {
        let before = placement::operations(session, None)
            .await?
            .throttle_bytes_per_second;
        plan.record(Target::Throttle, before, limit.bytes_per_second);
        plan.change(format!(
            "reassignment throttle: {}",
            format_limit(limit.bytes_per_second)
        ));
    }

    // A stale plan is rejected before the confirmation prompt.
    submit(&client, &change, &plan, true).await?;
    let request = plan.clone();
    let act = async {
        let operation = submit(&client, &change, &request, false).await?;
        let report = if wanted.reassignments.is_empty() {
            let report = render_operations(session, Vec::new()).await?;
            if max_wait.no_wait {
                report
            } else {
                propagation::await_catalog_version(session, operation.catalog_version, report)
                    .await?
            }
        } else {
            wait_for_operation(session, operation, max_wait).await?
        };

        match change.mark {
            Some(mark) if report.verdict == Verdict::Yes && !max_wait.no_wait => {
                verify_mark(session, mark, report).await
            }
            _ => Ok(report),
        }
    };
    super::execute(session, consent, plan, act).await
}

pub(crate) fn plan_mark(plan: &mut Plan, mark: DrainMark, view: &ClusterView) {
    let node = mark.node_id;
    let is_drained = view
        .nodes
        .iter()
        .any(|row| row.node_id == node && row.drained);
    plan.record(Target::Drained { node }, is_drained, mark.drained);
    plan.change(describe_mark(mark, view));
}

/// Describes the effect of a drain mark.
fn describe_mark(mark: DrainMark, view: &ClusterView) -> String {
    let node = mark.node_id;
    let others = view
        .nodes
        .iter()
        .filter(|row| row.node_id != node && !row.drained);
    if mark.drained {
        format!(
            "node {node} will be assigned no more replicas; new topics can have at most {}",
            plural(others.count() as u64, "replica")
        )
    } else {
        format!("node {node} can be assigned replicas again")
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
        let (_, plan) = placement::plan(session, "balance", None).await?;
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

/// Waits for a started operation, or only prints which one it is.
pub(crate) async fn wait_for_operation(
    session: &Session,
    operation: Operation,
    max_wait: &WaitOptions,
) -> Result<Report, Failure> {
    let id = operation.operation_id;
    if max_wait.no_wait {
        note(&format!("chronikctl rebalance wait {id}"));
        return render_operations(session, vec![operation]).await;
    }

    if !operation.reassignments.is_empty() {
        note(&format!(
            "operation {id} is running; it continues if this command is interrupted"
        ));
    }

    let watched = watch(session, operation, max_wait.within);
    tokio::select! {
        // First, so that the SIGINT handler is installed before anything is shown. An error means that interruption is
        // not possible.
        biased;
        Ok(()) = tokio::signal::ctrl_c() => Err(Failure::interrupted(format!(
            "interrupted: operation {id} continues in the background"
        ))
        .hint(format!("chronikctl rebalance wait {id}"))),
        watched = watched => watched,
    }
}

/// Polls until all reassignments are complete. Keeps waiting while nodes are temporarily unreachable.
pub(crate) async fn watch(
    session: &Session,
    first: Operation,
    within: Duration,
) -> Result<Report, Failure> {
    let begun = Instant::now();
    let id = first.operation_id;
    let mut progress = Progress::new();
    let mut tracker = RateTracker::default();
    let mut newest = first;
    loop {
        tracker.record(begun.elapsed(), &newest);
        progress.show(&tracker.line(&newest));
        let is_done = newest.reassignments.is_empty();
        if is_done || begun.elapsed() >= within {
            progress.end();
            let catalog_version = newest.catalog_version;
            let mut report = render_operations(session, vec![newest]).await?;
            if is_done {
                return propagation::await_catalog_version(session, catalog_version, report).await;
            }
            report.verdict = Verdict::No;
            return Ok(report);
        }

        sleep(POLL_INTERVAL).await;
        match placement::fetch_operation(session, id).await {
            Ok(operation) => newest = operation,
            Err(failure) if failure.error.retryable => {}
            // All its partitions have since been reassigned elsewhere.
            Err(failure) if failure.error.code == Code::NotFound => {
                progress.end();
                let message = format!(
                    "operation {id} was cancelled, or its partitions were reassigned again"
                );
                return Err(Failure::new(Code::Stale, message).hint("chronikctl rebalance status"));
            }
            Err(failure) => return Err(failure),
        }
    }
}

async fn submit(
    client: &Client,
    change: &Request,
    plan: &Plan,
    dry_run: bool,
) -> Result<Operation, Failure> {
    let request = ApplyRequest {
        reassignments: change.wanted.reassignments.clone(),
        expect: Some(Expect {
            cluster_id: Some(change.wanted.cluster_id.clone()),
            term: None,
        }),
        dry_run,
        request_id: plan.request_id.clone(),
        mark: change.mark,
        throttle: change.throttle,
    };
    let apply = async |to: &Client| to.with_timeout(to.placement().apply(request.clone())).await;
    Ok(client.send_to_leader(apply).await?)
}

/// Adds what the operator needs to know before confirming to the plan.
fn describe(plan: &mut Plan, wanted: &PlacementPlan, view: &ClusterView) {
    let targets = wanted.nodes.iter();
    let targets: Vec<u64> = targets
        .filter(|share| share.replicas_after > share.replicas_before)
        .map(|share| share.node_id)
        .collect();
    check_targets(plan, &targets, view);
    plan.change(summary(wanted));

    let all = wanted.reassignments.iter();
    let shrinking = all
        .filter(|reassignment| reassignment.to.len() < reassignment.from.len())
        .count() as u64;
    if shrinking > 0 {
        plan.change(format!(
            "replicas of {} are deleted",
            plural(shrinking, "partition")
        ));
    } else if !wanted.reassignments.is_empty() {
        plan.change("no partition drops below its current number of voters");
    }

    let reassignments = wanted.reassignments.iter();
    list(
        plan,
        reassignments
            .map(|reassignment| (&reassignment.group, &reassignment.from, &reassignment.to)),
    );
}

/// Lists partitions with their source and target replicas, truncated to a readable length.
pub(crate) fn list<'a>(
    plan: &mut Plan,
    reassignments: impl ExactSizeIterator<Item = (&'a String, &'a Vec<u64>, &'a Vec<u64>)>,
) {
    let more = reassignments.len().saturating_sub(MAX_LINES);
    for (position, (group, from, to)) in reassignments.enumerate() {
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
        "OPERATION_COMPLETE",
        !present.reassignments.is_empty(),
        match present.reassignments.len() {
            0 => "all its reassignments are already complete".to_owned(),
            count => format!("{} being reassigned", plural(count as u64, "partition")),
        },
    );
}

/// Checks that every node that gains replicas is reachable and has disk space.
pub(crate) fn check_targets(plan: &mut Plan, targets: &[u64], view: &ClusterView) {
    let rows = view
        .nodes
        .iter()
        .filter(|row| targets.contains(&row.node_id));
    let mut unreachable = Vec::new();
    let mut full = Vec::new();
    for row in rows {
        let disk = row.status.as_ref().and_then(|status| status.disk.as_ref());
        if !row.reachable {
            unreachable.push(row.node_id);
        } else if disk.is_some_and(|disk| disk.used_percent > DISK_TOO_FULL_PERCENT) {
            full.push(row.node_id);
        }
    }

    let render = |good: &str, nodes: &[u64], bad: &str| {
        if nodes.is_empty() {
            good.to_owned()
        } else {
            format!("node {} {bad}", listed(nodes))
        }
    };

    plan.check(
        "TARGET_UNREACHABLE",
        unreachable.is_empty(),
        render(
            "all target nodes are reachable",
            &unreachable,
            "is unreachable",
        ),
    );

    plan.check(
        "DISK_TOO_FULL",
        full.is_empty(),
        render("all target nodes have disk space", &full, "has a full disk"),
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
    let (_, wanted) = placement::plan(session, "balance", None).await?;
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
        within: args.within,
        no_wait: false,
    };
    wait_for_operation(session, operation, &max_wait).await
}
