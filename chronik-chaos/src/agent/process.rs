//! Reads the processes and threads of the host from `/proc`, and signals them.

use std::fs;
use std::time::Duration;

use chronik_local::wait;
use rustix::process::Signal;

use super::host::cannot;
use super::protocol::ProcessId;
use crate::sys;

/// The fields of `/proc/PID/stat` that the agent uses.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Stat {
    pub(super) state: char,
    pub(super) parent: u32,
    threads: u32,
    started: u64,
}

impl Stat {
    /// Takes the id of a process or of a thread.
    pub(super) fn read(id: u32) -> Option<Stat> {
        let bytes = fs::read(format!("/proc/{id}/stat")).ok()?;
        Stat::parse(&String::from_utf8_lossy(&bytes))
    }

    fn parse(text: &str) -> Option<Stat> {
        // The name before the fields may contain any character.
        let (_, rest) = text.rsplit_once(')')?;
        let fields: Vec<&str> = rest.split_whitespace().collect();
        Some(Stat {
            state: fields.first()?.chars().next()?,
            parent: fields.get(1)?.parse().ok()?,
            threads: fields.get(17)?.parse().ok()?,
            started: fields.get(19)?.parse().ok()?,
        })
    }
}

impl ProcessId {
    pub(super) fn of(pid: u32) -> Option<ProcessId> {
        let started = Stat::read(pid)?.started;
        Some(ProcessId { pid, started })
    }

    /// A process keeps its files and locks until its last thread has exited, even if the first one is a zombie by then.
    pub(super) fn is_alive(self) -> bool {
        Stat::read(self.pid).is_some_and(|stat| {
            stat.started == self.started && (stat.state != 'Z' || stat.threads > 1)
        })
    }

    /// Returns the parent process if that is `sudo`.
    pub(super) fn find_sudo(self) -> Option<ProcessId> {
        let parent = Stat::read(self.pid)?.parent;
        if !self.is_alive() || read_proc_file(parent, "comm") != "sudo\n" {
            return None;
        }
        ProcessId::of(parent)
    }

    pub(super) fn send(self, signal: Signal) -> Result<(), String> {
        if !self.is_alive() {
            return Err(format!("process {} has already exited", self.pid));
        }
        sys::send_signal(self.pid, signal).map_err(cannot(format!("signal process {}", self.pid)))
    }

    pub(super) fn await_exit(self, timeout: Duration) -> Result<(), String> {
        wait::until("its exit", timeout, || (!self.is_alive()).then_some(()))
            .map_err(|late| format!("process {}: {late}", self.pid))
    }
}

pub(super) fn list_pids() -> Vec<u32> {
    list_numbers("/proc")
}

pub(super) fn list_threads(pid: u32) -> Vec<u32> {
    list_numbers(&format!("/proc/{pid}/task"))
}

fn list_numbers(dir: &str) -> Vec<u32> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect()
}

/// Returns an empty text if the process has exited.
pub(super) fn read_proc_file(pid: u32, name: &str) -> String {
    let bytes = fs::read(format!("/proc/{pid}/{name}")).unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_reused_pid_gets_no_signal() {
        let mut process = ProcessId::of(std::process::id()).unwrap();
        assert!(process.is_alive());

        process.started += 1;
        assert!(process.send(Signal::KILL).is_err());
    }

    proptest! {
        #[test]
        fn the_name_of_a_process_does_not_matter(name in "[ ()Z0-9]{0,40}") {
            let text = format!("7 ({name}) S 1 7 7 0 -1 0 0 0 0 0 0 0 0 0 20 0 3 0 99 0");
            let expected = Stat { state: 'S', parent: 1, threads: 3, started: 99 };
            prop_assert_eq!(Stat::parse(&text), Some(expected));
            _ = Stat::parse(&name);
        }
    }
}
