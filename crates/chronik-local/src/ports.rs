//! Free ports outside of the range that the kernel gives to outgoing connections.

use std::collections::VecDeque;
use std::collections::hash_map::RandomState;
use std::fs;
use std::hash::BuildHasher;
use std::net::{Ipv4Addr, UdpSocket};
use std::ops::Range;
use std::sync::{LazyLock, Mutex, PoisonError};

use crate::error::LocalError;

/// Linux hands out 32768.. to clients by default, so a port below it stays free while its node is down.
const FIRST: u16 = 12_000;
const LAST: u16 = 31_999;
const BLOCK_LEN: u16 = 20;
const BLOCKS: u16 = (LAST - FIRST + 1) / BLOCK_LEN;
/// A process that keeps starting nodes gives up its oldest blocks, so that other processes find free ones.
const HELD_BLOCKS_MAX: usize = 64;

static ALLOCATOR: LazyLock<Mutex<Allocator>> = LazyLock::new(|| Mutex::new(Allocator::new()));

/// Hands out ports from blocks that it has reserved against other processes.
///
/// The port of a node that is starting or is down has no listener, so another test could take it. A process therefore
/// reserves a block by binding a UDP socket to the block's first port. The kernel releases it when the process exits.
struct Allocator {
    next_block: u16,
    unused: Range<u16>,
    reservations: VecDeque<UdpSocket>,
}

/// Returns a loopback port that has no listener now, and that neither this process nor another has handed out recently.
pub fn free_port() -> Result<u16, LocalError> {
    let mut allocator = ALLOCATOR.lock().unwrap_or_else(PoisonError::into_inner);
    allocator.allocate().ok_or(LocalError::NoFreePort {
        first: FIRST,
        last: LAST,
    })
}

impl Allocator {
    /// Processes start at random blocks. The pid would not do: each process is pid 1 in its own namespace.
    fn new() -> Self {
        Self::starting_at(RandomState::new().hash_one(()) as u16 % BLOCKS)
    }

    fn starting_at(block: u16) -> Self {
        Self {
            next_block: block,
            unused: 0..0,
            reservations: VecDeque::new(),
        }
    }

    fn allocate(&mut self) -> Option<u16> {
        for _ in 0..=BLOCKS {
            if let Some(port) = self.unused.find(|&port| !has_listener(port)) {
                return Some(port);
            }
            self.reserve_next_block();
        }
        None
    }

    fn reserve_next_block(&mut self) {
        let first = FIRST + self.next_block * BLOCK_LEN;
        self.next_block = (self.next_block + 1) % BLOCKS;

        match UdpSocket::bind((Ipv4Addr::LOCALHOST, first)) {
            Ok(reservation) => self.reservations.push_back(reservation),
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => return,
            // No other process can reserve ports here either, for example because the loopback interface is down.
            Err(_) => {}
        }

        if self.reservations.len() > HELD_BLOCKS_MAX {
            self.reservations.pop_front();
        }
        self.unused = first + 1..first + BLOCK_LEN;
    }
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
    fn two_processes_do_not_get_the_same_port_although_it_has_no_listener() {
        let mut one = Allocator::starting_at(0);
        let mut other = Allocator::starting_at(0);
        let ports: Vec<u16> = (0..50).map(|_| one.allocate().unwrap()).collect();
        assert!(!ports.contains(&other.allocate().unwrap()));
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
