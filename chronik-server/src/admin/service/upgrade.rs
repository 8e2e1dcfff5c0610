//! The `Upgrade` service: shows and raises the cluster's feature level.

use std::sync::Arc;

use chronik_admin::v1::*;
use chronik_admin::{AdminError, Code};
use chronik_core::catalog::{Catalog, Command, NodeVersion, Outcome};
use chronik_core::feature::{Feature, FeatureLevel, LevelRange};
use chronik_core::ids::NodeId;
use tracing::info;

use crate::admin::errors::{
    PROPOSE_TIMEOUT, catalog_error, check_cluster, propose_error, validate,
};
use crate::admin::fanout::Fanout;
use crate::admin::local_node::levels_to_proto;
use crate::broker::Broker;

pub(in crate::admin) struct UpgradeService {
    fanout: Arc<Fanout>,
    broker: Broker,
}

impl UpgradeService {
    pub(super) fn new(fanout: Arc<Fanout>, broker: Broker) -> Self {
        UpgradeService { fanout, broker }
    }

    pub(in crate::admin) async fn status(
        &self,
        _: UpgradeStatusRequest,
    ) -> Result<UpgradeStatus, AdminError> {
        let (catalog, reported) = self.collect_versions().await?;
        let level = catalog.feature_level;
        let newest = reported.iter().map(|version| version.levels.max);
        let target = newest.fold(level, Ord::max);
        let describe = |node: NodeId| {
            let live = reported.iter().find(|version| version.node == node);
            let known = live.or_else(|| catalog.versions.get(&node));
            NodeProgram {
                node_id: node.0,
                reachable: live.is_some(),
                version: known.map(|known| known.version.clone()),
                levels: known.map(|known| levels_to_proto(known.levels)),
            }
        };

        let blockers = catalog.upgrade_blockers(target, &reported);
        Ok(UpgradeStatus {
            cluster_id: catalog.cluster_id.to_string(),
            level: level.0.into(),
            target_level: target.0.into(),
            pending_features: Feature::added_between(level, target)
                .into_iter()
                .map(|feature| feature.description().to_owned())
                .collect(),
            blockers: blockers.iter().map(ToString::to_string).collect(),
            nodes: self.fanout.members().into_iter().map(describe).collect(),
        })
    }

    pub(in crate::admin) async fn finalize(
        &self,
        request: FinalizeUpgradeRequest,
    ) -> Result<UpgradeFinalized, AdminError> {
        check_cluster(&self.broker.view().catalog, request.expect.as_ref())?;
        let level = u16::try_from(request.level).ok().filter(|level| *level > 0);
        let level = level.map(FeatureLevel).ok_or_else(|| {
            let message = format!("there is no feature level {}", request.level);
            AdminError::new(Code::InvalidArgument, message).hint("chronikctl upgrade status")
        })?;
        let (catalog, nodes) = self.collect_versions().await?;
        let command = Command::FinalizeUpgrade { level, nodes };

        // This node's catalog may be stale, so the metadata leader checks again.
        validate(&catalog, command.clone())?;
        if !request.dry_run && level > catalog.feature_level {
            let proposals = self.broker.proposals();
            let outcome = proposals.propose(command, PROPOSE_TIMEOUT).await;
            if let Outcome::Rejected(error) = outcome.map_err(propose_error)? {
                return Err(catalog_error(error));
            }
            info!(
                request = request.request_id,
                feature_level = level.0,
                "upgrade finalized by an operator"
            );
        }

        Ok(UpgradeFinalized {
            previous_level: catalog.feature_level.0.into(),
            level: request.level,
            dry_run: request.dry_run,
            catalog_version: self.broker.view().catalog.version,
        })
    }

    /// Returns the catalog, and the programs of the members that respond.
    async fn collect_versions(&self) -> Result<(Catalog, Vec<NodeVersion>), AdminError> {
        let responses = self.fanout.collect_reports().await?;
        let catalog = self.broker.view().catalog.clone();
        if !catalog.nodes.contains_key(&self.fanout.local_id()) {
            let message = "the node is not a member of a cluster";
            return Err(AdminError::new(Code::NotReady, message).hint("chronikctl status"));
        }
        let versions = responses
            .iter()
            .filter_map(|(node, response)| version_of(*node, response.result.as_ref().ok()?));
        Ok((catalog, versions.collect()))
    }
}

fn version_of(node: NodeId, report: &NodeReport) -> Option<NodeVersion> {
    let status = report.status.as_ref()?;
    let reported = report.feature_levels.as_ref()?;
    let levels = LevelRange {
        min: FeatureLevel(reported.min.try_into().ok()?),
        max: FeatureLevel(reported.max.try_into().ok()?),
    };

    Some(NodeVersion {
        node,
        incarnation: status.incarnation,
        version: status.version.clone(),
        levels,
    })
}
