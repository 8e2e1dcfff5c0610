//! What the leaders of partitions do for a backup that the metadata leader creates.

use chronik_admin::v1::{
    BackupCapture, BackupCaptureRequest, BackupCaptures, BackupOffsets, BackupOffsetsRequest,
};
use chronik_admin::{AdminError, Code};
use chronik_core::ids::GroupUid;
use chronik_core::partition::manifest::Object;
use chronik_core::tier::backup::layout::{intent_key, part_key};
use chronik_core::tier::backup::{Part, decode_value, encode_value};
use futures_util::FutureExt;
use futures_util::future::join_all;

use crate::admin::errors::{bucket_error, overloaded};
use crate::broker::Broker;
use crate::bucket::{Bucket, BucketError, random};
use crate::coordinator;
use crate::shard::{CaptureState, CaptureTarget};

/// Once a response is this large, the other partitions wait for the next request.
const RESPONSE_BYTES: usize = 4 << 20;
/// The metadata leader numbers its own parts from 0.
const RANDOM_PART: u64 = 1 << 63;

/// Starts or continues the uploads of partitions, and describes those that are done. The response lacks the partitions
/// that this node does not lead.
pub(super) async fn capture_partitions(
    broker: &Broker,
    request: BackupCaptureRequest,
) -> Result<BackupCaptures, AdminError> {
    // A ReadIndex round proves the leadership. A deposed leader would report too low a high watermark, and a manifest
    // whose objects its successor has deleted.
    let mut rounds = Vec::new();
    for wanted in &request.partitions {
        rounds.push(broker.offsets().log_end(GroupUid(wanted.group_id), None));
    }
    let ends = join_all(rounds).await;

    let mut targets = Vec::new();
    for (wanted, bounds) in request.partitions.into_iter().zip(ends) {
        let Ok(bounds) = bounds else {
            continue;
        };
        let group = GroupUid(wanted.group_id);
        let missing: Vec<Object> = decode_value(&wanted.missing_objects).unwrap_or_default();
        broker.tier().report_damaged(group, &missing).await;
        targets.push(CaptureTarget {
            group,
            offset: wanted.target_offset.unwrap_or(bounds.high_watermark),
            missing: missing.iter().map(|object| object.name).collect(),
        });
    }

    let mut partitions = Vec::new();
    let mut response_bytes = 0;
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
                if request.with_contents && response_bytes < RESPONSE_BYTES {
                    let contents = encode_value(&*partition).to_vec();
                    response_bytes += contents.len();
                    reply.contents = Some(contents);
                }
            }
        }
        partitions.push(reply);
    }
    Ok(BackupCaptures { partitions })
}

/// Stores the committed offsets of one partition of `__consumer_offsets` as a part. They may exceed a peer's message.
pub(super) async fn store_offsets(
    broker: &Broker,
    bucket: &Bucket,
    request: BackupOffsetsRequest,
) -> Result<BackupOffsets, AdminError> {
    let group = GroupUid(request.group_id);
    let confirmed = broker.offsets().log_end(group, None).await;
    confirmed.map_err(|error| AdminError::new(Code::NotReady, error.to_string()))?;
    let image = coordinator::image(broker, group).boxed().await;
    let image = image.map_err(|error| AdminError::new(Code::NotReady, error.to_string()))?;

    let groups = image.collect_committed_offsets();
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
    })
}

pub(super) async fn has_intent(bucket: &Bucket, id: u64) -> Result<bool, BucketError> {
    match bucket.get(&intent_key(id), 0..1).await {
        Ok(_) => Ok(true),
        Err(BucketError::NotFound(_)) => Ok(false),
        Err(error) => Err(error),
    }
}
