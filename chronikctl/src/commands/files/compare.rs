//! Works out the writes that make a cluster agree with a file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use chronik_admin::CheckCode;
use chronik_admin::v1::{Acl, AclFilter, Quota};

use super::format::{ClusterFile, entry_key};
use super::state::{State, list_matching_topics, why_unmanaged};
use crate::change::{Change, Check, Target, Value, document};
use crate::cluster::access::kafka::spell_host;
use crate::cluster::access::{self, acl_fields, entity_key, sort_acls};
use crate::cluster::configs::Resource;
use crate::cluster::definitions::{TopicDefinition, read_topics};
use crate::cluster::kafka::replication::require_current_metadata;
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::output::{Warning, plural};
use crate::session::Session;

#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// The writes for the entries of the file.
    pub(super) writes: Vec<Change>,
    /// The deletions of what matches the file's pattern and has no entry.
    pub(super) prunes: Vec<Change>,
    /// The differences that `apply` cannot remove.
    pub(super) conflicts: Vec<Check>,
    pub(super) warnings: Vec<Warning>,
}

pub(super) fn read_file(path: &Path, prune: bool) -> Result<State, Failure> {
    let wanted = document::read::<ClusterFile>(path)
        .and_then(|file| {
            file.into_state()
                .map_err(|cause| document::invalid(path, &cause))
        })
        .map_err(|failure| {
            failure
                .hint("chronikctl apply --help shows the format, and chronikctl export writes it")
        })?;

    if prune && wanted.pattern.is_none() {
        return Err(document::invalid(
            path,
            "--prune needs a match in the file, which says what it may delete",
        )
        .hint("begin the file with a line such as: match = \"shop.*\""));
    }
    Ok(wanted)
}

impl Comparison {
    /// Reads the sections that the file has from the cluster, and compares them.
    pub(super) async fn with_cluster(
        session: &Session,
        kafka: &mut Kafka,
        wanted: &State,
        prune: bool,
    ) -> Result<Comparison, Failure> {
        require_current_metadata(kafka).await?;

        let mut wanted = wanted.clone();
        spell_addresses(kafka, &mut wanted);

        let mut present = State::default();
        if let Some(topics) = &wanted.topics {
            let mut names: BTreeSet<String> = topics.keys().cloned().collect();
            if let Some(pattern) = &wanted.pattern {
                names.extend(list_matching_topics(kafka, pattern).await?);
            }
            present.topics = Some(read_topics(kafka, &Vec::from_iter(names)).await?);
        }
        if let Some(acls) = &wanted.acls {
            match access::acls(session, &[AclFilter::default()]).await {
                Ok((_, list)) => present.acls = Some(list.acls),
                Err(failure) if failure.is_not_offered() && acls.is_empty() => {}
                Err(failure) => return Err(failure),
            }
        }
        if wanted.quotas.is_some() {
            let (_, list) = access::quotas(session).await?;
            present.quotas = Some(list.quotas);
        }

        let mut comparison = Comparison::new(&wanted, &present, kafka.is_chronik());
        if !prune && !comparison.prunes.is_empty() {
            let count = plural(comparison.prunes.len() as u64, "item");
            let message = format!(
                "the file lacks {count} that its match covers; diff --prune lists them, and apply --prune deletes them"
            );
            comparison.warnings.push(warning("NOT_IN_FILE", message));
            comparison.prunes.clear();
        }
        Ok(comparison)
    }

    pub(super) fn new(wanted: &State, present: &State, is_chronik: bool) -> Comparison {
        let mut comparison = Comparison::default();
        comparison.compare_topics(wanted, present, is_chronik);
        comparison.compare_acls(wanted, present);
        comparison.compare_quotas(wanted, present);
        comparison
    }

    fn compare_topics(&mut self, wanted: &State, present: &State, is_chronik: bool) {
        let Some(listed) = &wanted.topics else { return };
        let Some(existing) = &present.topics else {
            return;
        };

        for (name, topic) in listed {
            if let Some(now) = existing.get(name) {
                self.compare_layout(name, topic, now, is_chronik);
                self.compare_overrides(name, topic, now);
            } else {
                self.writes.push(Change::new(
                    topic_target(name),
                    Value::Absent,
                    i64::from(topic.partitions),
                ));
            }
        }

        let Some(pattern) = &wanted.pattern else {
            return;
        };
        for (name, topic) in existing {
            if pattern.matches(name) && !listed.contains_key(name) {
                self.prunes.push(Change::new(
                    topic_target(name),
                    i64::from(topic.partitions),
                    Value::Absent,
                ));
            }
        }
    }

    fn compare_layout(
        &mut self,
        name: &str,
        wanted: &TopicDefinition,
        now: &TopicDefinition,
        is_chronik: bool,
    ) {
        if wanted.partitions > now.partitions {
            self.writes.push(Change::new(
                topic_target(name),
                i64::from(now.partitions),
                i64::from(wanted.partitions),
            ));
        }
        if wanted.partitions < now.partitions {
            let message = format!(
                "topic {name} has {} partitions and the file says {}; partitions cannot be removed, so correct the file",
                now.partitions, wanted.partitions
            );
            self.conflicts
                .push(Check::new(CheckCode::FewerPartitions, false, message));
        }

        match (wanted.replicas, now.replicas) {
            // Otherwise a file from Kafka could be applied only once.
            (Some(2), Some(3)) if is_chronik => {
                let message = format!(
                    "topic {name} has 3 replicas, which Chronik gives a topic that asks for 2; write 3 in the file"
                );
                self.warnings.push(warning("REPLICAS_RAISED", message));
            }
            (Some(factor), Some(present)) if factor != present => {
                let message = format!(
                    "topic {name} has the replication factor {present} and the file says {factor}; changing it takes a rebalance: chronikctl topic set-replication-factor {name} --replicas {factor}"
                );
                self.conflicts
                    .push(Check::new(CheckCode::ReplicationFactor, false, message));
            }
            _ => {}
        }
    }

    fn compare_overrides(&mut self, topic: &str, wanted: &TopicDefinition, now: &TopicDefinition) {
        let names: BTreeSet<&String> = wanted
            .overrides
            .keys()
            .chain(now.overrides.keys())
            .collect();
        for name in names {
            let before = now.overrides.get(name).map(String::as_str);
            let after = wanted.overrides.get(name).map(String::as_str);
            if let Some(cause) = why_unmanaged(name, before.unwrap_or_default()) {
                if after.is_some() {
                    let message =
                        format!("topic {topic}: {name} {cause}, so a file cannot manage it");
                    self.conflicts
                        .push(Check::new(CheckCode::UnmanagedSetting, false, message));
                }
                continue;
            }

            let target = Target::Config {
                resource: Resource::Topic(topic.to_owned()),
                name: name.clone(),
            };
            let write = Change::new(target, before, after);
            if !write.before.is_same(&write.after) {
                self.writes.push(write);
            }
        }
    }

    fn compare_acls(&mut self, wanted: &State, present: &State) {
        let Some(listed) = &wanted.acls else { return };
        let Some(existing) = &present.acls else {
            return;
        };

        for acl in subtract_acls(listed, existing) {
            self.writes
                .push(Change::new(Target::Acl { acl: acl.clone() }, false, true));
        }

        let entries: BTreeSet<[&str; 6]> = listed.iter().map(entry_key).collect();
        for acl in subtract_acls(existing, listed) {
            let deletion = Change::new(Target::Acl { acl: acl.clone() }, true, false);
            if entries.contains(&entry_key(acl)) {
                self.writes.push(deletion);
            } else if wanted
                .pattern
                .as_ref()
                .is_some_and(|pattern| pattern.matches_acl(acl))
            {
                self.prunes.push(deletion);
            }
        }
    }

    fn compare_quotas(&mut self, wanted: &State, present: &State) {
        let Some(listed) = &wanted.quotas else { return };
        let Some(existing) = &present.quotas else {
            return;
        };
        let none = Quota::default();

        let mut unlisted: BTreeMap<_, &Quota> = existing
            .iter()
            .map(|quota| (entity_key(quota), quota))
            .collect();
        for quota in listed {
            let now = unlisted.remove(&entity_key(quota)).unwrap_or(&none);
            self.writes.extend(compare_limits(quota, now));
        }

        let Some(pattern) = &wanted.pattern else {
            return;
        };
        for quota in unlisted.into_values() {
            if pattern.matches_quota(quota) {
                let removed = Quota {
                    entity: quota.entity.clone(),
                    values: BTreeMap::new(),
                };
                self.prunes.extend(compare_limits(&removed, quota));
            }
        }
    }
}

/// An IPv6 address has many spellings, and is compared in the one that the broker stores.
fn spell_addresses(kafka: &Kafka, wanted: &mut State) {
    if let Some(acls) = &mut wanted.acls {
        for acl in acls.iter_mut() {
            acl.host = spell_host(kafka, &acl.host);
        }
        sort_acls(acls);
    }

    // Kafka stores the address of a quota as it was sent.
    if !kafka.is_chronik() {
        return;
    }
    for part in wanted
        .quotas
        .iter_mut()
        .flatten()
        .flat_map(|quota| &mut quota.entity)
    {
        if part.entity_type == "ip" {
            part.name = part
                .name
                .as_deref()
                .map(|address| spell_host(kafka, address));
        }
    }
}

fn subtract_acls<'a>(acls: &'a [Acl], others: &[Acl]) -> Vec<&'a Acl> {
    let others: BTreeSet<[String; 7]> = others.iter().map(acl_fields).collect();
    acls.iter()
        .filter(|acl| !others.contains(&acl_fields(acl)))
        .collect()
}

fn compare_limits(wanted: &Quota, now: &Quota) -> Vec<Change> {
    let keys: BTreeSet<&String> = wanted.values.keys().chain(now.values.keys()).collect();
    let mut writes = Vec::new();
    for key in keys {
        let before = now.values.get(key).copied();
        let after = wanted.values.get(key).copied();
        if before != after {
            let target = Target::Quota {
                entity: wanted.entity.clone(),
                key: key.clone(),
            };
            writes.push(Change::new(target, before, after));
        }
    }
    writes
}

fn topic_target(name: &str) -> Target {
    Target::Topic {
        topic: name.to_owned(),
    }
}

pub(super) fn warning(code: &str, message: String) -> Warning {
    Warning {
        code: code.to_owned(),
        message,
    }
}
