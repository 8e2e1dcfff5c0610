//! Control groups (cgroup v1 and v2): setting and removing resource limits for a node.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::wait;

/// Maximum time to unthrottle, kill and tear down a throttled writer.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(30);
/// Marks this program's cgroups, so that no others are ever touched.
const PREFIX: &str = "chronik-chaos-";

/// The resource that a cgroup limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Controller {
    Cpu,
    Memory,
    Disk,
}

/// One cgroup of one controller.
#[derive(Clone, Debug)]
pub struct Cgroup {
    path: PathBuf,
    is_v2: bool,
}

impl Controller {
    fn v1_name(self) -> &'static str {
        match self {
            Controller::Cpu => "cpu",
            Controller::Memory => "memory",
            Controller::Disk => "blkio",
        }
    }

    fn v2_name(self) -> &'static str {
        match self {
            Controller::Disk => "io",
            other => other.v1_name(),
        }
    }

    /// Returns where cgroups of this controller can be created, and whether that is cgroup v2.
    pub fn find(self) -> Option<(PathBuf, bool)> {
        let mounts = fs::read_to_string("/proc/mounts").ok()?;
        let rows = mounts.lines().filter_map(|line| {
            let mut fields = line.split(' ');
            let _ = fields.next()?;
            let point = fields.next()?;
            let kind = fields.next()?;
            let options = fields.next()?;
            Some((PathBuf::from(point), kind, options))
        });

        let mut v2 = None;
        for (point, kind, options) in rows {
            if kind == "cgroup" && options.split(',').any(|option| option == self.v1_name()) {
                return is_writable(&point).then_some((point, false));
            }
            if kind == "cgroup2" {
                let controllers =
                    fs::read_to_string(point.join("cgroup.controllers")).unwrap_or_default();
                let has_it = controllers
                    .split_whitespace()
                    .any(|name| name == self.v2_name());
                if has_it && is_writable(&point) {
                    v2 = Some((point, true));
                }
            }
        }

        v2
    }
}

impl Cgroup {
    /// Returns the cgroup of this name without creating it, so that its removal can be registered first.
    pub fn plan(controller: Controller, name: &str) -> Option<Cgroup> {
        let (root, is_v2) = controller.find()?;
        Some(Cgroup {
            path: root.join(format!("{PREFIX}{name}")),
            is_v2,
        })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn create(&self) -> io::Result<()> {
        match fs::create_dir(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            other => other,
        }
    }

    pub fn add_process(&self, pid: u32) -> io::Result<()> {
        fs::write(self.path.join("cgroup.procs"), pid.to_string())
    }

    /// Puts only the calling thread under the limits, if the cgroup version allows it.
    pub fn add_this_thread(&self) -> io::Result<()> {
        let name = if self.is_v2 {
            "cgroup.threads"
        } else {
            "tasks"
        };
        fs::write(self.path.join(name), "0")
    }

    pub fn limit_cpu(&self, percent: f64) -> io::Result<()> {
        const PERIOD_US: u64 = 100_000;
        let quota_us = (PERIOD_US as f64 * percent / 100.0).max(1_000.0) as u64;
        if self.is_v2 {
            return fs::write(self.path.join("cpu.max"), format!("{quota_us} {PERIOD_US}"));
        }
        fs::write(self.path.join("cpu.cfs_quota_us"), quota_us.to_string())
    }

    pub fn limit_memory(&self, bytes: u64) -> io::Result<()> {
        let name = if self.is_v2 {
            "memory.max"
        } else {
            "memory.limit_in_bytes"
        };
        fs::write(self.path.join(name), bytes.to_string())
    }

    /// Number of times its processes hit the memory limit.
    pub fn memory_limit_hits(&self) -> u64 {
        let name = if self.is_v2 {
            "memory.events"
        } else {
            "memory.failcnt"
        };
        let text = fs::read_to_string(self.path.join(name)).unwrap_or_default();
        let mut lines = text.lines();
        let count = lines.find_map(|line| {
            if self.is_v2 {
                line.strip_prefix("max ")
            } else {
                Some(line)
            }
        });
        count
            .and_then(|count| count.trim().parse().ok())
            .unwrap_or(0)
    }

    pub fn limit_writes(&self, (major, minor): (u32, u32), operations: u64) -> io::Result<()> {
        if self.is_v2 {
            return fs::write(
                self.path.join("io.max"),
                format!("{major}:{minor} wiops={operations}"),
            );
        }
        let file = self.path.join("blkio.throttle.write_iops_device");
        fs::write(file, format!("{major}:{minor} {operations}"))
    }

    /// Limits reads, and separately writes, to this many bytes per second.
    pub fn limit_bandwidth(&self, (major, minor): (u32, u32), bytes: u64) -> io::Result<()> {
        if self.is_v2 {
            let limit = format!("{major}:{minor} rbps={bytes} wbps={bytes}");
            return fs::write(self.path.join("io.max"), limit);
        }
        for direction in ["read", "write"] {
            let file = format!("blkio.throttle.{direction}_bps_device");
            fs::write(self.path.join(file), format!("{major}:{minor} {bytes}"))?;
        }
        Ok(())
    }

    /// Lifts all limits and moves the processes back to the parent cgroup.
    pub fn release(&self) -> io::Result<()> {
        lift(&self.path);
        let parent = self
            .path
            .parent()
            .expect("a cgroup has a parent")
            .to_owned();
        for pid in processes(&self.path) {
            // A process that has exited has left the cgroup too.
            let _ = fs::write(parent.join("cgroup.procs"), pid.to_string());
        }

        remove_dir(&self.path)
    }
}

/// Lifts the limits of one of this program's cgroups, kills its processes and removes it.
pub fn remove(path: &Path) -> io::Result<()> {
    let is_managed = path
        .file_name()
        .is_some_and(|name| name.to_string_lossy().starts_with(PREFIX));
    if !is_managed {
        return Err(io::Error::other(
            "the cgroup was not created by chronik-chaos",
        ));
    }

    // A throttled writer does not die before its limit is lifted.
    lift(path);
    for pid in processes(path) {
        if let Some(pid) = rustix::process::Pid::from_raw(pid) {
            // The process may have exited already.
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
        }
    }

    remove_dir(path)
}

fn remove_dir(path: &Path) -> io::Result<()> {
    let removed = wait::until(
        "an empty control group",
        REMOVE_TIMEOUT,
        || match fs::remove_dir(path) {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => None,
            other => Some(other),
        },
    );
    match removed {
        Ok(Err(error)) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Ok(outcome) => outcome,
        Err(timed_out) => Err(io::Error::other(timed_out)),
    }
}

/// Lifts all limits; each of these files exists in only one cgroup version.
fn lift(path: &Path) {
    for (name, none) in [
        ("cpu.cfs_quota_us", "-1"),
        ("cpu.max", "max"),
        ("memory.limit_in_bytes", "-1"),
        ("memory.max", "max"),
    ] {
        let file = path.join(name);
        if file.exists() {
            let _ = fs::write(file, none);
        }
    }

    for (name, none) in [
        ("blkio.throttle.write_iops_device", "0"),
        ("blkio.throttle.read_bps_device", "0"),
        ("blkio.throttle.write_bps_device", "0"),
        ("io.max", "wiops=max rbps=max wbps=max"),
    ] {
        let limits = fs::read_to_string(path.join(name)).unwrap_or_default();
        for device in limits.lines().filter_map(|line| line.split(' ').next()) {
            let _ = fs::write(path.join(name), format!("{device} {none}"));
        }
    }
}

fn processes(path: &Path) -> Vec<i32> {
    let text = fs::read_to_string(path.join("cgroup.procs")).unwrap_or_default();
    text.lines()
        .filter_map(|line| line.parse().ok())
        .filter(|pid| *pid > 0)
        .collect()
}

fn is_writable(dir: &Path) -> bool {
    rustix::fs::access(dir, rustix::fs::Access::WRITE_OK).is_ok()
}
