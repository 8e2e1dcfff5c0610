//! Tracks which of the application's activities a fault has interrupted, to find `stalled`.
//!
//! Any client may resume an activity, because an application may replace a failed client with one that has another id.

use std::collections::BTreeMap;

use chronik_proxy::{Api, Event, Fault, RuleId};
use kafka_protocol::messages::ApiKey;

use super::cases::Origin;
use super::writes::is_successful;

/// An activity that has been idle for longer than this is not expected to go on after a broker's outage.
const IDLE_US_MAX: u64 = 2_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Activity {
    Producing,
    Consuming,
    Membership,
    Transactions,
}

/// The successful requests of one activity.
struct Successes {
    first_us: u64,
    latest: Origin,
}

#[derive(Default)]
pub(super) struct Recovery {
    successes: BTreeMap<Activity, Successes>,
    /// The latest request that a fault hit, for each activity that has had no success since.
    interrupted: BTreeMap<Activity, Origin>,
    latest_transactional_write: Option<Origin>,
}

impl Activity {
    /// What shows that the activity has resumed.
    pub(super) fn proof(self) -> &'static str {
        match self {
            Activity::Producing => "an acknowledged write",
            Activity::Consuming => "a successful fetch or commit",
            Activity::Membership => "a new assignment from the group",
            Activity::Transactions => "a committed transaction",
        }
    }
}

impl Recovery {
    pub(super) fn observe_fault(&mut self, origin: &Origin, fault: Fault, api: Option<Api>) {
        if matches!(fault, Fault::Rebalance { .. }) {
            self.interrupt(Activity::Membership, origin);
            return;
        }

        match api.and_then(|api| ApiKey::try_from(api.0).ok()) {
            Some(ApiKey::Produce | ApiKey::AddPartitionsToTxn | ApiKey::EndTxn) => {
                self.interrupt(Activity::Producing, origin)
            }
            Some(ApiKey::Fetch | ApiKey::OffsetCommit) => {
                self.interrupt(Activity::Consuming, origin)
            }
            Some(ApiKey::JoinGroup | ApiKey::SyncGroup) => {
                self.interrupt(Activity::Membership, origin)
            }
            _ => {}
        }
    }

    /// An outage also closes connections between two requests. It interrupts the activities that were going on steadily,
    /// but not a burst that was over.
    pub(super) fn observe_outage(&mut self, origin: &Origin) {
        for activity in [Activity::Producing, Activity::Consuming] {
            let Some(Successes { first_us, latest }) = self.successes.get(&activity) else {
                continue;
            };
            let active_us = latest.answered_us.saturating_sub(*first_us);
            let idle_us = origin.answered_us.saturating_sub(latest.answered_us);
            if idle_us < active_us.min(IDLE_US_MAX) {
                let client = latest.client.clone();
                self.interrupt(
                    activity,
                    &Origin {
                        client,
                        ..origin.clone()
                    },
                );
            }
        }
    }

    /// A restarted consumer has to join and fetch again, but it may have no input left from which to write.
    pub(super) fn observe_restart(&mut self, origin: Origin) {
        let has_consumed = self.successes.contains_key(&Activity::Consuming)
            || self.interrupted.contains_key(&Activity::Consuming);
        let activity = if has_consumed {
            Activity::Consuming
        } else {
            Activity::Producing
        };
        self.interrupted = BTreeMap::from([(activity, origin.clone())]);
        if self.successes.contains_key(&Activity::Membership) {
            self.interrupted.insert(Activity::Membership, origin);
        }
        self.latest_transactional_write = None;
    }

    /// Acknowledged writes and aborts do not show that a transactional application works. If it has written since its
    /// latest commit when the faults end, it has to commit again.
    pub(super) fn expect_commit(&mut self, rule: RuleId) {
        if let Some(mut write) = self.latest_transactional_write.take() {
            write.rule = write.rule.or(Some(rule));
            self.interrupt(Activity::Transactions, &write);
        }
    }

    fn interrupt(&mut self, activity: Activity, origin: &Origin) {
        let successes = self.successes.get(&activity);
        if successes.is_none_or(|successes| successes.latest.requested_us < origin.requested_us) {
            self.interrupted.insert(activity, origin.clone());
        }
    }

    pub(super) fn observe(&mut self, origin: &Origin, event: &Event) {
        match event {
            Event::Produce(batch) if batch.transactional_id.is_some() => {
                self.latest_transactional_write = Some(origin.clone());
            }
            Event::EndTxn {
                commit: true,
                error: Some(0),
                ..
            } => self.record_success(Activity::Transactions, origin),
            _ => {}
        }

        let activity = match event {
            Event::Produce(batch) if is_successful(batch) => Activity::Producing,
            Event::EndTxn { error: Some(0), .. } => Activity::Producing,
            Event::Fetch { partitions }
                if partitions.is_empty() || partitions.iter().any(|fetched| fetched.error == 0) =>
            {
                Activity::Consuming
            }
            Event::ShareFetch { .. } | Event::Commit { error: Some(0), .. } => Activity::Consuming,
            Event::Assigned { .. } => Activity::Membership,
            _ => return,
        };
        self.record_success(activity, origin);
    }

    fn record_success(&mut self, activity: Activity, origin: &Origin) {
        let first_us = self
            .successes
            .get(&activity)
            .map_or(origin.requested_us, |successes| successes.first_us);
        self.successes.insert(
            activity,
            Successes {
                first_us,
                latest: origin.clone(),
            },
        );

        // A request that was already in flight does not show that the application has survived the fault.
        if self
            .interrupted
            .get(&activity)
            .is_some_and(|hit| origin.requested_us >= hit.requested_us)
        {
            self.interrupted.remove(&activity);
        }
    }

    pub(super) fn has_seen_success(&self) -> bool {
        self.successes.contains_key(&Activity::Producing)
            || self.successes.contains_key(&Activity::Consuming)
    }

    pub(super) fn has_success_since(&self, time_us: u64) -> bool {
        self.successes
            .values()
            .any(|successes| successes.latest.answered_us >= time_us)
    }

    pub(super) fn interrupted(&self) -> &BTreeMap<Activity, Origin> {
        &self.interrupted
    }
}
