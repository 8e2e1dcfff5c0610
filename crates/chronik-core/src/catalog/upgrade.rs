//! The programs that the nodes run, and the decision to raise the cluster's feature level.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Catalog, CatalogError};
use crate::feature::{FeatureLevel, LevelRange};
use crate::ids::NodeId;
use crate::wire::Keyed;

/// The program that an incarnation of a node runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeVersion {
    pub node: NodeId,
    pub incarnation: u64,
    pub version: String,
    pub levels: LevelRange,
}

/// Why the feature level cannot be set.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UpgradeError {
    #[error("the cluster is at feature level {current}, which cannot be lowered to {level}")]
    Downgrade {
        current: FeatureLevel,
        level: FeatureLevel,
    },
    #[error("node {0} has not reported its feature levels; start it, or decommission it")]
    NotReported(NodeId),
    #[error(
        "node {0} has not finished joining; start a node with this id, with an empty data directory if need be, and then keep or decommission it"
    )]
    NotRegistered(NodeId),
    #[error("node {node} supports only feature {levels}, not level {level}; upgrade it first")]
    Unsupported {
        node: NodeId,
        levels: LevelRange,
        level: FeatureLevel,
    },
}

impl Keyed for NodeVersion {
    type Key = NodeId;

    fn key(&self) -> NodeId {
        self.node
    }
}

pub(super) fn find_blockers(
    catalog: &Catalog,
    level: FeatureLevel,
    reported: &[NodeVersion],
) -> Vec<UpgradeError> {
    let current = catalog.feature_level;
    if level < current {
        return vec![UpgradeError::Downgrade { current, level }];
    }
    if level == current {
        return Vec::new();
    }

    // An admitted node is a learner before it registers, and its levels are not checked again.
    let members: BTreeSet<NodeId> = catalog.members().chain(catalog.meta_learners()).collect();

    let mut blockers = Vec::new();
    for node in members {
        let report = reported
            .iter()
            .find(|report| report.node == node && is_current(catalog, report));
        match report {
            Some(report) if report.levels.contains(level) => {}
            Some(report) => blockers.push(UpgradeError::Unsupported {
                node,
                levels: report.levels,
                level,
            }),
            None if catalog.nodes.contains_key(&node) => {
                blockers.push(UpgradeError::NotReported(node))
            }
            None => blockers.push(UpgradeError::NotRegistered(node)),
        }
    }
    blockers
}

pub(super) fn finalize_upgrade(
    catalog: &mut Catalog,
    level: FeatureLevel,
    reported: Vec<NodeVersion>,
) -> Result<(), CatalogError> {
    if let Some(blocker) = find_blockers(catalog, level, &reported).into_iter().next() {
        return Err(blocker.into());
    }
    assert!(
        level >= catalog.feature_level,
        "the feature level never decreases"
    );
    if level == catalog.feature_level {
        return Ok(());
    }

    catalog.feature_level = level;
    for version in reported {
        if is_current(catalog, &version) {
            catalog.versions.insert(version.node, version);
        }
    }
    Ok(())
}

pub(super) fn register_version(
    catalog: &mut Catalog,
    version: NodeVersion,
) -> Result<(), CatalogError> {
    if !is_current(catalog, &version) {
        return Err(CatalogError::StaleIncarnation {
            node: version.node,
            got: version.incarnation,
            newest: catalog.incarnation(version.node),
        });
    }

    catalog.versions.insert(version.node, version);
    Ok(())
}

/// Whether the report comes from the node's latest incarnation, and that one has not ended.
fn is_current(catalog: &Catalog, version: &NodeVersion) -> bool {
    version.incarnation == catalog.incarnation(version.node)
        && catalog.ending(version.node, version.incarnation).is_none()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::catalog::{Command, Outcome};
    use crate::ids::HistoryId;

    const V1: FeatureLevel = FeatureLevel::V1;
    const V2: FeatureLevel = FeatureLevel::V2;

    fn two_nodes_at_level_1() -> Catalog {
        let mut catalog = Catalog::default();
        catalog.apply(Command::Bootstrap {
            cluster_id: "c".to_owned(),
            history_id: HistoryId([7; 16]),
            voters: vec![NodeId(1), NodeId(2)],
            seen: Vec::new(),
            feature_level: V1,
            security: Default::default(),
        });
        catalog
    }

    fn version(node: u64, max: FeatureLevel) -> NodeVersion {
        NodeVersion {
            node: NodeId(node),
            incarnation: 1,
            version: "v".to_owned(),
            levels: LevelRange { min: V1, max },
        }
    }

    fn finalize(level: FeatureLevel, nodes: &[NodeVersion]) -> Command {
        let nodes = nodes.to_vec();
        Command::FinalizeUpgrade { level, nodes }
    }

    fn rejected(error: UpgradeError) -> Outcome {
        Outcome::Rejected(error.into())
    }

    #[test]
    fn the_level_rises_only_if_every_member_supports_it_and_never_falls() {
        let mut catalog = two_nodes_at_level_1();
        let absent = catalog.apply(finalize(V2, &[version(1, V2)]));
        assert_eq!(absent, rejected(UpgradeError::NotRegistered(NodeId(2))));
        let older = catalog.apply(finalize(V2, &[version(1, V2), version(2, V1)]));
        let unsupported = UpgradeError::Unsupported {
            node: NodeId(2),
            levels: LevelRange { min: V1, max: V1 },
            level: V2,
        };
        assert_eq!(older, rejected(unsupported));
        assert_eq!((catalog.feature_level, catalog.versions.len()), (V1, 0));

        let all = [version(1, V2), version(2, FeatureLevel(3))];
        for _ in 0..2 {
            assert_eq!(catalog.apply(finalize(V2, &all)), Outcome::Done);
        }
        let current = V2;
        let level = V1;
        let lowered = catalog.apply(finalize(V1, &all));
        assert_eq!(
            lowered,
            rejected(UpgradeError::Downgrade { current, level })
        );
        assert_eq!((catalog.feature_level, catalog.versions.len()), (V2, 2));
        assert_eq!(Catalog::decode(&catalog.encode()), Ok(catalog));
    }

    #[test]
    fn the_report_of_a_node_that_was_wiped_since_does_not_count() {
        let mut catalog = two_nodes_at_level_1();
        catalog.apply(Command::Admit {
            node: NodeId(2),
            directory: [7; 16],
        });
        let stale = catalog.apply(finalize(V2, &[version(1, V2), version(2, V2)]));
        assert_eq!(stale, rejected(UpgradeError::NotRegistered(NodeId(2))));
    }

    #[test]
    fn an_admitted_node_blocks_until_it_has_registered_and_is_removed() {
        let mut catalog = two_nodes_at_level_1();
        let node = NodeId(4);
        let raise = || finalize(V2, &[version(1, V2), version(2, V2)]);
        let directory = [7; 16];
        catalog.apply(Command::Admit { node, directory });

        let joining = rejected(UpgradeError::NotRegistered(node));
        assert_eq!(catalog.apply(raise()), joining);
        catalog.apply(Command::RegisterNode(crate::catalog::tests::node(4, 1)));
        let absent = rejected(UpgradeError::NotReported(node));
        assert_eq!(catalog.apply(raise()), absent);
        catalog.apply(Command::RemoveNode(node));
        assert_eq!(catalog.apply(raise()), Outcome::Done);
    }

    #[test]
    fn a_node_has_an_address_only_on_its_enabled_listeners() {
        use crate::catalog::{Listener, Listeners, Node, SecurityProtocol};

        let own = Listeners {
            default_protocol: None,
            named: vec![Listener {
                name: "outside".to_owned(),
                host: "h".to_owned(),
                port: 9093,
                protocol: SecurityProtocol::SaslSsl,
            }],
        };
        let register = |listeners| {
            let node = crate::catalog::tests::node(1, 1);
            Command::RegisterNode(Node { listeners, ..node })
        };
        let mut catalog = two_nodes_at_level_1();
        for (listeners, addresses) in [
            (Listeners::default(), [Some(("node-1", 9092)), None]),
            (own, [None, Some(("h", 9093))]),
        ] {
            let bytes = register(listeners).encode();
            assert_eq!(
                catalog.apply(Command::decode(&bytes).unwrap()),
                Outcome::Done
            );
            assert_eq!(Catalog::decode(&catalog.encode()).as_ref(), Ok(&catalog));
            let node = &catalog.nodes[&NodeId(1)];
            assert_eq!(
                ["default", "outside"].map(|listener| node.kafka_address(listener)),
                addresses
            );
        }
    }

    proptest! {
        #[test]
        fn a_damaged_command_is_rejected_or_harmless(at in any::<prop::sample::Index>(), byte: u8) {
            let mut bytes = finalize(FeatureLevel::newest(), &[version(1, V2), version(2, V2)]).encode().to_vec();
            let at = at.index(bytes.len());
            bytes[at] = byte;
            if let Ok(command @ Command::FinalizeUpgrade { .. }) = Command::decode(&bytes) {
                let mut catalog = two_nodes_at_level_1();
                catalog.apply(command);
                prop_assert_eq!(Catalog::decode(&catalog.encode()), Ok(catalog));
            }
        }
    }
}
