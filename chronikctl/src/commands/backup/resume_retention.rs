//! `chronikctl backup resume-retention`: lets the retention of restored topics delete records.

use chronik_admin::Override;
use chronik_admin::v1::{Expect, ResumeRetentionRequest, ResumedTopic};
use chronik_analysis::retention::{Cause, Effect, Extent};

use super::restore_status;
use crate::args::{Consent, override_flags};
use crate::change::data_loss::{self, Affected};
use crate::change::{self, Plan, propagation};
use crate::exit::Failure;
use crate::output::{Report, Tone, bytes, duration_ms, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
#[command(args = override_flags(&[Override::AcceptDataLoss]))]
pub(crate) struct Args {
    /// A restored topic; may be repeated
    #[arg(long, value_name = "TOPIC", required_unless_present = "all")]
    topic: Vec<String>,
    /// All restored topics
    #[arg(long, conflicts_with = "topic")]
    all: bool,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let (client, status) = restore_status::fetch(session).await?;
    let restores = client.restores();
    let mut request = ResumeRetentionRequest {
        expect: Some(Expect {
            cluster_id: Some(status.cluster_id.clone()),
            term: None,
        }),
        dry_run: true,
        request_id: String::new(),
        topics: args.topic.clone(),
        all: args.all,
        planned_count: None,
    };
    let planned = client
        .with_timeout(restores.resume_retention(request.clone()))
        .await?;

    let count = planned.topics.len() as u64;
    let action = format!("resume the retention of {}", plural(count, "topic"));
    let mut plan = Plan::new(session, &status.cluster_id, action);
    plan.status_command = "chronikctl backup restore-status".to_owned();
    for topic in &planned.topics {
        plan.change(describe_limits(topic));
    }
    Box::pin(data_loss::check(
        session,
        &mut plan,
        &[],
        find_affected(&planned.topics),
    ))
    .await;

    request.dry_run = false;
    request.request_id.clone_from(&plan.request_id);
    request.planned_count = Some(count);

    let act = async {
        let resumed = client
            .with_timeout(restores.resume_retention(request))
            .await?;
        let mut report = Report::of("RetentionResumed", &status.cluster_id, &resumed);
        let line = format!("resumed the retention of {}", plural(count, "topic"));
        report.headlines.push((Tone::Strong, line));
        propagation::await_catalog_version(session, resumed.catalog_version, report).await
    };
    change::execute(session, &args.consent, plan, act).await
}

fn find_affected(topics: &[ResumedTopic]) -> Affected {
    let mut affected = Affected::new();
    for topic in topics {
        let extents = [
            topic.retention_ms.map(Extent::OlderThanMs),
            topic.retention_bytes.map(Extent::BeyondBytes),
        ];
        for extent in extents.into_iter().flatten() {
            let effect = Effect {
                cause: Cause::Retention,
                extent,
            };
            affected
                .entry(effect)
                .or_default()
                .push(topic.topic.clone());
        }
    }
    affected
}

fn describe_limits(topic: &ResumedTopic) -> String {
    let mut limits = Vec::new();
    if let Some(ms) = topic.retention_ms {
        limits.push(format!("older than {}", duration_ms(ms)));
    }
    if let Some(limit) = topic.retention_bytes {
        limits.push(format!("beyond {} per partition", bytes(limit)));
    }

    if limits.is_empty() {
        format!("{} has no retention limit, and loses nothing", topic.topic)
    } else {
        format!(
            "{} loses its records that are {}",
            topic.topic,
            limits.join(" or ")
        )
    }
}
