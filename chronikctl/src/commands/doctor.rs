//! `chronikctl doctor`: a numbered list of causes, each with its evidence, its consequences and the next command to run.
//!
//! With Chronik's admin API it collects the contents of a support bundle and examines only those, so that analyzing a
//! bundle gives the same findings. Otherwise it examines what the Kafka protocol tells.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use chronik_admin::FindingCode;

use crate::args::duration;
use crate::cluster::admin::archive;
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
    /// A file from `bundle create`, to examine instead of the cluster
    #[arg(value_name = "BUNDLE", conflicts_with = "since")]
    bundle: Option<PathBuf>,
    /// How far back to examine Chronik's events and logged warnings; defaults to one day
    #[arg(long, value_name = "TIME", value_parser = duration)]
    since: Option<Duration>,
}

pub(crate) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    if let Some(file) = &args.bundle {
        return examine_file(file);
    }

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

/// Contacts no node.
fn examine_file(file: &Path) -> Result<Report, Failure> {
    let path = file.display();
    let hint = "chronikctl bundle create";
    let files = archive::read(file)
        .map_err(|error| Failure::usage(format!("cannot read {path}: {error}")).hint(hint))?;
    if !files.contains_key("manifest.json") {
        let message = format!("{path} is not a support bundle: it has no manifest");
        return Err(Failure::usage(message).hint(hint));
    }

    let evidence = Evidence::read(&files);
    Ok(render(&path.to_string(), &evidence.into_cluster()))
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
