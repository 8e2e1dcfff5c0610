//! Proxies in front of the peer ports of a cluster, which lose the large packets, or all packets, of one node.
//!
//! TCP repeats a lost packet for ever and delivers nothing behind it. So a proxy stops forwarding in a direction at the
//! first read that is too large, and keeps the connection open.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use chronik_local::{ChronikOptions, Cluster, Listeners};

/// The node whose packets are lost.
pub(crate) const FILTERED: usize = 3;

/// A hello frame has this magic number, and the id of its sender this many bytes further on.
const HELLO_MAGIC: &[u8] = b"CHRK";
const SENDER_OFFSET: usize = 17;

pub(crate) struct PacketFilter {
    max_bytes: Arc<AtomicUsize>,
}

/// One direction of a proxied connection.
#[derive(Clone)]
struct Forwarder {
    max_bytes: Arc<AtomicUsize>,
    /// Whether the filtered node is one end of the connection.
    is_filtered: Arc<AtomicBool>,
}

impl PacketFilter {
    /// Creates three nodes that dial each other through proxies. None is started.
    pub(crate) fn cluster(options: &ChronikOptions) -> (Cluster, PacketFilter) {
        let max_bytes = Arc::new(AtomicUsize::new(usize::MAX));
        let listeners = [(); 3].map(|()| Listeners::free().unwrap());
        let mut proxies = Vec::new();
        let mut peers = Vec::new();
        for (id, node) in (1..).zip(&listeners) {
            let proxy = start_proxy(node.peer, id == FILTERED, max_bytes.clone());
            peers.push(format!("{id}@{proxy}"));
            proxies.push(proxy.to_string());
        }

        let settings = |id: usize| {
            vec![
                ("cluster.peers", peers.join(",")),
                ("peer.advertised", proxies[id - 1].clone()),
            ]
        };
        let cluster = options.cluster_with_settings(&listeners, settings);
        (cluster.unwrap(), PacketFilter { max_bytes })
    }

    /// Loses what is larger than this from now on.
    pub(crate) fn set_max_bytes(&self, bytes: usize) {
        self.max_bytes.store(bytes, Ordering::Relaxed);
    }
}

fn start_proxy(target: SocketAddr, is_filtered: bool, max_bytes: Arc<AtomicUsize>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(target) else {
                continue;
            };
            let forwarder = Forwarder {
                max_bytes: max_bytes.clone(),
                is_filtered: Arc::new(AtomicBool::new(is_filtered)),
            };
            forwarder.clone().spawn(&client, &server);
            forwarder.spawn(&server, &client);
        }
    });
    address
}

impl Forwarder {
    fn spawn(self, from: &TcpStream, to: &TcpStream) {
        let from = from.try_clone().unwrap();
        let to = to.try_clone().unwrap();
        thread::spawn(move || {
            _ = self.forward(&from, &to);
            _ = to.shutdown(Shutdown::Both);
        });
    }

    fn forward(&self, mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
        to.set_nodelay(true)?;
        let mut buffer = vec![0; 64 << 10];
        loop {
            let length = from.read(&mut buffer)?;
            let bytes = &buffer[..length];
            if bytes.is_empty() {
                return Ok(());
            }

            if find_sender(bytes) == Some(FILTERED) {
                self.is_filtered.store(true, Ordering::Relaxed);
            }
            if self.is_filtered.load(Ordering::Relaxed)
                && length > self.max_bytes.load(Ordering::Relaxed)
            {
                return io::copy(&mut from, &mut io::sink()).map(drop);
            }
            to.write_all(bytes)?;
        }
    }
}

/// Returns the sender of a hello frame in these bytes.
fn find_sender(bytes: &[u8]) -> Option<usize> {
    let start = bytes
        .windows(HELLO_MAGIC.len())
        .position(|window| window == HELLO_MAGIC)?;
    bytes.get(start + SENDER_OFFSET).map(|id| usize::from(*id))
}
