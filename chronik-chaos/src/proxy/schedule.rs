//! Decides when the steps of a scenario start and end. It does no I/O and reads no clock.
//!
//! The schedule is paused while a consumer waits for its first partitions, so that the consumer does not miss the faults.
//! A step that already hits requests still ends on time: it must do no more harm than the plan has shown, and it may be
//! what keeps the consumer from joining.

use std::time::Duration;

use chronik_proxy::RuleId;
use kafka_protocol::messages::ApiKey;

use super::scenario::Scenario;

/// The requests that a consumer sends between the start of its join and its first fetch, and rarely afterwards.
const JOIN_APIS: [ApiKey; 5] = [
    ApiKey::FindCoordinator,
    ApiKey::JoinGroup,
    ApiKey::SyncGroup,
    ApiKey::OffsetFetch,
    ApiKey::ListOffsets,
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum StepState {
    Waiting,
    Active {
        id: RuleId,
        /// `None` if the step has no time limit.
        remaining: Option<Duration>,
    },
    Ended,
}

pub(super) struct Schedule<'a> {
    scenario: &'a Scenario,
    steps: Vec<StepState>,
    /// The time since the first request, without the pauses.
    elapsed: Duration,
    is_paused: bool,
}

impl<'a> Schedule<'a> {
    pub(super) fn new(scenario: &'a Scenario) -> Self {
        Self {
            scenario,
            steps: vec![StepState::Waiting; scenario.steps.len()],
            elapsed: Duration::ZERO,
            is_paused: false,
        }
    }

    /// Lets time pass. `matched` gives the number of requests that a step has hit.
    pub(super) fn advance(
        &mut self,
        passed: Duration,
        awaits_consumer: bool,
        matched: impl Fn(usize) -> u64,
    ) {
        self.is_paused = awaits_consumer && !self.has_waiting_join_fault();
        if !self.is_paused {
            self.elapsed += passed;
        }

        for (index, state) in self.steps.iter_mut().enumerate() {
            if let StepState::Active {
                remaining: Some(remaining),
                ..
            } = state
                && (!self.is_paused || matched(index) > 0)
            {
                *remaining = remaining.saturating_sub(passed);
            }
        }
    }

    /// A fault that is aimed at the join would come too late after a pause.
    fn has_waiting_join_fault(&self) -> bool {
        self.scenario
            .steps
            .iter()
            .zip(&self.steps)
            .any(|(step, state)| {
                *state == StepState::Waiting
                    && step
                        .rule
                        .matches
                        .api
                        .is_some_and(|api| api.is_any(&JOIN_APIS))
            })
    }

    pub(super) fn must_start(&self, index: usize) -> bool {
        if self.is_paused || self.steps[index] != StepState::Waiting || self.is_over() {
            return false;
        }
        match self.scenario.steps[index].at {
            Some(at) => self.elapsed >= at.0,
            None => index == 0 || self.steps[index - 1] == StepState::Ended,
        }
    }

    pub(super) fn must_end(&self, index: usize, matched: u64) -> bool {
        let StepState::Active { remaining, .. } = self.steps[index] else {
            return false;
        };
        let count = self.scenario.steps[index].rule.count;
        remaining == Some(Duration::ZERO) || count.is_some_and(|count| matched >= count)
    }

    pub(super) fn start_step(&mut self, index: usize, id: RuleId) {
        let length = self.scenario.steps[index].length.map(|length| length.0);
        let remaining = [length, self.remaining()].into_iter().flatten().min();
        self.steps[index] = StepState::Active { id, remaining };
    }

    /// Returns the step's rule if it was active.
    pub(super) fn end_step(&mut self, index: usize) -> Option<RuleId> {
        let StepState::Active { id, .. } = self.steps[index] else {
            return None;
        };
        self.steps[index] = StepState::Ended;
        Some(id)
    }

    pub(super) fn is_over(&self) -> bool {
        let have_all_ended =
            !self.steps.is_empty() && self.steps.iter().all(|state| *state == StepState::Ended);
        have_all_ended || self.remaining() == Some(Duration::ZERO)
    }

    fn remaining(&self) -> Option<Duration> {
        Some(self.scenario.duration?.0.saturating_sub(self.elapsed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::span::Span;

    const SESSION_TIMEOUT: Duration = Duration::from_secs(45);

    /// Thirty seconds with two faults, of which the second starts after five.
    fn scenario(second_fault: &str) -> Scenario {
        let mut scenario = Scenario::from_rules(&[
            "lose_response".parse().unwrap(),
            second_fault.parse().unwrap(),
        ]);
        scenario.duration = Some(Span::from_ms(30_000));
        scenario.steps[1].at = Some(Span::from_ms(5_000));
        scenario
    }

    #[test]
    fn the_steps_wait_for_a_joining_consumer() {
        let scenario = scenario("disconnect");
        let mut schedule = Schedule::new(&scenario);
        schedule.start_step(0, RuleId(0));

        schedule.advance(SESSION_TIMEOUT, true, |_| 0);
        assert!(!schedule.must_end(0, 0) && !schedule.must_start(1) && !schedule.is_over());

        schedule.advance(Duration::from_secs(5), false, |_| 0);
        assert!(!schedule.must_end(0, 0) && schedule.must_start(1));

        schedule.advance(Duration::from_secs(25), false, |_| 0);
        assert!(schedule.must_end(0, 0) && schedule.is_over());
    }

    #[test]
    fn a_pause_does_not_prolong_a_fault_that_hits_requests() {
        let scenario = scenario("disconnect");
        let mut schedule = Schedule::new(&scenario);
        schedule.start_step(0, RuleId(0));

        schedule.advance(SESSION_TIMEOUT, true, |_| 1);
        assert!(schedule.must_end(0, 1));
    }

    #[test]
    fn a_fault_for_the_join_does_not_wait_for_the_join() {
        let scenario = scenario("disconnect api=sync_group");
        let mut schedule = Schedule::new(&scenario);

        schedule.advance(Duration::from_secs(5), true, |_| 0);
        assert!(schedule.must_start(1));
    }
}
