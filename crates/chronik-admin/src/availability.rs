//! Applies `chronik_analysis::availability` to the API's messages, for the server and for `chronikctl`.

use std::time::Duration;

pub use chronik_analysis::availability::{MAX_LAG, Position};

use crate::v1::{Progress, RaftView};

/// Whether a leader has observed that the replica on a node is caught up.
///
/// A leader lists two replicas of a wiped node until the new one has replaced the old one, which still has the vote.
pub fn is_caught_up(leader: &RaftView, node: u64) -> bool {
    let mut replicas = leader.progress.iter().filter(|peer| peer.node_id == node);
    match (replicas.next(), replicas.next()) {
        (Some(peer), None) => read_position(leader, peer).is_caught_up(),
        _ => false,
    }
}

fn read_position(leader: &RaftView, peer: &Progress) -> Position {
    Position {
        matched: peer.matched,
        term_start: leader
            .term_start
            .unwrap_or_else(|| estimate_term_start(leader)),
        lag: Duration::from_millis(peer.lag_ms),
        is_in_isr: peer.in_sync,
    }
}

/// Version 0.1.0 does not report where a term begins. Early in the term, a replica therefore needs every entry. Later
/// its lag is enough, because a replica that lacks the term's first entry lags by the whole length of the term.
fn estimate_term_start(leader: &RaftView) -> u64 {
    let term_age = Duration::from_millis(leader.since_ms.unwrap_or(0));
    if term_age > 2 * MAX_LAG {
        1
    } else {
        leader.last.unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leader_of(matched: &[u64]) -> RaftView {
        let progress = matched.iter().map(|matched| Progress {
            node_id: 2,
            matched: *matched,
            in_sync: true,
            ..Progress::default()
        });
        RaftView {
            last: Some(100),
            progress: progress.collect(),
            ..RaftView::default()
        }
    }

    #[test]
    fn a_new_leader_of_the_first_release_counts_only_replicas_with_every_entry() {
        assert!(is_caught_up(&leader_of(&[100]), 2));
        let mut leader = leader_of(&[99]);
        assert!(!is_caught_up(&leader, 2));
        leader.since_ms = Some(60_000);
        assert!(is_caught_up(&leader, 2));
    }

    #[test]
    fn a_wiped_node_is_not_caught_up_while_its_old_replica_is_a_member() {
        assert!(!is_caught_up(&leader_of(&[100, 100]), 2));
    }
}
