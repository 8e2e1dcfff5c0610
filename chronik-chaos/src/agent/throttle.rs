//! Slows a broker's disk with a limit on the cgroup that it is already in. Moving the process to a new one would hide it
//! from systemd.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Instant;

use rustix::fs::{major, minor};
use serde::{Deserialize, Serialize};

use super::broker::Broker;
use super::host::{cannot, require_root};
use super::process::read_proc_file;
use crate::contain::Controller;

/// The limit of writes per second that one cgroup has on one disk, with its value before the fault.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct WriteLimit {
    cgroup: PathBuf,
    is_v2: bool,
    /// `MAJOR:MINOR`.
    device: String,
    original: Option<u64>,
}

impl WriteLimit {
    pub(super) fn find(broker: &Broker) -> Result<WriteLimit, String> {
        require_root()?;
        let (root, is_v2) = Controller::Disk
            .find()
            .ok_or("the host has no I/O cgroup controller")?;
        let name = read_cgroup(broker.pid(), is_v2);
        let mut limit = WriteLimit {
            cgroup: root.join(&name),
            is_v2,
            device: find_disk(broker)?,
            original: None,
        };

        // A slice holds other services, and a login session whatever its user has started.
        let is_shared = name.is_empty()
            || name.ends_with(".slice")
            || name.contains("/session-")
            || broker
                .list_neighbors()
                .iter()
                .any(|other| read_cgroup(other.pid(), is_v2) == name);
        if is_shared || !limit.file().exists() {
            return Err(
                "the broker has no I/O cgroup of its own; set `IOAccounting=yes` in its unit"
                    .into(),
            );
        }

        let limits = fs::read_to_string(limit.file()).map_err(cannot("read the I/O limit"))?;
        limit.original = parse_value(&limits, &limit.device, if is_v2 { " wiops=" } else { " " });
        Ok(limit)
    }

    pub(super) fn restore(&self) -> Result<(), String> {
        // systemd removes the cgroup when the broker stops.
        if !self.file().exists() {
            return Ok(());
        }
        self.set(self.original)
    }

    fn set(&self, operations: Option<u64>) -> Result<(), String> {
        let value = match operations {
            Some(operations) if self.is_v2 => format!("wiops={operations}"),
            None if self.is_v2 => "wiops=max".to_owned(),
            _ => operations.unwrap_or(0).to_string(),
        };
        fs::write(self.file(), format!("{} {value}", self.device))
            .map_err(cannot(format!("write {}", self.file().display())))
    }

    fn file(&self) -> PathBuf {
        self.cgroup.join(if self.is_v2 {
            "io.max"
        } else {
            "blkio.throttle.write_iops_device"
        })
    }

    /// The kernel lists a disk only once the cgroup has used it.
    fn count_writes(&self) -> u64 {
        let name = if self.is_v2 {
            "io.stat"
        } else {
            "blkio.throttle.io_serviced"
        };
        let key = if self.is_v2 { " wios=" } else { " Write " };
        let text = fs::read_to_string(self.cgroup.join(name)).unwrap_or_default();
        parse_value(&text, &self.device, key).unwrap_or(0)
    }
}

/// A limit that is in effect.
pub(super) struct Throttle {
    limit: WriteLimit,
    operations_per_second: u64,
    since: Instant,
    writes_before: u64,
}

impl Throttle {
    pub(super) fn start(limit: WriteLimit, operations_per_second: u64) -> Result<Throttle, String> {
        if let Some(original) = limit.original
            && original <= operations_per_second
        {
            return Err(format!(
                "the broker already has a limit of {original} writes/s"
            ));
        }

        limit.set(Some(operations_per_second))?;
        Ok(Throttle {
            writes_before: limit.count_writes(),
            limit,
            operations_per_second,
            since: Instant::now(),
        })
    }

    /// Returns the proof: a broker that stayed far below the limit was not slowed by it.
    pub(super) fn observe(&self) -> Result<String, String> {
        let writes = self.limit.count_writes().saturating_sub(self.writes_before);
        let rate = writes as f64 / self.since.elapsed().as_secs_f64();
        let limit = self.operations_per_second as f64;

        let text = format!("the broker made {rate:.1} writes/s under a limit of {limit}");
        if rate < limit * 0.7 {
            return Err(format!(
                "{text}; lower `operations_per_second`, or raise the load"
            ));
        }
        // Writes are counted when they are submitted, so those that still wait are included.
        if rate > limit * 3.0 {
            return Err(format!("{text}, so the limit did not hold"));
        }
        Ok(text)
    }
}

/// Returns the path of a process's I/O cgroup, which is empty for the root.
fn read_cgroup(pid: u32, is_v2: bool) -> String {
    let controller = if is_v2 { "" } else { "blkio" };
    for line in read_proc_file(pid, "cgroup").lines() {
        let fields: Vec<&str> = line.splitn(3, ':').collect();
        if let [_, controllers, path] = fields.as_slice()
            && controllers.split(',').any(|name| name == controller)
        {
            return path.trim_start_matches('/').to_owned();
        }
    }
    String::new()
}

/// Limits apply to whole disks, not to their partitions.
fn find_disk(broker: &Broker) -> Result<String, String> {
    let dir = &broker.data_dirs[0];
    let found =
        fs::metadata(broker.resolve_path(dir)).map_err(cannot("read the data directory"))?;
    let device = PathBuf::from(format!(
        "/sys/dev/block/{}:{}",
        major(found.dev()),
        minor(found.dev())
    ));

    let file = if device.join("partition").exists() {
        "../dev"
    } else {
        "dev"
    };
    let number = fs::read_to_string(device.join(file)).map_err(cannot(format!(
        "find the block device of {}",
        dir.display()
    )))?;
    Ok(number.trim().to_owned())
}

/// Returns the number after `key` in the lines of one device. `max` gives `None`.
fn parse_value(text: &str, device: &str, key: &str) -> Option<u64> {
    let (_, rest) = text
        .lines()
        .filter(|line| line.split(' ').next() == Some(device))
        .find_map(|line| line.split_once(key))?;
    rest.split(' ').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_files_of_both_cgroup_versions_are_read(value in any::<u64>()) {
            for (text, key) in [
                (format!("8:16 1\n8:1 {value}\n"), " "),
                (format!("8:1 Read 1\n8:1 Write {value}\nTotal 2\n"), " Write "),
                (format!("8:1 rbps=max wbps=1 riops=max wiops={value}\n"), " wiops="),
                (format!("8:1 rbytes=1 wbytes=1 rios=1 wios={value} dios=0\n"), " wios="),
            ] {
                prop_assert_eq!(parse_value(&text, "8:1", key), Some(value));
                prop_assert_eq!(parse_value(&text, "8:0", key), None);
            }
            prop_assert_eq!(parse_value("8:1 wbps=1 wiops=max", "8:1", " wiops="), None);
        }
    }
}
