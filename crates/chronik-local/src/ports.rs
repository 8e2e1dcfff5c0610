//! Free ports outside of the range that the kernel gives to outgoing connections.

use std::collections::hash_map::RandomState;
use std::fs;
use std::hash::BuildHasher;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::error::LocalError;

/// Linux hands out 32768.. to clients by default, so a port below it stays free while its node is down.
const FIRST: u16 = 12_000;
const LAST: u16 = 31_999;
const RANGE_LEN: u32 = (LAST - FIRST) as u32 + 1;

static ISSUED: AtomicU32 = AtomicU32::new(0);
/// Concurrent processes start at different points of the range. The pid would not do: each process is pid 1 in its own
/// namespace.
static START: LazyLock<u32> = LazyLock::new(|| RandomState::new().hash_one(()) as u32 % RANGE_LEN);

/// Returns a loopback port that has no listener now and that this process has not handed out before.
pub fn free_port() -> Result<u16, LocalError> {
    for _ in 0..RANGE_LEN {
        let step = ISSUED.fetch_add(1, Ordering::Relaxed);
        let offset = START.wrapping_add(step) % RANGE_LEN;
        let port = FIRST + u16::try_from(offset).expect("the range fits a port number");
        if !has_listener(port) {
            return Ok(port);
        }
    }
    Err(LocalError::NoFreePort {
        first: FIRST,
        last: LAST,
    })
}

/// Whether the kernel's socket table shows a listener on the port. A trial bind would keep the port busy: a child
/// forked at that moment also holds the socket until it execs.
fn has_listener(port: u16) -> bool {
    const TABLES: [&str; 2] = ["/proc/thread-self/net/tcp", "/proc/thread-self/net/tcp6"];
    const LISTENING: &str = "0A";

    let end = format!(":{port:04X}");
    let is_present = |row: &str| {
        let mut fields = row.split_whitespace().skip(1);
        let local = fields.next();
        let state = fields.nth(1);
        state == Some(LISTENING) && local.is_some_and(|local| local.ends_with(&end))
    };

    let tables = TABLES
        .iter()
        .filter_map(|path| fs::read_to_string(path).ok());
    tables
        .into_iter()
        .any(|table| table.lines().any(is_present))
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};

    use super::*;

    #[test]
    fn ports_are_different_and_can_be_timeout() {
        let one = free_port().unwrap();
        let two = free_port().unwrap();
        assert_ne!(one, two);
        let _listener = TcpListener::bind((Ipv4Addr::LOCALHOST, one)).unwrap();
    }

    #[test]
    fn a_port_in_use_is_never_returned() {
        let taken: Vec<TcpListener> = (0..20)
            .map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, free_port().unwrap())).unwrap())
            .collect();
        let next = free_port().unwrap();
        let is_taken = |port| {
            taken
                .iter()
                .any(|listener| listener.local_addr().unwrap().port() == port)
        };
        assert!(!is_taken(next) && !has_listener(next));
        let mut listeners = taken.iter();
        assert!(listeners.all(|listener| has_listener(listener.local_addr().unwrap().port())));
    }
}
