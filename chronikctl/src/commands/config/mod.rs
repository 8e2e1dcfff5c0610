//! `chronikctl config`: settings of topics, nodes and the cluster, with where they come from.

mod diff;
mod get;
mod set;

use clap::Subcommand;

use crate::cluster::configs::Resource;
use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

#[derive(Debug, Subcommand)]
pub(crate) enum Config {
    /// Shows the effective settings of a topic, a node or the cluster, with their defaults and sources
    #[command(
        after_help = "Examples:\n  chronikctl config get --topic orders\n  chronikctl config get --topic orders retention.ms -o json\n  chronikctl config get --node 2 --changed"
    )]
    Get(get::Args),
    /// Changes settings of a topic, the cluster's defaults for them, or those of a node that can be changed at runtime
    #[command(
        after_help = "Examples:\n  chronikctl config set --topic orders retention.ms=1d --dry-run\n  chronikctl config set --topic orders --reset retention.ms --yes\n  chronikctl config set --cluster log.retention.ms=3d --dry-run\n  chronikctl config set --node 2 log.level=debug --yes"
    )]
    Set(set::Args),
    /// Shows settings that differ between nodes and should not; exits 10 if there are any
    #[command(
        after_help = "Examples:\n  chronikctl config diff\n  chronikctl config diff --all -o jsonl"
    )]
    Diff(diff::Args),
}

/// Selects the topic, the node or the cluster.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub(crate) struct ResourceArgs {
    /// Settings of this topic
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,
    /// Settings of this node
    #[arg(long, value_name = "NODE")]
    node: Option<u64>,
    /// The cluster's defaults for topics, by the names of Kafka's broker configs, such as log.retention.ms
    #[arg(long)]
    cluster: bool,
}

impl ResourceArgs {
    fn of(&self) -> Resource {
        match &self.topic {
            Some(topic) => Resource::Topic(topic.clone()),
            None if self.cluster => Resource::Cluster,
            // The argument group guarantees that one of the three is set.
            None => Resource::Node(self.node.unwrap_or_default()),
        }
    }
}

pub(crate) async fn run(session: &Session, config: &Config) -> Result<Report, Failure> {
    match config {
        Config::Get(args) => get::run(session, args).await,
        Config::Set(args) => set::run(session, args).await,
        Config::Diff(args) => diff::run(session, args).await,
    }
}
