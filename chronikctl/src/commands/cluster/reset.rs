//! `chronikctl cluster reset`: stops a local cluster and deletes its data, its logs and its description.
//!
//! The context stays, pinned to the deleted cluster, so it reaches no cluster until the next `cluster up`. Without the pin
//! it would adopt any broker that takes port 9092, and without the context commands would fall back to that port.

use std::path::Path;
use std::{fs, io};

use chronik_admin::Code;
use chronik_context::{Context, ContextFile};

use super::demo;
use super::local::{self, ClusterArgs, LocalCluster};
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
    let (mut cluster, _lock) = args.target.lock_cluster(session)?;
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
    plan.change("delete the logs, and forget the ports");

    let act = async {
        cluster.stop_all()?;
        delete_files(&cluster)?;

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

/// Deletes only what `cluster up` has created, because `--data-dir` may name a directory with other files.
fn delete_files(cluster: &LocalCluster) -> Result<(), Failure> {
    for node in &cluster.nodes {
        if node.data().is_dir() {
            delete_if_exists(&node.data())?;
        }
        delete_if_exists(&node.log)?;
    }
    delete_if_exists(&cluster.directory.join(demo::LOG_FILE))?;

    // The description goes last, so that a failed reset can be repeated.
    delete_if_exists(&local::file(&cluster.directory))
}

fn delete_if_exists(path: &Path) -> Result<(), Failure> {
    let outcome = if path.is_dir() {
        fs::remove_dir_all(path)
    } else {
        fs::remove_file(path)
    };
    match outcome {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            let message = format!("cannot delete {}: {error}", path.display());
            Err(Failure::new(Code::Internal, message))
        }
        _ => Ok(()),
    }
}
