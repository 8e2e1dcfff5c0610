//! A small watchdog process that monitors this one. A process that is stopped, traced or dumping core keeps its
//! connections open without responding, so clients wait out their own long timeouts although other nodes lead by now.
//! The watchdog receives heartbeats from the node. When they stop, it closes the node's client connections, and accepts
//! and closes new ones, until the node resumes.

mod sockets;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{PTracer, Pid, set_ptracer};
use tokio::time::{MissedTickBehavior, interval};
use tracing::{debug, warn};

use crate::limits::{WATCHDOG_HEARTBEAT_INTERVAL, WATCHDOG_POLL_TIMEOUT};
use sockets::KafkaSockets;

/// The command-line arguments of the watchdog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchdogArgs {
    /// The process that is watched.
    pub process: i32,
    /// The ports on which it listens for clients.
    pub ports: Vec<u16>,
    /// Time without heartbeats after which other nodes take over.
    pub timeout: Duration,
}

/// The watchdog of this process; it exits when this process does.
pub(crate) struct Watchdog {
    process: Child,
    heartbeats: OwnedFd,
}

impl Watchdog {
    /// Starts the watchdog of a node that listens for clients at `kafka`.
    pub(crate) fn start(kafka: &[SocketAddr], timeout: Duration) -> io::Result<Watchdog> {
        let ports = kafka
            .iter()
            .map(|address| format!("--port={}", address.port()));
        let mut process = Command::new(std::env::current_exe()?)
            .arg("watchdog")
            .args(["--process", &std::process::id().to_string()])
            .args(ports)
            .args(["--timeout-ms", &timeout.as_millis().to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()?;
        let heartbeats = OwnedFd::from(process.stdin.take().expect("stdin is piped"));
        // A watchdog that does not read must not block the node.
        rustix::io::ioctl_fionbio(&heartbeats, true)?;
        let watchdog = i32::try_from(process.id()).ok().and_then(Pid::from_raw);
        // Where only ancestors may take file descriptors, the watchdog must be allowed explicitly; elsewhere this call
        // fails and is not needed.
        let permitted = watchdog.map(|watchdog| set_ptracer(PTracer::ProcessID(watchdog)));
        debug!(watchdog = process.id(), ?permitted, "watchdog started");
        Ok(Watchdog {
            process,
            heartbeats,
        })
    }

    /// Sends heartbeats as long as the watchdog exists; the node keeps running without it.
    pub(crate) async fn send_heartbeats(mut self) {
        let mut ticks = interval(WATCHDOG_HEARTBEAT_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            match rustix::io::write(&self.heartbeats, &[1]) {
                Ok(_) | Err(Errno::AGAIN | Errno::INTR) => {}
                Err(_) => break,
            }
        }
        let ended = self.process.try_wait();
        warn!(
            ?ended,
            "the watchdog exited; if this process freezes, clients will wait for their own timeouts"
        );
    }
}

/// A process that restarts in place would otherwise keep the old watchdog as a zombie.
impl Drop for Watchdog {
    fn drop(&mut self) {
        _ = self.process.kill();
        _ = self.process.wait();
    }
}

/// The main loop of the watchdog; runs until the node's end of the pipe is closed.
pub fn run(args: &WatchdogArgs) -> io::Result<()> {
    let heartbeats = io::stdin();
    let mut age = HeartbeatAge::default();
    loop {
        let begun = Instant::now();
        match poll_heartbeat(&heartbeats)? {
            PollResult::Closed => return Ok(()),
            PollResult::Heartbeat => age = HeartbeatAge::default(),
            PollResult::Timeout => age.add_empty_poll(begun.elapsed()),
        }
        if age.0 >= args.timeout {
            KafkaSockets::of(args)?.close_all()?;
        }
    }
}

enum PollResult {
    Heartbeat,
    Timeout,
    Closed,
}

/// Polls briefly for a heartbeat.
fn poll_heartbeat(heartbeats: &io::Stdin) -> io::Result<PollResult> {
    let mut polled = [PollFd::new(heartbeats, PollFlags::IN)];
    let timeout = Timespec::try_from(WATCHDOG_POLL_TIMEOUT).expect("the timeout is short");
    match poll(&mut polled, Some(&timeout)) {
        Ok(0) | Err(Errno::INTR) => return Ok(PollResult::Timeout),
        Ok(_) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(match rustix::io::read(heartbeats, &mut [0; 64])? {
        0 => PollResult::Closed,
        _ => PollResult::Heartbeat,
    })
}

/// Time since the last heartbeat.
#[derive(Clone, Copy, Debug, Default)]
struct HeartbeatAge(Duration);

impl HeartbeatAge {
    /// An empty poll counts only if it did not overrun: if the machine starves the watchdog of CPU, the node may be
    /// starved too rather than frozen.
    fn add_empty_poll(&mut self, elapsed: Duration) {
        if elapsed < 2 * WATCHDOG_POLL_TIMEOUT {
            self.0 += WATCHDOG_POLL_TIMEOUT;
        }
    }
}
