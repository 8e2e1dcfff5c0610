//! `chronikctl explain group`: the lag engine's verdict on a consumer group, with its evidence.

use std::time::{Duration, Instant};

use chronik_admin::lag::Status;
use chronik_admin::v1::Group;
use chronik_admin::{Code, FindingCode};
use tokio::time::sleep;

use super::{Explanation, render};
use crate::cluster::{Poller, groups};
use crate::diagnosis::{self, Finding};
use crate::exit::Failure;
use crate::output::{Progress, Report, duration_ms, escape, operand, plural};
use crate::session::Session;
use crate::views::groups::lag_text;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The consumer group
    group: String,
    /// Watch for this long, unless a problem shows earlier; 0s answers at once. By default Chronik answers at once, and another broker is watched until the verdict is sure
    #[arg(long = "for", value_name = "TIME", value_parser = crate::args::duration)]
    duration: Option<Duration>,
}

/// Enough for four commits of a group that commits once a minute.
const MAX_WATCH: Duration = Duration::from_secs(240);
/// A group without a commit is watched for this long if no record arrives.
const MAX_IDLE_WATCH_MS: u64 = 15_000;

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut poller = Poller::new(session);
    Box::pin(watch_group(&mut poller, args)).await?;

    let cluster = poller.cluster();
    let group = groups::require_group(cluster, &args.group)?;
    let explanation = Explanation {
        subject: format!("consumer group {}", args.group),
        state: describe_state(group),
        causes: diagnosis::groups::explain(group)
            .into_iter()
            .map(|finding| point_to_stalled_record(group, finding))
            .collect(),
    };
    Ok(render(&cluster.id, explanation))
}

/// Adds the commands that show and skip the record at which a group is stalled.
fn point_to_stalled_record(group: &Group, finding: Finding) -> Finding {
    let Some(verdict) = &group.verdict else {
        return finding;
    };
    if finding.kind() != FindingCode::ConsumerStalled || verdict.blames_transaction {
        return finding;
    }
    let stalled = group
        .offsets
        .iter()
        .find(|offset| offset.committed >= 0 && verdict.partition == Some(offset.name()));
    let Some(offset) = stalled else {
        return finding;
    };

    let show = format!(
        "chronikctl consume --records {}:{} {}",
        offset.partition,
        offset.committed,
        operand(&offset.topic)
    );
    let skip = format!(
        "chronikctl group seek --topic {} --partition {} --to +1 {}",
        offset.topic,
        offset.partition,
        operand(&group.group)
    );
    finding
        .advise(format!(
            "look at the record first; to skip it, stop the consumers and run `{skip}`"
        ))
        .next(show)
}

async fn watch_group(poller: &mut Poller<'_>, args: &Args) -> Result<(), Failure> {
    let mut want = groups::want(Some(&args.group));
    want.visible_groups = vec![args.group.clone()];
    let limit = args.duration.unwrap_or(MAX_WATCH);
    let started = Instant::now();
    let mut progress = Progress::new();

    groups::require_group(poller.poll(&want).await?, &args.group)?;
    loop {
        let cluster = poller.cluster();
        let message = match groups::require_group(cluster, &args.group) {
            Ok(group) => {
                let verdict = group.verdict.clone().unwrap_or_default();
                let has_answer =
                    args.duration.is_none() && (cluster.admin.is_some() || is_settled(group));
                if has_answer || verdict.is_problem {
                    return Ok(());
                }
                verdict.message
            }
            // The group may be moving to another coordinator.
            Err(failure) if failure.error.code == Code::Unreachable => failure.error.message,
            Err(failure) => return Err(failure),
        };

        let left = limit.saturating_sub(started.elapsed());
        if left.is_zero() {
            return Ok(());
        }
        progress.show(&format!(
            "watching for up to {}s more (--for 0s answers at once): {}",
            left.as_secs(),
            escape(&message, &[])
        ));
        sleep(poller.pause().min(left)).await;
        poller.poll(&want).await?;
    }
}

/// Whether further samples are unlikely to change the verdict.
fn is_settled(group: &Group) -> bool {
    let Some(verdict) = &group.verdict else {
        return true;
    };
    match verdict.status() {
        Status::Watching if group.offsets.is_empty() => group.members.is_empty(),
        Status::Watching => group.offsets.iter().any(|offset| offset.end.is_none()),
        Status::NoCommits => {
            verdict.produced_per_second == Some(0.0) && verdict.observed_ms >= MAX_IDLE_WATCH_MS
        }
        _ => true,
    }
}

fn describe_state(group: &Group) -> String {
    let row = group.summarize();
    let mut state = format!(
        "{}, {}, lag {}",
        row.state,
        plural(row.members, "member"),
        lag_text(&row)
    );
    if let Some(verdict) = &row.verdict {
        let outcome = if verdict.status() == Status::Ok {
            &verdict.message
        } else {
            &verdict.status
        };
        let observed = match verdict.observed_ms {
            0 => "at first sight".to_owned(),
            ms => format!("after watching for {}", duration_ms(ms)),
        };
        state += &format!("; {outcome} {observed}");
    }
    state
}
