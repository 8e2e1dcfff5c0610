//! `chronikctl backup allow-deletions`: ends the hold on deletions in the bucket.

use std::time::{Duration, Instant};

use chronik_admin::client::Client;
use chronik_admin::v1::{AllowDeletionsRequest, DeletionsAllowed, Expect};
use chronik_admin::{AdminError, Code};

use super::status;
use crate::args::Consent;
use crate::change::{self, Plan, propagation};
use crate::exit::Failure;
use crate::output::{Progress, Report, Tone};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    consent: Consent,
}

const MAX_WAIT: Duration = Duration::from_mins(5);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let (client, status) = status::fetch(session).await?;
    let action = "allow deletions in the bucket".to_owned();
    let mut plan = Plan::new(session, &status.cluster_id, action);
    plan.status_command = "chronikctl backup status".to_owned();

    match &status.deletion_hold {
        Some(cause) => {
            plan.change(format!(
                "the cluster was {cause}; it will delete the objects that it no longer needs, also those from before"
            ));
            plan.change(
                "if another copy of this cluster still runs or may return, it loses the records that no backup has, for good",
            );
        }
        None => plan.change("none: deletions are allowed already"),
    }

    let request = AllowDeletionsRequest {
        expect: Some(Expect {
            cluster_id: Some(status.cluster_id.clone()),
            term: None,
        }),
        dry_run: false,
        request_id: plan.request_id.clone(),
    };

    let act = async {
        let allowed = Box::pin(await_release(&client, request)).await?;
        let mut report = Report::of("DeletionsAllowed", &status.cluster_id, &allowed);
        let line = "deletions in the bucket are allowed".to_owned();
        report.headlines.push((Tone::Strong, line));
        propagation::await_catalog_version(session, allowed.catalog_version, report).await
    };
    change::execute(session, &args.consent, plan, act).await
}

/// Repeats the request while the node waits for a running copy of the cluster to show itself.
async fn await_release(
    client: &Client,
    request: AllowDeletionsRequest,
) -> Result<DeletionsAllowed, AdminError> {
    let started = Instant::now();
    let backup = client.backup();
    let mut progress = Progress::new();
    let result = loop {
        let response = client
            .with_timeout(backup.allow_deletions(request.clone()))
            .await;
        match response {
            Err(error) if error.code == Code::NotReady && started.elapsed() < MAX_WAIT => {
                progress.show(&error.message);
            }
            ended => break ended,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };

    progress.end();
    result
}
