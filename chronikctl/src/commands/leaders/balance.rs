//! `chronikctl leaders balance`: runs a preferred leader election and verifies the result.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::{ElectLeadersRequest, MetadataResponse};

use crate::args::{Consent, duration};
use crate::change::items::{Item, items};
use crate::change::{self, Plan, verify};
use crate::exit::Failure;
use crate::kafka::{Kafka, check, topic_name};
use crate::output::{Report, note, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Maximum time to wait for the leadership transfers
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration)]
    within: Duration,
    #[command(flatten)]
    consent: Consent,
}

/// A partition that is not led by its preferred leader.
struct ElectionTarget {
    topic: String,
    partition: i32,
    leader: i32,
    preferred: i32,
}

impl ElectionTarget {
    fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }
}

const ELECT_LEADERS: i16 = 2;
/// Kafka's election type for a preferred leader election.
const PREFERRED: i8 = 0;
/// Kafka's error code for a partition that already has its preferred leader.
const NOT_NEEDED: i16 = 84;

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let cluster_id = kafka.cluster_id.clone();
    let metadata = kafka.metadata(None).await?;
    // A preferred leader that is not in the ISR would only lose leadership again.
    let (eligible, ineligible): (Vec<ElectionTarget>, Vec<ElectionTarget>) =
        not_preferred(&metadata)
            .into_iter()
            .partition(|target| is_in_sync(&metadata, target));
    for target in &ineligible {
        note(&format!(
            "skipping {}/{}: its preferred leader, node {}, is not in the ISR",
            target.topic, target.partition, target.preferred
        ));
    }

    if eligible.is_empty() {
        note("no preferred leader election is needed");
        return Ok(items(&cluster_id, "partition", "elected", Vec::new()));
    }

    let action = format!(
        "elect the preferred leader of {}",
        plural(eligible.len() as u64, "partition")
    );
    let mut plan = Plan::new(session, &cluster_id, action);
    plan.status_command = "chronikctl leaders show".to_owned();

    for target in &eligible {
        let ElectionTarget {
            topic,
            partition,
            leader,
            preferred,
        } = target;
        plan.change(format!(
            "{topic}/{partition}: leader node {leader} -> node {preferred}"
        ));
    }

    let act = async {
        let errors = elect(&mut kafka, &eligible).await?;
        let outcomes = verified(&mut kafka, args, &eligible, &errors).await?;
        Ok(items(&cluster_id, "partition", "elected", outcomes))
    };
    change::execute(session, &args.consent, plan, act).await
}

fn not_preferred(metadata: &MetadataResponse) -> Vec<ElectionTarget> {
    let mut found = Vec::new();
    for topic in &metadata.topics {
        let name = topic
            .name
            .as_ref()
            .map(|name| name.to_string())
            .unwrap_or_default();
        for partition in &topic.partitions {
            let leader = partition.leader_id;
            let preferred = partition.replica_nodes.first();
            // A leaderless partition has no leader to transfer leadership from.
            if let Some(preferred) =
                preferred.filter(|preferred| leader.0 >= 0 && **preferred != leader)
            {
                found.push(ElectionTarget {
                    topic: name.clone(),
                    partition: partition.partition_index,
                    leader: leader.0,
                    preferred: preferred.0,
                });
            }
        }
    }

    found.sort_by(|first, second| {
        (&first.topic, first.partition).cmp(&(&second.topic, second.partition))
    });
    found
}

fn is_in_sync(metadata: &MetadataResponse, target: &ElectionTarget) -> bool {
    let mut topics = metadata.topics.iter();
    let topic = topics.find(|topic| {
        topic
            .name
            .as_ref()
            .is_some_and(|name| **name == *target.topic)
    });
    let mut partitions = topic.into_iter().flat_map(|topic| &topic.partitions);
    let partition = partitions.find(|partition| partition.partition_index == target.partition);

    partition.is_some_and(|partition| {
        partition
            .isr_nodes
            .iter()
            .any(|node| node.0 == target.preferred)
    })
}

/// Errors by partition.
type Errors = BTreeMap<String, String>;

async fn elect(kafka: &mut Kafka, wanted: &[ElectionTarget]) -> Result<Errors, Failure> {
    let mut by_topic: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for target in wanted {
        by_topic
            .entry(&target.topic)
            .or_default()
            .push(target.partition);
    }

    let topics = by_topic.into_iter().map(|(topic, partitions)| {
        TopicPartitions::default()
            .with_topic(topic_name(topic))
            .with_partitions(partitions)
    });
    let request = ElectLeadersRequest::default()
        .with_election_type(PREFERRED)
        .with_topic_partitions(Some(topics.collect()))
        .with_timeout_ms(kafka.timeout_ms());
    let response = kafka.call_controller(ELECT_LEADERS, &request).await?;
    check(response.error_code, "preferred leader election", None)?;

    let mut errors = Errors::new();
    for topic in response.replica_election_results {
        let name = topic.topic.to_string();
        for result in topic.partition_result {
            let message = result
                .error_message
                .as_ref()
                .map(|message| message.to_string());
            let what = format!("{name}/{}", result.partition_id);
            match check(result.error_code, &what, message.as_deref()) {
                Err(failure) if result.error_code != NOT_NEEDED => {
                    errors.insert(what, failure.error.message);
                }
                _ => {}
            }
        }
    }

    Ok(errors)
}

/// Waits until every node reports the preferred leader for every partition that was not rejected.
async fn verified(
    kafka: &mut Kafka,
    args: &Args,
    wanted: &[ElectionTarget],
    errors: &Errors,
) -> Result<Vec<Item>, Failure> {
    let accepted = |target: &&ElectionTarget| !errors.contains_key(&target.name());
    let find_pending = async |kafka: &mut Kafka, broker: i32| {
        let still = not_preferred(&kafka.metadata_of(broker, None).await?);
        let requested = still.iter().filter(|pending| {
            let mut accepted = wanted.iter().filter(accepted);
            accepted.any(|target| target.name() == pending.name())
        });
        let pending = requested.map(|pending| {
            (
                pending.name(),
                format!("the leader is still node {}", pending.leader),
            )
        });
        Ok(pending.collect())
    };
    let pending = verify::poll_brokers(kafka, args.within, find_pending).await?;
    let outcome = |target: &ElectionTarget| {
        let name = target.name();
        Item::new(&name, errors.get(&name).cloned()).verified_against(&pending)
    };
    Ok(wanted.iter().map(outcome).collect())
}
