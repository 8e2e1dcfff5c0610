//! Asks the leaders of partitions for their offset bounds.

use std::collections::BTreeMap;

use chronik_admin::v1::{LogPosition, OffsetBounds, OffsetBoundsRequest, PartitionBounds};
use chronik_core::ids::{GroupUid, NodeId};

use crate::admin::fanout::Fanout;
use crate::broker::Broker;

/// Maximum number of positions in one request to a leader; it bounds the time that its shard spends on it.
const POSITIONS_PER_REQUEST: usize = 2000;

/// Asks one leader for the bounds and timestamps of these positions, which are sorted by partition. Also returns the
/// leader if a request has failed.
pub(super) async fn fetch_bounds(
    fanout: &Fanout,
    broker: &Broker,
    leader: NodeId,
    positions: Vec<LogPosition>,
) -> (OffsetBounds, Option<NodeId>) {
    let mut all = OffsetBounds::default();
    for positions in positions.chunks(POSITIONS_PER_REQUEST) {
        let mut request = OffsetBoundsRequest {
            group_ids: positions.iter().map(|position| position.group_id).collect(),
            positions: positions.to_vec(),
        };
        request.group_ids.dedup();
        let response = if leader == fanout.local_id() {
            Ok(bounds_local(broker, &request).await)
        } else {
            fanout.forward(leader, request).await
        };
        let Ok(response) = response else {
            return (all, Some(leader));
        };
        all.partitions.extend(response.partitions);
        all.positions.extend(response.positions);
    }

    (all, None)
}

/// Returns the offset bounds of the requested partitions that this node leads, and the timestamps at the requested
/// positions in them.
pub(super) async fn bounds_local(broker: &Broker, request: &OffsetBoundsRequest) -> OffsetBounds {
    let ids: Vec<GroupUid> = request.group_ids.iter().copied().map(GroupUid).collect();
    let descriptions = broker.offsets().describe(ids.clone()).await;
    let partitions: BTreeMap<u64, PartitionBounds> = ids
        .into_iter()
        .zip(descriptions)
        .filter_map(|(id, description)| {
            let description = description.filter(|description| description.leads)?;
            let bounds = description.bounds;
            let bounds = PartitionBounds {
                group_id: id.0,
                start: bounds.start_offset,
                end: bounds.high_watermark,
                size_bytes: description.bytes,
                trailing_markers: description.trailing_markers,
                aborted_tail_start: description.aborted_tail_start,
                last_stable_offset: Some(bounds.last_stable_offset),
            };
            Some((id.0, bounds))
        })
        .collect();

    let (behind, unconsumed): (Vec<LogPosition>, Vec<(GroupUid, u64)>) = request
        .positions
        .iter()
        .filter_map(|position| {
            let bounds = partitions.get(&position.group_id)?;
            let next = position.offset.max(bounds.start);
            let unconsumed = (GroupUid(position.group_id), next.unsigned_abs());
            if next < bounds.end {
                Some((*position, unconsumed))
            } else {
                None
            }
        })
        .unzip();
    let timestamps = broker.offsets().timestamps_at(unconsumed).await;
    let positions = behind.into_iter().zip(timestamps);
    let positions = positions.filter_map(|(position, timestamp)| {
        Some(LogPosition {
            timestamp_ms: timestamp?,
            ..position
        })
    });

    OffsetBounds {
        positions: positions.collect(),
        partitions: partitions.into_values().collect(),
    }
}
