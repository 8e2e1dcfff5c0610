//! `chronikctl config diff`: compares the settings of the nodes side by side.

use std::collections::{BTreeMap, BTreeSet};

use chronik_admin::client::Client;
use chronik_admin::v1::{ConfigDiff, ConfigDiffRequest, SettingDiff};

use crate::cluster::configs::broker_settings;
use crate::exit::{Failure, Verdict};
use crate::output::{Cell, Column, Report, Rows, Table, Tone, Warning, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Also show settings that are equal on all nodes
    #[arg(long)]
    all: bool,
}

/// Settings that are specific to each node.
const PER_NODE_SETTINGS: [&str; 5] = [
    "advertised.listeners",
    "broker.id",
    "broker.rack",
    "listeners",
    "node.id",
];

type Values = BTreeMap<String, String>;

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let diff = if session.has_admin().await {
        by_admin(session, args.all).await?
    } else {
        by_kafka(session, args.all).await?
    };
    let unreachable = diff.unreachable_nodes.iter();
    let warnings = unreachable.map(|node| Warning {
        code: "NODE_UNREACHABLE".to_owned(),
        message: format!("node {node} is unreachable: its settings are missing"),
    });
    let warnings: Vec<Warning> = warnings.collect();
    let differs = diff.settings.iter().filter(|setting| setting.differs);
    let differs = differs.count();
    let mut report = render(&diff, differs);
    if differs > 0 {
        report.verdict = Verdict::No;
    } else if !warnings.is_empty() {
        report.verdict = Verdict::SomeFailed;
    }

    report.warnings = warnings;
    Ok(report)
}

async fn by_admin(session: &Session, all: bool) -> Result<ConfigDiff, Failure> {
    let call = |client: Client| async move {
        let mut configs = client.configs();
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
    let mut responses: BTreeMap<u64, Values> = BTreeMap::new();
    let mut unreachable_nodes = Vec::new();
    for broker in kafka.nodes() {
        let node = u64::try_from(broker).unwrap_or_default();
        match broker_settings(&mut kafka, broker).await {
            Ok(settings) => {
                let pairs = settings.into_iter();
                let pairs = pairs.map(|setting| (setting.name, setting.value));
                responses.insert(node, pairs.collect());
            }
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
            differs: !PER_NODE_SETTINGS.contains(&name.as_str())
                && (distinct.len() > 1 || !is_everywhere),
            values,
        }
    };
    names.into_iter().map(setting).collect()
}

fn render(diff: &ConfigDiff, differs: usize) -> Report {
    let columns = [
        Column::text("setting"),
        Column::number("node"),
        Column::text("value"),
        Column::text("result"),
    ];
    let mut table = Table::new(&columns);
    for setting in &diff.settings {
        for (node, value) in &setting.values {
            table.row(vec![
                setting.name.as_str().into(),
                (*node).into(),
                Cell::maybe(Some(value).filter(|value| !value.is_empty())),
                if setting.differs {
                    Cell::toned(Tone::Bad, "DIFFERS")
                } else {
                    Cell::toned(Tone::Dim, "ok")
                },
            ]);
        }
    }

    let nodes = plural(diff.nodes.len() as u64, "node");
    let headline = match differs {
        0 => (Tone::Good, format!("no differences between {nodes}")),
        _ => {
            let settings = plural(differs as u64, "setting");
            (
                Tone::Bad,
                format!("{settings} with DIFFERENT values across {nodes}"),
            )
        }
    };

    let mut report = Report::of("ConfigDiff", &diff.cluster_id, diff);
    report.rows = Rows::Field("settings");
    report.headlines.push(headline);
    if !diff.settings.is_empty() {
        report.tables.push(table);
    }
    report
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
