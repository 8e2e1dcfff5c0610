//! `chronikctl backup create`: has the metadata leader create a backup, and follows it to its end.

use std::time::{Duration, Instant};

use chronik_admin::Code;
use chronik_admin::client::Client;
use chronik_admin::v1::{BackupCreateRequest, BackupProgressRequest, BackupRun, Expect};

use super::coverage;
use crate::args::{Consent, duration};
use crate::change::{self, Plan};
use crate::exit::{Failure, Verdict};
use crate::output::{Progress, Report, Tone, bytes, plural};
use crate::pattern::Pattern;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Back up only these topics; * stands for any text
    #[arg(long, value_name = "PATTERNS", value_delimiter = ',', value_parser = Pattern::parse)]
    topics: Vec<Pattern>,
    /// Leave out these topics; * stands for any text
    #[arg(long, value_name = "PATTERNS", value_delimiter = ',', value_parser = Pattern::parse)]
    exclude: Vec<Pattern>,
    /// Time after which the backup fails; the next one uses what was uploaded
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = duration)]
    within: Duration,
    #[command(flatten)]
    consent: Consent,
}

pub(super) const RUNNING: &str = "running";
const COMPLETE: &str = "complete";
const PARTIAL: &str = "partial";
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let dry_run = BackupCreateRequest {
        dry_run: true,
        topics: list_texts(&args.topics),
        exclude: list_texts(&args.exclude),
        ..BackupCreateRequest::default()
    };
    let planned = submit(session, &dry_run).await?;
    session.check_cluster(&planned.cluster_id)?;

    // Version 0.1.0 ignores the patterns.
    let has_patterns = !args.topics.is_empty() || !args.exclude.is_empty();
    if has_patterns && planned.coverage.is_none() {
        let message =
            "this cluster backs up only all topics; upgrade it to use --topics and --exclude";
        return Err(Failure::not_offered(message));
    }

    let action = format!("create a backup at {}", planned.address);
    let mut plan = Plan::new(session, &planned.cluster_id, action);
    plan.status_command = "chronikctl backup status".to_owned();
    plan.change("the leaders upload the records that the bucket lacks");
    if let Some(selection) = planned
        .coverage
        .as_ref()
        .and_then(coverage::describe_selection)
    {
        plan.change(format!("the backup selects {selection}"));
    }
    for id in &planned.expiring {
        plan.change(format!(
            "backup {id} is deleted afterwards, because of `backup.keep`"
        ));
    }

    let request = BackupCreateRequest {
        expect: Some(Expect {
            cluster_id: Some(planned.cluster_id.clone()),
            term: None,
        }),
        request_id: plan.request_id.clone(),
        dry_run: false,
        ..dry_run
    };
    let act = async {
        let ended = Box::pin(follow(session, request, args.within)).await?;
        Ok(render(&ended))
    };
    change::execute(session, &args.consent, plan, act).await
}

fn list_texts(patterns: &[Pattern]) -> Vec<String> {
    patterns
        .iter()
        .map(|pattern| pattern.text().to_owned())
        .collect()
}

/// Starts the backup and waits for its end. A new metadata leader does not know it, and is asked to start it again.
async fn follow(
    session: &Session,
    mut request: BackupCreateRequest,
    within: Duration,
) -> Result<BackupRun, Failure> {
    let started = Instant::now();
    let mut progress = Progress::new();
    let mut is_submitted = false;
    let result = loop {
        let left = within.saturating_sub(started.elapsed());
        let response = if is_submitted {
            fetch_progress(session, &request.request_id).await
        } else {
            request.within_ms = Some(left.as_millis() as u64);
            submit(session, &request).await
        };

        match response {
            Ok(run) if run.state == RUNNING => {
                is_submitted = true;
                let mut parts = vec![describe_progress(&run)];
                parts.extend(run.problems.first().cloned());
                progress.show(&parts.join("; "));
            }
            Err(failure) if is_submitted && failure.error.code == Code::NotFound => {
                is_submitted = false
            }
            Err(failure) if failure.error.retryable && !left.is_zero() => {
                progress.show(&failure.error.message)
            }
            ended => break ended,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };

    progress.end();
    result
}

/// Several nodes may receive the request. That is harmless, because its id starts only one backup.
async fn submit(session: &Session, request: &BackupCreateRequest) -> Result<BackupRun, Failure> {
    let call = |client: Client| async move {
        let backup = client.backup();
        client.with_timeout(backup.create(request.clone())).await
    };
    let (_, run) = session.query(call).await?;
    Ok(run)
}

async fn fetch_progress(session: &Session, request_id: &str) -> Result<BackupRun, Failure> {
    let call = |client: Client| async move {
        let request = BackupProgressRequest {
            create_request_id: request_id.to_owned(),
        };
        let backup = client.backup();
        client.with_timeout(backup.progress(request)).await
    };
    let (_, run) = session.query(call).await?;
    Ok(run)
}

pub(super) fn describe_progress(run: &BackupRun) -> String {
    if run.partitions == 0 {
        return "preparing the backup".to_owned();
    }
    format!(
        "{} of {} captured, about {} left to upload",
        run.captured_partitions,
        plural(run.partitions, "partition"),
        bytes(run.missing_bytes)
    )
}

fn render(run: &BackupRun) -> Report {
    let mut report = Report::of("BackupRun", &run.cluster_id, run);
    if run.state == COMPLETE || run.state == PARTIAL {
        let id = run.backup_id();
        report.verdict = coverage::judge(run.coverage.as_ref());
        if run.state == COMPLETE {
            let line = format!("backup {id} is complete at {}", run.address);
            report.headlines.push((Tone::Good, line));
        } else {
            let line = format!("backup {id} is stored at {}, but not complete", run.address);
            report.headlines.push((Tone::Warn, line));
        }

        coverage::add_footers(&mut report, id, run.coverage.as_ref());
        for problem in &run.problems {
            report.footers.push((Tone::Warn, problem.clone()));
        }
        return report;
    }

    report.verdict = Verdict::No;
    report
        .headlines
        .push((Tone::Bad, format!("BACKUP FAILED: {}", run.error())));
    for problem in &run.problems {
        report.headlines.push((Tone::Bad, format!("  {problem}")));
    }
    report
}
