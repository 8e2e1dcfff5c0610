//! Gives up the records of a partition that no replica can supply. Each damaged replica erases them in its next repair.

use chronik_admin::v1::{OffsetRange, RaftGroup, SkipRequest, Skipped};
use chronik_admin::{AdminError, Code};
use chronik_core::ids::NodeId;
use chronik_core::repair::SkipConsent;
use tracing::warn;

use super::StorageService;
use crate::admin::errors::{blocked, check_cluster};
use crate::admin::fanout::reports_of;
use crate::admin::{health, names};

impl StorageService {
    pub(in crate::admin) async fn skip(&self, request: SkipRequest) -> Result<Skipped, AdminError> {
        let view = self.broker.view();
        check_cluster(&view.catalog, request.expect.as_ref())?;

        let uid = names::find_partition(&view.catalog, &request.group)?
            .2
            .group;
        let mut assignments = names::assignments(&view.catalog);
        assignments.retain(|group, _| *group == uid);

        let responses = self.fanout.collect_reports().await?;
        let groups = health::assess_groups(&assignments, &reports_of(&responses), None);
        let skipped = plan(&groups[0], &request)?;
        if request.dry_run {
            return Ok(skipped);
        }
        if skipped.offsets != request.accepted {
            let message = "the lost offsets are not those that were accepted";
            let hint = format!("chronikctl storage skip --dry-run {}", skipped.group);
            return Err(AdminError::new(Code::Stale, message).hint(hint));
        }

        for node in skipped.nodes.iter().copied().map(NodeId) {
            if node == self.fanout.local_id() {
                self.skip_local(&request).await?;
            } else {
                self.fanout.forward(node, request.clone()).await?;
            };
        }

        Ok(skipped)
    }

    pub(in crate::admin::service) async fn skip_local(
        &self,
        request: &SkipRequest,
    ) -> Result<Skipped, AdminError> {
        let group = names::find_group(&self.broker.view().catalog, &request.group)?;
        let offsets = request.accepted.iter();
        let consent = SkipConsent {
            offsets: offsets
                .map(|range| range.first..range.last.saturating_add(1))
                .collect(),
            is_forced: request.force,
        };
        self.fanout.skip_lost(group, consent).await?;
        warn!(
            request = request.request_id,
            partition = request.group,
            "an operator accepted the loss of damaged records"
        );
        Ok(Skipped::default())
    }
}

fn plan(group: &RaftGroup, request: &SkipRequest) -> Result<Skipped, AdminError> {
    let name = &group.name;
    let views = &group.views;
    let ranges = views.iter().flat_map(|view| &view.damaged_ranges);
    let ranges = ranges.filter(|range| ["lost", "waiting"].contains(&range.state.as_str()));
    if ranges.clone().next().is_none() {
        let message = format!("no repair of {name} has failed for lack of a copy");
        return Err(blocked("NOTHING_LOST", message).hint("chronikctl storage status"));
    }

    let unreachable = views.iter().filter(|view| !view.reachable);
    let awaited = ranges.clone().flat_map(|range| &range.waiting_for).copied();
    let mut waiting_for: Vec<u64> = awaited
        .chain(unreachable.map(|node| node.node_id))
        .collect();
    waiting_for.sort_unstable();
    waiting_for.dedup();

    if !waiting_for.is_empty() && !request.force {
        let nodes = names::node_list(waiting_for.iter().copied());
        let message = format!("{nodes} may have an intact copy of {name}");
        let hint =
            "bring the node back, and the repair continues; if its data is gone, add --force";
        return Err(blocked("COPY_MAY_EXIST", message).hint(hint));
    }

    let mut lost: Vec<_> = ranges
        .filter_map(|range| Some((range.first_offset?, range.last_offset?)))
        .collect();
    lost.sort_unstable();

    let mut offsets: Vec<OffsetRange> = Vec::new();
    for (first, last) in lost {
        match offsets.last_mut() {
            Some(range) if first <= range.last.saturating_add(1) => {
                range.last = range.last.max(last)
            }
            _ => offsets.push(OffsetRange { first, last }),
        }
    }

    let damaged = views.iter().filter(|view| view.damage.is_some());
    Ok(Skipped {
        group: name.clone(),
        offsets,
        nodes: damaged.map(|view| view.node_id).collect(),
        waiting_for,
        dry_run: request.dry_run,
    })
}
