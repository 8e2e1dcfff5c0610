//! Decides when the poller may repeat each request, so that its cost stays bounded on a cluster of any size.

use std::collections::BTreeMap;

use super::{Part, Why};

/// One thing that the poller repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    Load(Part),
    /// The settings of topics that were created since all settings were loaded.
    NewConfigs,
    VisibleTopics,
    VisibleGroups,
}

/// What the cost of polling depends on.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Scale {
    /// The partitions that a step has covered.
    pub(super) partitions: u64,
    pub(super) has_admin: bool,
    pub(super) is_chronik: bool,
}

/// How a step went.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Attempt {
    pub(super) ended_at_ms: u64,
    pub(super) took_ms: u64,
    pub(super) failure: Option<Why>,
    /// Some node does not respond, so the time may have been spent waiting for a timeout.
    pub(super) is_degraded: bool,
}

#[derive(Debug, Default)]
pub(super) struct Schedule {
    turns: BTreeMap<Step, Turn>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Turn {
    due_ms: u64,
    /// The step is not repeated before this time, even if there is a reason to hurry.
    earliest_ms: u64,
    /// The request was denied or is not offered.
    is_refused: bool,
}

/// A denied request is repeated rarely, so that it does not fill the broker's audit log.
pub(super) const REFUSED_MS: u64 = 300_000;
/// The partition map shows all partitions of a cluster up to this size, so their leaders count as visible rows.
pub(super) const SMALL_CLUSTER: u64 = 1_000;
const PARTITIONS_PER_SECOND: u64 = 5_000;
const STATUS_MS: u64 = 1_000;
const VISIBLE_MS: u64 = 2_000;
const PASS_MS: u64 = 5_000;
const SIZES_MS: u64 = 60_000;
const CONFIGS_MS: u64 = 300_000;
/// A pause is at least this many times as long as the request took.
const PAUSE_FACTOR: u64 = 10;
const MIN_PAUSE_MS: u64 = 250;

impl Scale {
    /// The most partitions whose offsets are requested at once.
    pub(super) fn slice(self) -> u64 {
        self.offsets_per_second() * PASS_MS / 1000
    }

    /// The time that the offsets of all these partitions take at the highest rate.
    pub(super) fn cover_offsets_ms(self) -> u64 {
        self.partitions * 1000 / self.offsets_per_second()
    }

    /// On its Kafka port, Chronik looks up the offsets of one partition at a time.
    fn offsets_per_second(self) -> u64 {
        if self.is_chronik && !self.has_admin {
            1_000
        } else {
            PARTITIONS_PER_SECOND
        }
    }

    fn interval_ms(self, step: Step) -> u64 {
        let Step::Load(part) = step else {
            return VISIBLE_MS;
        };

        let cover_ms = self.partitions * 1000 / PARTITIONS_PER_SECOND;
        let pass_ms = cover_ms.max(PASS_MS);
        match part {
            // For these, every node of Chronik goes through all its replicas, but the response is short.
            Part::Nodes | Part::Rates | Part::Reassignments if self.has_admin => {
                cover_ms.max(STATUS_MS)
            }
            Part::Groups if self.has_admin => VISIBLE_MS,
            Part::Nodes | Part::Clients => VISIBLE_MS,
            Part::Offsets | Part::Groups => self.cover_offsets_ms().max(PASS_MS),
            Part::Sizes => pass_ms.max(SIZES_MS),
            Part::Configs
            | Part::NodeConfigs
            | Part::HangingTransactions
            | Part::HiddenTopics
            | Part::HiddenGroups => CONFIGS_MS,
            _ if self.partitions > SMALL_CLUSTER => pass_ms,
            Part::Topics | Part::ReplicaLag | Part::Raft if self.has_admin => STATUS_MS,
            _ => VISIBLE_MS,
        }
    }
}

impl Schedule {
    /// A step that has never run is due.
    pub(super) fn due_ms(&self, step: Step) -> u64 {
        self.turns.get(&step).map_or(0, |turn| turn.due_ms)
    }

    pub(super) fn record(&mut self, step: Step, scale: Scale, attempt: Attempt) {
        let mut rest_ms = (attempt.took_ms * PAUSE_FACTOR).max(MIN_PAUSE_MS);
        if attempt.is_degraded {
            // Ten timeouts would freeze the screen for a minute, just when a node has failed.
            rest_ms = rest_ms.min(attempt.took_ms.max(PASS_MS));
        }

        let is_refused = matches!(attempt.failure, Some(Why::Denied | Why::NotOffered));
        let mut interval_ms = scale.interval_ms(step);
        if is_refused {
            rest_ms = REFUSED_MS;
        } else if attempt.failure.is_some() {
            interval_ms = interval_ms.min(scale.interval_ms(Step::Load(Part::Offsets)));
        }

        let turn = Turn {
            due_ms: attempt.ended_at_ms + interval_ms.max(rest_ms),
            earliest_ms: attempt.ended_at_ms + rest_ms,
            is_refused,
        };
        self.turns.insert(step, turn);
    }

    /// Makes a step due as soon as the cost of its last run allows.
    pub(super) fn hasten(&mut self, step: Step) {
        if let Some(turn) = self.turns.get_mut(&step) {
            turn.due_ms = turn.earliest_ms;
        }
    }

    /// Makes every step due, except those that were refused.
    pub(super) fn reset(&mut self) {
        self.turns.retain(|_, turn| turn.is_refused);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZES: Step = Step::Load(Part::Sizes);

    fn schedule_after(step: Step, partitions: u64, attempt: Attempt) -> Schedule {
        let mut schedule = Schedule::default();
        let scale = Scale {
            partitions,
            ..Scale::default()
        };
        schedule.record(step, scale, attempt);
        schedule
    }

    #[test]
    fn a_larger_cluster_is_polled_less_often() {
        for (step, partitions, due_ms) in [
            (Step::Load(Part::Topics), 30, 2_000),
            (Step::Load(Part::Topics), 10_000, 5_000),
            (Step::Load(Part::Topics), 100_000, 20_000),
            (Step::Load(Part::Offsets), 30, 5_000),
            (Step::Load(Part::Offsets), 100_000, 20_000),
            (SIZES, 100_000, 60_000),
            (Step::Load(Part::Configs), 30, 300_000),
            (Step::Load(Part::Nodes), 100_000, 2_000),
            (Step::VisibleTopics, 100_000, 2_000),
        ] {
            let schedule = schedule_after(step, partitions, Attempt::default());
            assert_eq!(schedule.due_ms(step), due_ms, "{step:?} of {partitions}");
        }
    }

    #[test]
    fn the_kafka_port_of_chronik_is_asked_for_a_thousand_offsets_a_second() {
        let scale = Scale {
            partitions: 20_000,
            is_chronik: true,
            has_admin: false,
        };
        assert_eq!(scale.slice(), 5_000);
        assert_eq!(scale.interval_ms(Step::Load(Part::Offsets)), 20_000);
    }

    #[test]
    fn a_slow_response_lengthens_the_pause_tenfold_but_a_timeout_does_not() {
        let step = Step::VisibleTopics;
        let slow = Attempt {
            took_ms: 3_000,
            ..Attempt::default()
        };
        let mut schedule = schedule_after(step, 30, slow);
        schedule.hasten(step);
        assert_eq!(schedule.due_ms(step), 30_000);

        let timed_out = Attempt {
            is_degraded: true,
            ..slow
        };
        assert_eq!(schedule_after(step, 30, timed_out).due_ms(step), 5_000);
    }

    #[test]
    fn a_denied_request_waits_five_minutes_whatever_happens() {
        let denied = Attempt {
            failure: Some(Why::Denied),
            ..Attempt::default()
        };
        let mut schedule = schedule_after(SIZES, 30, denied);
        schedule.hasten(SIZES);
        schedule.reset();
        assert_eq!(schedule.due_ms(SIZES), 300_000);

        let failed = Attempt {
            failure: Some(Why::Unreachable),
            ..denied
        };
        assert_eq!(schedule_after(SIZES, 30, failed).due_ms(SIZES), 5_000);
    }
}
