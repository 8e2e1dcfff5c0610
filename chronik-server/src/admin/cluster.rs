//! The cluster view, assembled from the members' reports.

use std::collections::BTreeMap;

use chronik_admin::AdminError;
use chronik_admin::v1::{ClusterView, ClusterViewRequest, Health, HealthRequest, Leader, NodeRow};
use chronik_core::ids::NodeId;

use super::desk::{Asked, Desk};
use super::health::{self, Words};
use super::names;
use super::only_copy::only_copy;

impl Desk {
    pub(super) async fn cluster_view(
        &self,
        _: ClusterViewRequest,
    ) -> Result<ClusterView, AdminError> {
        self.view_for(&HealthRequest::default()).await
    }

    pub(super) async fn health(&self, request: HealthRequest) -> Result<Health, AdminError> {
        let view = self.view_for(&request).await?;
        Ok(view.health.expect("a view has a verdict"))
    }

    async fn view_for(&self, request: &HealthRequest) -> Result<ClusterView, AdminError> {
        let asked = self.ask_all().await?;
        let words = words_of(&asked);
        let view = self.services()?.broker.view();
        let catalog = &view.catalog;
        let groups = health::groups(&names::all(catalog), &words, request.max_lag_entries);
        let silences = self.silences(&words);
        let nodes = asked.iter().map(|(node, asked)| {
            let member = catalog.nodes.get(node);
            let status = asked.outcome.as_ref().ok();
            let status = status.and_then(|snapshot| snapshot.status.clone());
            NodeRow {
                node_id: node.0,
                reachable: asked.outcome.is_ok(),
                error: asked.outcome.as_ref().err().cloned(),
                unreachable_ms: silences.get(&node.0).copied(),
                response_time_ms: (asked.outcome.is_ok())
                    .then_some(asked.answered_in.as_millis() as u64),
                kafka_address: member
                    .map(|member| format!("{}:{}", member.kafka_host, member.kafka_port))
                    .unwrap_or_default(),
                peer_address: member
                    .map(|member| member.peer_address.clone())
                    .unwrap_or_default(),
                status,
                drained: catalog.drained.contains(node),
            }
        });
        let nodes: Vec<NodeRow> = nodes.collect();
        let cluster_id = catalog.cluster_id.to_string();
        let partitions = catalog
            .topics
            .values()
            .map(|topic| topic.partitions.len() as u64);
        let mut health = health::health(request, &cluster_id, &nodes, &groups);
        let foreign = self.services()?.peers.foreign_clusters();
        if let Some(reason) = only_copy(&cluster_id, &nodes, &foreign) {
            health.healthy = false;
            health.reasons.insert(0, reason);
        }
        let metadata = groups.first();
        Ok(ClusterView {
            cluster_id,
            queried_node: self.about.node.0,
            catalog_version: catalog.version,
            metadata_leader: metadata.and_then(|group| {
                Some(Leader {
                    node_id: group.leader,
                    term: group.term?,
                })
            }),
            topics: catalog.topics.len() as u64,
            partitions: partitions.sum(),
            nodes,
            health: Some(health),
            worst_lag: health::worst_lag(&groups),
        })
    }

    /// Returns how long this node has not heard from each unreachable node.
    fn silences(&self, words: &Words<'_>) -> BTreeMap<u64, u64> {
        let own = words.get(&self.about.node).and_then(|words| words.ok());
        let peers = own.and_then(|snapshot| snapshot.status.as_ref());
        let peers = peers.into_iter().flat_map(|status| &status.peers);
        peers
            .filter(|sight| !sight.alive)
            .filter_map(|sight| Some((sight.node_id, sight.since_ms?)))
            .collect()
    }
}

/// Returns the reports without their response times.
pub(super) fn words_of(asked: &BTreeMap<NodeId, Asked>) -> Words<'_> {
    let said = asked.iter();
    said.map(|(node, asked)| (*node, asked.outcome.as_ref().map_err(String::as_str)))
        .collect()
}
