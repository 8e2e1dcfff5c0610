//! Tells systemd the state of the process, by the protocol of `sd_notify`.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use tracing::warn;

/// Sends a state like `READY=1` to the socket that `NOTIFY_SOCKET` names, if any.
pub(super) fn notify(socket: Option<&OsStr>, state: &str) {
    if let Some(socket) = socket
        && let Err(error) = send_state(socket, state)
    {
        warn!(%error, ?socket, "cannot send {state} to the service manager; check NOTIFY_SOCKET");
    }
}

fn send_state(socket: &OsStr, state: &str) -> io::Result<usize> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    // While many services start, the manager's queue may be full for a moment.
    sender.set_write_timeout(Some(crate::limits::NOTIFY_TIMEOUT))?;
    sender.send_to_addr(state.as_bytes(), &address)
}
