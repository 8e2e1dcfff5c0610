//! `chronikctl doctor`: a numbered list of causes, each with its evidence, its consequences and the next command to run.
//!
//! With Chronik's admin API it collects the contents of a support bundle and examines only those, so that analyzing a
//! bundle gives the same findings. Otherwise it examines what the Kafka protocol tells.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_admin::FindingCode;

use crate::args::duration;
use crate::cluster::admin::collect::collect;
use crate::cluster::admin::evidence::{Evidence, Gap};
use crate::cluster::{Part, Poller, Want};
use crate::diagnosis::HEALTH_PARTS;
use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;
use crate::views::diagnosis::render;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// How far back to examine Chronik's events and logged warnings; defaults to one day
    #[arg(long, value_name = "TIME", value_parser = duration)]
    since: Option<Duration>,
}

pub(crate) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut poller = Poller::new(session);
    if poller.uses_admin().await? {
        return examine_bundle(session, args).await;
    }

    let mut want = Want::of(&HEALTH_PARTS);
    want.parts.extend([
        Part::NodeConfigs,
        Part::Groups,
        Part::ReplicaLag,
        Part::Transactions,
        Part::HangingTransactions,
    ]);
    let cluster = poller.refresh(&want).await?;
    Ok(render("live", cluster))
}

async fn examine_bundle(session: &Session, args: &Args) -> Result<Report, Failure> {
    let collected = collect(session, args.since).await?;
    let mut files = BTreeMap::new();
    let mut gaps = Vec::new();
    for (name, content) in collected.files {
        match content {
            Ok(content) => _ = files.insert(name, content),
            Err(reason) => gaps.push(Gap { file: name, reason }),
        }
    }

    let mut evidence = Evidence::read(&files);
    evidence.taken_at = collected.taken_at;
    evidence.gaps.extend(gaps);
    let mut report = render("live", &evidence.into_cluster());
    report.warnings = collected.warnings;

    // The findings include the unreachable nodes.
    report
        .warnings
        .retain(|warning| warning.code != FindingCode::NodeUnreachable.name());
    Ok(report)
}
