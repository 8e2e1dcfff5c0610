//! The `Storage` service: the size and maintenance of each node's log, and the damage in it.

mod check;
mod skip;

use std::sync::Arc;
use std::time::Duration;

use chronik_admin::v1::*;
use chronik_admin::{AdminError, Code};
use chronik_core::catalog::Catalog;
use chronik_core::ids::{GroupUid, NodeId};
use tracing::info;

use crate::admin::errors::{check_cluster, overloaded, unknown_node};
use crate::admin::fanout::{Fanout, PeerCall, QUERY_TIMEOUT};
use crate::admin::local_node::{LocalNode, tiering_to_proto};
use crate::admin::names;
use crate::broker::Broker;
use crate::bucket::{Bucket, DEFAULT_DIR};
use crate::shard::scrubber::{Pass, PassState, Scope, Scrubber};
use crate::storage::erasure::list_exempt_directories;
use check::BucketChecker;

/// Maximum number of damaged ranges that a node lists.
const MAX_LISTED_RANGES: usize = 100;
/// The scrubber takes a command between two reads, and has a low priority.
const SCRUB_TIMEOUT: Duration = Duration::from_secs(4);

pub(in crate::admin) struct StorageService {
    fanout: Arc<Fanout>,
    broker: Broker,
    local: Arc<LocalNode>,
    scrubber: Scrubber,
    bucket: Bucket,
    checker: BucketChecker,
}

impl StorageService {
    pub(super) fn new(
        fanout: Arc<Fanout>,
        broker: Broker,
        local: Arc<LocalNode>,
        scrubber: Scrubber,
        bucket: Bucket,
    ) -> Self {
        StorageService {
            checker: BucketChecker::new(fanout.clone(), broker.clone(), bucket.clone()),
            fanout,
            broker,
            local,
            scrubber,
            bucket,
        }
    }

    pub(in crate::admin) async fn status(
        &self,
        request: StorageStatusRequest,
    ) -> Result<StorageStatus, AdminError> {
        let nodes = self.select_nodes(request.node_id)?;
        self.collect(&nodes, request, QUERY_TIMEOUT, self.status_local())
            .await
    }

    pub(super) async fn status_local(&self) -> Result<NodeStorage, AdminError> {
        // Before the shard is asked, so that a pass is never shown as complete without the damage that it found.
        let scrub = self.scrub_status();
        let inspection = self.fanout.inspect().await?;
        let view = self.broker.view();
        let assignments = names::assignments(&view.catalog);
        let name = |group: u64| match assignments.get(&GroupUid(group)) {
            Some(assignment) => assignment.name.clone(),
            None => group.to_string(),
        };
        let mut ranges = Vec::new();
        for replica in self.local.report(&inspection, &view.catalog).await.replicas {
            let of_replica = replica.view.unwrap_or_default().damaged_ranges;
            ranges.extend(
                of_replica
                    .into_iter()
                    .map(|damage| (replica.group_id, damage)),
            );
        }

        ranges.sort_by_key(|(group, range)| (range.state != "lost", *group));
        let damaged_ranges = ranges.len() as u64;
        let listed = ranges.into_iter().take(MAX_LISTED_RANGES);
        let damage = listed.map(|(group, range)| ReplicaDamage {
            group: name(group),
            range: Some(range),
        });
        let wal = &inspection.wal;
        let set_aside = list_exempt_directories(self.local.data_dir());

        Ok(NodeStorage {
            node_id: self.fanout.local_id().0,
            reachable: true,
            error: None,
            wal_bytes: wal.wal_bytes,
            wal_keep_bytes: wal.keep_bytes,
            wal_dead_bytes: wal.dead_bytes,
            wal_index_bytes: wal.index_bytes,
            wal_index_budget_bytes: wal.index_budget_bytes,
            cold_bytes: wal.cold_bytes,
            cold_files: wal.cold_files,
            move_backlog_bytes: wal.backlog_bytes,
            pinned_segments: wal.pinned_segments,
            pinned_by: wal.pinned_by.map(name),
            produce_rate_limit: wal.rate_limit,
            compaction_backlog: inspection.compaction_backlog,
            scrub: Some(scrub),
            damaged_ranges,
            damage: damage.collect(),
            tiering: tiering_to_proto(&inspection.tier),
            oldest_deletion_age_ms: wal.oldest_deletion_age.map(|age| age.as_millis() as u64),
            erase_within_ms: wal.erase_within.as_millis() as u64,
            set_aside_directories: set_aside
                .iter()
                .map(|path| path.display().to_string())
                .collect(),
            bucket_url: self.bucket_url(),
        })
    }

    /// The default bucket counts only once something has been stored in it.
    fn bucket_url(&self) -> Option<String> {
        if self.bucket.is_default() && !self.local.data_dir().join(DEFAULT_DIR).exists() {
            return None;
        }
        Some(self.bucket.url().to_string())
    }

    pub(in crate::admin) async fn scrub(
        &self,
        request: ScrubRequest,
    ) -> Result<StorageStatus, AdminError> {
        let view = self.broker.view();
        check_cluster(&view.catalog, request.expect.as_ref())?;
        let mut nodes = self.select_nodes(request.node_id)?;
        if let Some(scope) = find_scope(&view.catalog, &request)?
            && request.node_id.is_none()
        {
            let assignments = names::assignments(&view.catalog);
            let assigned = scope
                .groups
                .iter()
                .filter_map(|group| assignments.get(&GroupUid(*group)));
            nodes.retain(|node| {
                assigned
                    .clone()
                    .any(|assignment| assignment.nodes.contains(node))
            });
        }

        let local = self.scrub_local(&request);
        self.collect(&nodes, request.clone(), SCRUB_TIMEOUT, local)
            .await
    }

    pub(super) async fn scrub_local(
        &self,
        request: &ScrubRequest,
    ) -> Result<NodeStorage, AdminError> {
        let scope = find_scope(&self.broker.view().catalog, request)?;
        if !request.dry_run {
            let command = async {
                if request.cancel {
                    self.scrubber.cancel_passes().await
                } else {
                    self.scrubber.request_pass(scope).await
                }
            };
            let accepted = tokio::time::timeout(SCRUB_TIMEOUT, command).await;
            let accepted = accepted.map_err(|_| {
                let message =
                    "the scrubber is waiting for the disk; it takes the request afterwards";
                AdminError::new(Code::Deadline, message).hint("chronikctl storage status")
            })?;
            accepted.ok_or_else(overloaded)?;

            let action = if request.cancel {
                "cancelled"
            } else {
                "started"
            };
            info!(
                request = request.request_id,
                "scrub {action} by an operator"
            );
        }

        self.status_local().await
    }

    pub(in crate::admin) async fn check(
        &self,
        _: StorageCheckRequest,
    ) -> Result<StorageCheck, AdminError> {
        self.checker.check().await
    }

    pub(super) async fn probe_local(
        &self,
        request: &BucketProbeRequest,
    ) -> Result<NodeBucketCheck, AdminError> {
        self.checker.probe_local(request).await
    }

    fn scrub_status(&self) -> ScrubStatus {
        let status = self.scrubber.status();
        ScrubStatus {
            completed_at_ms: status.completed_at_ms,
            next_at_ms: status.next_at_ms,
            scheduled: status.scheduled.map(pass_to_proto),
            requested: status.requested.map(pass_to_proto),
        }
    }

    /// Returns this node id, or else those of all members.
    fn select_nodes(&self, only: Option<u64>) -> Result<Vec<NodeId>, AdminError> {
        let mut nodes = self.fanout.members();
        nodes.push(self.fanout.local_id());
        match only.map(NodeId) {
            None => Ok(nodes),
            Some(node) if nodes.contains(&node) => Ok(vec![node]),
            Some(node) => Err(unknown_node(node)),
        }
    }

    /// Runs a request on these nodes; `run_locally` is this node's part.
    async fn collect(
        &self,
        targets: &[NodeId],
        request: impl PeerCall<Response = NodeStorage>,
        timeout: Duration,
        run_locally: impl Future<Output = Result<NodeStorage, AdminError>>,
    ) -> Result<StorageStatus, AdminError> {
        let is_target = |node: NodeId| targets.contains(&node);
        let mut nodes = Vec::new();
        if is_target(self.fanout.local_id()) {
            nodes.push(run_locally.await?);
        }

        let responses = self.fanout.broadcast_to(request, timeout, is_target);
        for (node, response) in responses.await? {
            nodes.push(response.result.unwrap_or_else(|error| NodeStorage {
                node_id: node.0,
                error: Some(error),
                ..NodeStorage::default()
            }));
        }

        nodes.sort_unstable_by_key(|node| node.node_id);
        Ok(StorageStatus {
            cluster_id: self.broker.view().catalog.cluster_id.to_string(),
            nodes,
        })
    }
}

fn find_scope(catalog: &Catalog, request: &ScrubRequest) -> Result<Option<Scope>, AdminError> {
    let (name, groups) = match (&*request.topic, &*request.group, request.cancel) {
        ("", "", _) => return Ok(None),
        (topic, "", false) => {
            let partitions = names::find_topic(catalog, topic)?.partitions.iter();
            (
                topic,
                partitions.map(|partition| partition.group.0).collect(),
            )
        }
        ("", group, false) => (group, [names::find_group(catalog, group)?.0].into()),
        _ => {
            let message = "give at most one of topic, group and cancel";
            return Err(AdminError::new(Code::InvalidArgument, message));
        }
    };
    Ok(Some(Scope {
        name: name.to_owned(),
        groups,
    }))
}

fn pass_to_proto(pass: Pass) -> ScrubPass {
    let (state, ended_at_ms) = match pass.state {
        PassState::Running => ("running", None),
        PassState::Complete { at_ms } => ("complete", Some(at_ms)),
        PassState::Cancelled { at_ms } => ("cancelled", Some(at_ms)),
    };
    ScrubPass {
        state: state.to_owned(),
        scope: pass.scope.map(|scope| scope.name),
        started_at_ms: pass.started_at_ms,
        ended_at_ms,
        done_bytes: pass.done_bytes,
        total_bytes: pass.total_bytes,
        damaged_files: pass.damaged_files,
    }
}
