//! `chronikctl raft member`: changes a Raft group's membership, showing the quorum before and after.

use std::time::{Duration, Instant};

use chronik_admin::client::Client;
use chronik_admin::v1::{self, ChangeMemberRequest, Expect, Quorum, RaftGroup, Reassignment};
use chronik_admin::{Code, Override};
use clap::Subcommand;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::sleep;

use crate::args::{Consent, override_flags};
use crate::change::operation::WaitOptions;
use crate::change::{self, Plan, Target, availability};
use crate::cluster::{admin, placement};
use crate::diagnosis::META;
use crate::diagnosis::raft::leader;
use crate::exit::{Failure, Verdict};
use crate::output::{Report, Tone, listed, note};
use crate::session::Session;

#[derive(Debug, Subcommand)]
pub(crate) enum Member {
    /// Adds a replica to a Raft group, which becomes a voter once it has caught up; in `meta`, promotes a learner to voter
    #[command(
        after_help = "Examples:\n  chronikctl raft member add orders/3 4 --dry-run\n  chronikctl raft member add meta 4 --yes"
    )]
    Add(Args),
    /// Removes a replica from a Raft group; in the metadata Raft group, only removes its vote
    #[command(after_help = "Examples:\n  chronikctl raft member remove orders/3 2 --yes")]
    Remove(Args),
}

#[derive(Debug, clap::Args)]
#[command(args = override_flags(&[Override::ChecksWarn, Override::ForceUnsafe]))]
pub(crate) struct Args {
    /// The Raft group: meta, TOPIC/PARTITION, or its ID
    #[arg(value_name = "RAFT_GROUP")]
    group: String,
    /// Node ID
    node: u64,
    #[command(flatten)]
    max_wait: WaitOptions,
    #[command(flatten)]
    consent: Consent,
}

/// The outcome of a membership change.
#[derive(Serialize, JsonSchema)]
pub(crate) struct MemberChange {
    #[serde(flatten)]
    change: v1::MemberChange,
    /// Whether every reachable node reports exactly these voters.
    verified: bool,
}

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn run(session: &Session, member: &Member) -> Result<Report, Failure> {
    let (Member::Add(args) | Member::Remove(args)) = member;
    let (client, status) = admin::raft_status(session, &args.group, true).await?;
    session.check_cluster(&status.cluster_id)?;

    // Every node that does not vote in the metadata log is already one of its learners.
    let is_meta = status.groups.iter().any(|group| group.name == META);
    let verb = match member {
        Member::Add(_) if is_meta => "promote",
        Member::Add(_) => "add",
        Member::Remove(_) => "remove",
    };
    let mut request = ChangeMemberRequest {
        group: args.group.clone(),
        node_id: args.node,
        change: verb.to_owned(),
        expect: Some(Expect {
            cluster_id: Some(status.cluster_id.clone()),
            term: None,
        }),
        dry_run: true,
        request_id: String::new(),
    };
    let planned = send(&client, request.clone()).await?;
    let before = planned.before.clone().unwrap_or_default();
    let after = planned.after.clone().unwrap_or_default();
    let relation = match verb {
        "add" => "to",
        "remove" => "from",
        _ => "in",
    };
    let action = format!("{verb} node {} {relation} {}", args.node, planned.group);
    let mut plan = Plan::new(session, &status.cluster_id, action);
    plan.status_command = format!("chronikctl raft status {}", planned.group);

    let moves = [Reassignment {
        group: planned.group.clone(),
        from: before.voters.clone(),
        to: after.voters.clone(),
    }];
    Box::pin(availability::check_reassignments(
        session, &mut plan, &moves,
    ))
    .await?;

    let partition = planned.group.clone();
    plan.record(
        Target::Replicas { partition },
        before.voters.as_slice(),
        after.voters.as_slice(),
    );
    plan.change(describe_quorum_change(&before, &after));
    plan.change(format!(
        "voters of {}: nodes {} -> {}",
        planned.group,
        listed(&before.voters),
        listed(&after.voters)
    ));
    request.dry_run = false;
    request.request_id.clone_from(&plan.request_id);
    let act = act(session, &client, request, &args.max_wait);
    change::execute(session, &args.consent, plan, act).await
}

async fn send(client: &Client, request: ChangeMemberRequest) -> Result<v1::MemberChange, Failure> {
    let change = async |to: &Client| {
        to.with_timeout(to.raft().change_member(request.clone()))
            .await
    };
    Ok(client.send_to_leader(change).await?)
}

async fn act(
    session: &Session,
    client: &Client,
    request: ChangeMemberRequest,
    max_wait: &WaitOptions,
) -> Result<Report, Failure> {
    let cluster_id = request.expect.clone().and_then(|expect| expect.cluster_id);
    let cluster_id = cluster_id.unwrap_or_default();
    let change = send(client, request).await?;
    let status_command = format!("chronikctl raft status {}", change.group);
    if max_wait.no_wait {
        note(&status_command);
        return Ok(render(&cluster_id, change, Outcome::NotAwaited));
    }

    let wanted = change.after.clone().unwrap_or_default().voters;
    let deadline = Instant::now() + max_wait.timeout();
    loop {
        let is_satisfied = match is_complete(session, &change, &wanted).await {
            Ok(is_complete) => is_complete,
            // Keep waiting while nodes are temporarily unreachable.
            Err(failure) if failure.error.retryable => false,
            Err(failure) => return Err(failure),
        };
        match (is_satisfied, Instant::now() >= deadline) {
            (true, _) => return Ok(render(&cluster_id, change, Outcome::Verified)),
            (false, true) => return Ok(render(&cluster_id, change, Outcome::TimedOut)),
            (false, false) => sleep(POLL_INTERVAL).await,
        }
    }
}

/// The outcome of a request.
enum Outcome {
    Verified,
    TimedOut,
    NotAwaited,
}

/// Whether a change is complete and the cluster will accept another one.
async fn is_complete(
    session: &Session,
    change: &v1::MemberChange,
    wanted: &[u64],
) -> Result<bool, Failure> {
    let group = fetch_group(session, &change.group).await?;
    match (has_voters(&group, wanted), change.operation_id) {
        // The catalog is updated last.
        (true, Some(id)) => Ok(placement::fetch_operation(session, id)
            .await?
            .reassignments
            .is_empty()),
        (is_satisfied, _) => Ok(is_satisfied),
    }
}

async fn fetch_group(session: &Session, group: &str) -> Result<RaftGroup, Failure> {
    let (_, mut status) = admin::raft_status(session, group, true).await?;
    let missing = || {
        Failure::new(
            Code::NotFound,
            format!("no reachable node has Raft group {group}"),
        )
    };
    status.groups.pop().ok_or_else(missing)
}

/// Whether the leader and every reachable member report exactly these voters.
fn has_voters(group: &RaftGroup, wanted: &[u64]) -> bool {
    let is_same = |voters: &[u64]| {
        voters.len() == wanted.len() && voters.iter().all(|voter| wanted.contains(voter))
    };
    let takes_part = |node: u64| wanted.contains(&node);
    let mut views = group.views.iter();
    let agree = views.all(|view| {
        !view.reachable
            || !takes_part(view.node_id)
            || (view.outgoing.is_empty() && is_same(&view.voters))
    });
    agree && leader(group).is_some_and(|leader| takes_part(leader.node_id))
}

fn describe_quorum_change(before: &Quorum, after: &Quorum) -> String {
    let failures = |quorum: &Quorum| match quorum.tolerates {
        1 => "1 failure".to_owned(),
        count => format!("{count} failures"),
    };
    format!(
        "voters {} -> {}, quorum {} -> {}, tolerates {} -> {}",
        before.voters.len(),
        after.voters.len(),
        before.needed,
        after.needed,
        before.tolerates,
        failures(after)
    )
}

fn render(cluster_id: &str, change: v1::MemberChange, outcome: Outcome) -> Report {
    let after = change.after.clone().unwrap_or_default();
    let before = change.before.clone().unwrap_or_default();
    let group = &change.group;
    let voters = listed(&after.voters);
    let (tone, line) = match outcome {
        Outcome::Verified => (
            Tone::Good,
            format!("{group}: the voters are now nodes {voters}"),
        ),
        Outcome::TimedOut => (
            Tone::Bad,
            format!("NOT VERIFIED: {group} is still changing its voters to nodes {voters}"),
        ),
        Outcome::NotAwaited => (
            Tone::Plain,
            format!("{group} is changing its voters to nodes {voters}"),
        ),
    };

    let changed = MemberChange {
        verified: matches!(outcome, Outcome::Verified),
        change: change.clone(),
    };
    let mut report = Report::of("MemberChange", cluster_id, &changed);
    report.headlines.push((tone, line));
    report
        .footers
        .push((Tone::Plain, describe_quorum_change(&before, &after)));
    if matches!(outcome, Outcome::TimedOut) {
        report.verdict = Verdict::No;
    }

    report
}

#[cfg(test)]
mod tests {
    use chronik_admin::v1::RaftView;

    use super::*;

    #[test]
    fn a_change_is_complete_once_all_reachable_members_report_it() {
        let view = |node_id, role: &str, voters: &[u64]| RaftView {
            node_id,
            reachable: true,
            role: role.to_owned(),
            voters: voters.to_vec(),
            ..RaftView::default()
        };

        let mut group = RaftGroup {
            views: vec![
                view(1, "leader", &[1, 2, 4]),
                view(2, "follower", &[1, 2, 4]),
                view(4, "follower", &[1, 2, 4]),
                // A removed node reports the last configuration that it saw.
                view(3, "absent", &[1, 2, 3]),
            ],
            ..RaftGroup::default()
        };
        assert!(has_voters(&group, &[4, 1, 2]));

        group.views[1].voters = vec![1, 2, 3];
        assert!(!has_voters(&group, &[1, 2, 4]));
        group.views[1].reachable = false;
        assert!(has_voters(&group, &[1, 2, 4]));
        group.views[0].outgoing = vec![3];
        assert!(!has_voters(&group, &[1, 2, 4]));
    }
}
