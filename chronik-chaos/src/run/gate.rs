//! What the driver does only on a deployed cluster: it takes each fault through the health gate, and obeys aborts.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::Duration;

use super::driver::Driver;
use super::{RunError, TICK};
use crate::nemesis::Victims;
use crate::output;
use crate::safety::{Guard, Impact, choose_victims};
use crate::scenario::{CLIENTS, Fault};
use crate::schedule::{FaultTarget, Planned};

impl Driver<'_> {
    /// Returns the victims of the step at this index if it may begin now. Otherwise the step stays due.
    pub(super) fn pass_gate(&mut self, index: usize) -> Option<Victims> {
        if !self.guard.as_mut()?.request_gate() {
            return None;
        }

        let step = self.planned[index].clone();
        let mut cluster = self.cluster_for(&step);
        if let Some(leader) = self.guard.as_ref()?.quorum_leader() {
            cluster.metadata_leader = cluster.ids.number_of(leader);
        }
        let spared = &self.stage.rules.as_ref()?.spared;
        let mut victims = choose_victims(&step, &cluster, spared, &mut self.rng_for(&step));

        // Each further node of a rolling restart becomes a step of its own, which has to pass the gate again.
        let mut later = Vec::new();
        if step.fault == Fault::Restart && victims.nodes.len() > 1 {
            later = victims.nodes.split_off(1);
        }

        let impact = self.impact_of(&victims);
        if !self.guard.as_mut()?.admit(&impact, step.is_random()) {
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
    pub(super) fn note_gated_injection(&mut self, id: &str, victims: &Victims, due: Duration) {
        let impact = self.impact_of(victims);
        if let Some(guard) = &mut self.guard {
            guard.note_injection(id, impact);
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

    fn impact_of(&self, victims: &Victims) -> Impact {
        let ids = self.stage.world.target.ids();
        Impact {
            victims: victims.nodes.iter().map(|node| ids.id_of(*node)).collect(),
            cuts_clients: victims
                .links
                .iter()
                .any(|(from, to)| *from == CLIENTS || *to == CLIENTS),
        }
    }
}
