//! `chronikctl raft step-down`: plans with the leader, executes, and verifies the result against every node.

use std::time::{Duration, Instant};

use chronik_admin::client::Client;
use chronik_admin::v1::{
    self, Expect, RaftGroup, RaftHistoryRequest, StepDownRequest, TransferRequest,
};
use chronik_admin::{CheckCode, Code};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::sleep;

use crate::args::{Consent, duration};
use crate::change::{self, Plan, Target};
use crate::cluster::admin;
use crate::exit::{Failure, Verdict};
use crate::output::{Cell, Column, Report, Table, Tone, duration_ms};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The Raft group: meta, TOPIC/PARTITION, or its ID
    #[arg(value_name = "RAFT_GROUP")]
    group: String,
    /// The new leader; by default the most up-to-date voter
    #[arg(long, value_name = "NODE")]
    to_node: Option<u64>,
    /// Fail if the Raft group is in a different term
    #[arg(long, value_name = "TERM")]
    expect_term: Option<u64>,
    /// How long to watch the new leader afterwards
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = duration)]
    settle: Duration,
    /// Maximum time to wait for the leader change
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration)]
    within: Duration,
    #[command(flatten)]
    consent: Consent,
}

/// The outcome of a leader change.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct LeaderChange {
    group: String,
    group_id: u64,
    from: u64,
    to: Option<u64>,
    old_term: u64,
    /// Absent if no node that knows the term is reachable.
    new_term: Option<u64>,
    /// Time from the request until a node reported being the leader.
    took_ms: u64,
    /// Time without a leader, if a node knows it.
    leaderless_ms: Option<u64>,
    /// Whether all reachable nodes agree.
    verified: bool,
    /// Number of further term changes while the new leader was watched.
    further_elections: u64,
    /// Each node's current view of the Raft group.
    views: Vec<View>,
}

/// One node's view.
#[derive(Clone, Debug, Serialize, JsonSchema)]
struct View {
    node_id: u64,
    reachable: bool,
    role: String,
    term: Option<u64>,
    leader: Option<u64>,
}

/// The request, which can be resent as often as needed.
struct TransferSpec {
    group: String,
    to: Option<u64>,
    expect: Expect,
    request_id: String,
}

/// Interval between polls of the Raft group.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

const COLUMNS: [Column; 4] = [
    Column::number("node"),
    Column::text("role"),
    Column::number("term"),
    Column::number("leader"),
];

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let group = args.group.as_str();
    let (client, status) = admin::raft_status(session, group, true).await?;
    session.check_cluster(&status.cluster_id)?;
    let now = only(&status.groups, group)?;
    let term = args.expect_term.or(now.term);
    let mut spec = TransferSpec {
        group: group.to_owned(),
        to: args.to_node,
        expect: Expect {
            cluster_id: Some(status.cluster_id.clone()),
            term,
        },
        request_id: String::new(),
    };
    let planned = send(&client, &spec, true).await?;
    let action = format!(
        "transfer leadership of {} from node {} to node {}",
        planned.group, planned.from, planned.to
    );
    let mut plan = Plan::new(session, &status.cluster_id, action);
    plan.status_command = format!("chronikctl raft status {group}");
    spec.request_id.clone_from(&plan.request_id);

    let term = planned.term;
    plan.check(
        CheckCode::StaleTerm,
        true,
        format!("the Raft group is in term {term}"),
    );
    plan.check(
        CheckCode::NoQuorum,
        true,
        format!(
            "{} of {} voters are reachable",
            planned.voters_alive, planned.voters
        ),
    );
    plan.check(
        CheckCode::TargetLagging,
        true,
        format!(
            "node {} is {} entries behind the leader",
            planned.to, planned.lag_entries
        ),
    );
    plan.change(format!(
        "{}: leader node {} -> node {}, term {term} -> higher",
        planned.group, planned.from, planned.to
    ));
    let partition = planned.group.clone();
    plan.record(Target::Leader { partition }, planned.from, planned.to);

    let act = act(session, &client, &spec, args, &planned);
    change::execute(session, &args.consent, plan, act).await
}

async fn act(
    session: &Session,
    client: &Client,
    spec: &TransferSpec,
    args: &Args,
    planned: &v1::Transfer,
) -> Result<Report, Failure> {
    let begun = Instant::now();
    let sent = send(client, spec, false).await?;
    let has_moved = |group: &RaftGroup| group.term > Some(sent.term) && group.leader.is_some();
    let deadline = begun + args.within;
    let mut group = fetch_group(session, &spec.group).await?;
    while !has_moved(&group) && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        group = fetch_group(session, &spec.group).await?;
    }

    let took = begun.elapsed();
    // The followers learn of the new leader a moment later.
    while !replicas_agree(&group) && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        group = fetch_group(session, &spec.group).await?;
    }

    let settled_term = group.term;
    sleep(args.settle).await;
    let after = fetch_group(session, &spec.group).await?;
    let is_verified = has_moved(&after) && replicas_agree(&after);
    let leaderless_ms = leaderless(client, &spec.group, after.term).await;
    let outcome = LeaderChange {
        group: after.name.clone(),
        group_id: after.group_id,
        from: sent.from,
        to: after.leader,
        old_term: sent.term,
        new_term: after.term,
        took_ms: took.as_millis() as u64,
        leaderless_ms,
        verified: is_verified,
        further_elections: match (after.term, settled_term) {
            (Some(current), Some(settled)) => current.saturating_sub(settled),
            _ => 0,
        },
        views: after.views.iter().map(view).collect(),
    };

    let mut report = Report::of(
        "LeaderChange",
        spec.expect.cluster_id.as_deref().unwrap_or_default(),
        &outcome,
    );
    report.headlines.push(headline(&outcome, planned.to));
    report.tables.push(table(&outcome));

    let is_as_planned = match spec.to {
        Some(to) => outcome.to == Some(to),
        None => outcome.to != Some(outcome.from),
    };
    if !is_verified || !is_as_planned {
        report.verdict = Verdict::No;
    }

    Ok(report)
}

/// Returns how long the group was leaderless at the start of a term, from the nodes' history. Best effort.
async fn leaderless(client: &Client, group: &str, term: Option<u64>) -> Option<u64> {
    let request = RaftHistoryRequest {
        group: group.to_owned(),
        ..RaftHistoryRequest::default()
    };
    let raft = client.raft();
    let history = client.with_timeout(raft.history(request)).await.ok()?;
    let mut changes = history.changes.iter();
    let change = changes.find(|change| Some(change.term) == term && change.leader.is_some())?;
    change.leaderless_ms
}

/// Whether all reachable replicas agree on the leader and term.
fn replicas_agree(group: &RaftGroup) -> bool {
    let mut views = group
        .views
        .iter()
        .filter(|view| view.reachable && view.role != "absent");
    group.leader.is_some()
        && views.all(|view| view.leader == group.leader && view.term == group.term)
}

async fn fetch_group(session: &Session, group: &str) -> Result<RaftGroup, Failure> {
    let (_, status) = admin::raft_status(session, group, true).await?;
    only(&status.groups, group).cloned()
}

async fn send(
    client: &Client,
    spec: &TransferSpec,
    dry_run: bool,
) -> Result<v1::Transfer, Failure> {
    let group = spec.group.clone();
    let request_id = spec.request_id.clone();
    let expect = Some(spec.expect.clone());
    let outcome = match spec.to {
        None => {
            let request = StepDownRequest {
                group,
                expect,
                dry_run,
                request_id,
            };
            let step_down =
                async |to: &Client| to.with_timeout(to.raft().step_down(request.clone())).await;
            client.send_to_leader(step_down).await
        }
        Some(to) => {
            let request = TransferRequest {
                group,
                to,
                expect,
                dry_run,
                request_id,
            };
            let transfer =
                async |to: &Client| to.with_timeout(to.raft().transfer(request.clone())).await;
            client.send_to_leader(transfer).await
        }
    };
    Ok(outcome?)
}

fn only<'a>(groups: &'a [RaftGroup], name: &str) -> Result<&'a RaftGroup, Failure> {
    let missing = || {
        Failure::new(
            Code::NotFound,
            format!("no reachable node has Raft group {name}"),
        )
    };
    groups.first().ok_or_else(missing)
}

fn view(view: &v1::RaftView) -> View {
    View {
        node_id: view.node_id,
        reachable: view.reachable,
        role: view.role.clone(),
        term: view.term,
        leader: view.leader,
    }
}

fn headline(outcome: &LeaderChange, planned: u64) -> (Tone, String) {
    let LeaderChange {
        group,
        from,
        old_term,
        ..
    } = outcome;

    let new_term = outcome
        .new_term
        .map_or_else(|| "?".to_owned(), |term| term.to_string());
    let leaderless = outcome.leaderless_ms.map(duration_ms);
    let leaderless = leaderless.map_or_else(String::new, |span| format!(", leaderless for {span}"));
    let took = format!("{}{leaderless}", duration_ms(outcome.took_ms));
    match outcome.to {
        Some(to) if outcome.verified => {
            let other = if to == planned {
                String::new()
            } else {
                format!(" (node {planned} was planned)")
            };
            let further = match outcome.further_elections {
                0 => String::new(),
                count => format!("; {count} further elections"),
            };
            (
                Tone::Good,
                format!(
                    "{group}: leader node {from} -> node {to}{other}, term {old_term} -> {new_term}, in {took}{further}"
                ),
            )
        }
        to => {
            let now = to.map_or("no node".to_owned(), |to| format!("node {to}"));
            (
                Tone::Bad,
                format!(
                    "NOT VERIFIED: {group} was led by node {from} in term {old_term}, and is led by {now} in term {new_term}"
                ),
            )
        }
    }
}

fn table(outcome: &LeaderChange) -> Table {
    let mut table = Table::new(&COLUMNS);
    for view in &outcome.views {
        let role = if view.reachable {
            Cell::from(&view.role)
        } else {
            Cell::toned(Tone::Bad, "UNREACHABLE")
        };
        table.row(vec![
            view.node_id.into(),
            role,
            Cell::maybe(view.term),
            Cell::maybe(view.leader),
        ]);
    }

    table
}
