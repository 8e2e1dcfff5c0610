//! `chronikctl topic`: manages topics over the Kafka protocol, so that it works with any Kafka cluster.

mod add_partitions;
mod alter;
mod create;
mod delete;
mod describe;
mod list;
mod set_replication_factor;
mod trim;
mod users;

use clap::Subcommand;

use crate::change::Plan;
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::output::Report;
use crate::session::Session;

pub(crate) use describe::TopicDescription;
pub(crate) use list::TopicList;
pub(crate) use trim::Trimmed;

#[derive(Debug, Subcommand)]
pub(crate) enum Topic {
    /// Lists topics with their health, size and traffic; --sort finds the largest or the busiest
    #[command(
        after_help = "Examples:\n  chronikctl topic list 'shop.*'\n  chronikctl topic list --sort size    # the largest topic first\n  chronikctl topic list --sort rate -n 10    # the busiest topics\n  chronikctl topic list --sort in --sample 2s -w    # live rates\n  chronikctl topic list -o tsv --columns topic --no-headers"
    )]
    List(list::Args),
    /// Shows a topic's size, traffic, partitions, offsets and settings, and its producers and consumer groups
    #[command(
        after_help = "Examples:\n  chronikctl topic describe orders\n  chronikctl topic describe orders --sort size\n  chronikctl topic describe orders -o wide    # also leader epochs, record counts and replica lag"
    )]
    Describe(describe::Args),
    /// Creates topics
    #[command(
        after_help = "Examples:\n  chronikctl topic create orders --partitions 12 --replicas 3 --yes\n  chronikctl topic create clicks --config retention.ms=1d --config retention.bytes=10GiB\n  chronikctl topic create audit --config retention.ms=unlimited --dry-run"
    )]
    Create(create::Args),
    /// Deletes topics and all their records; refuses one that has a consumer, or a record from the last ten minutes
    #[command(
        after_help = "Examples:\n  chronikctl topic delete orders --dry-run\n  chronikctl topic delete orders old-orders --yes\n  chronikctl topic delete scratch --checks warn    # although it is in use\n  chronikctl topic delete --regex '^test-' --dry-run"
    )]
    Delete(delete::Args),
    /// Adds partitions to a topic
    #[command(
        after_help = "Examples:\n  chronikctl topic add-partitions orders --total 24 --dry-run"
    )]
    AddPartitions(add_partitions::Args),
    /// Changes the number of replicas of one topic, or raises it for all
    #[command(
        after_help = "Examples:\n  chronikctl topic set-replication-factor orders --replicas 3 --dry-run\n  chronikctl topic set-replication-factor --all --replicas 3 --throttle 20MiB/s --yes"
    )]
    SetReplicationFactor(set_replication_factor::Args),
    /// Changes the settings of a topic; `config get` shows them
    #[command(
        after_help = "Examples:\n  chronikctl topic alter orders --set retention.ms=1d --dry-run    # says what that deletes\n  chronikctl topic alter orders --set retention.bytes=10GiB\n  chronikctl topic alter orders --reset retention.ms --yes"
    )]
    Alter(alter::Args),
    /// Deletes the oldest records of a topic
    #[command(
        after_help = "Examples:\n  chronikctl topic trim orders --before 2026-11-21T00:00:00Z --dry-run\n  chronikctl topic trim orders --before end --partition 3 --yes"
    )]
    Trim(trim::Args),
}

pub(crate) async fn run(session: &Session, topic: &Topic) -> Result<Report, Failure> {
    match topic {
        Topic::List(args) => list::run(session, args).await,
        Topic::Describe(args) => describe::run(session, args).await,
        Topic::Create(args) => create::run(session, args).await,
        Topic::Delete(args) => delete::run(session, args).await,
        Topic::AddPartitions(args) => add_partitions::run(session, args).await,
        Topic::SetReplicationFactor(args) => set_replication_factor::run(session, args).await,
        Topic::Alter(args) => alter::run(session, args).await,
        Topic::Trim(args) => trim::run(session, args).await,
    }
}

/// Connects to the context's cluster and starts the plan for these topics.
async fn begin(session: &Session, verb: &str, topics: &[String]) -> Result<(Kafka, Plan), Failure> {
    let kafka = session.verified_kafka().await?;
    let action = format!("{verb} {}", topics.join(", "));
    let plan = Plan::new(session, &kafka.cluster_id, action);
    Ok((kafka, plan))
}
