//! Tests the failure detector, the breaker and the backoff, without a network or a clock.

use std::time::{Duration, Instant};

use chronik_core::ids::NodeId;

use crate::peer::backoff::Backoff;
use crate::peer::breaker::{Breaker, State};
use crate::peer::frame::Condition;
use crate::peer::limits::FAILED_DIALS;
use crate::peer::liveness::{FailureDetector, Liveness, LivenessSignal, SuspectReason};

const NODE: NodeId = NodeId(2);
const FAILURE_TIMEOUT: Duration = Duration::from_secs(1);
const HEALTHY: LivenessSignal = LivenessSignal::NodeHeartbeat {
    boot: 7,
    condition: Condition::Healthy,
};
const ALIVE: Liveness = Liveness::Alive {
    node: NODE,
    boot: 7,
};

fn suspect(why: SuspectReason) -> Liveness {
    Liveness::Suspect { node: NODE, why }
}

#[test]
fn a_timeout_suspects_a_node_until_its_next_heartbeat() {
    let start = Instant::now();
    let mut detector = FailureDetector::new(NODE, FAILURE_TIMEOUT, start);
    assert_eq!(detector.on_signal(HEALTHY, start), Some(ALIVE));
    assert_eq!(
        detector.on_signal(HEALTHY, start + FAILURE_TIMEOUT / 2),
        None
    );

    let deadline = start + FAILURE_TIMEOUT * 3 / 2;
    assert_eq!(detector.deadline(), Some(deadline));
    assert_eq!(detector.check_timeout(start + FAILURE_TIMEOUT), None);
    assert_eq!(
        detector.check_timeout(deadline),
        Some(suspect(SuspectReason::Silent))
    );
    assert_eq!(detector.deadline(), None);
    assert_eq!(detector.check_timeout(deadline + FAILURE_TIMEOUT), None);
    assert_eq!(detector.on_signal(HEALTHY, deadline), Some(ALIVE));
}

#[test]
fn a_stalled_detector_grants_a_grace_period() {
    let start = Instant::now();
    let mut detector = FailureDetector::new(NODE, FAILURE_TIMEOUT, start);
    detector.on_signal(HEALTHY, start);
    let woken = start + FAILURE_TIMEOUT * 5;
    assert_eq!(detector.check_timeout(woken), None);

    let deadline = detector.deadline().expect("it is not suspected yet");
    assert!(deadline > woken && deadline < woken + FAILURE_TIMEOUT);
    assert_eq!(
        detector.check_timeout(deadline),
        Some(suspect(SuspectReason::Silent))
    );
}

#[test]
fn a_new_suspect_reason_is_reported() {
    let start = Instant::now();
    let mut detector = FailureDetector::new(NODE, FAILURE_TIMEOUT, start);
    detector.on_signal(HEALTHY, start);
    let later = start + FAILURE_TIMEOUT / 2;
    let stalled = detector.on_signal(LivenessSignal::Reported(Condition::WalStalled), later);
    assert_eq!(stalled, Some(suspect(SuspectReason::Stalled)));
    assert_eq!(
        detector.on_signal(LivenessSignal::Reported(Condition::WalStalled), later),
        None
    );

    let deadline = later + FAILURE_TIMEOUT;
    assert_eq!(detector.deadline(), Some(deadline));
    assert_eq!(
        detector.check_timeout(deadline),
        Some(suspect(SuspectReason::Silent))
    );
    assert_eq!(detector.deadline(), None);

    let refused =
        (0..FAILED_DIALS).find_map(|_| detector.on_signal(LivenessSignal::DialFailed, deadline));
    assert_eq!(refused, Some(suspect(SuspectReason::Refused)));
}

#[test]
fn a_node_that_never_responded_is_suspected() {
    let start = Instant::now();
    let mut detector = FailureDetector::new(NODE, FAILURE_TIMEOUT, start);
    let change = detector.check_timeout(start + FAILURE_TIMEOUT);
    assert_eq!(change, Some(suspect(SuspectReason::Silent)));
}

#[test]
fn two_failed_reconnects_suspect_a_node_at_once() {
    let now = Instant::now();
    let mut detector = FailureDetector::new(NODE, FAILURE_TIMEOUT, now);
    detector.on_signal(HEALTHY, now);
    assert_eq!(detector.on_signal(LivenessSignal::Broken, now), None);
    assert_eq!(detector.on_signal(LivenessSignal::DialFailed, now), None);
    let change = detector.on_signal(LivenessSignal::DialFailed, now);
    assert_eq!(change, Some(suspect(SuspectReason::Refused)));
}

#[test]
fn failed_connects_do_not_suspect_a_responding_node() {
    let now = Instant::now();
    let mut detector = FailureDetector::new(NODE, FAILURE_TIMEOUT, now);
    for _ in 0..10 {
        detector.on_signal(HEALTHY, now);
        assert_eq!(detector.on_signal(LivenessSignal::DialFailed, now), None);
    }
}

#[test]
fn a_responding_node_with_a_stalled_wal_is_suspected() {
    let now = Instant::now();
    let mut detector = FailureDetector::new(NODE, FAILURE_TIMEOUT, now);
    detector.on_signal(HEALTHY, now);
    let stalled = LivenessSignal::NodeHeartbeat {
        boot: 7,
        condition: Condition::WalStalled,
    };
    assert_eq!(
        detector.on_signal(stalled, now),
        Some(suspect(SuspectReason::Stalled))
    );
    assert_eq!(detector.on_signal(stalled, now), None);
    assert_eq!(detector.on_signal(HEALTHY, now), Some(ALIVE));
}

#[test]
fn a_ping_can_make_its_sender_suspected_but_not_alive() {
    let now = Instant::now();
    let mut detector = FailureDetector::new(NODE, FAILURE_TIMEOUT, now);
    detector.on_signal(HEALTHY, now);

    let frozen = LivenessSignal::Reported(Condition::ThreadFrozen);
    assert_eq!(
        detector.on_signal(frozen, now),
        Some(suspect(SuspectReason::Frozen))
    );
    let healthy = LivenessSignal::Reported(Condition::Healthy);
    assert_eq!(detector.on_signal(healthy, now), None);
    assert_eq!(detector.on_signal(HEALTHY, now), Some(ALIVE));
}

#[test]
fn a_restart_is_reported() {
    let now = Instant::now();
    let mut detector = FailureDetector::new(NODE, FAILURE_TIMEOUT, now);
    detector.on_signal(HEALTHY, now);
    let restarted = LivenessSignal::NodeHeartbeat {
        boot: 8,
        condition: Condition::Healthy,
    };
    let change = detector.on_signal(restarted, now);
    assert_eq!(
        change,
        Some(Liveness::Alive {
            node: NODE,
            boot: 8
        })
    );
}

#[test]
fn the_breaker_opens_after_two_failures_and_closes_on_a_response() {
    let mut breaker = Breaker::new();
    breaker.attempt();
    breaker.failed();
    assert_eq!(breaker.state(), State::Closed);

    breaker.attempt();
    breaker.failed();
    assert_eq!(breaker.state(), State::Open);
    breaker.attempt();
    assert_eq!(breaker.state(), State::HalfOpen);

    breaker.failed();
    assert_eq!(breaker.state(), State::Open);
    breaker.attempt();
    breaker.on_response();
    assert_eq!(breaker.state(), State::Closed);
    breaker.failed();
    assert_eq!(breaker.state(), State::Closed);
}

#[test]
fn a_timeout_opens_the_breaker() {
    let mut breaker = Breaker::new();
    breaker.on_timeout();
    assert_eq!(breaker.state(), State::Open);
}

#[test]
fn backoff_grows_to_its_cap_and_resets_on_success() {
    let longest = Duration::from_secs(1);
    let mut backoff = Backoff::new(longest);
    let pauses: Vec<Duration> = (0..40).map(|_| backoff.next()).collect();
    assert!(pauses[0] <= Duration::from_millis(50));
    assert!(pauses.iter().all(|pause| *pause <= longest));
    assert!(pauses[20..].iter().all(|pause| *pause >= longest * 3 / 4));
    backoff.reset();
    assert!(backoff.next() <= Duration::from_millis(50));
}
