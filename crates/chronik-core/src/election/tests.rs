//! Tests of the campaign queue, of the contact with the quorum, and of the target of a transfer. The simulator tests the
//! scheduler as a whole.

use std::time::Duration;

use bytes::Bytes;

use super::campaigns::Campaigns;
use super::queue::CampaignQueue;
use super::{Command, Event, GroupEvent, Host, LocalReplica, QuorumContact, Scheduler, Settings};
use crate::ids::{GroupUid, NodeId, ReplicaId};
use crate::raft::eraftpb::{Message, MessageType};
use crate::raft::{Lag, RaftAction, RaftGroup, Stored};

const GROUP: GroupUid = GroupUid(1024);
const NOW: Duration = Duration::ZERO;
const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// Node 1, which leads one group of three voters.
struct Leader {
    raft: RaftGroup,
}

impl Leader {
    fn new() -> Leader {
        let settings = crate::raft::Settings {
            uid: GROUP,
            replica: 1,
            boot: 1,
            election_ticks: 10,
            heartbeat_ticks: 2,
            applies_entries: false,
            lag: Lag {
                max_ticks: 40,
                rejoin_ticks: 8,
            },
        };
        let mut leader = Leader {
            raft: RaftGroup::new(&settings, Stored::new(vec![1, 2, 3])),
        };
        leader.raft.assume_initial_leadership();
        leader.complete_writes();
        leader.acknowledge(2, 2);
        leader
    }

    fn acknowledge(&mut self, follower: u64, index: u64) {
        let mut response = Message {
            to: 1,
            from: follower,
            term: self.raft.term(),
            index,
            ..Message::default()
        };
        response.set_msg_type(MessageType::MsgAppendResponse);
        self.raft.step(response).unwrap();
        self.complete_writes();
    }

    fn complete_writes(&mut self) {
        let mut actions = Vec::new();
        self.raft.drain(&mut actions);
        for action in actions {
            if let RaftAction::Persist(persist) = action {
                self.raft.persisted(persist.number, &mut Vec::new());
            }
        }
        self.raft.drain(&mut Vec::new());
    }
}

impl Host for Leader {
    fn replica(&self, _: GroupUid) -> Option<LocalReplica<'_>> {
        Some(LocalReplica {
            raft: &self.raft,
            assignment: &NODES,
            is_ranked: false,
            incomplete: &[],
        })
    }

    fn groups(&self) -> impl Iterator<Item = GroupUid> {
        std::iter::once(GROUP)
    }

    fn is_current_incarnation(&self, _: ReplicaId) -> bool {
        true
    }

    fn is_damaged_on(&self, _: NodeId, _: GroupUid) -> bool {
        false
    }

    fn incomplete_groups(&self) -> impl Iterator<Item = GroupUid> {
        std::iter::empty()
    }

    fn is_disk_full(&self) -> bool {
        false
    }

    fn nodes_in_maintenance(&self) -> impl Iterator<Item = NodeId> {
        std::iter::empty::<NodeId>()
    }
}

#[test]
fn the_earliest_deadline_fires_once() {
    let mut queue = CampaignQueue::new();
    let [early, late] = [1, 2].map(Duration::from_secs);
    queue.schedule(GROUP, late);
    queue.schedule(GROUP, early);
    queue.schedule(GROUP, late);
    assert_eq!(queue.pop_due(NOW), None);
    assert_eq!(queue.pop_due(early), Some(GROUP));
    assert_eq!(queue.pop_due(late), None);
}

#[test]
fn a_cancelled_campaign_can_be_rescheduled_for_later() {
    let mut queue = CampaignQueue::new();
    let later = Duration::from_secs(1);
    queue.schedule(GROUP, NOW);
    queue.cancel(GROUP);
    queue.schedule(GROUP, later);
    assert_eq!(queue.pop_due(NOW), None);
    assert_eq!(queue.pop_due(later), Some(GROUP));
}

#[test]
fn a_deadline_of_the_previous_election_does_not_affect_the_next() {
    let mut queue = CampaignQueue::new();
    queue.schedule(GROUP, NOW);
    queue.cancel(GROUP);
    assert_eq!(queue.pop_due(NOW), None);
    queue.schedule(GROUP, NOW);
    assert_eq!(queue.pop_due(NOW), Some(GROUP));
}

#[test]
fn a_group_that_keeps_failing_does_not_starve_the_others() {
    let settings = Settings::new(NodeId(1), Duration::from_secs(1));
    let mut campaigns = Campaigns::new(settings);
    let other = GroupUid(GROUP.0 + 1);
    campaigns.mark_wanted(GROUP);
    for _ in 0..100 {
        campaigns.record_campaign(NOW, GROUP, false);
    }

    campaigns.enqueue(GROUP, true);
    campaigns.enqueue(other, false);
    assert_eq!(campaigns.pop_admitted(NOW), Some(other));
    assert_eq!(campaigns.pop_admitted(NOW), Some(GROUP));
}

#[test]
fn repeated_elections_wait_for_two_slow_fsyncs_but_not_forever() {
    let two_fsyncs = 2 * Duration::from_secs(3);
    let minute = Duration::from_secs(60);
    let settings = Settings::new(NodeId(1), Duration::from_secs(1));
    let mut candidate = Campaigns::new(settings.clone());
    let mut voter = Campaigns::new(settings);

    for _ in 0..100 {
        candidate.record_campaign(NOW, GROUP, true);
        voter.on_voted_for_other(NOW, GROUP);
    }

    assert!(candidate.awaits_votes(NOW + two_fsyncs, GROUP, Duration::ZERO));
    assert!(!candidate.awaits_votes(NOW + minute, GROUP, Duration::ZERO));
    assert!((two_fsyncs..minute).contains(&voter.other_election_timeout(GROUP)));
}

#[test]
fn only_an_uninterrupted_loss_of_the_quorum_counts() {
    let mut contact = QuorumContact::new(Duration::from_secs(6));
    let mut is_lost =
        |second, has_contact| contact.record(Duration::from_secs(second), has_contact);

    assert!(!is_lost(0, false));
    assert!(!is_lost(5, true));
    assert!(!is_lost(6, false));
    assert!(!is_lost(11, false));
    assert!(is_lost(12, false));
    assert!(!is_lost(13, true));
}

#[test]
fn a_slow_disk_is_left_only_for_a_follower_that_has_caught_up() {
    // The entries through 102 are committed, and 100 more are in flight. Only node 3 has a fast disk.
    let rows = [
        (2, true, false, "far behind"),
        (37, true, false, "one entry more than the maximum lag"),
        (38, true, true, "the maximum lag"),
        (101, false, false, "its catch-up may be throttled"),
        (102, false, true, "it lacks only the entries in flight"),
    ];
    for (matched, is_in_sync, is_transferred, case) in rows {
        let mut leader = Leader::new();
        let records = vec![Bytes::from_static(b"record"); 200];
        leader.raft.propose(records).unwrap();
        leader.complete_writes();
        leader.acknowledge(2, 102);
        leader.acknowledge(3, matched);
        leader.raft.tick();
        leader.raft.remove_from_isr(|peer| peer == 3 && !is_in_sync);

        let mut scheduler = Scheduler::new(Settings::new(NodeId(1), Duration::from_secs(1)));
        let slow = Duration::from_secs(2);
        scheduler.update_disks(NOW, [(NodeId(1), slow), (NodeId(2), slow)]);
        let elected = Event::Group(GROUP, GroupEvent::LeaderElected(NodeId(1)));
        _ = scheduler.step(NOW, elected, &leader);
        for node in [NodeId(2), NodeId(3)] {
            _ = scheduler.step(NOW, Event::NodeAlive { node, boot: 1 }, &leader);
        }

        let actions = scheduler.step(NOW, Event::DiskBehind, &leader);
        let has_transfer = actions
            .iter()
            .any(|action| action.command == Command::TransferLeadership(3));
        assert_eq!(has_transfer, is_transferred, "{case}");
    }
}
