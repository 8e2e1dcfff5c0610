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

use crate::limits::{GUARD_BEAT, GUARD_LOOK};
use sockets::KafkaSockets;

/// The command-line arguments of the watchdog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchdogArgs {
    /// The process that is watched.
    pub process: i32,
    /// The port on which it listens for clients.
    pub port: u16,
    /// Time without heartbeats after which other nodes take over.
    pub silence: Duration,
}

/// The watchdog of this process; it exits when this process does.
pub(crate) struct Guard {
    process: Child,
    beats: OwnedFd,
}

impl Guard {
    /// Starts the watchdog of a node that listens for clients at `kafka`.
    pub(crate) fn start(kafka: SocketAddr, silence: Duration) -> io::Result<Guard> {
        let mut process = Command::new(std::env::current_exe()?)
            .arg("guard")
            .args(["--process", &std::process::id().to_string()])
            .args(["--port", &kafka.port().to_string()])
            .args(["--silence-ms", &silence.as_millis().to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()?;
        let beats = OwnedFd::from(process.stdin.take().expect("the pipe was asked for"));
        // A watchdog that does not read must not block the node.
        rustix::io::ioctl_fionbio(&beats, true)?;
        let guard = i32::try_from(process.id()).ok().and_then(Pid::from_raw);
        // Where only ancestors may take file descriptors, the watchdog must be allowed explicitly; elsewhere this call
        // fails and is not needed.
        let named = guard.map(|guard| set_ptracer(PTracer::ProcessID(guard)));
        debug!(guard = process.id(), ?named, "the guard watches");
        Ok(Guard { process, beats })
    }

    /// Sends heartbeats as long as the watchdog exists; the node keeps running without it.
    pub(crate) async fn beat(mut self) {
        let mut beat = interval(GUARD_BEAT);
        beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            beat.tick().await;
            match rustix::io::write(&self.beats, &[1]) {
                Ok(_) | Err(Errno::AGAIN | Errno::INTR) => {}
                Err(_) => break,
            }
        }
        let ended = self.process.try_wait();
        warn!(
            ?ended,
            "the guard is gone: should this process freeze, clients wait for it by their own timeouts"
        );
    }
}

/// A process that restarts in place would otherwise keep the old watchdog as a zombie.
impl Drop for Guard {
    fn drop(&mut self) {
        _ = self.process.kill();
        _ = self.process.wait();
    }
}

/// The main loop of the watchdog; runs until the node's end of the pipe is closed.
pub fn keep(ward: WatchdogArgs) -> io::Result<()> {
    let beats = io::stdin();
    let mut silence = Silence::default();
    loop {
        let begun = Instant::now();
        match hear(&beats)? {
            Heard::End => return Ok(()),
            Heard::Beat => silence = Silence::default(),
            Heard::Nothing => silence.lasts(begun.elapsed()),
        }
        if silence.0 >= ward.silence {
            KafkaSockets::of(ward)?.shut()?;
        }
    }
}

enum Heard {
    Beat,
    Nothing,
    End,
}

/// Polls briefly for a heartbeat.
fn hear(beats: &io::Stdin) -> io::Result<Heard> {
    let mut look = [PollFd::new(beats, PollFlags::IN)];
    let moment = Timespec::try_from(GUARD_LOOK).expect("it is a moment");
    match poll(&mut look, Some(&moment)) {
        Ok(0) | Err(Errno::INTR) => return Ok(Heard::Nothing),
        Ok(_) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(match rustix::io::read(beats, &mut [0; 64])? {
        0 => Heard::End,
        _ => Heard::Beat,
    })
}

/// Time since the last heartbeat.
#[derive(Clone, Copy, Debug, Default)]
struct Silence(Duration);

impl Silence {
    /// An empty poll counts only if it did not overrun: if the machine starves the watchdog of CPU, the node may be
    /// starved too rather than frozen.
    fn lasts(&mut self, look: Duration) {
        if look < 2 * GUARD_LOOK {
            self.0 += GUARD_LOOK;
        }
    }
}
