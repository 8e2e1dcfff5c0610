//! `chronikctl snapshot restore`: creates a data directory from a snapshot; the server binary plans and writes it.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use chronik_admin::v1::Restoration;
use chronik_admin::{CheckCode, FindingCode};

use super::server;
use crate::args::Consent;
use crate::change::{self, Plan};
use crate::exit::Failure;
use crate::output::{Report, Tone, bytes};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A node's snapshot, as a file or a bucket address; with --new-cluster, optionally one from each node
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// The directory that the node will use; it must be empty
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// The node's configuration
    #[arg(long = "node-config", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Node ID, if no configuration sets it
    #[arg(long, value_name = "NODE", required_unless_present = "config")]
    node: Option<u64>,
    /// The cluster's nodes, including this one, if no configuration sets them
    #[arg(long, value_name = "ID@HOST:PORT,..")]
    peers: Option<String>,
    /// All nodes are lost: bootstrap a new cluster without records
    #[arg(long)]
    new_cluster: bool,
    #[command(flatten)]
    program: server::Program,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let planned = args.restore(session, Some("--dry-run")).await?;
    let directory = args.data_dir.display();
    let action = if args.new_cluster {
        format!(
            "bootstrap a new cluster with node {} in {directory}",
            planned.node_id
        )
    } else {
        format!("restore node {} in {directory}", planned.node_id)
    };
    let mut plan = Plan::new(session, &planned.from_cluster_id, action);
    plan.status_command = format!("ls {directory}");

    for file in &planned.files {
        let message = format!(
            "{} is valid ({}, created by node {})",
            file.path,
            bytes(file.bytes),
            file.node_id
        );
        plan.check(CheckCode::SnapshotDamaged, true, message);
    }

    plan.check(
        CheckCode::DirectoryNotEmpty,
        true,
        format!("{directory} is empty"),
    );
    plan.changes.extend(planned.changes.iter().cloned());
    let act = async { Ok(render(&args.restore(session, None).await?)) };
    change::execute(session, &args.consent, plan, act).await
}

impl Args {
    async fn restore(
        &self,
        session: &Session,
        dry_run: Option<&str>,
    ) -> Result<Restoration, Failure> {
        let mut line: Vec<OsString> = Vec::new();
        let mut flag = |name: &str, value: Option<OsString>| {
            if let Some(value) = value {
                line.extend([name.into(), value]);
            }
        };
        let text = |path: &Path| OsString::from(path);
        flag("--config", self.config.as_deref().map(text));
        flag("--node-data-dir", Some(text(&self.data_dir)));
        flag("--node-id", self.node.map(|node| node.to_string().into()));
        flag("--cluster-peers", self.peers.clone().map(OsString::from));

        // The server checks its peer listener against its own entry in the peer list, which is all that is known of it
        // here.
        flag("--peer-advertised", self.own_peer().map(OsString::from));
        line.push("restore".into());
        line.extend(dry_run.map(OsString::from));
        if self.new_cluster {
            line.push("--new-cluster".into());
        }

        line.push("--".into());
        line.extend(self.files.iter().map(OsString::from));
        let restored = self.program.restore(session, line).await;
        restored.map_err(|failure| {
            if failure.error.finding == Some(FindingCode::Alone) {
                // The server's message refers to its own configuration.
                failure.hint("name the nodes with --peers, or add --new-cluster if all are lost")
            } else {
                failure
            }
        })
    }

    /// Returns this node's advertised peer address from the peer list.
    fn own_peer(&self) -> Option<&str> {
        let mut peers = self.peers.as_deref()?.split(',');
        let own = self.node?.to_string();
        peers.find_map(|peer| {
            let (id, address) = peer.trim().split_once('@')?;
            if id == own { Some(address) } else { None }
        })
    }
}

fn render(done: &Restoration) -> Report {
    let mut report = Report::of("Restoration", &done.cluster_id, done);
    let line = if done.new_cluster {
        format!(
            "{} is ready: start node {} first; its cluster is {}",
            done.data_dir, done.node_id, done.cluster_id
        )
    } else {
        format!(
            "{} is ready: start node {} to rejoin cluster {}",
            done.data_dir, done.node_id, done.cluster_id
        )
    };
    report.headlines.push((Tone::Good, line));

    let lines = done.changes.iter().cloned();
    report.footers = lines.map(|line| (Tone::Plain, line)).collect();
    report
}
