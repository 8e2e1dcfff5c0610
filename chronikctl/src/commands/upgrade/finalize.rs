//! `chronikctl upgrade finalize`: raises the cluster's feature level, which ends the possibility of a rollback.

use chronik_admin::CheckCode;
use chronik_admin::client::Client;
use chronik_admin::v1::{Expect, FinalizeUpgradeRequest, UpgradeFinalized};

use super::status;
use crate::args::Consent;
use crate::change::{self, Plan, Target, propagation};
use crate::exit::Failure;
use crate::output::{Report, Tone};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The new feature level; by default the highest that any node supports
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    level: Option<u16>,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let (client, status) = status::fetch(session).await?;
    let level = args.level.map_or(status.target_level, u32::from);
    let action = format!("finalize the upgrade at feature level {level}");
    let mut plan = Plan::new(session, &status.cluster_id, action);
    plan.status_command = "chronikctl upgrade status".to_owned();

    let request_id = plan.request_id.clone();
    let request = |dry_run: bool| FinalizeUpgradeRequest {
        level,
        expect: Some(Expect {
            cluster_id: Some(status.cluster_id.clone()),
            term: None,
        }),
        dry_run,
        request_id: request_id.clone(),
    };

    // The cluster runs the checks, and no flag overrides them.
    let current = finalize(&client, request(true)).await?.previous_level;
    if level > current {
        let message = format!("every node is up and supports level {level}");
        plan.check(CheckCode::UpgradeBlocked, true, message);
        plan.write(Target::FeatureLevel, i64::from(current), i64::from(level));
        if level == status.target_level {
            for feature in &status.pending_features {
                plan.change(format!("enables {feature}"));
            }
        }
        plan.change(format!(
            "a version without level {level} can no longer start or join; this cannot be undone"
        ));
    } else {
        plan.change(format!("none: the cluster is at level {level} already"));
    }

    let act = async {
        let finalized = finalize(&client, request(false)).await?;
        let mut report = Report::of("UpgradeFinalized", &status.cluster_id, &finalized);
        let line = match finalized.previous_level {
            previous if previous == level => format!("feature level {level}, unchanged"),
            previous => format!("feature level {previous} -> {level}"),
        };
        report.headlines.push((Tone::Strong, line));
        propagation::await_catalog_version(session, finalized.catalog_version, report).await
    };
    change::execute(session, &args.consent, plan, act).await
}

async fn finalize(
    client: &Client,
    request: FinalizeUpgradeRequest,
) -> Result<UpgradeFinalized, Failure> {
    let send = async |to: &Client| {
        to.with_timeout(to.upgrade().finalize(request.clone()))
            .await
    };
    Ok(client.send_to_leader(send).await?)
}
