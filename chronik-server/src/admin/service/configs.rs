//! The `Configs` service: topic configuration, and comparison of configuration across nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_admin::v1::*;
use chronik_admin::{AdminError, Code};
use chronik_core::catalog::Topic;
use chronik_core::catalog::topic_config::{self, ConfigKey, KEYS};
use tracing::info;

use crate::admin::errors::{PROPOSE_TIMEOUT, catalog_error, check_cluster, propose_error};
use crate::admin::fanout::Fanout;
use crate::admin::local_node::{LocalNode, MEMORY_LIMIT_SOURCE};
use crate::admin::names::find_topic;
use crate::broker::Broker;
use crate::config::definition;

/// Keys whose values are specific to each node.
const PER_NODE_KEYS: &[&str] = &[
    "admin.advertised",
    "admin.cert",
    "admin.key",
    "admin.listen",
    "audit.file",
    "cluster.join",
    "kafka.advertised",
    "kafka.listen",
    "listener.NAME.advertised",
    "listener.NAME.cert",
    "listener.NAME.key",
    "listener.NAME.listen",
    "log.level",
    "node.data_dir",
    "node.id",
    "node.rack",
    "node.shards",
    "peer.advertised",
    "peer.cert",
    "peer.key",
    "peer.listen",
    "security.bootstrap_user_file",
    "threads.cores",
    "tls.cert",
    "tls.key",
];

pub(in crate::admin) struct ConfigService {
    fanout: Arc<Fanout>,
    broker: Broker,
    local: Arc<LocalNode>,
}

impl ConfigService {
    pub(super) fn new(fanout: Arc<Fanout>, broker: Broker, local: Arc<LocalNode>) -> Self {
        ConfigService {
            fanout,
            broker,
            local,
        }
    }

    pub(in crate::admin) async fn describe(
        &self,
        request: ConfigDescribeRequest,
    ) -> Result<TopicConfig, AdminError> {
        let view = self.broker.view();
        let topic = find_topic(&view.catalog, &request.topic)?;
        Ok(self.topic_config(topic))
    }

    pub(in crate::admin) async fn diff(
        &self,
        request: ConfigDiffRequest,
    ) -> Result<ConfigDiff, AdminError> {
        let mut configs = vec![self.local.config()];
        let mut unreachable_nodes = Vec::new();
        for (node, response) in self.fanout.broadcast(NodeConfigRequest::default()).await? {
            match response.result {
                Ok(config) => configs.push(config),
                Err(_) => unreachable_nodes.push(node.0),
            }
        }

        configs.sort_unstable_by_key(|config| config.node_id);
        let mut settings = diff_configs(&configs);
        settings.retain(|setting| request.all || setting.differs);
        Ok(ConfigDiff {
            cluster_id: self.broker.view().catalog.cluster_id.to_string(),
            nodes: configs.iter().map(|config| config.node_id).collect(),
            unreachable_nodes,
            settings,
        })
    }

    pub(in crate::admin) async fn alter(
        &self,
        request: ConfigAlterRequest,
    ) -> Result<TopicConfig, AdminError> {
        check_cluster(&self.broker.view().catalog, request.expect.as_ref())?;

        let view = self.broker.view();
        let topic = find_topic(&view.catalog, &request.topic)?;
        let mut changed = Topic::clone(topic);
        let changes = parse_changes(&request)?;
        let wanted = changes
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_deref()));
        let configs = view.catalog.changed_configs(Some(&changed), wanted);
        changed.configs = configs.map_err(catalog_error)?;
        if !request.dry_run && changed.configs != topic.configs {
            let altered = self
                .broker
                .topics()
                .set_configs(topic.id, changes, PROPOSE_TIMEOUT);
            altered
                .await
                .map_err(propose_error)?
                .map_err(catalog_error)?;
            info!(
                request = request.request_id,
                topic = request.topic,
                "topic configuration changed by an operator"
            );
        }
        let config = self.topic_config(&changed);
        Ok(TopicConfig {
            dry_run: request.dry_run,
            ..config
        })
    }

    fn topic_config(&self, topic: &Topic) -> TopicConfig {
        let replicas = topic.replication_factor();
        let setting = |row: &ConfigKey| {
            let set = topic.configs.get(row.name);
            let (default, source) = match topic.defaults.get(row.name) {
                Some(value) => (value.to_string(), "cluster"),
                None => (
                    self.broker.topics().default_config(row, replicas),
                    "default",
                ),
            };
            Setting {
                name: row.name.to_owned(),
                value: set.map_or_else(|| default.clone(), ToString::to_string),
                default,
                source: if set.is_some() { "topic" } else { source }.to_owned(),
                change: "nothing".to_owned(),
                description: row.description.to_owned(),
            }
        };
        TopicConfig {
            topic: topic.name.to_string(),
            settings: KEYS.iter().map(setting).collect(),
            dry_run: false,
        }
    }
}

/// Validates the request and returns the changes, if all of them are allowed.
fn parse_changes(
    request: &ConfigAlterRequest,
) -> Result<Vec<(String, Option<String>)>, AdminError> {
    let invalid = |message: String| {
        let hint = format!("chronikctl config get --topic {}", request.topic);
        AdminError::new(Code::InvalidArgument, message).hint(hint)
    };
    for (name, value) in &request.set {
        topic_config::check(name, value).map_err(|error| invalid(error.to_string()))?;
    }

    let is_known = |name: &String| KEYS.iter().any(|row| row.name == name);
    if let Some(name) = request.reset.iter().find(|name| !is_known(name)) {
        return Err(invalid(format!("unknown topic config {name:?}")));
    }

    if let Some(name) = request
        .reset
        .iter()
        .find(|name| request.set.contains_key(*name))
    {
        return Err(invalid(format!("{name} is both set and reset")));
    }

    if request.set.is_empty() && request.reset.is_empty() {
        return Err(invalid("the request contains no changes".to_owned()));
    }

    let set = request.set.iter();
    let set = set.map(|(name, value)| (name.clone(), Some(value.clone())));
    let reset = request.reset.iter().map(|name| (name.clone(), None));
    Ok(set.chain(reset).collect())
}

fn diff_configs(configs: &[NodeConfig]) -> Vec<SettingDiff> {
    let names = configs.iter().flat_map(|config| &config.settings);
    let names: BTreeSet<&str> = names.map(|setting| setting.name.as_str()).collect();
    let diff = |name: &str| {
        let values = configs.iter().filter_map(|config| {
            let mut settings = config.settings.iter();
            let setting = settings.find(|setting| setting.name == name)?;
            Some((config.node_id, setting.value.clone()))
        });
        let values: BTreeMap<u64, String> = values.collect();

        // A node that only joins may leave out the keys that form a cluster.
        let is_optional = matches!(name, "cluster.peers" | "cluster.expected_nodes");
        let counts = |value: &&String| !is_optional || !value.is_empty();
        let key = definition::find(name);

        // Each node may keep a file elsewhere, so it only matters whether there is one.
        let may_be_path = key.is_some_and(|key| key.kind.placeholder.starts_with("PATH"));
        let is_path = |value: &str| may_be_path && !value.is_empty() && !value.contains("://");
        let distinct: BTreeSet<Option<&String>> = values
            .values()
            .filter(counts)
            .map(|value| if is_path(value) { None } else { Some(value) })
            .collect();
        let is_everywhere = values.len() == configs.len();
        let is_per_node = key.is_some_and(|key| PER_NODE_KEYS.contains(&key.path))
            || is_fitted_to_memory(configs, name);

        SettingDiff {
            name: name.to_owned(),
            differs: !is_per_node && (distinct.len() > 1 || !is_everywhere),
            values,
        }
    };
    names.into_iter().map(diff).collect()
}

/// Whether a node has derived this setting from its own memory limit.
fn is_fitted_to_memory(configs: &[NodeConfig], name: &str) -> bool {
    let mut settings = configs.iter().flat_map(|config| &config.settings);
    settings.any(|setting| setting.name == name && setting.source == MEMORY_LIMIT_SOURCE)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(node_id: u64, pairs: &[(&str, &str)]) -> NodeConfig {
        let settings = pairs.iter().map(|(name, value)| Setting {
            name: (*name).to_owned(),
            value: (*value).to_owned(),
            ..Setting::default()
        });
        NodeConfig {
            node_id,
            settings: settings.collect(),
        }
    }

    fn differing(configs: &[NodeConfig]) -> Vec<String> {
        let differs = diff_configs(configs)
            .into_iter()
            .filter(|diff| diff.differs);
        differs.map(|diff| diff.name).collect()
    }

    #[test]
    fn per_node_keys_are_not_reported_as_differences() {
        let one = config(1, &[("node.id", "1"), ("raft.tick", "250ms")]);
        let two = config(2, &[("node.id", "2"), ("raft.tick", "250ms")]);
        assert!(differing(&[one.clone(), two]).is_empty());
        let drift = config(2, &[("node.id", "2"), ("raft.tick", "1s")]);
        assert_eq!(differing(&[one.clone(), drift]), ["raft.tick"]);
        // A node of another version may not know a setting.
        assert_eq!(differing(&[one, config(2, &[])]), ["raft.tick"]);
    }

    #[test]
    fn paths_may_differ_but_urls_and_a_missing_file_may_not() {
        let differs = |key, first, second| {
            !differing(&[config(1, &[(key, first)]), config(2, &[(key, second)])]).is_empty()
        };
        assert!(!differs("tls.ca", "/a/ca.crt", "/b/ca.crt"));
        assert!(differs("tls.crl", "/a/crl.pem", ""));
        assert!(differs("oauth.jwks", "https://a/", "https://b/"));
    }

    #[test]
    fn per_node_keys_exist() {
        for key in PER_NODE_KEYS {
            assert!(definition::find(key).is_some(), "{key}");
        }
    }

    #[test]
    fn invalid_changes_are_rejected() {
        let request = |set: &[(&str, &str)], reset: &[&str]| ConfigAlterRequest {
            topic: "orders".to_owned(),
            set: set
                .iter()
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                .collect(),
            reset: reset.iter().map(ToString::to_string).collect(),
            ..ConfigAlterRequest::default()
        };

        assert_eq!(
            parse_changes(&request(&[("retention.ms", "1")], &["cleanup.policy"])).unwrap(),
            [
                ("retention.ms".to_owned(), Some("1".to_owned())),
                ("cleanup.policy".to_owned(), None)
            ]
        );

        for invalid in [
            request(&[], &[]),
            request(&[("retention.ms", "soon")], &[]),
            request(&[("colour", "blue")], &[]),
            request(&[], &["colour"]),
            request(&[("retention.ms", "1")], &["retention.ms"]),
        ] {
            let error = parse_changes(&invalid).unwrap_err();
            assert_eq!(error.code, Code::InvalidArgument, "{invalid:?}");
        }
    }
}
