//! A node deletes only with a confirmed catalog and a clock that its peers share, and knows when it is cut off.

use super::*;

const EPOCH_MS: i64 = 1_800_000_000_000;
const MONTH_MS: i64 = 30 * 24 * 3_600_000;
const TICK: Duration = Duration::from_millis(100);
/// Follows from [`TICK`] and a failure timeout of one second.
const LEASE: Duration = Duration::from_secs(2);

struct Node {
    guard: Guard<Duration>,
    catalog: CatalogState<Duration>,
    elapsed: Duration,
    clock_offset_ms: i64,
}

/// Which nodes get confirmations from a metadata leader.
#[derive(Clone, Copy, PartialEq)]
enum Following {
    All,
    OnlyPeers,
    None,
}

impl Node {
    /// A node with a confirmed catalog, whose peers have clocks with these offsets from the true time.
    fn with_peers(offsets_ms: &[i64]) -> Node {
        let mut node = Node {
            guard: Guard::new(Timing::new(TICK, Duration::from_secs(1))),
            catalog: CatalogState {
                confirmed_at: Some(Duration::ZERO),
                is_applied: true,
                is_sole_member: false,
            },
            elapsed: Duration::ZERO,
            clock_offset_ms: 0,
        };
        node.hear_peers(offsets_ms);
        node
    }

    fn true_time_ms(&self) -> i64 {
        EPOCH_MS + self.elapsed.as_millis() as i64
    }

    fn now(&self) -> Now<Duration> {
        Now {
            monotonic: self.elapsed,
            wall_ms: self.true_time_ms() + self.clock_offset_ms,
        }
    }

    fn hear_peers(&mut self, offsets_ms: &[i64]) {
        for (id, offset_ms) in (2..).zip(offsets_ms) {
            let report = PeerReport {
                wall_ms: self.true_time_ms().saturating_add(*offset_ms),
                confirmed_ago: Some(Duration::ZERO),
            };
            self.guard
                .on_peer_report(NodeId(id), report, self.elapsed, self.elapsed);
        }
    }

    fn pause(&self) -> Option<Pause> {
        self.guard.check(self.catalog, self.now()).err()
    }

    /// Returns the status after each tick.
    fn run(&mut self, duration: Duration, following: Following) -> Vec<Status> {
        let end = self.elapsed + duration;
        let mut statuses = Vec::new();
        while self.elapsed < end {
            self.elapsed += TICK;
            if following == Following::All {
                self.catalog.confirmed_at = Some(self.elapsed);
            }
            if following != Following::None {
                self.hear_peers(&[0, 0]);
            }
            statuses.push(self.guard.tick(self.catalog, self.now()));
        }
        statuses
    }
}

#[test]
fn a_confirmation_is_good_for_one_lease_and_dates_the_permit() {
    let mut node = Node::with_peers(&[0, 0]);
    node.elapsed = LEASE - TICK;
    let permit = node.guard.check(node.catalog, node.now()).unwrap();
    assert_eq!(permit.now_ms, node.true_time_ms());
    assert_eq!(permit.confirmed_at_ms, EPOCH_MS);

    node.elapsed = LEASE;
    assert_eq!(node.pause(), Some(Pause::CatalogUnconfirmed));
}

#[test]
fn a_catalog_that_is_unconfirmed_or_has_unapplied_entries_permits_nothing() {
    let mut node = Node::with_peers(&[0, 0]);
    node.catalog.is_applied = false;
    assert_eq!(node.pause(), Some(Pause::CatalogUnconfirmed));

    node.catalog.is_applied = true;
    node.catalog.confirmed_at = None;
    assert_eq!(node.pause(), Some(Pause::CatalogUnconfirmed));
}

#[test]
fn a_jump_of_the_own_clock_pauses_deletions_before_the_next_heartbeat() {
    let mut node = Node::with_peers(&[0, 0]);
    for ahead_ms in [MONTH_MS, -MONTH_MS, MAX_CLOCK_OFFSET_MS + 1] {
        node.clock_offset_ms = ahead_ms;
        assert_eq!(node.pause(), Some(Pause::ClockDisagrees { ahead_ms }));
        assert_eq!(node.guard.cluster_time_ms(node.now()), EPOCH_MS);
    }

    node.clock_offset_ms = MAX_CLOCK_OFFSET_MS;
    assert_eq!(node.pause(), None);
}

#[test]
fn only_most_of_the_peers_pause_a_node_and_only_a_majority_sets_its_time() {
    // The offsets of the peers, whether the node pauses, and the offset of its cluster time.
    let cases: [(&[i64], bool, i64); 7] = [
        (&[0, MONTH_MS], false, 0),
        (&[0, 0, MONTH_MS, MONTH_MS], false, 0),
        (&[MONTH_MS], true, 0),
        (&[0, MONTH_MS, MONTH_MS], true, 0),
        (&[-MONTH_MS, MONTH_MS], true, 0),
        (&[i64::MIN, i64::MAX], true, 0),
        (&[0, MONTH_MS, MONTH_MS, MONTH_MS], true, MONTH_MS),
    ];
    for (peers, is_paused, offset_ms) in cases {
        let node = Node::with_peers(peers);
        assert_eq!(node.pause().is_some(), is_paused, "{peers:?}");
        let cluster_time_ms = node.guard.cluster_time_ms(node.now());
        assert_eq!(cluster_time_ms, EPOCH_MS + offset_ms, "{peers:?}");
    }
}

#[test]
fn in_a_tie_records_are_stamped_by_the_later_clock_and_nothing_expires() {
    let cases: [(&[i64], i64); 4] = [
        (&[MONTH_MS], MONTH_MS),
        (&[-MONTH_MS], 0),
        (&[0, MONTH_MS, MONTH_MS], MONTH_MS),
        (&[-MONTH_MS, -MONTH_MS], -MONTH_MS),
    ];
    for (peers, offset_ms) in cases {
        let node = Node::with_peers(peers);
        let record_time_ms = node.guard.record_time_ms(node.now());
        assert_eq!(record_time_ms, EPOCH_MS + offset_ms, "{peers:?}");
        assert!(node.pause().is_some(), "{peers:?}");
    }
}

#[test]
fn only_a_sole_voter_deletes_without_having_heard_a_peer() {
    let mut node = Node::with_peers(&[MONTH_MS]);
    node.elapsed = Duration::from_secs(60);
    node.catalog.confirmed_at = Some(node.elapsed);
    assert_eq!(node.pause(), Some(Pause::ClockUnchecked));

    node.catalog.is_sole_member = true;
    assert_eq!(node.pause(), None);
}

#[test]
fn a_delayed_response_is_not_taken_for_a_wrong_clock() {
    let mut node = Node::with_peers(&[0]);
    node.elapsed = Duration::from_secs(25);
    node.catalog.confirmed_at = Some(node.elapsed);
    let report = PeerReport {
        wall_ms: EPOCH_MS,
        confirmed_ago: Some(Duration::MAX),
    };
    node.guard
        .on_peer_report(NodeId(2), report, Duration::ZERO, node.elapsed);
    assert_eq!(node.pause(), None);
}

#[test]
fn a_node_is_cut_off_only_while_its_peers_follow_the_metadata_log() {
    let mut node = Node::with_peers(&[0, 0]);
    let cut_off = Status {
        pause: Some(Pause::CatalogUnconfirmed),
        is_cut_off: true,
    };
    let statuses = node.run(3 * LEASE, Following::OnlyPeers);
    assert_eq!(statuses.last(), Some(&cut_off));

    // The quorum is lost as well, so the node serves again.
    let statuses = node.run(LEASE, Following::None);
    assert!(!statuses.last().unwrap().is_cut_off);

    node.run(3 * LEASE, Following::OnlyPeers);
    assert_eq!(node.run(TICK, Following::All), [Status::default()]);
}

#[test]
fn the_loss_and_the_return_of_the_quorum_cut_off_no_node() {
    let mut node = Node::with_peers(&[0, 0]);

    // The peers get the last confirmation before the loss, and the first one after it.
    let mut statuses = node.run(5 * TICK, Following::OnlyPeers);
    statuses.extend(node.run(10 * LEASE, Following::None));
    let pause = statuses.last().unwrap().pause;
    assert_eq!(pause, Some(Pause::CatalogUnconfirmed));

    statuses.extend(node.run(LEASE / 2, Following::OnlyPeers));
    statuses.extend(node.run(LEASE, Following::All));
    assert!(statuses.iter().all(|status| !status.is_cut_off));
}

#[test]
fn the_pause_of_an_election_is_not_reported() {
    let mut node = Node::with_peers(&[0, 0]);
    node.catalog.is_applied = false;
    let statuses = node.run(LEASE / 2, Following::None);
    assert!(statuses.iter().all(|status| *status == Status::default()));
}

#[test]
fn a_node_that_has_returned_waits_for_its_catalog_but_not_for_a_lost_quorum() {
    let timing = Timing::new(TICK, Duration::from_secs(1));
    let returned_at = Duration::from_secs(60);
    let mut catalog = CatalogState {
        confirmed_at: Some(returned_at - TICK),
        is_applied: true,
        is_sole_member: false,
    };
    assert!(!timing.is_return_settled(catalog, returned_at, returned_at + LEASE));
    assert!(timing.is_return_settled(catalog, returned_at, returned_at + 2 * LEASE));

    catalog.confirmed_at = Some(returned_at);
    assert!(timing.is_return_settled(catalog, returned_at, returned_at + TICK));
}
