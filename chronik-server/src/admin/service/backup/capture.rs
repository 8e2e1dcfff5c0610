//! What the leaders of partitions do for a backup that the metadata leader creates.

use std::collections::BTreeSet;
use std::fmt::Display;

use chronik_admin::v1::{
    BackupCapture, BackupCaptureRequest, BackupCaptures, BackupCoordinatorPosition, BackupOffsets,
    BackupOffsetsCut, BackupOffsetsRequest, BackupPositionRequest, BackupTarget,
};
use chronik_admin::{AdminError, Code};
use chronik_core::consumer_group::Image;
use chronik_core::ids::GroupUid;
use chronik_core::partition::manifest::Object;
use chronik_core::tier::backup::layout::{intent_key, part_key};
use chronik_core::tier::backup::{Commits, Part, PartitionBackup, decode_value, encode_value};
use chronik_core::transaction::Outcome;
use futures_util::FutureExt;
use futures_util::future::join_all;

use crate::admin::errors::{bucket_error, overloaded};
use crate::broker::{Bounds, Broker, Collected, LocalCut, ReadError};
use crate::bucket::{Bucket, BucketError, random};
use crate::coordinator::{self, LoadError, ReplayEnd};
use crate::shard::{CaptureState, CaptureTarget};

/// Once a response is this large, the other partitions wait for the next request.
const RESPONSE_BYTES: usize = 4 << 20;
/// The metadata leader numbers its own parts from 0.
const RANDOM_PART: u64 = 1 << 63;

pub(super) const LEADER_CHANGED: &str =
    "its leader changed or was unreachable during the cut, or a client began to delete its records";

/// The contents that a response may still take.
struct ContentsBudget {
    left_bytes: usize,
}

/// Why the consumer offsets of a partition cannot be read.
enum OffsetsError {
    MissedCut(String),
    Load(LoadError),
    Overloaded,
}

/// Starts or continues the uploads of partitions, and describes those that are done. The response lacks the partitions
/// that this node does not lead, unless it has frozen them.
pub(super) async fn capture_partitions(
    broker: &Broker,
    request: BackupCaptureRequest,
) -> Result<BackupCaptures, AdminError> {
    let mut rounds = Vec::new();
    for wanted in &request.partitions {
        rounds.push(find_bounds(broker, wanted));
    }
    let ends = join_all(rounds).await;

    let cut = request.cut_id.and_then(|id| broker.cuts().find(id));
    if let Some(cut) = &cut {
        cut.on_offsets_stored();
        let mut groups = Vec::new();
        for (wanted, bounds) in request.partitions.iter().zip(&ends) {
            if bounds.is_ok() && !wanted.precedes_cut {
                groups.push(GroupUid(wanted.group_id));
            }
        }
        if !broker.cuts().freeze(cut, groups).boxed().await {
            return Err(overloaded());
        }
    }

    let mut budget = ContentsBudget::new(request.with_contents);
    let mut partitions = Vec::new();
    let mut targets = Vec::new();
    for (wanted, bounds) in request.partitions.into_iter().zip(ends) {
        let bounds = bounds.ok();
        if let Some(cut) = &cut
            && !wanted.precedes_cut
            && let Some(reply) = describe_frozen(broker, cut, &wanted, bounds, &mut budget)
        {
            partitions.push(reply);
            continue;
        }

        let Some(bounds) = bounds else {
            continue;
        };
        let group = GroupUid(wanted.group_id);
        let missing: Vec<Object> = decode_value(&wanted.missing_objects).unwrap_or_default();
        broker.tier().report_damaged(group, &missing).await;

        let end_offset = if wanted.precedes_cut {
            bounds.last_stable_offset
        } else {
            bounds.high_watermark
        };
        targets.push(CaptureTarget {
            group,
            offset: wanted.target_offset.unwrap_or(end_offset),
            missing: missing.iter().map(|object| object.name).collect(),
            precedes_cut: wanted.precedes_cut,
        });
    }

    for capture in broker
        .tier()
        .capture(targets)
        .await
        .ok_or_else(overloaded)?
    {
        let mut reply = BackupCapture {
            group_id: capture.group.0,
            target_offset: capture.target_offset,
            missing_bytes: capture.backlog_bytes,
            error: capture.error,
            is_upload_failing: capture.is_upload_failing,
            needs_cut: capture.needs_cut,
            ..BackupCapture::default()
        };
        match capture.state {
            CaptureState::Uploading => {}
            CaptureState::OpenTransaction(open) => {
                reply.open_producer_id = Some(open.producer.id);
                reply.open_since_offset = open.first_offset;
            }
            CaptureState::Lost(description) => reply.lost = Some(description),
            CaptureState::Uploaded(partition) => {
                reply.is_uploaded = true;
                reply.contents = budget.encode(&partition);
            }
        }
        partitions.push(reply);
    }
    Ok(BackupCaptures { partitions })
}

async fn find_bounds(broker: &Broker, wanted: &BackupTarget) -> Result<Bounds, ReadError> {
    let group = GroupUid(wanted.group_id);
    if wanted.precedes_cut {
        return broker.offsets().bounds(group, None).await;
    }

    // A ReadIndex round proves the leadership. A deposed leader would report too low a high watermark, and a manifest
    // whose objects its successor has deleted.
    broker.offsets().log_end(group, None).await
}

/// Returns `None` unless this node has the partition's log as of the cut.
fn describe_frozen(
    broker: &Broker,
    cut: &LocalCut,
    wanted: &BackupTarget,
    bounds: Option<Bounds>,
    budget: &mut ContentsBudget,
) -> Option<BackupCapture> {
    let confirmed_epoch = bounds.and_then(|bounds| confirm_epoch(wanted.cut_epoch, bounds));
    let collected = cut.collect(GroupUid(wanted.group_id), confirmed_epoch);
    let Collected::Frozen { log, error } = collected else {
        return None;
    };

    let partition = log.describe();
    Some(BackupCapture {
        group_id: wanted.group_id,
        target_offset: log.high_watermark(),
        is_uploaded: partition.is_some(),
        contents: partition.and_then(|partition| budget.encode(&partition)),
        is_upload_failing: error.is_some(),
        error,
        needs_cut: true,
        frozen_on: Some(broker.settings().node.0),
        ..BackupCapture::default()
    })
}

/// Returns the epoch from before the cut if a ReadIndex round has just found the same one.
fn confirm_epoch(cut_epoch: Option<i32>, bounds: Bounds) -> Option<i32> {
    cut_epoch.filter(|epoch| *epoch == bounds.epoch)
}

/// Describes a coordinator's partition that this node leads, as of a moment during the call.
pub(super) async fn read_position(
    broker: &Broker,
    request: BackupPositionRequest,
) -> Result<BackupCoordinatorPosition, AdminError> {
    let group = GroupUid(request.group_id);
    let bounds = broker.offsets().log_end(group, None).await;
    let bounds = bounds.map_err(|error| AdminError::new(Code::NotReady, error.to_string()))?;

    let mut commits = Vec::new();
    if request.with_commits {
        let listed = coordinator::list_commits(broker, group).boxed().await;
        commits = listed.map_err(|error| AdminError::new(Code::NotReady, error.to_string()))?;
    }
    Ok(BackupCoordinatorPosition {
        high_watermark: bounds.high_watermark,
        commits: encode_value(&commits).to_vec(),
    })
}

/// Stores the committed offsets of one partition of `__consumer_offsets` as a part. They may exceed a peer's message.
pub(super) async fn store_offsets(
    broker: &Broker,
    bucket: &Bucket,
    request: BackupOffsetsRequest,
) -> Result<BackupOffsets, AdminError> {
    let group = GroupUid(request.group_id);
    let bounds = broker.offsets().log_end(group, None).await;
    let bounds = bounds.map_err(|error| AdminError::new(Code::NotReady, error.to_string()))?;

    let image = if let Some(wanted) = &request.cut {
        read_image_at_cut(broker, group, bounds, wanted)
            .boxed()
            .await
    } else {
        let image = coordinator::image(broker, group).boxed().await;
        image.map_err(OffsetsError::Load)
    };
    let groups = match image {
        Ok(image) => image.collect_committed_offsets(),
        Err(OffsetsError::Load(error)) => {
            return Err(AdminError::new(Code::NotReady, error.to_string()));
        }
        Err(OffsetsError::Overloaded) => return Err(overloaded()),
        Err(OffsetsError::MissedCut(cause)) => {
            return Ok(BackupOffsets {
                missed_cut: Some(cause),
                ..BackupOffsets::default()
            });
        }
    };
    if groups.is_empty() {
        return Ok(BackupOffsets::default());
    }

    // The number is random, because an attempt that has timed out may still be writing.
    let mut part = Part::new(RANDOM_PART | random());
    let section = part.add_section(&encode_value(&groups));
    let key = part_key(request.backup_id, part.number);
    broker
        .ownership()
        .confirm_write()
        .boxed()
        .await
        .map_err(bucket_error)?;
    bucket
        .put(&key, part.bytes.into())
        .await
        .map_err(bucket_error)?;

    Ok(BackupOffsets {
        section: Some(encode_value(&section).to_vec()),
        groups: groups.len() as u64,
        missed_cut: None,
    })
}

/// Returns the groups with the offsets of exactly those transactions that are before the cut.
async fn read_image_at_cut(
    broker: &Broker,
    group: GroupUid,
    bounds: Bounds,
    wanted: &BackupOffsetsCut,
) -> Result<Image, OffsetsError> {
    let Some(cut) = broker.cuts().find(wanted.cut_id) else {
        return Err(OffsetsError::missed(LEADER_CHANGED));
    };
    let Some(plain_end) = wanted.high_watermark else {
        return Err(OffsetsError::missed(LEADER_CHANGED));
    };
    let mut end = ReplayEnd {
        transactional: plain_end,
        plain: plain_end,
    };

    if !broker.cuts().freeze(&cut, vec![group]).await {
        return Err(OffsetsError::Overloaded);
    }
    let committed = match cut.collect(group, confirm_epoch(wanted.cut_epoch, bounds)) {
        Collected::Plain => BTreeSet::new(),
        Collected::Missed => return Err(OffsetsError::missed(LEADER_CHANGED)),
        Collected::Frozen { log, .. } => {
            end.transactional = log.high_watermark();
            let commits = decode_value::<Commits>(&wanted.commits).map_err(OffsetsError::missed)?;
            let committed = commits.find_committed(log.transactions());
            committed.map_err(OffsetsError::missed)?
        }
    };

    let mut image = match coordinator::image_until(broker, group, end).boxed().await {
        Ok(image) => image,
        Err(error @ LoadError::Superseded(_)) => return Err(OffsetsError::missed(error)),
        Err(error) => return Err(OffsetsError::Load(error)),
    };
    for producer_id in committed {
        image.apply_marker(producer_id, Outcome::Commit);
    }
    Ok(image)
}

pub(super) async fn has_intent(bucket: &Bucket, id: u64) -> Result<bool, BucketError> {
    match bucket.get(&intent_key(id), 0..1).await {
        Ok(_) => Ok(true),
        Err(BucketError::NotFound(_)) => Ok(false),
        Err(error) => Err(error),
    }
}

impl ContentsBudget {
    fn new(with_contents: bool) -> ContentsBudget {
        let left_bytes = if with_contents { RESPONSE_BYTES } else { 0 };
        ContentsBudget { left_bytes }
    }

    /// Returns `None` if the partition has to wait for the next request.
    fn encode(&mut self, partition: &PartitionBackup) -> Option<Vec<u8>> {
        if self.left_bytes == 0 {
            return None;
        }

        let contents = encode_value(partition).to_vec();
        self.left_bytes = self.left_bytes.saturating_sub(contents.len());
        Some(contents)
    }
}

impl OffsetsError {
    fn missed(cause: impl Display) -> OffsetsError {
        OffsetsError::MissedCut(cause.to_string())
    }
}
