//! The format of the file, and its conversion from and to a [`State`].

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Not;

use chronik_admin::v1::{Acl, Quota, QuotaEntityPart};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::state::{State, why_unmanaged};
use crate::args::{Rate, rate};
use crate::change::units::plain_value;
use crate::cluster::access::kafka::{OPERATIONS, PERMISSIONS, RESOURCE_TYPES};
use crate::cluster::access::{QUOTA_KEYS, entity_key, sort_acls};
use crate::cluster::definitions::{TopicDefinition, TopicDefinitions, has_internal_name};
use crate::output::readable_value;
use crate::pattern::Pattern;
use crate::views::access::describe_entity;

const CLUSTER_NAME: &str = "kafka-cluster";
const ANY_HOST: &str = "*";
/// The limit of a string in the Kafka protocol.
const MAX_NAME_BYTES: usize = i16::MAX as usize;

/// Topics, ACLs and quotas. A section that is absent is left alone.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ClusterFile {
    /// The names that `--prune` may delete; `*` stands for any text.
    #[serde(rename = "match")]
    pattern: Option<String>,
    topics: Option<Vec<TopicEntry>>,
    acls: Option<Vec<AclEntry>>,
    quotas: Option<Vec<QuotaEntry>>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct TopicEntry {
    name: String,
    partitions: i32,
    replicas: Option<i16>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    config: BTreeMap<String, Value>,
}

/// The ACLs that differ only in their operation.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct AclEntry {
    principal: String,
    /// Any host if absent.
    host: Option<String>,
    permission: String,
    operations: BTreeSet<String>,
    resource: String,
    /// Absent for the cluster.
    name: Option<String>,
    #[serde(default, skip_serializing_if = "Not::not")]
    prefixed: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct QuotaEntry {
    user: Option<String>,
    #[serde(default, skip_serializing_if = "Not::not")]
    default_user: bool,
    client_id: Option<String>,
    #[serde(default, skip_serializing_if = "Not::not")]
    default_client_id: bool,
    ip: Option<String>,
    #[serde(default, skip_serializing_if = "Not::not")]
    default_ip: bool,
    limits: BTreeMap<String, Value>,
}

/// What the ACLs of one entry have in common.
pub(super) fn entry_key(acl: &Acl) -> [&str; 6] {
    [
        &acl.principal,
        &acl.resource_type,
        &acl.resource_name,
        &acl.pattern_type,
        &acl.host,
        &acl.permission,
    ]
    .map(String::as_str)
}

impl ClusterFile {
    /// The entries are sorted, so that equal states give equal files.
    pub(super) fn from_state(state: &State) -> ClusterFile {
        ClusterFile {
            pattern: state
                .pattern
                .as_ref()
                .map(|pattern| pattern.text().to_owned()),
            topics: state.topics.as_ref().map(format_topics),
            acls: state.acls.as_deref().map(format_acls),
            quotas: state.quotas.as_deref().map(format_quotas),
        }
    }

    /// An error names the entry.
    pub(super) fn into_state(self) -> Result<State, String> {
        if self.topics.is_none() && self.acls.is_none() && self.quotas.is_none() {
            return Err("the file has no topics, acls or quotas".to_owned());
        }

        let pattern = self.pattern.as_deref().map(Pattern::parse).transpose();
        Ok(State {
            pattern: pattern.map_err(|cause| format!("match: {cause}"))?,
            topics: self.topics.map(parse_topics).transpose()?,
            acls: self.acls.map(parse_acls).transpose()?,
            quotas: self.quotas.map(parse_quotas).transpose()?,
        })
    }
}

fn format_topics(topics: &TopicDefinitions) -> Vec<TopicEntry> {
    let mut entries = Vec::new();
    for (name, topic) in topics {
        let mut config = BTreeMap::new();
        for (key, value) in &topic.overrides {
            if why_unmanaged(key, value).is_none() {
                config.insert(key.clone(), Value::String(readable_value(key, value)));
            }
        }
        entries.push(TopicEntry {
            name: name.clone(),
            partitions: topic.partitions,
            replicas: topic.replicas,
            config,
        });
    }
    entries
}

fn parse_topics(entries: Vec<TopicEntry>) -> Result<TopicDefinitions, String> {
    let mut topics = TopicDefinitions::new();
    for entry in entries {
        let name = &entry.name;
        let topic = parse_topic(&entry).map_err(|cause| format!("topic {name:?}: {cause}"))?;
        if topics.insert(name.clone(), topic).is_some() {
            return Err(format!("topic {name:?} is listed twice"));
        }
    }
    Ok(topics)
}

fn parse_topic(entry: &TopicEntry) -> Result<TopicDefinition, String> {
    let is_legal = entry
        .name
        .chars()
        .all(|letter| letter.is_ascii_alphanumeric() || "._-".contains(letter));
    if !is_legal || !(1..=249).contains(&entry.name.len()) {
        return Err(
            "a name has 1 to 249 letters, digits, dots, hyphens and underscores".to_owned(),
        );
    }
    if has_internal_name(&entry.name) {
        return Err("the name is that of an internal topic, which a file cannot manage".to_owned());
    }
    if entry.partitions < 1 || entry.replicas.is_some_and(|replicas| replicas < 1) {
        return Err("partitions and replicas must be at least 1".to_owned());
    }

    let mut overrides = BTreeMap::new();
    for (name, value) in &entry.config {
        add_setting(&mut overrides, name, value)?;
    }
    Ok(TopicDefinition {
        partitions: entry.partitions,
        replicas: entry.replicas,
        overrides,
    })
}

fn add_setting(
    overrides: &mut BTreeMap<String, String>,
    name: &str,
    value: &Value,
) -> Result<(), String> {
    // The name of a table is copied for each of its keys.
    const MAX_SETTING_BYTES: usize = 200;
    if name.len() > MAX_SETTING_BYTES {
        return Err(format!("no setting has such a long name: {name}"));
    }

    let text = match value {
        Value::String(text) => text.clone(),
        Value::Number(_) | Value::Bool(_) => value.to_string(),
        // Without quotes, TOML reads `retention.ms` as the key `ms` in the table `retention`.
        Value::Object(table) => {
            return table.iter().try_for_each(|(key, value)| {
                add_setting(overrides, &format!("{name}.{key}"), value)
            });
        }
        _ => {
            return Err(format!(
                "{name}: write a string or a number, and a list as \"compact,delete\""
            ));
        }
    };

    if let Some(cause) = why_unmanaged(name, &text) {
        return Err(format!("{name} {cause}, so a file cannot manage it"));
    }
    if overrides
        .insert(name.to_owned(), plain_value(name, &text)?)
        .is_some()
    {
        return Err(format!("{name} is set twice"));
    }
    Ok(())
}

fn format_acls(acls: &[Acl]) -> Vec<AclEntry> {
    let mut entries = BTreeMap::new();
    for acl in acls {
        let entry = entries.entry(entry_key(acl)).or_insert_with(|| AclEntry {
            principal: acl.principal.clone(),
            host: if acl.host == ANY_HOST {
                None
            } else {
                Some(acl.host.clone())
            },
            permission: acl.permission.clone(),
            operations: BTreeSet::new(),
            resource: acl.resource_type.clone(),
            name: if acl.resource_type == "cluster" && acl.resource_name == CLUSTER_NAME {
                None
            } else {
                Some(acl.resource_name.clone())
            },
            prefixed: acl.pattern_type == "prefixed",
        });
        entry.operations.insert(acl.operation.clone());
    }
    entries.into_values().collect()
}

fn parse_acls(entries: Vec<AclEntry>) -> Result<Vec<Acl>, String> {
    let mut acls = Vec::new();
    for (index, entry) in entries.iter().enumerate() {
        let parsed = parse_acl(entry)
            .map_err(|cause| format!("ACL entry {} ({}): {cause}", index + 1, entry.principal))?;
        acls.extend(parsed);
    }
    sort_acls(&mut acls);
    Ok(acls)
}

fn parse_acl(entry: &AclEntry) -> Result<Vec<Acl>, String> {
    if !entry.principal.contains(':') {
        return Err(format!(
            "a principal begins with its type; write User:{}",
            entry.principal
        ));
    }
    PERMISSIONS.require("permission", &entry.permission)?;
    RESOURCE_TYPES.require("resource", &entry.resource)?;
    let name = match entry.name.as_deref() {
        None if entry.resource == "cluster" => CLUSTER_NAME,
        None | Some("") => {
            return Err(format!(
                "the name of the {} is missing; * stands for all",
                entry.resource
            ));
        }
        Some(name) => name,
    };
    let host = entry.host.as_deref().unwrap_or(ANY_HOST);
    if name.len() + entry.principal.len() + host.len() > MAX_NAME_BYTES {
        return Err("its names are too long".to_owned());
    }
    if entry.operations.is_empty() {
        return Err(
            "it has no operation; to revoke all, remove the entry and use --prune".to_owned(),
        );
    }

    let mut acls = Vec::new();
    for operation in &entry.operations {
        OPERATIONS.require("operation", operation)?;
        acls.push(Acl {
            principal: entry.principal.clone(),
            host: host.to_owned(),
            resource_type: entry.resource.clone(),
            pattern_type: if entry.prefixed {
                "prefixed"
            } else {
                "literal"
            }
            .to_owned(),
            resource_name: name.to_owned(),
            operation: operation.clone(),
            permission: entry.permission.clone(),
        });
    }
    Ok(acls)
}

fn format_quotas(quotas: &[Quota]) -> Vec<QuotaEntry> {
    let mut entries = BTreeMap::new();
    for quota in quotas {
        let find_part = |entity_type: &str| {
            quota
                .entity
                .iter()
                .find(|part| part.entity_type == entity_type)
        };
        let name_of = |entity_type: &str| find_part(entity_type).and_then(|part| part.name.clone());
        let is_default =
            |entity_type: &str| find_part(entity_type).is_some_and(|part| part.name.is_none());

        let entry = QuotaEntry {
            user: name_of("user"),
            default_user: is_default("user"),
            client_id: name_of("client-id"),
            default_client_id: is_default("client-id"),
            ip: name_of("ip"),
            default_ip: is_default("ip"),
            limits: quota
                .values
                .iter()
                .map(|(key, limit)| (key.clone(), format_limit(key, *limit)))
                .collect(),
        };
        entries.insert(entity_key(quota), entry);
    }
    entries.into_values().collect()
}

fn format_limit(key: &str, limit: f64) -> Value {
    let is_whole = limit.fract() == 0.0 && (0.0..1e15).contains(&limit);
    if !is_whole {
        Value::from(limit)
    } else if key.ends_with("_byte_rate") {
        Value::String(Rate(Some(limit as u64)).to_string())
    } else {
        Value::from(limit as i64)
    }
}

fn parse_quotas(entries: Vec<QuotaEntry>) -> Result<Vec<Quota>, String> {
    let mut quotas = BTreeMap::new();
    for (index, entry) in entries.into_iter().enumerate() {
        let quota =
            parse_quota(entry).map_err(|cause| format!("quota entry {}: {cause}", index + 1))?;
        if let Some(first) = quotas.insert(entity_key(&quota), quota) {
            return Err(format!(
                "the quotas of {} are listed twice",
                describe_entity(&first.entity)
            ));
        }
    }
    Ok(quotas.into_values().collect())
}

fn parse_quota(entry: QuotaEntry) -> Result<Quota, String> {
    let mut quota = Quota::default();
    for (entity_type, name, is_default) in [
        ("user", entry.user, entry.default_user),
        ("client-id", entry.client_id, entry.default_client_id),
        ("ip", entry.ip, entry.default_ip),
    ] {
        if name.is_some() && is_default {
            return Err(format!(
                "it has both a named {entity_type} and the default one"
            ));
        }
        if name.is_some() || is_default {
            quota.entity.push(QuotaEntityPart {
                entity_type: entity_type.to_owned(),
                name,
            });
        }
    }
    if quota.entity.is_empty() {
        return Err("it needs a user, a client_id or an ip, or the default of one, as in default_user = true".to_owned());
    }

    for (key, value) in entry.limits {
        if !QUOTA_KEYS.contains(&key.as_str()) {
            return Err(format!(
                "{key:?} is not a quota; try {}",
                QUOTA_KEYS.join(", ")
            ));
        }
        let limit = match &value {
            Value::String(text) if key.ends_with("_byte_rate") => {
                let Rate(bytes) = rate(text).map_err(|cause| format!("{key}: {cause}"))?;
                let Some(bytes) = bytes else { continue };
                bytes as f64
            }
            _ => value.as_f64().unwrap_or_default(),
        };
        if limit <= 0.0 {
            return Err(format!("{key}: {value} is not a positive number"));
        }
        quota.values.insert(key, limit);
    }
    Ok(quota)
}
