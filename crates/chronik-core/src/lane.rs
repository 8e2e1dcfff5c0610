//! Chooses among the bulk lanes to a node, which are connections that keep their own order but overtake each other.

use chronik_fault::injected;
use raft::eraftpb::Message;

use crate::ids::GroupUid;

/// Returns which of `lanes` carries a message. It depends on the group alone: an append that overtakes another is
/// rejected, and the leader sends everything after it again.
pub fn choose_bulk_lane(group: GroupUid, message: &Message, lanes: usize) -> usize {
    if injected!(GroupOnTwoLanes) {
        GroupUid(group.0 ^ (message.index & 1)).spread_over(lanes)
    } else {
        group.spread_over(lanes)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Sends appends of many groups, and delivers one whole lane after the other.
    fn arrives_in_order(lanes: usize) -> bool {
        let mut queues = vec![Vec::new(); lanes];
        for index in 1..=4 {
            let message = Message {
                index,
                ..Message::default()
            };
            for group in (1024..1124).map(GroupUid) {
                queues[choose_bulk_lane(group, &message, lanes)].push((group, index));
            }
        }

        let mut last = BTreeMap::new();
        let mut delivered = queues.into_iter().flatten();
        delivered.all(|(group, index)| last.insert(group, index).unwrap_or(0) + 1 == index)
    }

    #[test]
    fn the_appends_of_a_group_keep_their_order() {
        assert!((1..=8).all(arrives_in_order));
    }

    #[cfg(feature = "plant")]
    #[test]
    fn the_planted_lane_fault_is_detected() {
        let _guard = chronik_fault::inject(chronik_fault::Fault::GroupOnTwoLanes);
        assert!((2..=8).all(|lanes| !arrives_in_order(lanes)));
    }

    #[test]
    fn the_groups_that_one_node_leads_are_spread_evenly() {
        for (nodes, lanes) in (1..=12).flat_map(|nodes| (1..=8).map(move |lanes| (nodes, lanes))) {
            let mut counts = vec![0; lanes];
            for number in 0..100 * lanes as u64 {
                counts[GroupUid(1024 + number * nodes).spread_over(lanes)] += 1;
            }
            assert!(counts.iter().all(|count| *count <= 110), "{counts:?}");
        }
    }
}
