//! Finds the settings that differ between nodes and should not.

use std::collections::{BTreeMap, BTreeSet};

use chronik_admin::Code;
use chronik_admin::client::Client;
use chronik_admin::v1::{ConfigDiff, ConfigDiffRequest, SettingDiff};

use crate::cluster::configs::broker_settings;
use crate::exit::Failure;
use crate::session::Session;

/// The endings of the Kafka settings that are specific to each broker.
const PER_NODE_SETTINGS: [&str; 10] = [
    ".location",
    "broker.id",
    "broker.rack",
    "host.name",
    "listeners",
    "log.dir",
    "log.dirs",
    "node.id",
    "port",
    "process.roles",
];

type Values = BTreeMap<String, String>;

/// Chronik compares its configuration itself, because the Kafka protocol exposes only a part of it. With `all`, the
/// settings that are equal are included.
pub(crate) async fn load(session: &Session, all: bool) -> Result<ConfigDiff, Failure> {
    if session.has_admin().await {
        by_admin(session, all).await
    } else {
        by_kafka(session, all).await
    }
}

async fn by_admin(session: &Session, all: bool) -> Result<ConfigDiff, Failure> {
    let call = |client: Client| async move {
        let configs = client.configs();
        client
            .with_timeout(configs.diff(ConfigDiffRequest { all }))
            .await
    };
    let (_, diff) = session.query(call).await?;
    session.check_cluster(&diff.cluster_id)?;
    Ok(diff)
}

/// Compares the settings that the Kafka protocol exposes.
async fn by_kafka(session: &Session, all: bool) -> Result<ConfigDiff, Failure> {
    let mut kafka = session.verified_kafka().await?;

    // A broker that is down is listed only as a replica.
    let metadata = kafka.metadata(None).await?;
    let mut brokers = BTreeSet::from_iter(kafka.nodes());
    for partition in metadata.topics.iter().flat_map(|topic| &topic.partitions) {
        brokers.extend(partition.replica_nodes.iter().map(|node| node.0));
    }

    let mut responses: BTreeMap<u64, Values> = BTreeMap::new();
    let mut unreachable_nodes = Vec::new();
    for broker in brokers {
        let node = u64::try_from(broker).unwrap_or_default();
        match broker_settings(&mut kafka, broker).await {
            Ok(settings) => {
                let pairs = settings.into_iter();
                let pairs = pairs.map(|setting| (setting.name, setting.value));
                responses.insert(node, pairs.collect());
            }
            Err(failure) if failure.error.code == Code::PermissionDenied => return Err(failure),
            Err(_) => unreachable_nodes.push(node),
        }
    }

    let mut settings = compare(&responses);
    settings.retain(|setting| all || setting.differs);
    Ok(ConfigDiff {
        cluster_id: kafka.cluster_id,
        nodes: responses.keys().copied().collect(),
        unreachable_nodes,
        settings,
    })
}

fn compare(responses: &BTreeMap<u64, Values>) -> Vec<SettingDiff> {
    let names: BTreeSet<&String> = responses.values().flat_map(Values::keys).collect();
    let setting = |name: &String| {
        let values = responses.iter().filter_map(|(node, values)| {
            let value = values.get(name)?;
            Some((*node, value.clone()))
        });
        let values: BTreeMap<u64, String> = values.collect();
        let distinct: BTreeSet<_> = values.values().collect();
        let is_everywhere = values.len() == responses.len();
        SettingDiff {
            name: name.clone(),
            differs: !PER_NODE_SETTINGS
                .iter()
                .any(|ending| name.ends_with(ending))
                && (distinct.len() > 1 || !is_everywhere),
            values,
        }
    };
    names.into_iter().map(setting).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn per_node_settings_are_not_differences() {
        let values = |node: &str, partitions: &str| {
            let pairs = [("node.id", node), ("num.partitions", partitions)];
            let owned = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
            Values::from(owned)
        };
        let same = BTreeMap::from([(1, values("1", "3")), (2, values("2", "3"))]);
        assert!(compare(&same).iter().all(|setting| !setting.differs));

        let drift = BTreeMap::from([(1, values("1", "3")), (2, values("2", "1"))]);
        let differs = compare(&drift)
            .into_iter()
            .filter(|setting| setting.differs);
        let names: Vec<String> = differs.map(|setting| setting.name).collect();
        assert_eq!(names, ["num.partitions"]);

        // A node of another version may not know a setting.
        let older = BTreeMap::from([(1, values("1", "3")), (2, Values::new())]);
        assert!(compare(&older).iter().any(|setting| setting.differs));
    }
}
