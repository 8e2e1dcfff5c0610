//! Takes the cut of a backup, on the metadata leader. The order of the steps matters:
//!
//! 1. The nodes join. From now on they ask before they append a commit marker.
//! 2. The leader epochs are noted. An earlier leader may not have joined, but it has appended all its markers by now.
//! 3. The group coordinators tell where their logs end. Offsets that are committed without a transaction count only up to
//!    there, so the output that precedes them is in every frozen log.
//! 4. The transaction coordinators list their commits that may still lack markers. That covers every transaction with a
//!    marker for which no node has asked. It also covers the output that precedes the offsets of step 3: a client learns of
//!    its commit before the markers are written.
//! 5. The sequencer takes the cut.
//!
//! A cut is *missed* if a partition that needs it cannot be had as of that instant. The backup then takes another one.
//! If its cuts keep being missed, it takes a *last* one, and leaves out the partitions that miss that.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

use chronik_admin::v1::{BackupCoordinatorPosition, BackupOffsetsCut, BackupPositionRequest};
use chronik_core::catalog::Catalog;
use chronik_core::ids::GroupUid;
use chronik_core::tier::backup::{Commit, Commits, decode_value, encode_value};
use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::time::timeout;

use super::capture::read_position;
use crate::admin::fanout::Fanout;
use crate::broker::{Broker, CutLease};
use crate::coordinator::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};

const POSITION_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Cut {
    lease: CutLease,
    /// Of the partitions whose leader has joined.
    epochs: BTreeMap<GroupUid, i32>,
    /// Of the partitions of `__consumer_offsets`, from before the cut.
    high_watermarks: BTreeMap<GroupUid, i64>,
    commits: Commits,
    is_last: bool,
    miss_cause: OnceLock<String>,
}

impl Cut {
    /// `catalog` has all changes that were committed before the nodes joined.
    pub(super) async fn take(
        fanout: &Fanout,
        broker: &Broker,
        lease: CutLease,
        catalog: &Catalog,
        is_last: bool,
    ) -> Cut {
        let epochs = list_epochs(broker, &lease, catalog);

        let transaction_groups = list_groups(catalog, TRANSACTIONS_TOPIC);
        let offset_groups = list_groups(catalog, OFFSETS_TOPIC);
        let offset_positions = request_positions(fanout, broker, &offset_groups, false).await;
        let transaction_positions =
            request_positions(fanout, broker, &transaction_groups, true).await;

        let mut commits = lease.take_cut();
        for (number, position) in transaction_positions.into_iter().enumerate() {
            let decided =
                position.and_then(|position| decode_value::<Vec<Commit>>(&position.commits).ok());
            match decided {
                Some(decided) => commits.add(&decided),
                None => commits.add_unread_coordinator(number as u32),
            }
        }

        let mut high_watermarks = BTreeMap::new();
        for (group, position) in offset_groups.into_iter().zip(offset_positions) {
            if let Some(position) = position {
                high_watermarks.insert(group, position.high_watermark);
            }
        }

        Cut {
            lease,
            epochs,
            high_watermarks,
            commits,
            is_last,
            miss_cause: OnceLock::new(),
        }
    }

    pub(super) fn id(&self) -> u64 {
        self.lease.id()
    }

    pub(super) fn epoch_of(&self, group: GroupUid) -> Option<i32> {
        self.epochs.get(&group).copied()
    }

    pub(super) fn commits(&self) -> &Commits {
        &self.commits
    }

    /// Returns what the leader of a partition of `__consumer_offsets` needs to read its offsets as of the cut.
    pub(super) fn describe_for_offsets(&self, group: GroupUid) -> BackupOffsetsCut {
        BackupOffsetsCut {
            cut_id: self.id(),
            cut_epoch: self.epoch_of(group),
            high_watermark: self.high_watermarks.get(&group).copied(),
            commits: encode_value(&self.commits).to_vec(),
        }
    }

    /// A partition cannot be had as of this cut. If the cut is the last one, the caller leaves the partition out.
    pub(super) fn on_partition_missed(&self, cause: String) {
        if !self.is_last {
            self.mark_missed(cause);
        }
    }

    /// Only the first cause is kept.
    pub(super) fn mark_missed(&self, cause: String) {
        _ = self.miss_cause.set(cause);
    }

    pub(super) fn miss_cause(&self) -> Option<String> {
        self.miss_cause.get().cloned()
    }
}

fn list_epochs(broker: &Broker, lease: &CutLease, catalog: &Catalog) -> BTreeMap<GroupUid, i32> {
    let view = broker.view();
    let mut epochs = BTreeMap::new();
    for topic in catalog.topics.values() {
        for partition in topic.partitions.iter() {
            let leader = view.leader(partition.group);
            if leader.node.is_some_and(|node| lease.has_joined(node)) {
                epochs.insert(partition.group, leader.epoch);
            }
        }
    }
    epochs
}

/// Returns the Raft groups by partition number; none if the topic does not exist.
fn list_groups(catalog: &Catalog, name: &str) -> Vec<GroupUid> {
    let Some(topic) = catalog.topic(name) else {
        return Vec::new();
    };
    let partitions = topic.partitions.iter();
    partitions.map(|partition| partition.group).collect()
}

async fn request_positions(
    fanout: &Fanout,
    broker: &Broker,
    groups: &[GroupUid],
    with_commits: bool,
) -> Vec<Option<BackupCoordinatorPosition>> {
    let mut calls = Vec::new();
    for group in groups {
        let request = BackupPositionRequest {
            group_id: group.0,
            with_commits,
        };
        calls.push(request_position(fanout, broker, request));
    }
    join_all(calls).await
}

async fn request_position(
    fanout: &Fanout,
    broker: &Broker,
    request: BackupPositionRequest,
) -> Option<BackupCoordinatorPosition> {
    let leader = broker.view().leader(GroupUid(request.group_id)).node?;
    let response = if leader == fanout.local_id() {
        let read = read_position(broker, request).boxed();
        timeout(POSITION_TIMEOUT, read).await.ok()?
    } else {
        fanout.call(leader, request, POSITION_TIMEOUT).boxed().await
    };
    response.ok()
}
