//! `chronikctl backup allow-deletions`: ends the hold on deletions in the bucket.

use chronik_admin::v1::{AllowDeletionsRequest, Expect};

use super::status;
use crate::args::Consent;
use crate::commands::rebalance::propagation;
use crate::exit::Failure;
use crate::mutate::{self, Plan};
use crate::output::{Report, Tone};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    consent: Consent,
}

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
        let mut backup = client.backup();
        let allowed = client.with_timeout(backup.allow_deletions(request)).await?;
        let mut report = Report::of("DeletionsAllowed", &status.cluster_id, &allowed);
        let line = "deletions in the bucket are allowed".to_owned();
        report.headlines.push((Tone::Strong, line));
        propagation::await_catalog_version(session, allowed.catalog_version, report).await
    };
    mutate::execute(session, &args.consent, plan, act).await
}
