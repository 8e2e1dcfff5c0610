//! `chronikctl explain group`: the lag engine's verdict on a consumer group, with its evidence.

use std::time::Duration;

use chronik_admin::lag::{SHARE, Status};
use chronik_admin::v1::Group;
use chronik_admin::{Code, FindingCode, Severity};

use super::{Explanation, render};
use crate::cluster::{Cluster, Poller, groups};
use crate::diagnosis::{self, Finding};
use crate::exit::{Failure, Verdict};
use crate::output::{Report, Tone, duration_ms, operand, plural};
use crate::session::Session;
use crate::views::groups::{lag_text, tone_of};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The consumer group
    group: String,
    /// Watch for this long, unless a problem or a warning shows earlier; 0s answers at once. By default Chronik answers at once, and another broker is watched until the verdict is sure
    #[arg(long = "for", value_name = "TIME", value_parser = crate::args::duration)]
    duration: Option<Duration>,
}

/// Enough for four commits of a group that commits once a minute.
const MAX_WATCH: Duration = Duration::from_secs(240);

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut want = groups::want(Some(&args.group));
    want.visible_groups = vec![args.group.clone()];
    let mut poller = Poller::new(session);

    // A coordinator that cannot be reached at first is an error, and not a reason to wait.
    groups::require_group(poller.poll(&want).await?, &args.group)?;
    let limit = args.duration.unwrap_or(MAX_WATCH);
    Box::pin(groups::watch(&mut poller, &want, limit, |cluster| {
        find_open_question(cluster, args)
    }))
    .await?;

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
    let is_critical = explanation
        .causes
        .iter()
        .any(|cause| cause.severity() == Severity::Critical);

    let mut report = render(&cluster.id, explanation);
    if is_critical || group.status().needs_attention() {
        report.verdict = Verdict::No;
    }
    if !is_critical {
        for (tone, _) in &mut report.footers {
            if *tone == Tone::Bad {
                *tone = tone_of(group.status());
            }
        }
    }
    Ok(report)
}

/// Adds the commands that show and skip the record at which a group is stalled.
fn point_to_stalled_record(group: &Group, finding: Finding) -> Finding {
    let Some(verdict) = &group.verdict else {
        return finding;
    };
    if finding.kind() != FindingCode::ConsumerStalled
        || verdict.blames_transaction
        || group.protocol_type == SHARE
    {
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

/// Says what further samples would decide, if anything.
fn find_open_question(cluster: &Cluster, args: &Args) -> Option<String> {
    let group = match groups::require_group(cluster, &args.group) {
        Ok(group) => group,
        // The group may be moving to another coordinator.
        Err(failure) if failure.error.code == Code::Unreachable => {
            return Some(failure.error.message);
        }
        Err(_) => return None,
    };

    let status = group.status();
    let has_answer = if args.duration.is_some() {
        // A job that runs periodically is stopped between its runs.
        status.needs_attention() && status != Status::Stopped
    } else {
        let lacks_leader = group.offsets.iter().any(|offset| offset.end.is_none());
        cluster.admin.is_some() || status != Status::Watching || lacks_leader
    };
    if has_answer {
        return None;
    }
    Some(group.verdict.as_ref()?.message.clone())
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
