//! Start and end offsets of partitions, fetched from their leaders on any node.

use std::collections::BTreeMap;

use chronik_admin::v1::peer_request::Request as Question;
use chronik_admin::v1::peer_response::Response as Answer;
use chronik_admin::v1::{OffsetBounds, OffsetBoundsRequest, PartitionBounds};
use chronik_core::ids::{GroupUid, NodeId};

use super::desk::Desk;

impl Desk {
    /// Returns the offset bounds of those partitions whose leaders respond.
    pub(super) async fn edges(&self, wanted: &[GroupUid]) -> BTreeMap<GroupUid, PartitionBounds> {
        let Some(view) = self.view() else {
            return BTreeMap::new();
        };
        let mut by_leader: BTreeMap<NodeId, OffsetBoundsRequest> = BTreeMap::new();
        for group in wanted {
            if let Some(leader) = view.leader(*group).node {
                let asked = by_leader.entry(leader).or_default();
                asked.group_ids.push(group.0);
            }
        }
        let ask = |(leader, request): (NodeId, OffsetBoundsRequest)| async move {
            if leader == self.about.node {
                return self.edges_here(&request).await;
            }
            match self.forward(leader, Question::OffsetBounds(request)).await {
                Ok(Answer::OffsetBounds(edges)) => edges,
                // The missing entries are enough to show the failure.
                _ => OffsetBounds::default(),
            }
        };
        let answers = futures_util::future::join_all(by_leader.into_iter().map(ask)).await;
        let edges = answers.into_iter().flat_map(|answer| answer.partitions);
        edges.map(|edge| (GroupUid(edge.group_id), edge)).collect()
    }

    /// Returns the offset bounds of the requested partitions that this node leads.
    pub(super) async fn edges_here(&self, request: &OffsetBoundsRequest) -> OffsetBounds {
        let Ok(services) = self.services() else {
            return OffsetBounds::default();
        };
        let groups: Vec<GroupUid> = request.group_ids.iter().copied().map(GroupUid).collect();
        let described = services.broker.describe(groups.clone()).await;
        let edge = |(group, described): (GroupUid, Option<crate::broker::Description>)| {
            let described = described.filter(|described| described.leads)?;
            Some(PartitionBounds {
                group_id: group.0,
                start: described.bounds.start_offset,
                end: described.bounds.high_watermark,
            })
        };
        OffsetBounds {
            partitions: groups.into_iter().zip(described).filter_map(edge).collect(),
        }
    }
}
