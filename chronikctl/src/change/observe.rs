//! Compares writes with what one broker reports through the Kafka protocol.

use std::collections::{BTreeMap, BTreeSet};

use chronik_admin::v1::{self, Setting};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::metadata_response::{
    MetadataResponsePartition, MetadataResponseTopic,
};

use crate::change::verify::Pending;
use crate::change::{Change, Target, Value};
use crate::cluster::access;
use crate::cluster::configs::{BROKER_OVERRIDE, Resource, SECRET, is_same_value};
use crate::cluster::kafka::lookup::name_of;
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::output::plural;

/// One broker's copy of the metadata, as far as the writes concern it.
#[derive(Default)]
struct Observed {
    topics: BTreeMap<String, MetadataResponseTopic>,
    settings: BTreeMap<Resource, Vec<Setting>>,
    acls: Option<Vec<v1::Acl>>,
    users: Option<Vec<v1::User>>,
    quotas: Option<Vec<v1::Quota>>,
}

/// Returns the writes that this broker does not reflect yet.
pub(super) async fn find_pending(
    kafka: &mut Kafka,
    broker: i32,
    writes: &[Change],
) -> Result<Pending, Failure> {
    let observed = Observed::read(kafka, broker, writes).await?;
    let pending = writes
        .iter()
        .filter_map(|write| Some((write.target.to_string(), observed.find_mismatch(write)?)));
    Ok(pending.collect())
}

impl Observed {
    async fn read(kafka: &mut Kafka, broker: i32, writes: &[Change]) -> Result<Observed, Failure> {
        let mut observed = Observed::default();
        let mut topics = BTreeSet::new();
        for write in writes {
            match &write.target {
                Target::Topic { topic } => {
                    topics.insert(topic.clone());
                }
                Target::Leader { partition } | Target::Replicas { partition } => {
                    if let Some((topic, _)) = partition.rsplit_once('/') {
                        topics.insert(topic.to_owned());
                    }
                }
                Target::Config { resource, .. } if !observed.settings.contains_key(resource) => {
                    let settings = resource.read_at(kafka, broker).await?;
                    observed.settings.insert(resource.clone(), settings);
                }
                Target::Acl { .. } if observed.acls.is_none() => {
                    observed.acls = Some(access::kafka::all_acls(kafka, Some(broker)).await?);
                }
                Target::User { .. } if observed.users.is_none() => {
                    observed.users = Some(access::kafka::users(kafka, Some(broker)).await?);
                }
                Target::Quota { .. } if observed.quotas.is_none() => {
                    observed.quotas = Some(access::kafka::quotas(kafka, Some(broker)).await?);
                }
                _ => {}
            }
        }

        if !topics.is_empty() {
            let topics = Vec::from_iter(topics);
            for mut topic in kafka.metadata_of(broker, Some(&topics)).await?.topics {
                if topic.error_code != ResponseError::UnknownTopicOrPartition.code() {
                    topic
                        .partitions
                        .sort_by_key(|partition| partition.partition_index);
                    observed.topics.insert(name_of(&topic), topic);
                }
            }
        }
        Ok(observed)
    }

    /// Says what the broker reports instead of the new value.
    fn find_mismatch(&self, write: &Change) -> Option<String> {
        let present: Value = match &write.target {
            Target::Topic { topic } => return topic_mismatch(self.topics.get(topic), &write.after),
            Target::Config { resource, name } => {
                let mut settings = self.settings.get(resource).into_iter().flatten();
                let setting = settings.find(|setting| setting.name == *name);
                return setting_mismatch(resource, setting, &write.after);
            }
            Target::Leader { partition } => self
                .partition(partition)
                .map(|found| i64::from(found.leader_id.0))
                .into(),
            Target::Replicas { partition } => {
                let found = self.partition(partition).into_iter();
                let nodes: Vec<i32> = found
                    .flat_map(|found| &found.replica_nodes)
                    .map(|node| node.0)
                    .collect();
                nodes.as_slice().into()
            }
            Target::Acl { acl } => self.acls.iter().flatten().any(|other| other == acl).into(),
            Target::User { name } => self
                .users
                .iter()
                .flatten()
                .find(|user| user.name == *name)
                .into(),
            Target::Quota { entity, key } => {
                let quota = self
                    .quotas
                    .iter()
                    .flatten()
                    .find(|quota| quota.entity == *entity);
                quota
                    .and_then(|quota| quota.values.get(key).copied())
                    .into()
            }
            // The other values are kept by a leader, a coordinator or the admin API, where their commands verify them.
            _ => return Some("a broker's metadata does not have this value".to_owned()),
        };
        if present == write.after {
            return None;
        }

        Some(match (&write.target, &present) {
            (_, Value::Absent | Value::Flag(false)) => "it does not exist".to_owned(),
            (_, Value::Flag(true)) => "still exists".to_owned(),
            (Target::Leader { .. }, Value::Number(-1)) => "it has no leader".to_owned(),
            (Target::Leader { .. }, _) => format!("the leader is still node {present}"),
            (_, Value::Nodes(nodes)) => format!("replicas are on {nodes:?}"),
            _ => format!("still {present}"),
        })
    }

    fn partition(&self, name: &str) -> Option<&MetadataResponsePartition> {
        let (topic, number) = name.rsplit_once('/')?;
        let number: usize = number.parse().ok()?;
        self.topics.get(topic)?.partitions.get(number)
    }
}

fn setting_mismatch(
    resource: &Resource,
    setting: Option<&Setting>,
    wanted: &Value,
) -> Option<String> {
    // A broker accepts some settings that it never lists, such as those of its plugins.
    let setting = setting?;
    let is_set = setting.source == resource.source();
    let is_satisfied = match wanted {
        // A broker's own setting hides the default of the cluster.
        _ if *resource == Resource::Cluster && setting.source == BROKER_OVERRIDE => true,
        Value::Text(value) if value == SECRET || setting.value == SECRET => is_set,
        Value::Text(value) => is_same_value(&setting.value, value),
        _ => !is_set,
    };

    if is_satisfied {
        None
    } else {
        Some(format!("still {}", setting.value))
    }
}

fn topic_mismatch(topic: Option<&MetadataResponseTopic>, wanted: &Value) -> Option<String> {
    match (topic, wanted) {
        (None, Value::Absent) => None,
        (Some(_), Value::Absent) => Some("still exists".to_owned()),
        (None, _) => Some("the topic does not exist yet".to_owned()),
        (Some(topic), Value::Number(partitions)) => topic_unready_reason(topic, Some(*partitions)),
        (Some(topic), _) => topic_unready_reason(topic, None),
    }
}

/// Returns why a topic is not ready yet. It is ready when it is known and has the expected number of partitions, each
/// with a leader.
fn topic_unready_reason(topic: &MetadataResponseTopic, partitions: Option<i64>) -> Option<String> {
    let present = topic.partitions.len();
    let is_all = partitions.is_none_or(|all| usize::try_from(all).is_ok_and(|all| all == present));
    let mut known = topic.partitions.iter();
    let leaderless = known.find(|partition| partition.leader_id.0 < 0);
    if topic.error_code != 0 {
        return Some("the topic does not exist yet".to_owned());
    }
    if !is_all {
        return Some(format!("it has {}", plural(present as u64, "partition")));
    }
    let number = leaderless?.partition_index;
    Some(format!("partition {number} has no leader yet"))
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::BrokerId;

    use super::*;

    #[test]
    fn an_election_that_leaves_no_leader_is_not_verified() {
        let partition = MetadataResponsePartition::default().with_leader_id(BrokerId(-1));
        let topic = MetadataResponseTopic::default().with_partitions(vec![partition]);
        let mut observed = Observed::default();
        observed.topics.insert("orders".to_owned(), topic);

        let partition = "orders/0".to_owned();
        let write = Change::new(Target::Leader { partition }, 1_i64, 2_i64);
        assert_eq!(observed.find_mismatch(&write).unwrap(), "it has no leader");
    }

    #[test]
    fn a_setting_is_verified_in_the_spelling_of_the_broker() {
        let is_verified = |value: &str, source: &str, wanted: Option<&str>| {
            let setting = Setting {
                value: value.to_owned(),
                source: source.to_owned(),
                ..Setting::default()
            };
            setting_mismatch(&Resource::Cluster, Some(&setting), &wanted.into()).is_none()
        };

        assert!(is_verified("0.5", "cluster", Some("0.50")));
        assert!(is_verified(
            "compact,delete",
            "cluster",
            Some("delete, compact")
        ));
        assert!(is_verified(SECRET, "cluster", Some(SECRET)));
        assert!(!is_verified(SECRET, "default", Some(SECRET)));
        assert!(!is_verified("1", "cluster", Some("2")));
        assert!(!is_verified("1", "cluster", None));
        assert!(is_verified("1", "node", None));
    }

    #[test]
    fn a_topic_is_ready_once_all_partitions_have_leaders() {
        let led_by = |leader| MetadataResponsePartition::default().with_leader_id(BrokerId(leader));
        let topic = |leaders: &[i32]| {
            let partitions = leaders.iter().map(|leader| led_by(*leader));
            MetadataResponseTopic::default().with_partitions(partitions.collect())
        };
        let missing = |leaders: &[i32], all| topic_unready_reason(&topic(leaders), all);
        assert_eq!(missing(&[1, 2], Some(2)), None);
        assert_eq!(missing(&[1, 2], None), None);
        assert_eq!(missing(&[1], Some(2)).unwrap(), "it has 1 partition");
        assert!(
            missing(&[1, -1], None)
                .unwrap()
                .ends_with("has no leader yet")
        );

        let unknown = topic(&[]).with_error_code(3);
        assert_eq!(
            topic_unready_reason(&unknown, None).unwrap(),
            "the topic does not exist yet"
        );
    }
}
