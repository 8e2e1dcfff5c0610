//! Tests of the campaign queue and of the contact with the quorum. The simulator tests the scheduler as a whole.

use std::time::Duration;

use super::campaigns::Campaigns;
use super::queue::CampaignQueue;
use super::{QuorumContact, Settings};
use crate::ids::{GroupUid, NodeId};

const GROUP: GroupUid = GroupUid(1024);
const NOW: Duration = Duration::ZERO;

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
