//! `chronikctl backup verify`: has a node read and check every byte of a backup, a few seconds' worth per request.

use std::time::{Duration, Instant};

use chronik_admin::client::Client;
use chronik_admin::v1::{BackupVerification, BackupVerifyRequest, WhoAmIRequest};
use chronik_admin::{AdminError, Code};

use super::coverage;
use super::show::Selection;
use crate::exit::{Failure, Verdict};
use crate::output::{Cell, Column, Progress, Report, Rows, Table, Tone, bytes, plural};
use crate::session::Session;

/// A step downloads at least one object, which may take longer than the timeout of other requests.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);
/// Once it has begun, a verification outlasts an outage of this length.
const MAX_OUTAGE: Duration = Duration::from_secs(120);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

const COLUMNS: [Column; 4] = [
    Column::text("partition"),
    Column::number("first-offset"),
    Column::number("last-offset"),
    Column::text("problem"),
];

pub(super) async fn run(session: &Session, args: &Selection) -> Result<Report, Failure> {
    let mut request = BackupVerifyRequest {
        address: args.address.clone().unwrap_or_default(),
        backup_id: args.backup,
        position: None,
    };
    let mut total = verify_step(session, &request).await?;

    // A newer backup may be created meanwhile.
    request.backup_id = Some(total.backup_id);
    let mut progress = Progress::new();
    let mut advanced_at = Instant::now();
    while total.next.is_some() {
        progress.show(&format!(
            "{} of {} checked",
            bytes(total.checked_bytes),
            bytes(total.bytes)
        ));
        request.position = total.next;
        match verify_step(session, &request).await {
            Ok(step) => {
                total.checked_objects += step.checked_objects;
                total.checked_bytes = total.checked_bytes.saturating_add(step.checked_bytes);
                total.damage.extend(step.damage);
                total.next = step.next;
                advanced_at = Instant::now();
            }
            Err(failure) if failure.error.retryable && advanced_at.elapsed() < MAX_OUTAGE => {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            Err(failure) => return Err(failure),
        }
    }

    progress.end();
    Ok(render(&total))
}

async fn verify_step(
    session: &Session,
    request: &BackupVerifyRequest,
) -> Result<BackupVerification, Failure> {
    // A quick request chooses the node. A slow one would be sent to all nodes in turn, and each would download.
    let probe = |client: Client| async move {
        let security = client.security();
        client
            .with_timeout(security.who_am_i(WhoAmIRequest {}))
            .await
    };
    let (client, _) = session.query(probe).await?;

    let backup = client.backup();
    let response = tokio::time::timeout(STEP_TIMEOUT, backup.verify(request.clone())).await;
    let response = response.map_err(|_| {
        let message = format!(
            "{} did not respond within {STEP_TIMEOUT:?}",
            client.address()
        );
        AdminError::new(Code::Deadline, message)
    })?;

    let step = response.map_err(AdminError::from)?.into_inner();
    session.check_cluster(&step.cluster_id)?;
    Ok(step)
}

fn render(result: &BackupVerification) -> Report {
    let id = result.backup_id;
    let mut report = Report::of("BackupVerification", &result.cluster_id, result);
    coverage::add_footers(&mut report, id, result.coverage.as_ref());
    if result.damage.is_empty() {
        report.verdict = coverage::judge(result.coverage.as_ref());
        let objects = plural(result.checked_objects, "object");
        let line = format!(
            "backup {id} is intact: read {} in {objects}",
            bytes(result.checked_bytes)
        );
        report.headlines.push((Tone::Good, line));
        return report;
    }

    let mut table = Table::new(&COLUMNS);
    for damage in &result.damage {
        table.row(vec![
            Cell::maybe(damage.partition.as_ref()),
            Cell::maybe(damage.first_offset),
            Cell::maybe(damage.last_offset),
            Cell::toned(Tone::Plain, &damage.problem),
        ]);
    }

    report.verdict = Verdict::No;
    report.rows = Rows::Field("damage");
    let problems = plural(result.damage.len() as u64, "problem");
    report
        .headlines
        .push((Tone::Bad, format!("DAMAGED: backup {id} has {problems}")));
    report.tables.push(table);
    let advice = "see docs/backup.md#repair-the-bucket; `chronikctl backup create` makes an intact backup from the replicas";
    report.footers.push((Tone::Plain, advice.to_owned()));
    report
}
