//! Resource faults: a CPU quota, a memory limit, no free file descriptors.

use std::fs;

use chronik_local::process_exists;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

use super::{Active, FaultState, NemesisError, Proof, World};
use crate::contain::{Cgroup, Controller, UndoAction};
use crate::scenario::Fault;

const PERCENT: f64 = 10.0;
/// Fraction of its current size by which a node may grow.
const MEMORY_GROWTH: f64 = 0.1;

pub(super) fn cpu(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    let percent = active.with.percent.unwrap_or(PERCENT);
    limit(world, active, Controller::Cpu, |cgroup, _| {
        cgroup.limit_cpu(percent)?;
        Ok(format!("{percent} % of a CPU"))
    })
}

pub(super) fn memory(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    limit(world, active, Controller::Memory, |cgroup, pid| {
        // A control group is charged only for memory that its processes allocate while they are in it.
        let resident = resident_bytes(pid)?;
        let growth = (resident as f64 * MEMORY_GROWTH) as u64;
        cgroup.limit_memory(growth)?;
        Ok(format!(
            "{} MiB resident, limited to {} KiB more",
            resident >> 20,
            growth >> 10
        ))
    })
}

pub(super) fn lift(world: &mut World, active: &Active) -> Result<Option<Proof>, NemesisError> {
    let FaultState::Cgroups(cgroups) = &active.state else {
        return Ok(None);
    };

    let mut proofs = Vec::new();
    for (number, cgroup) in cgroups {
        match active.fault {
            Fault::Cpu => proofs.push(
                throttled(cgroup)
                    .map(|periods| format!("n{number} throttled in {periods} periods")),
            ),
            Fault::Memory => proofs.push(Ok(format!(
                "n{number} hit its memory limit {} times",
                cgroup.memory_limit_hits()
            ))),
            _ => {}
        }

        cgroup
            .release()
            .map_err(Active::node_error("change the resource limit", *number))?;
        let node = world.target.node(*number);

        // The memory limit may have killed the node.
        if active.fault == Fault::Memory && !node.is_held() && node.unexpected_exit().is_some() {
            node.start(world.network.as_ref())?;
            proofs.push(Ok(format!("n{number} was killed by the OOM killer")));
        }
    }

    if proofs.is_empty() {
        return Ok(None);
    }
    let proofs: Result<Vec<String>, String> = proofs.into_iter().collect();
    Ok(Some(proofs.map(|proofs| proofs.join(", "))))
}

pub(super) fn files(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    let mut held = Vec::new();
    let mut proofs = Vec::new();
    for number in &active.victims.nodes {
        let Some(pid) = world.target.node(*number).pid() else {
            continue;
        };

        let open = fs::read_dir(format!("/proc/{pid}/fd")).map_or(0, Iterator::count) as u64;
        let target = i32::try_from(pid).ok().and_then(Pid::from_raw);
        let limit = Rlimit {
            current: Some(open),
            maximum: getrlimit(Resource::Nofile).maximum,
        };
        let before = prlimit(target, Resource::Nofile, limit)
            .map_err(|error| Active::node_error("limit open files", *number)(error.into()))?;
        let read_back = fs::read_to_string(format!("/proc/{pid}/limits")).unwrap_or_default();
        let line = read_back
            .lines()
            .find(|line| line.starts_with("Max open files"));
        if !line.is_some_and(|line| line.contains(&open.to_string())) {
            active.proof = Some(Err(format!(
                "n{number}: the open file limit was not applied"
            )));
        }

        proofs.push(format!(
            "n{number} has {open} files open and cannot open more"
        ));
        held.push((*number, before, pid));
    }

    active.state = FaultState::Files(
        held.iter()
            .map(|(_, before, pid)| (*pid, *before))
            .collect(),
    );
    active.proof.get_or_insert(Ok(proofs.join(", ")));
    Ok(())
}

pub(super) fn lift_files(active: &Active) -> Result<Option<Proof>, NemesisError> {
    let FaultState::Files(held) = &active.state else {
        return Ok(None);
    };
    for (pid, before) in held.iter().filter(|(pid, _)| process_exists(*pid)) {
        let target = i32::try_from(*pid).ok().and_then(Pid::from_raw);
        // The process may be exiting right now.
        let _ = prlimit(target, Resource::Nofile, *before);
    }
    Ok(None)
}

fn limit(
    world: &mut World,
    active: &mut Active,
    controller: Controller,
    set: impl Fn(&Cgroup, u32) -> std::io::Result<String>,
) -> Result<(), NemesisError> {
    let mut cgroups = Vec::new();
    let mut proofs = Vec::new();
    for number in active.victims.nodes.clone() {
        let Some(pid) = world.target.node(number).pid() else {
            continue;
        };

        let name = format!("{}-n{number}", world.run_name);
        let cgroup = Cgroup::plan(controller, &name).ok_or(NemesisError::Needs {
            fault: active.fault,
            what: "permission to create cgroups",
        })?;
        let limited = || -> std::io::Result<String> {
            world
                .undo
                .register(UndoAction::RemoveCgroup(cgroup.path().to_owned()))?;
            cgroup.create()?;
            let description = set(&cgroup, pid)?;
            cgroup.add_process(pid)?;
            Ok(description)
        };
        let description =
            limited().map_err(Active::node_error("change the resource limit", number))?;
        proofs.push(format!("n{number}: {description}"));
        cgroups.push((number, cgroup));
    }

    active.state = FaultState::Cgroups(cgroups);
    active.proof = Some(Ok(proofs.join(", ")));
    Ok(())
}

fn throttled(cgroup: &Cgroup) -> Proof {
    let stat = fs::read_to_string(cgroup.path().join("cpu.stat")).unwrap_or_default();
    let count = stat
        .lines()
        .find_map(|line| line.strip_prefix("nr_throttled "));
    match count.and_then(|count| count.trim().parse::<u64>().ok()) {
        Some(periods) if periods > 0 => Ok(periods.to_string()),
        _ => Err("it was never throttled".into()),
    }
}

fn resident_bytes(pid: u32) -> std::io::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    kib.map(|kib| kib * 1024)
        .ok_or_else(|| std::io::ErrorKind::InvalidData.into())
}
