//! Limits the disk bandwidth of each node with a control group, also across restarts.

use std::io;

use crate::contain::{Cgroup, Controller, UndoAction};
use crate::nemesis::World;

/// Each node's control group, and the process that was last moved into it.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    cgroups: Vec<(Cgroup, Option<u32>)>,
}

impl Throttle {
    pub(crate) fn create(world: &World, bytes_per_second: u64) -> io::Result<Throttle> {
        let mut cgroups = Vec::new();
        for node in &world.target.nodes {
            let name = format!("{}-n{}", world.run_name, node.number);
            let cgroup = Cgroup::plan(Controller::Disk, &name)
                .ok_or_else(|| io::Error::other("there is no writable I/O cgroup controller"))?;
            let device = node.disk.as_ref().and_then(|disk| disk.device());
            world
                .undo
                .register(UndoAction::RemoveCgroup(cgroup.path().to_owned()))?;
            cgroup.create()?;
            cgroup.limit_bandwidth(device.ok_or(io::ErrorKind::NotFound)?, bytes_per_second)?;
            cgroups.push((cgroup, None));
        }

        Ok(Throttle { cgroups })
    }

    /// Throttles the processes that were started since the last call.
    pub(crate) fn add_new_processes(&mut self, world: &World) -> io::Result<()> {
        for ((cgroup, known), node) in self.cgroups.iter_mut().zip(&world.target.nodes) {
            if let Some(pid) = node.pid().filter(|pid| Some(*pid) != *known) {
                cgroup.add_process(pid)?;
                *known = Some(pid);
            }
        }
        Ok(())
    }

    pub(crate) fn lift(&mut self) -> io::Result<()> {
        self.cgroups
            .drain(..)
            .try_for_each(|(cgroup, _)| cgroup.release())
    }
}
