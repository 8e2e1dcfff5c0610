//! `chronikctl leaders balance`: runs a preferred leader election and verifies the result.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::{ElectLeadersRequest, MetadataResponse};

use crate::args::{Consent, duration};
use crate::commands::topic::{Item, items};
use crate::exit::Failure;
use crate::kafka::{Kafka, check, topic_name};
use crate::mutate::{self, Plan};
use crate::output::{Answer, note, plural};
use crate::session::Session;
use crate::verify;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Maximum time to wait for the leadership transfers
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration)]
    within: Duration,
    #[command(flatten)]
    consent: Consent,
}

/// A partition that is not led by its preferred leader.
struct Displaced {
    topic: String,
    partition: i32,
    leader: i32,
    preferred: i32,
}

impl Displaced {
    fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }
}

const ELECT_LEADERS: i16 = 2;
/// Kafka's election type for a preferred leader election.
const PREFERRED: i8 = 0;
/// Kafka's error code for a partition that already has its preferred leader.
const NOT_NEEDED: i16 = 84;

pub(super) async fn run(session: &Session, args: &Args) -> Result<Answer, Failure> {
    let mut kafka = session.own_kafka().await?;
    let cluster_id = kafka.cluster_id.clone();
    let metadata = kafka.metadata(None).await?;
    // A preferred leader that is not in the ISR would only lose leadership again.
    let (able, unable): (Vec<Displaced>, Vec<Displaced>) = displaced(&metadata)
        .into_iter()
        .partition(|moved| is_in_sync(&metadata, moved));
    for moved in &unable {
        note(&format!(
            "skipping {}/{}: its preferred leader, node {}, is not in the ISR",
            moved.topic, moved.partition, moved.preferred
        ));
    }
    if able.is_empty() {
        note("no preferred leader election is needed");
        return Ok(items(&cluster_id, "partition", "elected", Vec::new()));
    }
    let action = format!(
        "elect the preferred leader of {}",
        plural(able.len() as u64, "partition")
    );
    let mut plan = Plan::new(session, &cluster_id, action);
    plan.look_with = "chronikctl leaders show".to_owned();
    for moved in &able {
        let Displaced {
            topic,
            partition,
            leader,
            preferred,
        } = moved;
        plan.change(format!(
            "{topic}/{partition}: leader node {leader} -> node {preferred}"
        ));
    }
    let act = async {
        let refused = elect(&mut kafka, &able).await?;
        let outcomes = verified(&mut kafka, args, &able, &refused).await?;
        Ok(items(&cluster_id, "partition", "elected", outcomes))
    };
    mutate::carry_out(session, &args.consent, plan, act).await
}

fn displaced(metadata: &MetadataResponse) -> Vec<Displaced> {
    let mut found = Vec::new();
    for topic in &metadata.topics {
        let name = topic
            .name
            .as_ref()
            .map(|name| name.to_string())
            .unwrap_or_default();
        for partition in &topic.partitions {
            let (leader, preferred) = (partition.leader_id, partition.replica_nodes.first());
            // A leaderless partition has no leader to transfer leadership from.
            let is_displaced = |preferred: &&_| leader.0 >= 0 && **preferred != leader;
            if let Some(preferred) = preferred.filter(is_displaced) {
                found.push(Displaced {
                    topic: name.clone(),
                    partition: partition.partition_index,
                    leader: leader.0,
                    preferred: preferred.0,
                });
            }
        }
    }
    found.sort_by(|one, other| (&one.topic, one.partition).cmp(&(&other.topic, other.partition)));
    found
}

fn is_in_sync(metadata: &MetadataResponse, moved: &Displaced) -> bool {
    let mut topics = metadata.topics.iter();
    let topic = topics.find(|topic| {
        topic
            .name
            .as_ref()
            .is_some_and(|name| **name == *moved.topic)
    });
    let mut partitions = topic.into_iter().flat_map(|topic| &topic.partitions);
    let partition = partitions.find(|partition| partition.partition_index == moved.partition);
    partition.is_some_and(|partition| {
        partition
            .isr_nodes
            .iter()
            .any(|node| node.0 == moved.preferred)
    })
}

/// Errors by partition.
type Refused = BTreeMap<String, String>;

async fn elect(kafka: &mut Kafka, wanted: &[Displaced]) -> Result<Refused, Failure> {
    let mut by_topic: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for moved in wanted {
        by_topic
            .entry(&moved.topic)
            .or_default()
            .push(moved.partition);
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
    let answer = kafka.steer(ELECT_LEADERS, &request).await?;
    check(answer.error_code, "preferred leader election", None)?;
    let mut refused = Refused::new();
    for topic in answer.replica_election_results {
        let name = topic.topic.to_string();
        for result in topic.partition_result {
            let message = result
                .error_message
                .as_ref()
                .map(|message| message.to_string());
            let what = format!("{name}/{}", result.partition_id);
            match check(result.error_code, &what, message.as_deref()) {
                Err(failure) if result.error_code != NOT_NEEDED => {
                    refused.insert(what, failure.error.message);
                }
                _ => {}
            }
        }
    }
    Ok(refused)
}

/// Waits until every node reports the preferred leader for every partition that was not rejected.
async fn verified(
    kafka: &mut Kafka,
    args: &Args,
    wanted: &[Displaced],
    refused: &Refused,
) -> Result<Vec<Item>, Failure> {
    let taken = |moved: &&Displaced| !refused.contains_key(&moved.name());
    let ask = async |kafka: &mut Kafka, broker: i32| {
        let still = displaced(&kafka.metadata_of(broker, None).await?);
        let of_ours = still.iter().filter(|late| {
            let mut taken = wanted.iter().filter(taken);
            taken.any(|moved| moved.name() == late.name())
        });
        let late = of_ours.map(|late| {
            (
                late.name(),
                format!("the leader is still node {}", late.leader),
            )
        });
        Ok(late.collect())
    };
    let late = verify::by_brokers(kafka, args.within, ask).await?;
    let outcome = |moved: &Displaced| {
        let name = moved.name();
        Item::refused(&name, refused.get(&name).cloned()).held_against(&late)
    };
    Ok(wanted.iter().map(outcome).collect())
}
