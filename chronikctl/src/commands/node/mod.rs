//! `chronikctl node`: members of the cluster.

mod decommission;
mod describe;
mod drain;
mod list;
mod maintenance;
mod restart_check;

use clap::Subcommand;

use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

pub(crate) use describe::NodeDescription;
pub(crate) use list::NodeList;
pub(crate) use maintenance::MaintenanceList;

#[derive(Debug, Subcommand)]
pub(crate) enum Node {
    /// Lists all nodes, including unreachable ones and those in maintenance
    #[command(
        after_help = "Examples:\n  chronikctl node list\n  chronikctl node list -o wide\n  chronikctl node list -o tsv --columns node,state --no-headers"
    )]
    List(list::Args),
    /// Shows the details of one node; exits 3 if it is unreachable
    #[command(after_help = "Examples:\n  chronikctl node describe 3")]
    Describe(describe::Args),
    /// Moves only leadership off a node and back, for a reboot or other work on its host; `node list` shows the state
    #[command(subcommand)]
    Maintenance(maintenance::Maintenance),
    /// Copies all replicas off a node for good, and on Chronik keeps new ones away; for a reboot, see `maintenance`
    #[command(
        after_help = "Examples:\n  chronikctl node drain 3 --dry-run\n  chronikctl node drain 3 --yes --within 1h"
    )]
    Drain(drain::Args),
    /// Rebalances replicas onto a new or drained node
    #[command(
        visible_alias = "add",
        after_help = "Examples:\n  chronikctl node undrain 4 --yes"
    )]
    Undrain(drain::Args),
    /// Checks whether a node is safe to stop; exits 11 if a partition would become unavailable, if the node has refused its TLS files, or if a check cannot be made
    #[command(
        after_help = "Examples:\n  chronikctl node restart-check 3\n  chronikctl node restart-check 3 && ssh node3 systemctl restart chronik"
    )]
    RestartCheck(restart_check::Args),
    /// Permanently removes a node that holds no replicas
    #[command(after_help = "Examples:\n  chronikctl node decommission 3 --yes")]
    Decommission(decommission::Args),
}

pub(crate) async fn run(session: &Session, node: &Node) -> Result<Report, Failure> {
    match node {
        Node::List(_) => list::run(session).await,
        Node::Describe(args) => describe::run(session, args).await,
        Node::Maintenance(command) => Box::pin(maintenance::run(session, command)).await,
        Node::Drain(args) => drain::drain(session, args).await,
        Node::Undrain(args) => drain::undrain(session, args).await,
        Node::RestartCheck(args) => restart_check::run(session, args).await,
        Node::Decommission(args) => decommission::run(session, args).await,
    }
}
