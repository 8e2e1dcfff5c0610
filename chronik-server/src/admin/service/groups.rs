//! The `Groups` service: describes, resets and deletes consumer groups, by way of each group's coordinator.

use std::collections::{BTreeMap, BTreeSet};
use std::slice;
use std::sync::Arc;

use chronik_admin::lag::{History, NO_OFFSET};
use chronik_admin::v1::*;
use chronik_admin::{AdminError, Code};
use chronik_core::catalog::Catalog;
use chronik_core::consumer_group::message::{
    CommitRequest, CommittedPartition, CommittedTopic, FetchRequest, FetchedTopic,
    GroupDescription, GroupListing, GroupState, MemberRef, Stability,
};
use chronik_core::consumer_group::{GroupError, consumed_partitions};
use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::pool::Tenant;
use futures_util::{StreamExt, stream};
use tracing::info;

use super::bounds;
use super::lag_histories::LagHistories;
use crate::admin::errors::{blocked, check_cluster};
use crate::admin::fanout::{FORWARD_TIMEOUT, Fanout};
use crate::admin::names;
use crate::broker::Broker;
use crate::coordinator::{CoordinatorHandle, OFFSETS_TOPIC};
use crate::metadata::View;
use crate::{clock, limits};

/// Generation of an offset commit that does not come from a member.
const NO_GENERATION: i32 = -1;
const NO_EPOCH: i32 = -1;

pub(in crate::admin) struct GroupService {
    fanout: Arc<Fanout>,
    broker: Broker,
    coordinator: CoordinatorHandle,
    histories: LagHistories,
}

/// The offset to reset a consumer group to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SeekTarget {
    Start,
    End,
    Offset(i64),
}

impl GroupService {
    pub(super) fn new(
        fanout: Arc<Fanout>,
        broker: Broker,
        coordinator: CoordinatorHandle,
        max_histories: u32,
    ) -> Self {
        GroupService {
            fanout,
            broker,
            coordinator,
            histories: LagHistories::new(max_histories as usize),
        }
    }

    pub(super) fn histories(&self) -> &LagHistories {
        &self.histories
    }

    pub(super) async fn list_coordinated(&self) -> Result<Vec<GroupListing>, AdminError> {
        self.coordinator.list().await.map_err(group_error)
    }

    pub(in crate::admin) async fn list(
        &self,
        request: GroupListRequest,
    ) -> Result<GroupList, AdminError> {
        let view = self.broker.view();
        let mut list = self.list_local().await?;
        for (node, response) in self.fanout.broadcast(request).await? {
            match response.result {
                Ok(remote) => list.groups.extend(remote.groups),
                Err(_) if may_coordinate(&view, node) => list.unreachable_nodes.push(node.0),
                // Other nodes have taken over its groups.
                Err(_) => {}
            }
        }
        list.groups.sort_by(|a, b| a.group.cmp(&b.group));
        Ok(list)
    }

    /// Lists the groups that this node coordinates.
    pub(super) async fn list_local(&self) -> Result<GroupList, AdminError> {
        let listings = self.list_coordinated().await?;
        let groups = listings.into_iter().map(|listing| GroupSummary {
            group: listing.group,
            state: listing.state.name().to_owned(),
            protocol_type: listing.protocol_type,
            group_protocol: listing.kind.name().to_owned(),
            coordinator: self.fanout.local_id().0,
        });

        Ok(GroupList {
            cluster_id: self.broker.view().catalog.cluster_id.to_string(),
            groups: groups.collect(),
            unreachable_nodes: Vec::new(),
        })
    }

    pub(in crate::admin) async fn describe(
        &self,
        request: GroupDescribeRequest,
    ) -> Result<Group, AdminError> {
        match self.remote_coordinator(&request.group)? {
            // The coordinator may wait for a leader in turn.
            Some(node) => self.fanout.call(node, request, 2 * FORWARD_TIMEOUT).await,
            None => self.describe_local(&request.group).await,
        }
    }

    /// Describes a group that this node coordinates. The verdict continues a copy of the sampler's history, so that it
    /// fits the offsets in the response, and does not depend on how often operators ask.
    pub(super) async fn describe_local(&self, name: &str) -> Result<Group, AdminError> {
        // The copy comes first: a sample that is older than the history would look like a rewind.
        let mut history = self.histories.copy_of(name);
        let mut group = self.read_local(name).await?;
        self.compute_lag(slice::from_mut(&mut group)).await;
        group.assess(&mut history, self.histories.now_ms());
        Ok(group)
    }

    /// Returns the members and committed offsets of a group that this node coordinates, without its lag.
    pub(super) async fn read_local(&self, name: &str) -> Result<Group, AdminError> {
        let description = self.coordinator.describe(name.to_owned()).await;
        let description = description.map_err(group_error)?;
        let request = FetchRequest {
            group: name.to_owned(),
            topics: None,
            stability: Stability::Any,
            member: None,
        };
        let topics = self.coordinator.fetch_offsets(request).await;
        let topics = topics.map_err(group_error)?;
        if description.is_none() && topics.is_empty() {
            return Err(unknown_group(name));
        }

        let mut group = Group {
            group: name.to_owned(),
            state: GroupState::Dead.name().to_owned(),
            coordinator: self.fanout.local_id().0,
            offsets: topics.into_iter().flat_map(committed_offsets).collect(),
            ..Group::default()
        };

        let view = self.broker.view();
        if let Some(description) = description {
            add_assignments(&mut group, &description, &view.catalog);
            add_description(&mut group, description);
        }
        add_topic_details(&mut group, &view.catalog);
        Ok(group)
    }

    pub(in crate::admin) async fn lag(
        &self,
        request: GroupLagRequest,
    ) -> Result<GroupLags, AdminError> {
        if !request.group.is_empty() {
            let group = request.group;
            let group = self.describe(GroupDescribeRequest { group }).await?;
            return Ok(GroupLags {
                cluster_id: self.broker.view().catalog.cluster_id.to_string(),
                groups: vec![group.summarize()],
                unreachable_nodes: Vec::new(),
            });
        }

        let list = self.list(GroupListRequest {}).await?;
        let summaries = list
            .groups
            .into_iter()
            .map(|listed: GroupSummary| self.summarize(listed));
        // Limit the concurrency to leave capacity for other requests.
        let results: Vec<_> = stream::iter(summaries)
            .buffered(limits::ADMIN_GROUPS_AT_ONCE)
            .collect()
            .await;

        Ok(GroupLags {
            cluster_id: list.cluster_id,
            groups: results.into_iter().flatten().collect(),
            unreachable_nodes: list.unreachable_nodes,
        })
    }

    /// Returns the row of a listed group, unless it has been deleted in the meantime.
    async fn summarize(&self, listed: GroupSummary) -> Option<GroupLag> {
        let group = listed.group.clone();
        match self.describe(GroupDescribeRequest { group }).await {
            Ok(group) => Some(group.summarize()),
            Err(error) if error.code == Code::NotFound => None,
            Err(error) => Some(GroupLag::unreadable(listed, &error.message)),
        }
    }

    pub(in crate::admin) async fn seek(
        &self,
        request: GroupSeekRequest,
    ) -> Result<Group, AdminError> {
        check_cluster(&self.broker.view().catalog, request.expect.as_ref())?;
        // Report an invalid target even if the group has no coordinator.
        parse_target(&request.to)?;
        match self.remote_coordinator(&request.group)? {
            Some(node) => self.fanout.forward(node, request).await,
            None => self.seek_local(&request).await,
        }
    }

    pub(super) async fn seek_local(&self, request: &GroupSeekRequest) -> Result<Group, AdminError> {
        let target = parse_target(&request.to)?;
        let mut group = self.read_local(&request.group).await?;
        check_empty(&group)?;
        if !request.topic.is_empty() {
            add_missing_partitions(&mut group, &self.broker.view().catalog, &request.topic)?;
            group.offsets.retain(|offset| offset.topic == request.topic);
        }

        if let Some(partition) = request.partition {
            group.offsets.retain(|offset| offset.partition == partition);
        }
        if group.offsets.is_empty() {
            let message = format!("group {} has no matching committed offsets", request.group);
            return Err(AdminError::new(Code::NotFound, message).hint("specify a topic"));
        }

        self.compute_lag(slice::from_mut(&mut group)).await;
        for offset in &mut group.offsets {
            offset.committed = resolve_target(offset, target)?;
        }

        if !request.dry_run {
            self.commit_offsets(&group).await?;
            info!(request = request.request_id, group = %request.group, to = request.to, "consumer group offsets reset by an operator");
        }

        self.compute_lag(slice::from_mut(&mut group)).await;
        group.assess(&mut History::default(), 0);
        group.dry_run = request.dry_run;
        Ok(group)
    }

    pub(in crate::admin) async fn delete(
        &self,
        request: GroupDeleteRequest,
    ) -> Result<GroupDeleted, AdminError> {
        check_cluster(&self.broker.view().catalog, request.expect.as_ref())?;
        match self.remote_coordinator(&request.group)? {
            Some(node) => self.fanout.forward(node, request).await,
            None => self.delete_local(&request).await,
        }
    }

    pub(super) async fn delete_local(
        &self,
        request: &GroupDeleteRequest,
    ) -> Result<GroupDeleted, AdminError> {
        let group = self.read_local(&request.group).await?;
        check_empty(&group)?;
        if !request.dry_run {
            let result = self.coordinator.delete_group(request.group.clone()).await;
            result.map_err(group_error)?;
            info!(request = request.request_id, group = %request.group, "consumer group deleted by an operator");
        }

        Ok(GroupDeleted {
            group: group.group,
            offsets: group.offsets.len() as u64,
            dry_run: request.dry_run,
        })
    }

    /// Returns a group's coordinator if it is not this node.
    fn remote_coordinator(&self, group: &str) -> Result<Option<NodeId>, AdminError> {
        let Some(partition) = self.coordinator.place(group) else {
            // A node without a metadata leader may have missed the creation of the offsets topic.
            if self
                .broker
                .view()
                .reachable_leader(GroupUid::META)
                .node
                .is_none()
            {
                let message =
                    format!("the metadata log has no leader, so group {group} cannot be looked up");
                return Err(AdminError::new(Code::NoLeader, message).hint("chronikctl doctor"));
            }
            return Err(unknown_group(group));
        };

        let leader = self.broker.view().leader(partition).node.ok_or_else(|| {
            let message = format!("the coordinator of group {group} is not available");
            AdminError::new(Code::NoLeader, message)
                .hint(format!("chronikctl raft status {partition}"))
        })?;
        Ok(Some(leader).filter(|leader| *leader != self.fanout.local_id()))
    }

    /// Adds offset bounds and lag for those partitions whose leaders respond.
    async fn compute_lag(&self, groups: &mut [Group]) {
        self.compute_lag_skipping(groups, &mut BTreeSet::new())
            .await;
    }

    /// Like [`Self::compute_lag`], without asking the `failed` leaders, to which it adds those that fail now.
    pub(super) async fn compute_lag_skipping(
        &self,
        groups: &mut [Group],
        failed: &mut BTreeSet<NodeId>,
    ) {
        let view = self.broker.view();
        let position_of = |offset: &GroupOffset| {
            let topic = view.catalog.topic(&offset.topic)?;
            let partition = topic.partitions.get(offset.partition as usize)?;
            Some((partition.group.0, offset.committed))
        };
        let offsets = groups.iter().flat_map(|group| &group.offsets);
        let positions: BTreeSet<(u64, i64)> = offsets.filter_map(position_of).collect();
        let mut by_leader: BTreeMap<NodeId, Vec<LogPosition>> = BTreeMap::new();

        for (group_id, offset) in positions {
            if let Some(leader) = view.reachable_leader(GroupUid(group_id)).node {
                by_leader.entry(leader).or_default().push(LogPosition {
                    group_id,
                    offset,
                    timestamp_ms: 0,
                });
            }
        }

        by_leader.retain(|leader, _| !failed.contains(leader));
        let requests = by_leader.into_iter().map(|(leader, positions)| {
            bounds::fetch_bounds(&self.fanout, &self.broker, leader, positions)
        });
        let mut bounds = BTreeMap::new();
        let mut timestamps = BTreeMap::new();
        for (response, failed_leader) in futures_util::future::join_all(requests).await {
            failed.extend(failed_leader);
            bounds.extend(
                response
                    .partitions
                    .into_iter()
                    .map(|partition| (partition.group_id, partition)),
            );
            let positions = response.positions.into_iter();
            timestamps.extend(
                positions
                    .map(|position| ((position.group_id, position.offset), position.timestamp_ms)),
            );
        }

        let now_ms = clock::wall_ms();
        for group in groups {
            for offset in &mut group.offsets {
                if let Some(position) = position_of(offset)
                    && let Some(bounds) = bounds.get(&position.0)
                {
                    set_bounds(offset, bounds);
                    offset.compute_lag(timestamps.get(&position).copied(), now_ms);
                }
            }
        }
    }

    async fn commit_offsets(&self, group: &Group) -> Result<(), AdminError> {
        let mut topics: Vec<CommittedTopic> = Vec::new();
        for offset in &group.offsets {
            let partition = CommittedPartition {
                partition: offset.partition.cast_signed(),
                offset: offset.committed,
                leader_epoch: NO_EPOCH,
                metadata: String::new(),
            };
            match topics.last_mut() {
                Some(topic) if topic.topic == offset.topic => topic.partitions.push(partition),
                _ => topics.push(CommittedTopic {
                    topic: offset.topic.clone(),
                    partitions: vec![partition],
                }),
            }
        }

        let request = CommitRequest {
            group: group.group.clone(),
            tenant: Tenant::default(),
            member: MemberRef::default(),
            generation: NO_GENERATION,
            retention_ms: None,
            topics,
        };
        let results = self.coordinator.commit_offsets(request).await;
        let results = results.map_err(group_error)?.into_iter();

        match results
            .flat_map(|topic| topic.partitions)
            .find_map(|(_, error)| error)
        {
            Some(error) => Err(group_error(error)),
            None => Ok(()),
        }
    }
}

/// Whether groups can be missing from a list to which this node did not contribute.
fn may_coordinate(view: &View, node: NodeId) -> bool {
    // Without a metadata leader, the view may be out of date.
    if view.reachable_leader(GroupUid::META).node.is_none() {
        return true;
    }
    let Some(topic) = view.catalog.topic(OFFSETS_TOPIC) else {
        return false;
    };

    topic.partitions.iter().any(|partition| {
        let leader = view.leader(partition.group).node;
        leader.is_none_or(|leader| leader == node)
    })
}

fn group_error(error: GroupError) -> AdminError {
    let code = match error {
        GroupError::NonEmptyGroup => {
            return blocked("GROUP_NOT_EMPTY", error).hint("stop its consumers first");
        }
        GroupError::CoordinatorLoadInProgress
        | GroupError::CoordinatorNotAvailable
        | GroupError::NotCoordinator
        | GroupError::RebalanceInProgress => Code::NotLeader,
        GroupError::GroupIdNotFound => Code::NotFound,
        _ => Code::InvalidArgument,
    };
    AdminError::new(code, error.to_string()).hint("chronikctl group list")
}

fn unknown_group(group: &str) -> AdminError {
    let message = format!("there is no group {group:?}");
    AdminError::new(Code::NotFound, message).hint("chronikctl group list")
}

fn check_empty(group: &Group) -> Result<(), AdminError> {
    if group.members.is_empty() {
        return Ok(());
    }
    let members = names::plural(group.members.len(), "member");
    let message = format!("group {} has {members}", group.group);
    Err(blocked("GROUP_NOT_EMPTY", message).hint("stop its consumers first"))
}

fn add_description(group: &mut Group, description: GroupDescription) {
    group.state = description.state.name().to_owned();
    group.group_protocol = description.kind().name().to_owned();
    group.epoch = description.epochs.map(|epochs| epochs.group);
    group.protocol_type = description.protocol_type;
    group.protocol = description.protocol_name;

    let members = description
        .members
        .into_iter()
        .map(|described| GroupMember {
            member_id: described.member.member_id,
            instance_id: described.member.instance_id,
            client_id: described.client_id,
            client_host: described.client_host,
        });
    group.members = members.collect();
}

/// Sets the member of each partition, and adds the assigned partitions in which the group has not committed yet.
/// Without those, a group that hangs before its first commit would have no lag.
fn add_assignments(group: &mut Group, description: &GroupDescription, catalog: &Catalog) {
    let mut assigned = consumed_partitions(description, catalog);
    for offset in &mut group.offsets {
        if let Some(topic) = catalog.topic(&offset.topic)
            && let Some(member) = assigned.remove(&(topic.id, offset.partition.cast_signed()))
        {
            offset.member = member.map(|index| index as u32);
        }
    }

    for ((topic_id, index), member) in assigned {
        let Some(topic) = catalog.topic_by_id(topic_id) else {
            continue;
        };
        group.offsets.push(GroupOffset {
            topic: topic.name.to_string(),
            partition: index.unsigned_abs(),
            committed: NO_OFFSET,
            member: member.map(|index| index as u32),
            ..GroupOffset::default()
        });
    }
}

/// Adds what the lag engine must know of each topic, drops the partitions that no longer exist, and sorts the rest.
fn add_topic_details(group: &mut Group, catalog: &Catalog) {
    group.offsets.retain_mut(|offset| {
        let Some(topic) = catalog.topic(&offset.topic) else {
            return false;
        };
        offset.topic_id = topic.id.to_string();
        offset.topic_partitions = topic.partitions.len() as u32;
        offset.only_compacted = topic.config("cleanup.policy") == Some("compact");
        (offset.partition as usize) < topic.partitions.len()
    });
    group
        .offsets
        .sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
}

/// Adds the partitions of a topic in which the group has no committed offset yet.
fn add_missing_partitions(
    group: &mut Group,
    catalog: &Catalog,
    topic: &str,
) -> Result<(), AdminError> {
    for partition in 0..names::find_topic(catalog, topic)?.partitions.len() as u32 {
        let mut offsets = group.offsets.iter();
        if !offsets.any(|offset| offset.topic == topic && offset.partition == partition) {
            group.offsets.push(GroupOffset {
                topic: topic.to_owned(),
                partition,
                ..GroupOffset::default()
            });
        }
    }
    Ok(())
}

fn committed_offsets(fetched: FetchedTopic) -> impl Iterator<Item = GroupOffset> {
    let topic = fetched.topic;
    let committed = fetched
        .partitions
        .into_iter()
        .filter(|committed| committed.offset >= 0);
    committed.map(move |committed| GroupOffset {
        topic: topic.clone(),
        partition: committed.partition.unsigned_abs(),
        committed: committed.offset,
        ..GroupOffset::default()
    })
}

fn set_bounds(offset: &mut GroupOffset, bounds: &PartitionBounds) {
    offset.start = Some(bounds.start);
    offset.end = Some(bounds.end);
    offset.last_stable_offset = bounds.last_stable_offset;

    let markers = bounds
        .end
        .saturating_sub(i64::from(bounds.trailing_markers))..bounds.end;
    let next = offset.committed.max(bounds.start);
    offset.only_markers = Some(markers.contains(&next));

    // The marker of the last committed transaction may lie between the commit and the aborted ones.
    offset.maybe_aborted = bounds
        .aborted_tail_start
        .is_some_and(|start| (start.saturating_sub(1)..markers.start).contains(&next));
}

fn parse_target(text: &str) -> Result<SeekTarget, AdminError> {
    match (text, text.parse::<i64>()) {
        ("start", _) => Ok(SeekTarget::Start),
        ("end", _) => Ok(SeekTarget::End),
        // `parse` ignores a plus sign, but a caller who sends `+1` does not mean offset 1.
        (_, Ok(offset)) if offset >= 0 && !text.starts_with('+') => Ok(SeekTarget::Offset(offset)),
        _ => {
            let message = format!("invalid target {text:?}: expected start, end or an offset");
            Err(AdminError::new(Code::InvalidArgument, message))
        }
    }
}

/// Returns the target offset, clamped to the partition's offset bounds, which must be known.
fn resolve_target(offset: &GroupOffset, target: SeekTarget) -> Result<i64, AdminError> {
    let (Some(start), Some(end)) = (offset.start, offset.end) else {
        let name = format!("{}/{}", offset.topic, offset.partition);
        return Err(
            AdminError::new(Code::NoLeader, format!("{name} has no reachable leader"))
                .hint(format!("chronikctl raft status {name}")),
        );
    };
    Ok(match target {
        SeekTarget::Start => start,
        SeekTarget::End => end,
        SeekTarget::Offset(offset) => offset.clamp(start, end),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seek_targets_are_clamped_to_the_log() {
        let offset = GroupOffset {
            start: Some(40),
            end: Some(100),
            ..GroupOffset::default()
        };
        for (text, expected) in [
            ("start", 40),
            ("end", 100),
            ("7", 40),
            ("60", 60),
            ("900", 100),
        ] {
            let target = parse_target(text).unwrap();
            assert_eq!(resolve_target(&offset, target).unwrap(), expected, "{text}");
        }

        for text in ["", "-1", "+1", "soon", "1e9", "99999999999999999999"] {
            let error = parse_target(text).unwrap_err();
            assert_eq!(error.code, Code::InvalidArgument, "{text}");
        }

        let error = resolve_target(&GroupOffset::default(), SeekTarget::End).unwrap_err();
        assert_eq!(error.code, Code::NoLeader);
    }
}
