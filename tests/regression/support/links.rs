//! A cluster whose peer connections pass through proxies, so that a test can cut the link between two nodes, slow
//! one node down or lose its large packets, without privileges. Clients and the admin API reach every node directly.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use chronik_local::{ChronikOptions, Cluster, Listeners};

/// A hello frame has this magic number, two versions, a lane and the receiver's id, followed by the sender's id.
const HELLO_MAGIC: &[u8] = b"CHRK";
const SENDER_AT: usize = HELLO_MAGIC.len() + 2 + 2 + 1 + 8;

#[derive(Clone, Default)]
pub(crate) struct Links {
    /// The pairs of nodes that cannot reach each other.
    cut: Arc<Mutex<Vec<[usize; 2]>>>,
    /// The pairs of nodes whose bytes are held back.
    stalled: Arc<Mutex<Vec<[usize; 2]>>>,
    packet_limit: Arc<Mutex<Option<PacketLimit>>>,
    rate_limit: Arc<Mutex<Option<RateLimit>>>,
}

#[derive(Clone, Copy)]
struct RateLimit {
    node: usize,
    bytes_per_second: u32,
}

#[derive(Clone, Copy)]
struct PacketLimit {
    node: usize,
    max_bytes: usize,
}

impl Links {
    /// Returns a cluster that has not been started, and its links.
    pub(crate) fn cluster(options: &ChronikOptions, nodes: usize) -> (Cluster, Links) {
        let links = Links::default();
        let listeners: Vec<Listeners> = (0..nodes).map(|_| Listeners::free().unwrap()).collect();
        let mut cluster = options.cluster_at(&listeners).unwrap();

        let mut peers = Vec::new();
        for (id, node) in (1..).zip(&listeners) {
            let proxy = links.start_proxy(id, node.peer).to_string();
            cluster.node_mut(id).set("peer.advertised", &proxy);
            peers.push(format!("{id}@{proxy}"));
        }
        for id in cluster.ids() {
            cluster.node_mut(id).set("cluster.peers", &peers.join(","));
        }
        (cluster, links)
    }

    /// No byte that either node sends from now on reaches the other.
    pub(crate) fn cut(&self, first: usize, second: usize) {
        self.cut.lock().unwrap().push([first, second]);
    }

    /// What either node sends from now on arrives only after [`Links::heal`]. Their connections stay open.
    pub(crate) fn stall(&self, first: usize, second: usize) {
        self.stalled.lock().unwrap().push([first, second]);
    }

    /// From now on, what is larger than `max_bytes` is lost on its way to or from a node.
    pub(crate) fn limit_packets(&self, node: usize, max_bytes: usize) {
        *self.packet_limit.lock().unwrap() = Some(PacketLimit { node, max_bytes });
    }

    /// From now on, each connection to this node carries at most so many bytes per second. [`Links::heal`] leaves that.
    pub(crate) fn limit_rate(&self, node: usize, bytes_per_second: u32) {
        *self.rate_limit.lock().unwrap() = Some(RateLimit {
            node,
            bytes_per_second,
        });
    }

    pub(crate) fn lift_rate_limit(&self) {
        *self.rate_limit.lock().unwrap() = None;
    }

    pub(crate) fn heal(&self) {
        *self.packet_limit.lock().unwrap() = None;
        self.cut.lock().unwrap().clear();
        self.stalled.lock().unwrap().clear();
    }

    fn start_proxy(&self, node: usize, target: SocketAddr) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let links = self.clone();
        thread::spawn(move || {
            for dialer in listener.incoming().flatten() {
                let Ok(receiver) = TcpStream::connect(target) else {
                    continue;
                };

                let connection = Connection {
                    links: links.clone(),
                    receiver: node,
                    sender: Arc::default(),
                };
                connection.spawn_copy(&dialer, &receiver);
                connection.spawn_copy(&receiver, &dialer);
            }
        });
        address
    }
}

#[derive(Clone)]
struct Connection {
    links: Links,
    receiver: usize,
    /// The node that has dialed. It is known from the first hello on.
    sender: Arc<Mutex<Option<usize>>>,
}

impl Connection {
    /// Copies one direction, and closes both when the link is cut.
    fn spawn_copy(&self, from: &TcpStream, to: &TcpStream) {
        let connection = self.clone();
        let mut from = from.try_clone().unwrap();
        let mut to = to.try_clone().unwrap();
        _ = to.set_nodelay(true);

        thread::spawn(move || {
            let mut buffer = vec![0; 64 << 10];
            let mut head = Vec::new();
            while let Ok(count @ 1..) = from.read(&mut buffer) {
                let bytes = &buffer[..count];
                connection.identify_sender(&mut head, bytes);

                // TCP repeats a lost packet for ever and delivers nothing behind it, but the connection stays open.
                if connection.loses_packet(count) {
                    _ = io::copy(&mut from, &mut io::sink());
                    break;
                }
                thread::sleep(connection.transmission_time(count));
                while connection.is_among(&connection.links.stalled) {
                    thread::sleep(Duration::from_millis(10));
                }
                if connection.is_among(&connection.links.cut) || to.write_all(bytes).is_err() {
                    break;
                }
            }
            _ = from.shutdown(Shutdown::Both);
            _ = to.shutdown(Shutdown::Both);
        });
    }

    /// `head` collects the bytes of one direction until a hello is complete.
    fn identify_sender(&self, head: &mut Vec<u8>, bytes: &[u8]) {
        let mut sender = self.sender.lock().unwrap();
        if sender.is_some() {
            return;
        }

        head.extend_from_slice(bytes);
        let mut windows = head.windows(SENDER_AT + 1);
        if let Some(hello) = windows.find(|window| window.starts_with(HELLO_MAGIC)) {
            *sender = Some(hello[SENDER_AT].into());
        }
    }

    fn transmission_time(&self, bytes: usize) -> Duration {
        match *self.links.rate_limit.lock().unwrap() {
            Some(limit) if limit.node == self.receiver => {
                Duration::from_secs(bytes as u64) / limit.bytes_per_second
            }
            _ => Duration::ZERO,
        }
    }

    fn loses_packet(&self, bytes: usize) -> bool {
        let Some(limit) = *self.links.packet_limit.lock().unwrap() else {
            return false;
        };
        let sender = *self.sender.lock().unwrap();
        let has_node = self.receiver == limit.node || sender == Some(limit.node);
        has_node && bytes > limit.max_bytes
    }

    fn is_among(&self, pairs: &Mutex<Vec<[usize; 2]>>) -> bool {
        let Some(sender) = *self.sender.lock().unwrap() else {
            return false;
        };
        let pairs = pairs.lock().unwrap();
        pairs
            .iter()
            .any(|nodes| nodes.contains(&sender) && nodes.contains(&self.receiver))
    }
}
