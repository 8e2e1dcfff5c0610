//! `chronikctl cluster`: the cluster as a whole, and clusters on this machine.

mod demo;
mod down;
mod local;
mod logs;
mod ownership;
mod reset;
mod rolling_restart;
mod secure;
mod startup;
mod up;

use clap::Subcommand;

use crate::commands::CommandOutput;
use crate::exit::Failure;
use crate::session::Session;

pub(crate) use local::LocalCluster;
pub(crate) use rolling_restart::RollingRestart;

#[derive(Debug, Subcommand)]
pub(crate) enum Cluster {
    /// Restarts all nodes one by one with your command, each once it is safe to stop
    #[command(
        after_help = "Examples:\n  chronikctl cluster rolling-restart --exec ./restart-node.sh --dry-run\n  chronikctl cluster rolling-restart --exec ./restart-node.sh --resume 2025-11-21T18:55:40Z"
    )]
    RollingRestart(rolling_restart::Args),
    /// Starts a cluster on this machine, or those of its nodes that are not running
    #[command(
        after_help = "Examples:\n  chronikctl cluster up\n  chronikctl cluster up --demo    # with sample traffic for chronikctl tui\n  chronikctl cluster up --secure  # with TLS, a user and ACLs\n  chronikctl cluster up --nodes 1 --name single"
    )]
    Up(up::Args),
    /// Stops a cluster on this machine and keeps its data
    #[command(
        after_help = "Examples:\n  chronikctl cluster down\n  chronikctl cluster down --name single"
    )]
    Down(down::Args),
    /// Stops a cluster on this machine and deletes all its data
    #[command(
        after_help = "Examples:\n  chronikctl cluster reset --dry-run\n  chronikctl cluster reset --yes"
    )]
    Reset(reset::Args),
    /// Shows the node logs of a cluster on this machine
    #[command(
        after_help = "Examples:\n  chronikctl cluster logs\n  chronikctl cluster logs 2 -f\n  chronikctl cluster logs -n 100 -o jsonl"
    )]
    Logs(logs::Args),
    /// The process that `cluster up --demo` starts
    #[command(name = demo::COMMAND, hide = true)]
    DemoTraffic(demo::Args),
}

pub(crate) async fn run(session: &Session, cluster: &Cluster) -> Result<CommandOutput, Failure> {
    let report = match cluster {
        Cluster::RollingRestart(args) => Box::pin(rolling_restart::run(session, args)).await,
        Cluster::Up(args) => up::run(session, args).await,
        Cluster::Down(args) => down::run(session, args),
        Cluster::Reset(args) => reset::run(session, args).await,
        Cluster::DemoTraffic(args) => {
            return Box::pin(demo::run(session, args))
                .await
                .map(CommandOutput::Printed);
        }
        Cluster::Logs(args) => return logs::run(session, args).await.map(CommandOutput::Printed),
    };
    report.map(CommandOutput::from)
}
