//! `chronikctl leaders balance`: runs a preferred leader election and verifies the result.

use std::time::Duration;

use crate::args::{Consent, duration};
use crate::change::items::items;
use crate::change::partitions::{ElectionTarget, elect, not_preferred};
use crate::change::{self, Plan, Target, verify};
use crate::cluster::admin;
use crate::exit::Failure;
use crate::output::{Report, note, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Maximum time to wait for the leadership transfers
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration)]
    within: Duration,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let cluster_id = kafka.cluster_id.clone();
    let metadata = kafka.metadata(None).await?;
    // A preferred leader that is not in the ISR would only lose leadership again.
    let (mut eligible, ineligible): (Vec<ElectionTarget>, Vec<ElectionTarget>) =
        not_preferred(&metadata)
            .into_iter()
            .partition(|target| target.is_in_sync);
    for target in &ineligible {
        note(&format!(
            "skipping {}/{}: its preferred leader, node {}, is not in the ISR",
            target.topic, target.partition, target.preferred
        ));
    }

    // Without the admin API, Chronik rejects these elections one by one.
    if !eligible.is_empty()
        && let Ok((_, view)) = Box::pin(admin::view(session)).await
    {
        for row in view.nodes.iter().filter(|row| row.maintenance_ms.is_some()) {
            note(&format!(
                "skipping the partitions that prefer node {}: it is in maintenance",
                row.node_id
            ));
            eligible.retain(|target| u64::try_from(target.preferred) != Ok(row.node_id));
        }
    }

    if eligible.is_empty() {
        note("no preferred leader election is needed");
        return Ok(items(&cluster_id, "partition", "elected", Vec::new()));
    }

    let action = format!(
        "elect the preferred leader of {}",
        plural(eligible.len() as u64, "partition")
    );
    let mut plan = Plan::new(session, &cluster_id, action);
    plan.status_command = "chronikctl partition list --only not-preferred".to_owned();

    for target in &eligible {
        let partition = target.name();
        plan.write(
            Target::Leader { partition },
            i64::from(target.leader),
            i64::from(target.preferred),
        );
    }

    let writes = plan.writes.clone();
    let act = async {
        let partitions = eligible
            .iter()
            .map(|target| (target.topic.as_str(), target.partition));
        let errors = elect(&mut kafka, partitions).await?;
        let outcomes = verify::await_items(&mut kafka, &writes, errors, args.within).await?;
        Ok(items(&cluster_id, "partition", "elected", outcomes))
    };
    change::execute(session, &args.consent, plan, act).await
}
