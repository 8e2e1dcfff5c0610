//! The client sockets of another process, found through procfs.

use std::fs;
use std::io;
use std::net::TcpListener;
use std::os::fd::{AsFd, OwnedFd};

use rustix::fd::RawFd;
use rustix::io::Errno;
use rustix::net::{Shutdown, shutdown};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

use super::WatchdogArgs;

/// The kernel's TCP state codes.
const ESTABLISHED: u8 = 0x01;
const LISTENING: u8 = 0x0A;

/// The listening sockets and client connections of the watched node.
pub(super) struct KafkaSockets {
    process: OwnedFd,
    sockets: Vec<Socket>,
}

/// A listening or client socket, and its file descriptor number in the other process.
struct Socket {
    number: RawFd,
    listens: bool,
}

/// A row of the kernel's table of TCP sockets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) port: u16,
    pub(super) state: u8,
    pub(super) inode: u64,
}

impl KafkaSockets {
    /// Finds the sockets of the process whose local port is that of a Kafka listener.
    pub(super) fn of(args: &WatchdogArgs) -> io::Result<KafkaSockets> {
        let pid = Pid::from_raw(args.process).ok_or(io::ErrorKind::InvalidInput)?;
        let process = pidfd_open(pid, PidfdFlags::empty())?;
        let rows: Vec<Row> = ["tcp", "tcp6"]
            .iter()
            .filter_map(|table| fs::read_to_string(format!("/proc/self/net/{table}")).ok())
            .flat_map(|text| text.lines().filter_map(row).collect::<Vec<_>>())
            .filter(|row| args.ports.contains(&row.port))
            .collect();
        let mut sockets = Vec::new();
        for entry in fs::read_dir(format!("/proc/{}/fd", args.process))? {
            let entry = entry?;
            let number = entry
                .file_name()
                .to_str()
                .and_then(|name| name.parse().ok());
            // It may be closed by now.
            let target = fs::read_link(entry.path()).ok();
            let inode = target.as_ref().and_then(|target| inode(target.to_str()?));
            let row = inode.and_then(|inode| rows.iter().find(|row| row.inode == inode));
            if let (Some(number), Some(row)) = (number, row) {
                let listens = match row.state {
                    LISTENING => true,
                    ESTABLISHED => false,
                    _ => continue,
                };
                sockets.push(Socket { number, listens });
            }
        }
        Ok(KafkaSockets { process, sockets })
    }

    /// Closes all established connections and all those waiting in the accept queue.
    pub(super) fn close_all(&self) -> io::Result<()> {
        for socket in &self.sockets {
            let number = socket.number;
            let duplicate = match pidfd_getfd(&self.process, number, PidfdGetfdFlags::empty()) {
                Ok(duplicate) => duplicate,
                // The process has resumed or exited.
                Err(Errno::BADF | Errno::SRCH) => continue,
                Err(error) => return Err(error.into()),
            };
            match socket.listens {
                true => drain_accept_queue(TcpListener::from(duplicate)),
                // The error is ignored: the client may have disconnected first.
                false => _ = shutdown(duplicate.as_fd(), Shutdown::Both),
            }
        }
        Ok(())
    }
}

/// The listener is non-blocking because it is the node's own socket.
fn drain_accept_queue(listener: TcpListener) {
    while let Ok((client, _)) = listener.accept() {
        drop(client);
    }
}

/// Parses a line of the table: slot, local address and port in hexadecimal, remote address, state, and the inode as the
/// tenth field.
pub(super) fn row(line: &str) -> Option<Row> {
    let mut fields = line.split_whitespace();
    let (_, port) = fields.nth(1)?.rsplit_once(':')?;
    let state = fields.nth(1)?;
    Some(Row {
        port: u16::from_str_radix(port, 16).ok()?,
        state: u8::from_str_radix(state, 16).ok()?,
        inode: fields.nth(5)?.parse().ok()?,
    })
}

fn inode(target: &str) -> Option<u64> {
    let number = target.strip_prefix("socket:[")?;
    number.strip_suffix(']')?.parse().ok()
}
