//! A write as data: what it changes, and the value before and after. Plans print it, verification compares it with the
//! cluster, and the journal keeps it.

use std::fmt;

use chronik_admin::v1::{self, QuotaEntityPart, UserCredential};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::offsets::describe_offset;
use crate::cluster::configs::{Resource, is_same_value};
use crate::output::{listed, plural, readable_value};
use crate::views;
use crate::views::access::{describe_acl, describe_entity, describe_quota_change};

/// One value that a command changes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Change {
    pub(crate) target: Target,
    pub(crate) before: Value,
    pub(crate) after: Value,
}

/// What is changed. A `partition` is written as TOPIC/NUMBER, and is `meta` for Chronik's metadata log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(crate) enum Target {
    /// A topic's number of partitions, or `true` for the cluster's default number.
    Topic {
        topic: String,
    },
    /// A setting that is set on this resource itself.
    Config {
        resource: Resource,
        name: String,
    },
    /// The log start offset.
    LogStart {
        partition: String,
    },
    Leader {
        partition: String,
    },
    /// The nodes of the replicas, with the preferred leader first.
    Replicas {
        partition: String,
    },
    /// The committed offset of a consumer group.
    Offset {
        group: String,
        partition: String,
    },
    /// The state of a producer's transaction.
    Transaction {
        producer_id: i64,
    },
    /// Whether this ACL exists.
    Acl {
        acl: v1::Acl,
    },
    /// The SCRAM mechanisms of a user. A password is never part of a change.
    User {
        name: String,
    },
    Quota {
        entity: Vec<QuotaEntityPart>,
        key: String,
    },
    Role {
        principal: String,
    },
    /// Whether this API token exists.
    Token {
        name: String,
    },
    AuthorizationMode,
    /// The bytes per second that reassignments may send from each node.
    Throttle,
    /// Whether an operation is paused.
    Paused {
        operation: u64,
    },
    /// Whether a node is kept free of replicas.
    Drained {
        node: u64,
    },
    /// Whether a node is kept free of leadership.
    Maintenance {
        node: u64,
    },
    /// Whether a node is a member of the cluster.
    Member {
        node: u64,
    },
    LogLevel {
        node: u64,
    },
    FeatureLevel,
    /// Whether this snapshot exists.
    Snapshot {
        name: String,
    },
    /// Whether this backup exists.
    Backup {
        name: String,
    },
}

/// The value of a target.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum Value {
    /// The target does not exist, or is not set.
    Absent,
    Flag(bool),
    Number(i64),
    Limit(f64),
    Text(String),
    Nodes(Vec<u64>),
    Credentials {
        credentials: Vec<UserCredential>,
    },
    /// A setting that is not set, and so has this default.
    Inherited {
        default: String,
    },
    /// A committed offset that has metadata. One without is a number.
    Commit {
        offset: i64,
        metadata: String,
    },
}

impl Change {
    pub(crate) fn new(target: Target, before: impl Into<Value>, after: impl Into<Value>) -> Change {
        Change {
            target,
            before: before.into(),
            after: after.into(),
        }
    }

    /// The line for a list of mixed writes, in which each has to name its topic, group or entity.
    pub(crate) fn describe_in_full(&self) -> String {
        let target = &self.target;
        match (target, &self.after) {
            (Target::Topic { topic }, Value::Absent) => format!("delete topic {topic}"),
            (Target::Topic { topic }, Value::Number(count)) if self.before == Value::Absent => {
                format!(
                    "create topic {topic} with {}",
                    plural(count.unsigned_abs(), "partition")
                )
            }
            (Target::Config { resource, name }, Value::Text(value))
                if self.before == Value::Absent =>
            {
                format!(
                    "{resource}: {name}: its default -> {}",
                    readable_value(name, value)
                )
            }
            (Target::Config { resource, .. }, _) => format!("{resource}: {self}"),
            (Target::Offset { group, partition }, after) => {
                format!(
                    "group {group}: {partition}: {} -> {}",
                    describe_offset(self.before.number()),
                    describe_offset(after.number())
                )
            }
            (Target::Acl { .. }, Value::Flag(true)) => format!("create ACL: {target}"),
            (Target::Acl { .. }, _) => format!("delete ACL: {target}"),
            (Target::Quota { entity, .. }, _) => {
                format!("quota of {}: {self}", describe_entity(entity))
            }
            _ => self.to_string(),
        }
    }
}

impl Target {
    /// The topic whose partitions, setting or committed offset this is.
    pub(crate) fn topic(&self) -> Option<&str> {
        match self {
            Target::Topic { topic }
            | Target::Config {
                resource: Resource::Topic(topic),
                ..
            } => Some(topic.as_str()),
            Target::Offset { partition, .. } => partition.rsplit_once('/').map(|(topic, _)| topic),
            _ => None,
        }
    }
}

/// The line of a plan.
impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Change {
            target,
            before,
            after,
        } = self;
        match target {
            Target::Topic { topic } => write!(f, "topic {topic}: {before} partitions -> {after}"),
            Target::Config { name, .. } => {
                let before = readable_value(name, &before.to_string());
                match after {
                    Value::Text(after) => {
                        write!(f, "{name}: {before} -> {}", readable_value(name, after))
                    }
                    _ => write!(f, "{name}: {before} -> its default"),
                }
            }
            Target::Leader { partition } => {
                write!(f, "{partition}: leader node {before} -> node {after}")
            }
            Target::Acl { .. } if *after == Value::Flag(true) => write!(f, "{target}"),
            Target::Acl { .. } => write!(f, "delete: {target}"),
            Target::User { name } => write!(f, "{name} logs in with {after}"),
            Target::Quota { key, .. } => {
                f.write_str(&describe_quota_change(key, before.limit(), after.limit()))
            }
            Target::AuthorizationMode => write!(f, "{before} -> {after}"),
            Target::LogLevel { .. } | Target::FeatureLevel => {
                write!(f, "{target} {before} -> {after}")
            }
            _ => write!(f, "{target}: {before} -> {after}"),
        }
    }
}

/// The name of the target in a command's result.
impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Topic { topic } => f.write_str(topic),
            Target::Config { name, .. }
            | Target::User { name }
            | Target::Token { name }
            | Target::Snapshot { name }
            | Target::Backup { name } => f.write_str(name),
            Target::LogStart { partition }
            | Target::Leader { partition }
            | Target::Replicas { partition }
            | Target::Offset { partition, .. } => f.write_str(partition),
            Target::Transaction { producer_id } => write!(f, "producer {producer_id}"),
            Target::Acl { acl } => f.write_str(&describe_acl(acl)),
            Target::Quota { key, .. } => f.write_str(key),
            Target::Role { principal } => f.write_str(principal),
            Target::AuthorizationMode => f.write_str("authorization mode"),
            Target::Throttle => f.write_str("reassignment throttle"),
            Target::Paused { operation } => write!(f, "operation {operation}"),
            Target::Drained { node } | Target::Maintenance { node } | Target::Member { node } => {
                write!(f, "node {node}")
            }
            Target::LogLevel { .. } => f.write_str("log level"),
            Target::FeatureLevel => f.write_str("feature level"),
        }
    }
}

impl Value {
    /// Ignores the spelling of a setting, the default of one that is not set, and the metadata of a commit.
    pub(crate) fn is_same(&self, other: &Value) -> bool {
        match (self, other) {
            (Value::Text(text), Value::Text(other)) => is_same_value(text, other),
            (Value::Absent | Value::Inherited { .. }, Value::Absent | Value::Inherited { .. }) => {
                true
            }
            (Value::Commit { .. }, _) | (_, Value::Commit { .. }) => {
                self.number() == other.number()
            }
            _ => self == other,
        }
    }

    pub(crate) fn number(&self) -> Option<i64> {
        match self {
            Value::Number(number) | Value::Commit { offset: number, .. } => Some(*number),
            _ => None,
        }
    }

    pub(super) fn metadata(&self) -> Option<String> {
        match self {
            Value::Commit { metadata, .. } => Some(metadata.clone()),
            _ => None,
        }
    }

    fn limit(&self) -> Option<f64> {
        match self {
            Value::Limit(limit) => Some(*limit),
            _ => None,
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Absent => f.write_str("-"),
            Value::Flag(flag) => write!(f, "{flag}"),
            Value::Number(number) | Value::Commit { offset: number, .. } => write!(f, "{number}"),
            Value::Limit(limit) => write!(f, "{limit}"),
            Value::Text(text) | Value::Inherited { default: text } => f.write_str(text),
            Value::Nodes(nodes) => f.write_str(&listed(nodes)),
            Value::Credentials { credentials } => {
                f.write_str(&views::access::describe_credentials(credentials))
            }
        }
    }
}

impl From<bool> for Value {
    fn from(flag: bool) -> Value {
        Value::Flag(flag)
    }
}

impl From<i64> for Value {
    fn from(number: i64) -> Value {
        Value::Number(number)
    }
}

impl From<u64> for Value {
    fn from(number: u64) -> Value {
        Value::Number(i64::try_from(number).unwrap_or(i64::MAX))
    }
}

impl From<f64> for Value {
    fn from(limit: f64) -> Value {
        Value::Limit(limit)
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Value {
        Value::Text(text.to_owned())
    }
}

impl From<&[u64]> for Value {
    fn from(nodes: &[u64]) -> Value {
        Value::Nodes(nodes.to_vec())
    }
}

impl From<&[i32]> for Value {
    fn from(nodes: &[i32]) -> Value {
        Value::Nodes(
            nodes
                .iter()
                .map(|node| u64::from(node.unsigned_abs()))
                .collect(),
        )
    }
}

impl From<&v1::User> for Value {
    fn from(user: &v1::User) -> Value {
        Value::Credentials {
            credentials: user.credentials.clone(),
        }
    }
}

impl<T: Into<Value>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Value {
        value.map_or(Value::Absent, Into::into)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_value_is_read_back_from_the_journal() {
        for value in [
            Value::Absent,
            Value::Flag(true),
            Value::Number(i64::MAX),
            Value::Limit(1024.0),
            Value::Text("7".to_owned()),
            Value::Nodes(vec![3, 1]),
            Value::Credentials {
                credentials: Vec::new(),
            },
            Value::Inherited {
                default: "7".to_owned(),
            },
            Value::Commit {
                offset: 7,
                metadata: "AgAAAZo=".to_owned(),
            },
        ] {
            let change = Change::new(Target::Throttle, Value::Absent, value);
            let line = serde_json::to_string(&change).unwrap();
            assert_eq!(serde_json::from_str::<Change>(&line).unwrap(), change);
        }
    }
}
