//! The rules of a running proxy, and the choice of one for a request.

use std::collections::HashMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::limits::MAX_TABLE_ENTRIES;
use crate::request::{Request, printable};
use crate::{Fault, Rule};

/// A group gets this long to recover before the same rule removes another member. It would never be stable otherwise.
const REBALANCE_PAUSE_US: u64 = 10_000_000;

/// Rules are numbered from 0 in the order in which they were added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RuleId(pub usize);

/// A rule that was chosen for a request or a connection.
#[derive(Clone)]
pub(crate) struct Selected {
    pub(crate) id: RuleId,
    pub(crate) rule: Arc<Rule>,
}

pub(crate) struct ActiveRules {
    entries: Vec<Entry>,
    random: fastrand::Rng,
}

struct Entry {
    rule: Arc<Rule>,
    is_removed: bool,
    /// Counts against the rule's `count`. It includes faults of which it is not known yet whether they take effect.
    selected: u64,
    injected: u64,
    /// When each group was last rebalanced.
    rebalanced_us: HashMap<String, u64>,
}

impl ActiveRules {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            entries: Vec::new(),
            random: fastrand::Rng::with_seed(seed),
        }
    }

    pub(crate) fn add(&mut self, rule: Rule) -> RuleId {
        self.entries.push(Entry {
            rule: Arc::new(rule),
            is_removed: false,
            selected: 0,
            injected: 0,
            rebalanced_us: HashMap::new(),
        });
        RuleId(self.entries.len() - 1)
    }

    pub(crate) fn remove(&mut self, id: RuleId) {
        if let Some(entry) = self.entries.get_mut(id.0) {
            entry.is_removed = true;
        }
    }

    pub(crate) fn injected(&self, id: RuleId) -> u64 {
        self.entries.get(id.0).map_or(0, |entry| entry.injected)
    }

    /// How often the application was to be killed.
    pub(crate) fn kills(&self) -> u64 {
        self.entries
            .iter()
            .filter(|entry| entry.rule.fault == Fault::Kill)
            .map(|entry| entry.injected)
            .sum()
    }

    /// The rule that has taken this broker down.
    pub(crate) fn outage(&self, broker: Option<i32>) -> Option<Selected> {
        let index = self.entries.iter().position(|entry| {
            !entry.is_removed && entry.rule.is_outage() && entry.rule.covers_broker(broker)
        })?;
        Some(Selected {
            id: RuleId(index),
            rule: self.entries[index].rule.clone(),
        })
    }

    /// Chooses the first rule that applies. The caller follows up with [`Self::confirm`] or [`Self::release`].
    pub(crate) fn select(&mut self, request: &Request) -> Option<Selected> {
        for (index, entry) in self.entries.iter_mut().enumerate() {
            let rule = &entry.rule;
            let is_spent = rule.count.is_some_and(|count| entry.selected >= count);
            if entry.is_removed || is_spent || rule.is_outage() || !rule.covers_request(request) {
                continue;
            }
            if rule
                .percent
                .is_some_and(|percent| self.random.f64() * 100.0 >= percent)
            {
                continue;
            }

            if let Fault::Rebalance { .. } = rule.fault
                && let Some(member) = request.member()
            {
                let now_us = request.origin.requested_us;
                let recent = &mut entry.rebalanced_us;
                recent.retain(|_, at_us| now_us < *at_us + REBALANCE_PAUSE_US);
                let group = printable(member.group);
                if recent.contains_key(&group) || recent.len() >= MAX_TABLE_ENTRIES {
                    continue;
                }
                recent.insert(group, now_us);
            }

            entry.selected += 1;
            return Some(Selected {
                id: RuleId(index),
                rule: rule.clone(),
            });
        }
        None
    }

    /// Counts a fault that took effect.
    pub(crate) fn confirm(&mut self, id: RuleId) {
        self.entries[id.0].injected += 1;
    }

    /// Takes back a selection that had no effect, so that the rule applies to a later request.
    pub(crate) fn release(&mut self, id: RuleId, request: &Request) {
        let entry = &mut self.entries[id.0];
        entry.selected -= 1;
        if let Some(member) = request.member() {
            entry.rebalanced_us.remove(&printable(member.group));
        }
    }
}
