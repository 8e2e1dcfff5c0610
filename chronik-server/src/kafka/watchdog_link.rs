//! The node's end of the socket over which its watchdog process gets heartbeats and a copy of every client socket.
//!
//! A message is a list of ids, eight bytes each. With a descriptor attached, it hands over the socket of its one id.
//! Without, it names sockets that the node has closed; these stay open until the watchdog closes its copies too.

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use tokio::sync::mpsc::{self, OwnedPermit};
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::limits::WATCHDOG_HEARTBEAT_INTERVAL;

pub(crate) const IDS_PER_MESSAGE: usize = 512;
/// The id of no socket: an empty message would read as the end of the stream.
const HEARTBEAT: u64 = 0;
/// Pause while the watchdog's queue is full.
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// After this many, a client is served without the watchdog.
const HANDOVER_ATTEMPTS: u32 = 100;
/// After this many, the watchdog counts as stuck. Unlike a timeout, a count survives a pause of both processes.
const HEARTBEAT_ATTEMPTS: u32 = 1000;

/// Hands sockets to the watchdog. The default is for a node without one.
#[derive(Clone, Default)]
pub struct WatchdogLink(Option<Arc<Shared>>);

struct Shared {
    socket: Arc<OwnedFd>,
    next_id: AtomicU64,
    closed: mpsc::Sender<u64>,
}

/// The watchdog keeps its copy of a socket until this is dropped.
pub(crate) struct Watched {
    id: u64,
    /// Reserved in advance: a lost notice would keep the connection open for good.
    notice: Option<OwnedPermit<u64>>,
}

/// The sender of heartbeats, which carry the ids of closed sockets.
pub(crate) struct Heartbeats {
    socket: Arc<OwnedFd>,
    closed: mpsc::Receiver<u64>,
    /// Heartbeats go on after the Kafka listener has stopped.
    _link: WatchdogLink,
}

impl WatchdogLink {
    /// `socket` is of the type `SEQPACKET`. The watchdog holds at most `capacity` sockets.
    pub(crate) fn new(socket: OwnedFd, capacity: usize) -> (WatchdogLink, Heartbeats) {
        let socket = Arc::new(socket);
        let (sender, closed) = mpsc::channel(capacity);
        let link = WatchdogLink(Some(Arc::new(Shared {
            socket: socket.clone(),
            next_id: AtomicU64::new(HEARTBEAT + 1),
            closed: sender,
        })));
        let heartbeats = Heartbeats {
            socket,
            closed,
            _link: link.clone(),
        };
        (link, heartbeats)
    }

    /// Gives the watchdog a copy of a listener or a connection.
    pub(crate) async fn hand_over(&self, socket: BorrowedFd<'_>) -> Option<Watched> {
        let shared = self.0.as_ref()?;
        let notice = Some(shared.closed.clone().try_reserve_owned().ok()?);
        let id = shared.next_id.fetch_add(1, Relaxed);
        send(&shared.socket, &[id], &[socket], HANDOVER_ATTEMPTS)
            .await
            .inspect_err(|error| debug!(%error, "cannot hand a socket to the watchdog"))
            .ok()?;
        Some(Watched { id, notice })
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        if let Some(notice) = self.notice.take() {
            notice.send(self.id);
        }
    }
}

impl Heartbeats {
    /// Sends until the watchdog has exited or is stuck.
    pub(crate) async fn run(&mut self) -> io::Error {
        let mut ids = Vec::new();
        loop {
            ids.clear();
            let closed = self.closed.recv_many(&mut ids, IDS_PER_MESSAGE);
            if timeout(WATCHDOG_HEARTBEAT_INTERVAL, closed).await.is_err() {
                ids.push(HEARTBEAT);
            }
            if let Err(error) = send(&self.socket, &ids, &[], HEARTBEAT_ATTEMPTS).await {
                return error;
            }
        }
    }
}

async fn send(
    link: &OwnedFd,
    ids: &[u64],
    attached: &[BorrowedFd<'_>],
    attempts: u32,
) -> io::Result<()> {
    let bytes: Vec<u8> = ids.iter().flat_map(|id| id.to_ne_bytes()).collect();
    for _ in 0..attempts {
        match try_send(link, &bytes, attached) {
            Ok(_) => return Ok(()),
            Err(Errno::AGAIN | Errno::INTR | Errno::TOOMANYREFS) => sleep(RETRY_DELAY).await,
            Err(error) => return Err(error.into()),
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

fn try_send(link: &OwnedFd, bytes: &[u8], attached: &[BorrowedFd<'_>]) -> Result<usize, Errno> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !attached.is_empty() {
        let fits = control.push(SendAncillaryMessage::ScmRights(attached));
        assert!(fits, "a message has at most one descriptor");
    }
    let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
    sendmsg(link, &[IoSlice::new(bytes)], &mut control, flags)
}
