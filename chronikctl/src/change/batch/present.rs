//! Reads the values that the targets of a batch have now.

use std::collections::{BTreeMap, BTreeSet};

use chronik_admin::v1::{AclFilter, Quota, Setting};

use super::connected;
use crate::args;
use crate::change::offsets;
use crate::change::{Change, Target, Value};
use crate::cluster::access::{self, acl_fields};
use crate::cluster::configs::Resource;
use crate::cluster::definitions::{TopicDefinitions, read_topics};
use crate::cluster::groups::requests::{Commits, find_and_describe, read_commits};
use crate::cluster::kafka::replication::require_current_metadata;
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::session::Session;

/// The state of the cluster, as far as some writes concern it.
#[derive(Default)]
pub(super) struct Present {
    topics: TopicDefinitions,
    /// Of nodes and of the cluster.
    settings: BTreeMap<Resource, Vec<Setting>>,
    /// By group.
    offsets: BTreeMap<String, Commits>,
    acls: Option<BTreeSet<[String; 7]>>,
    quotas: Option<Vec<Quota>>,
}

impl Present {
    pub(super) async fn read(
        session: &Session,
        kafka: &mut Result<Kafka, Failure>,
        writes: &[Change],
    ) -> Result<Present, Failure> {
        let mut present = Present::default();
        let mut topics = BTreeSet::new();
        for write in writes {
            match &write.target {
                Target::Topic { topic }
                | Target::Config {
                    resource: Resource::Topic(topic),
                    ..
                } => {
                    topics.insert(topic.clone());
                }
                Target::Config { resource, .. } if !present.settings.contains_key(resource) => {
                    let settings = resource.read(connected(kafka)?).await?;
                    present.settings.insert(resource.clone(), settings);
                }
                Target::Offset { group, .. } if !present.offsets.contains_key(group) => {
                    let (coordinator, _) = find_and_describe(connected(kafka)?, group).await?;
                    let commits = read_commits(connected(kafka)?, coordinator, group).await?;
                    present.offsets.insert(group.clone(), commits);
                }
                Target::Acl { .. } if present.acls.is_none() => {
                    let (_, list) = access::acls(session, &[AclFilter::default()]).await?;
                    present.acls = Some(list.acls.iter().map(acl_fields).collect());
                }
                Target::Quota { .. } if present.quotas.is_none() => {
                    let (_, list) = access::quotas(session).await?;
                    present.quotas = Some(list.quotas);
                }
                _ => {}
            }
        }

        if !topics.is_empty() {
            require_current_metadata(connected(kafka)?).await?;
            present.topics = read_topics(connected(kafka)?, &Vec::from_iter(topics)).await?;
        }
        Ok(present)
    }

    pub(super) fn value_of(&self, target: &Target) -> Value {
        self.find_value(target).unwrap_or(Value::Absent)
    }

    fn find_value(&self, target: &Target) -> Option<Value> {
        Some(match target {
            Target::Topic { topic } => Value::Number(self.topics.get(topic)?.partitions.into()),
            Target::Config {
                resource: Resource::Topic(topic),
                name,
            } => Value::Text(self.topics.get(topic)?.overrides.get(name)?.clone()),
            Target::Config { resource, name } => {
                let mut settings = self.settings.get(resource)?.iter();
                let own = settings
                    .find(|setting| setting.name == *name && setting.source == resource.source())?;
                Value::Text(own.value.clone())
            }
            Target::Offset { group, partition } => {
                let (topic, number) = args::partition(partition).ok()?;
                offsets::find_value(self.offsets.get(group)?, &topic, number)
            }
            Target::Acl { acl } => Value::Flag(self.acls.as_ref()?.contains(&acl_fields(acl))),
            Target::Quota { entity, key } => {
                let quota = self
                    .quotas
                    .iter()
                    .flatten()
                    .find(|quota| quota.entity == *entity)?;
                Value::Limit(*quota.values.get(key)?)
            }
            _ => return None,
        })
    }
}
