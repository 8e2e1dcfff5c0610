//! A small watchdog process that monitors this one. A process that is stopped, traced or dumping core keeps its
//! connections open without responding, so clients wait out their own long timeouts although other nodes lead by now.
//! The node sends the watchdog heartbeats and a copy of each client socket, which needs no privilege. When the
//! heartbeats stop, the watchdog closes the connections, and accepts and closes new ones, until the node resumes.

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::sockopt::socket_acceptconn;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, Shutdown, SocketFlags,
    SocketType, accept, recvmsg, shutdown, socketpair,
};
use rustix::process::{Signal, set_parent_process_death_signal};
use tracing::{debug, warn};

use crate::kafka::watchdog_link::{Heartbeats, IDS_PER_MESSAGE, WatchdogLink};
use crate::limits::WATCHDOG_POLL_TIMEOUT;

/// The watchdog of this process; it exits when this process does.
pub(crate) struct Watchdog {
    process: Child,
    heartbeats: Heartbeats,
}

impl Watchdog {
    /// Starts a watchdog for up to `capacity` sockets. It is killed when the calling thread ends.
    pub(crate) fn start(
        capacity: usize,
        timeout: Duration,
    ) -> io::Result<(Watchdog, WatchdogLink)> {
        let (own_end, other_end) = create_link()?;
        let process = Command::new(std::env::current_exe()?)
            .args(["watchdog", "--timeout-ms", &timeout.as_millis().to_string()])
            .stdin(other_end)
            .stdout(Stdio::null())
            .spawn()?;
        debug!(watchdog = process.id(), "watchdog started");

        let (link, heartbeats) = WatchdogLink::new(own_end, capacity);
        let watchdog = Watchdog {
            process,
            heartbeats,
        };
        Ok((watchdog, link))
    }

    /// Sends heartbeats as long as the watchdog takes them; the node keeps running without it.
    pub(crate) async fn send_heartbeats(mut self) {
        let error = self.heartbeats.run().await;
        let ended = self.process.try_wait();
        warn!(
            %error,
            ?ended,
            "the watchdog exited or is stuck; if this process freezes, clients will wait for their own timeouts"
        );
    }
}

/// A stuck watchdog would keep closed connections open, and a process that restarts in place would keep a zombie.
impl Drop for Watchdog {
    fn drop(&mut self) {
        _ = self.process.kill();
        _ = self.process.wait();
    }
}

fn create_link() -> Result<(OwnedFd, OwnedFd), Errno> {
    let family = AddressFamily::UNIX;
    let kind = SocketType::SEQPACKET;
    socketpair(family, kind, SocketFlags::CLOEXEC, None)
}

/// The main loop of the watchdog; runs until the node closes its end of standard input. `timeout` is the time without
/// heartbeats after which other nodes take over.
pub fn run(timeout: Duration) -> io::Result<()> {
    // Even a stopped watchdog must not keep the ports of a dead node.
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let link = io::stdin();
    let mut sockets = Sockets::default();
    let mut age = HeartbeatAge::default();
    loop {
        let begun = Instant::now();
        match sockets.receive(link.as_fd())? {
            Received::End => return Ok(()),
            Received::Message => age = HeartbeatAge::default(),
            Received::Nothing => age.add_empty_poll(begun.elapsed()),
        }
        if age.0 >= timeout {
            sockets.close_connections(link.as_fd());
        }
    }
}

/// The watchdog's copies of the node's Kafka listeners and client connections, by id.
#[derive(Default)]
struct Sockets(HashMap<u64, OwnedFd>);

#[derive(Debug, PartialEq, Eq)]
enum Received {
    /// Every message shows that the node runs.
    Message,
    Nothing,
    End,
}

impl Sockets {
    /// Waits briefly for a message of the node, and applies it.
    fn receive(&mut self, link: BorrowedFd<'_>) -> io::Result<Received> {
        let timeout = Timespec::try_from(WATCHDOG_POLL_TIMEOUT).expect("the timeout is short");
        match poll(&mut [PollFd::new(&link, PollFlags::IN)], Some(&timeout)) {
            Ok(0) | Err(Errno::INTR) => return Ok(Received::Nothing),
            Ok(_) => {}
            Err(error) => return Err(error.into()),
        }

        let mut bytes = [0; IDS_PER_MESSAGE * size_of::<u64>()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let buffers = &mut [IoSliceMut::new(&mut bytes)];
        let length = recvmsg(link, buffers, &mut control, RecvFlags::empty())?.bytes;
        let mut attached = control.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut sockets) => sockets.next(),
            _ => None,
        });

        for id in bytes[..length].as_chunks().0 {
            let id = u64::from_ne_bytes(*id);
            match attached.take() {
                Some(socket) => self.0.insert(id, socket),
                None => self.0.remove(&id),
            };
        }

        Ok(match length {
            0 => Received::End,
            _ => Received::Message,
        })
    }

    /// Closes all established connections and all those waiting in an accept queue.
    ///
    /// Clients that reconnect at once can keep a queue from ever being empty, so this stops accepting as soon as the node
    /// has sent a message on `link`. It would otherwise go on taking clients away from a node that has resumed.
    fn close_connections(&mut self, link: BorrowedFd<'_>) {
        self.0.retain(|_, socket| {
            let is_listener = socket_acceptconn(&*socket) == Ok(true);
            if is_listener {
                // The listener is non-blocking because it is the node's own socket.
                while !has_message(link) && accept(&*socket).is_ok() {}
            } else {
                // The error is ignored: the client may have disconnected first.
                _ = shutdown(&*socket, Shutdown::Both);
            }
            is_listener
        });
    }
}

fn has_message(link: BorrowedFd<'_>) -> bool {
    let no_wait = Timespec::default();
    poll(&mut [PollFd::new(&link, PollFlags::IN)], Some(&no_wait)) == Ok(1)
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
