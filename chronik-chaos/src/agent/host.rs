//! Runs the host's programs and enters its network namespaces. An agent's errors are sentences, since they travel to the
//! tool as text.

use std::fmt::Display;
use std::fs::{self, File};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::process::Command;
use std::thread;
use std::time::Duration;

use chronik_local::foreign;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde::{Deserialize, Serialize};

use super::process::list_pids;
use crate::output;

/// Longer than the `TimeoutStopSec` of our unit, for which `systemctl stop` may wait.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(150);

pub(super) fn cannot<E: Display>(action: impl Display) -> impl FnOnce(E) -> String {
    move |error| format!("cannot {action}: {error}")
}

/// Returns the output of a program that has succeeded.
pub(super) fn run(program: &str, arguments: &[&str]) -> Result<String, String> {
    foreign::run_within(
        program,
        Command::new(program).args(arguments),
        COMMAND_TIMEOUT,
    )
    .map_err(|error| output::chain(&error).trim().replace('\n', " "))
}

pub(super) fn require_root() -> Result<(), String> {
    if rustix::process::geteuid().is_root() {
        return Ok(());
    }
    Err("the agent is not root; set `sudo = true` in the inventory".into())
}

/// A network namespace, by its inode. A pod's namespace outlives the broker's process, and so do our rules in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NetworkNamespace(u64);

impl NetworkNamespace {
    pub(super) fn of(pid: u32) -> Result<NetworkNamespace, String> {
        let path = format!("/proc/{pid}/ns/net");
        let found = fs::metadata(&path).map_err(cannot(format!("read {path}")))?;
        Ok(NetworkNamespace(found.ino()))
    }

    pub(super) fn exists(self) -> bool {
        self.open().is_some()
    }

    /// Runs a closure on a thread in this namespace. Its sockets, threads and child processes stay there.
    pub(super) fn enter<T: Send>(
        self,
        work: impl FnOnce() -> Result<T, String> + Send,
    ) -> Result<T, String> {
        if self == NetworkNamespace::of(std::process::id())? {
            return work();
        }

        let namespace = self
            .open()
            .ok_or("the broker's network namespace is gone")?;
        thread::scope(|scope| {
            let inside = scope.spawn(|| {
                move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
                    .map_err(cannot("enter the broker's network namespace"))?;
                work()
            });
            inside
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    fn open(self) -> Option<File> {
        list_pids()
            .into_iter()
            .filter_map(|pid| File::open(format!("/proc/{pid}/ns/net")).ok())
            .find(|file| file.metadata().is_ok_and(|found| found.ino() == self.0))
    }
}
