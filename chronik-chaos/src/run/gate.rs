//! What the driver does only on a deployed cluster: it takes each fault through the health gate, and obeys aborts.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::Duration;

use super::driver::Driver;
use super::{RunError, TICK};
use crate::nemesis::Victims;
use crate::output;
use crate::safety::{Guard, choose_victims};
use crate::scenario::Fault;
use crate::schedule::{FaultTarget, Planned};

impl Driver<'_> {
    /// Returns the victims of the step at this index if it may begin now. Otherwise the step stays due.
    pub(super) fn pass_gate(&mut self, index: usize) -> Option<Victims> {
        if !self.guard.as_mut()?.request_gate() {
            return None;
        }
        self.guard.as_mut()?.report_health(self.screen);

        let step = self.planned[index].clone();
        let mut cluster = self.cluster_for(&step);
        if let Some(leader) = self.guard.as_ref()?.quorum_leader() {
            cluster.metadata_leader = cluster.ids.number_of(leader);
        }
        let rules = self.stage.rules.as_ref()?;
        let mut victims = choose_victims(&step, &cluster, &rules.spared, &mut self.rng_for(&step));

        // Each further node of a rolling restart becomes a step of its own, which has to pass the gate again.
        let mut later = Vec::new();
        if step.fault == Fault::Restart && victims.nodes.len() > 1 {
            later = victims.nodes.split_off(1);
        }

        let impact = rules.predict_impact(&step, &victims, &self.stage.world.target);
        if !self
            .guard
            .as_mut()?
            .admit(&step.id, impact, step.is_random())
        {
            return None;
        }

        for node in later.into_iter().rev() {
            let id = cluster.ids.id_of(node);
            let next = Planned {
                id: format!("{}.n{id}", step.id),
                target: FaultTarget::Expression(format!("n{id}")),
                ..step.clone()
            };
            self.planned.insert(index + 1, next);
        }
        Some(victims)
    }

    /// Tells the guard of a fault that was due at this time. The later steps keep their distance from it.
    pub(super) fn note_gated_injection(&mut self, due: Duration) {
        if let Some(guard) = &mut self.guard {
            guard.note_effect();
        }

        let delay = self.journal.clock.elapsed().saturating_sub(due);
        self.gate_delay += delay;
        for step in &mut self.planned {
            step.when = step.when.later(delay);
        }
    }

    pub(super) fn is_aborted(&self) -> bool {
        self.guard.as_ref().and_then(Guard::aborted).is_some()
    }

    /// Waits until the former victims pass the gate, and returns the broker ids of the nodes that are lost.
    pub(super) fn await_health(&mut self, timeout: Duration) -> Result<BTreeSet<i32>, RunError> {
        while self.guard.as_ref().is_some_and(Guard::is_recovering) {
            self.check_exits()?;
            sleep(TICK);
        }

        let Some(guard) = &self.guard else {
            return Ok(BTreeSet::new());
        };
        guard.await_maintenance(timeout);

        let lost = guard.lost_nodes();
        for id in &lost {
            output::stderr_line(format!(
                "node {id} was not seen to recover; run `chronik-chaos heal --target ...` and `chronikctl doctor`"
            ));
        }
        Ok(lost)
    }
}
