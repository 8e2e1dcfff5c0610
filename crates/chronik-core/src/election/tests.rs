//! Tests of the campaign queue. The simulator tests the scheduler as a whole.

use std::time::Duration;

use super::queue::CampaignQueue;
use crate::ids::GroupUid;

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
