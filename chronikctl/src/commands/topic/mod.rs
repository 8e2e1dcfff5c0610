//! `chronikctl topic`: manages topics over the Kafka protocol, so that it works with any Kafka cluster.

mod add_partitions;
pub(crate) mod alter;
mod create;
mod delete;
mod describe;
mod lag;
mod list;
mod retention;
mod set_replication_factor;
mod trim;
mod usage;

use chronik_admin::Code;
use clap::Subcommand;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;

use crate::change::Plan;
use crate::change::items::Item;
use crate::change::verify::{self, Pending};
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::output::{Report, plain_value, plural};
use crate::session::Session;

pub(crate) use create::CREATE_TOPICS;
pub(crate) use describe::TopicDescription;
pub(crate) use list::TopicList;
pub(crate) use trim::Trimmed;

#[derive(Debug, Subcommand)]
pub(crate) enum Topic {
    /// Lists all topics with their health, size and traffic; --sort finds the largest or the busiest
    #[command(
        after_help = "Examples:\n  chronikctl topic list\n  chronikctl topic list --sort size    # the largest topic first\n  chronikctl topic list --sort rate    # the busiest topic first\n  chronikctl topic list -o tsv --columns topic --no-headers"
    )]
    List(list::Args),
    /// Shows a topic's size, traffic, partitions, offsets and settings
    #[command(
        after_help = "Examples:\n  chronikctl topic describe orders\n  chronikctl topic describe orders --sort size\n  chronikctl topic describe orders -o wide    # also leader epochs, record counts and replica lag"
    )]
    Describe(describe::Args),
    /// Creates topics
    #[command(
        after_help = "Examples:\n  chronikctl topic create orders --partitions 12 --replicas 3 --yes\n  chronikctl topic create clicks --config retention.ms=1d --config retention.bytes=10GiB\n  chronikctl topic create audit --config retention.ms=unlimited --dry-run"
    )]
    Create(create::Args),
    /// Deletes topics and all their records
    #[command(
        after_help = "Examples:\n  chronikctl topic delete orders --dry-run\n  chronikctl topic delete orders old-orders --yes\n  chronikctl topic delete --regex '^test-' --dry-run"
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
        after_help = "Examples:\n  chronikctl topic alter orders --set retention.ms=1d --dry-run    # says how many records that deletes\n  chronikctl topic alter orders --set retention.bytes=10GiB\n  chronikctl topic alter orders --reset retention.ms --yes"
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

/// The result of a request, by topic.
type Outcomes = Vec<(String, Result<(), Failure>)>;

/// Connects to the context's cluster and starts the plan for these topics.
async fn begin(session: &Session, verb: &str, topics: &[String]) -> Result<(Kafka, Plan), Failure> {
    let kafka = session.verified_kafka().await?;
    let action = format!("{verb} {}", topics.join(", "));
    let plan = Plan::new(session, &kafka.cluster_id, action);
    Ok((kafka, plan))
}

/// Completes a count of records that lacks this many partitions.
fn unreachable_suffix(partitions: usize) -> String {
    match partitions as u64 {
        0 => String::new(),
        count => format!(
            ", plus the records of {} whose leader is unreachable",
            plural(count, "partition")
        ),
    }
}

/// Verifies the outcomes of a request against every broker's metadata for the topics that were not rejected.
async fn verified(
    kafka: &mut Kafka,
    outcomes: Outcomes,
    unready_reason: impl Fn(&MetadataResponseTopic) -> Option<String>,
) -> Result<Vec<Item>, Failure> {
    // After a timeout it is unknown whether the change was applied.
    let is_rejected = |outcome: &Result<(), Failure>| {
        let failure = outcome.as_ref().err();
        failure.is_some_and(|failure| failure.error.code != Code::Deadline)
    };
    let accepted = outcomes.iter().filter(|(_, outcome)| !is_rejected(outcome));
    let accepted: Vec<String> = accepted.map(|(name, _)| name.clone()).collect();
    let pending = if accepted.is_empty() {
        Pending::new()
    } else {
        verify::poll_topics(kafka, &accepted, unready_reason).await?
    };
    let items = outcomes.into_iter().map(|(name, outcome)| {
        let outcome = if is_rejected(&outcome) {
            outcome
        } else {
            Ok(())
        };
        Item::of(&name, outcome).verified_against(&pending)
    });
    Ok(items.collect())
}

/// Parses `NAME=VALUE`, and converts a time or size with a unit to a plain number.
pub(crate) fn setting(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=');
    let (name, value) = pair.ok_or_else(|| format!("{text:?} is not in the form NAME=VALUE"))?;
    Ok((name.to_owned(), plain_value(name, value)?))
}
