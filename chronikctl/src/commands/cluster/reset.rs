//! `chronikctl cluster reset`: stops a local cluster and deletes all its data.

use std::fs;

use chronik_admin::Code;
use chronik_context::{Context, ContextFile};

use super::local::ClusterArgs;
use crate::args::Consent;
use crate::change::{self, Plan};
use crate::exit::Failure;
use crate::output::{Report, Tone, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    target: ClusterArgs,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut cluster = args.target.cluster(session)?;
    // The target is this cluster, regardless of the current context, so its own protection settings apply.
    let mut settings = session.settings.clone();
    let mut known = ContextFile::read(&settings.paths.contexts)?;
    settings.context = Context {
        name: cluster.name.clone(),
        ..known.contexts.remove(&cluster.name).unwrap_or_default()
    };

    let own = Session::new(settings);
    let running = cluster.node_pids();
    let mut plan = Plan::new(&own, "", format!("reset cluster {}", cluster.name));
    let up = args.target.command("up");
    plan.status_command.clone_from(&up);
    if cluster.demo_pid.is_some() {
        plan.change("stop the sample traffic");
    }

    plan.change(format!("stop {}", plural(running.len() as u64, "node")));
    for node in &cluster.nodes {
        let data = node.data();
        plan.change(format!(
            "permanently delete everything in {}",
            data.display()
        ));
    }

    let act = async {
        cluster.stop_all()?;
        for node in &cluster.nodes {
            let data = node.data();
            remove_dir_if_exists(&data).map_err(|error| {
                let message = format!("cannot delete {}: {error}", data.display());
                Failure::new(Code::Internal, message)
            })?;
        }

        cluster.write()?;
        unpin(session, &cluster.name)?;
        let mut report = cluster.report();
        let line = format!(
            "cluster {} was reset; start a new one with: {up}",
            cluster.name
        );
        report.headlines.push((Tone::Good, line));
        Ok(report)
    };
    change::execute(&own, &args.consent, plan, act).await
}

/// Removes a folder; a missing one is not an error.
fn remove_dir_if_exists(folder: &std::path::Path) -> std::io::Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

/// Unpins the context's cluster id: the next cluster at these addresses will have a different one.
fn unpin(session: &Session, name: &str) -> Result<(), Failure> {
    let file = &session.settings.paths.contexts;
    let mut known = ContextFile::read(file)?;
    let context = known.contexts.get_mut(name);
    match context.and_then(|context| context.cluster_id.take()) {
        Some(_) => Ok(known.write(file)?),
        None => Ok(()),
    }
}
