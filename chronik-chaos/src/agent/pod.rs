//! The main process of an agent's pod. When it exits, the container runtime kills the agent and its timer process.

use std::fs;
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::process::list_pids;
use crate::sys;

const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the container alive as long as an agent or a timer process runs in it.
///
/// When the pod is deleted, only this process gets SIGTERM. It passes the signal on, which ends the agent, and then waits
/// while the timer process heals. Otherwise, firewall rules would stay in the broker's pod until their deadline.
pub(crate) fn idle() {
    let is_terminating = sys::survive_termination_signals();
    let mut last_used = Instant::now();
    while last_used.elapsed() < IDLE_TIMEOUT {
        sleep(POLL_INTERVAL);
        let agents = list_agents();
        if !agents.is_empty() {
            last_used = Instant::now();
        }

        if is_terminating.load(Ordering::Relaxed) {
            if agents.is_empty() {
                return;
            }
            for pid in agents {
                // It may have exited meanwhile.
                let _ = sys::send_signal(pid, Signal::TERM);
            }
        }
    }
}

/// The other processes of this program in this container. The pod also sees all processes of its host.
fn list_agents() -> Vec<u32> {
    let mut pids = list_pids();
    pids.retain(|pid| *pid != std::process::id());
    for link in ["ns/mnt", "exe"] {
        let Ok(own) = fs::read_link(format!("/proc/self/{link}")) else {
            return Vec::new();
        };
        pids.retain(|pid| {
            fs::read_link(format!("/proc/{pid}/{link}")).is_ok_and(|target| target == own)
        });
    }
    pids
}
