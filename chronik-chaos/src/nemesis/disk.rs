//! Faults of a node's disk: full, slow, dead.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{FallocateFlags, fallocate, statvfs};

use super::{Active, FaultState, NemesisError, Proof, World, filler};
use crate::contain::{Cgroup, Controller, UndoAction};
use crate::disk::{Layers, allocate_free_space};
use crate::scenario::Filler;

const BALLAST: &str = ".ballast";
const PROBE: &str = ".probe";
const PROBE_BYTES: usize = 64 << 10;
const TIMED_WRITES: u64 = 4;
/// Low enough that commits have to queue.
pub(super) const OPERATIONS_PER_SECOND: u64 = 20;
/// What the ballast leaves for a topic to fill: a few segments.
const TOPIC_BYTES: u64 = 40 << 20;

pub(super) fn fill(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    if active.with.filler == Some(Filler::Topic) {
        for number in &active.victims.nodes {
            let dir = disk_of(world, active, *number)?.mount_point();
            fill_leaving(dir, TOPIC_BYTES).map_err(Active::node_error(
                "write or remove the ballast file",
                *number,
            ))?;
        }
        active.proof = Some(filler::fill(world, &active.victims.nodes));
        return Ok(());
    }

    let mut proofs = Vec::new();
    for number in &active.victims.nodes {
        let dir = disk_of(world, active, *number)?.mount_point().to_owned();
        let bytes = fill_up(&dir).map_err(Active::node_error(
            "write or remove the ballast file",
            *number,
        ))?;
        match write_probe(&dir, PROBE_BYTES) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                proofs.push(format!(
                    "n{number}: {} MiB of ballast, a write gets ENOSPC",
                    bytes >> 20
                ));
            }
            other => {
                active.proof = Some(Err(format!(
                    "n{number}: a write on the full disk returned {other:?}"
                )));
                return Ok(());
            }
        }
    }

    active.proof = Some(Ok(proofs.join(", ")));
    Ok(())
}

pub(super) fn empty(world: &mut World, active: &Active) -> Result<Option<Proof>, NemesisError> {
    let proof = if active.with.filler == Some(Filler::Topic) {
        Some(filler::delete(world, &active.victims.nodes))
    } else {
        None
    };

    for number in &active.victims.nodes {
        let dir = disk_of(world, active, *number)?.mount_point().to_owned();
        fs::remove_file(dir.join(BALLAST)).map_err(Active::node_error(
            "write or remove the ballast file",
            *number,
        ))?;
        let _ = fs::remove_file(dir.join(PROBE));
        restart_if_gone(world, *number)?;
    }

    Ok(proof)
}

pub(super) fn kill(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    let mut proofs = Vec::new();
    for number in &active.victims.nodes {
        let disk = disk_of(world, active, *number)?;
        disk.fail_writes()
            .map_err(Active::node_error("shut down the file system", *number))?;
        match write_probe(disk.mount_point(), PROBE_BYTES) {
            Err(error) => proofs.push(format!("n{number}: a write fails: {error}")),
            Ok(()) => {
                active.proof = Some(Err(format!(
                    "n{number}: the failed disk still accepts writes"
                )));
                return Ok(());
            }
        }
    }

    active.proof = Some(Ok(proofs.join(", ")));
    Ok(())
}

pub(super) fn revive(world: &mut World, active: &Active) -> Result<Option<Proof>, NemesisError> {
    let mut ends = Vec::new();
    for number in &active.victims.nodes {
        let node = world.target.node(*number);
        let end = node.unexpected_exit();
        ends.push(match end {
            Some(status) => format!("n{number} exited with {status}"),
            None => format!("n{number} kept running and was {}", node.kill()?),
        });
        if let Some(disk) = &mut node.disk {
            disk.remount()
                .map_err(Active::node_error("remount the disk", *number))?;
            remove_ballast(disk);
        }
        if !node.is_held() {
            node.start(world.network.as_ref())?;
        }
    }

    Ok(Some(Ok(ends.join(", "))))
}

pub(super) fn slow(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    let bandwidth = active.with.bytes_per_second;
    let operations = active
        .with
        .operations_per_second
        .unwrap_or(OPERATIONS_PER_SECOND);
    // A limit on bytes shows only in large writes. These take a second together.
    let probe_bytes = match bandwidth {
        Some(bytes_per_second) => (bytes_per_second / TIMED_WRITES) as usize,
        None => PROBE_BYTES,
    };

    let mut cgroups = Vec::new();
    let mut proofs = Vec::new();
    for number in active.victims.nodes.clone() {
        let name = format!("{}-n{number}", world.run_name);
        let cgroup = Cgroup::plan(Controller::Disk, &name).ok_or(NemesisError::Needs {
            fault: active.fault,
            what: "the I/O cgroup controller",
        })?;
        let disk = disk_of(world, active, number)?;
        let device = disk.device();
        let dir = disk.mount_point().to_owned();
        let before = timed_sync(&dir, probe_bytes, None)
            .map_err(Active::node_error("time a write", number))?;
        let limited = || -> io::Result<()> {
            world
                .undo
                .register(UndoAction::RemoveCgroup(cgroup.path().to_owned()))?;
            cgroup.create()?;
            let device = device.ok_or(io::ErrorKind::NotFound)?;
            match bandwidth {
                Some(bytes_per_second) => cgroup.limit_bandwidth(device, bytes_per_second),
                None => cgroup.limit_writes(device, operations),
            }
        };
        limited().map_err(Active::node_error("limit disk writes", number))?;

        let after = timed_sync(&dir, probe_bytes, Some(&cgroup))
            .map_err(Active::node_error("time a write", number))?;
        cgroups.push((number, cgroup));
        if after < before * 2 {
            proofs.push(Err(format!(
                "n{number}: a flushed write took {before:?}, now {after:?}"
            )));
        } else {
            proofs.push(Ok(format!(
                "n{number}: a flushed write takes {after:?}, before {before:?}"
            )));
        }
    }

    // Each proof takes seconds. The nodes are limited only now, so that their disks become slow at the same moment.
    for (number, cgroup) in &cgroups {
        if let Some(pid) = world.target.node(*number).pid() {
            cgroup
                .add_process(pid)
                .map_err(Active::node_error("limit disk writes", *number))?;
        }
    }

    active.state = FaultState::Cgroups(cgroups);
    let proofs: Result<Vec<String>, String> = proofs.into_iter().collect();
    active.proof = Some(proofs.map(|proofs| proofs.join(", ")));
    Ok(())
}

fn disk_of<'a>(
    world: &'a mut World,
    active: &Active,
    number: u32,
) -> Result<&'a Layers, NemesisError> {
    world
        .target
        .node(number)
        .disk
        .as_ref()
        .ok_or(NemesisError::Needs {
            fault: active.fault,
            what: "a dedicated file system for each node",
        })
}

/// The deletion of the ballast may be lost if the disk has not been flushed since.
pub(super) fn remove_ballast(disk: &Layers) {
    for name in [BALLAST, PROBE] {
        let _ = fs::remove_file(disk.mount_point().join(name));
    }
}

/// A node is allowed to exit when its disk is full, but it must run again afterwards.
fn restart_if_gone(world: &mut World, number: u32) -> Result<(), NemesisError> {
    let node = world.target.node(number);
    if !node.is_held() && (node.unexpected_exit().is_some() || !node.is_running()) {
        node.start(world.network.as_ref())?;
    }
    Ok(())
}

fn fill_up(dir: &Path) -> io::Result<u64> {
    allocate_free_space(&File::create(dir.join(BALLAST))?, 0)
}

fn fill_leaving(dir: &Path, free_bytes: u64) -> io::Result<()> {
    let space = statvfs(dir)?;
    let bytes = (space.f_bavail * space.f_frsize).saturating_sub(free_bytes);
    let ballast = File::create(dir.join(BALLAST))?;
    Ok(fallocate(
        &ballast,
        FallocateFlags::empty(),
        0,
        bytes.max(1),
    )?)
}

fn write_probe(dir: &Path, bytes: usize) -> io::Result<()> {
    let mut probe = File::create(dir.join(PROBE))?;
    probe.write_all(&vec![0; bytes])?;
    probe.sync_all()
}

/// Times a few fsynced writes, made from a dedicated thread in the control group.
fn timed_sync(dir: &Path, bytes: usize, cgroup: Option<&Cgroup>) -> io::Result<Duration> {
    let timed = || -> io::Result<Duration> {
        if let Some(cgroup) = cgroup {
            cgroup.add_this_thread()?;
        }
        let start = Instant::now();
        for _ in 0..TIMED_WRITES {
            write_probe(dir, bytes)?;
        }
        let taken = start.elapsed();
        fs::remove_file(dir.join(PROBE))?;
        Ok(taken)
    };
    std::thread::scope(|scope| {
        scope
            .spawn(timed)
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
