//! The name server of a run: it resolves the host names of the nodes, publishes their SRV records, and can be slow.

use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rustix::mount::mount_bind;

use super::{Network, address_of};

/// The name with one SRV record for each published node.
pub(crate) const PEER_SERVICE: &str = "_peer._tcp.chaos.test";
const PORT: u16 = 53;
/// How often the thread looks for delayed answers that are due, and for the end of the run.
const TICK: Duration = Duration::from_millis(20);
/// Further queries are dropped, as by any overloaded server.
const DELAYED_MAX: usize = 4_096;

const HEADER_BYTES: usize = 12;
const TYPE_A: u16 = 1;
const TYPE_SRV: u16 = 33;
const CLASS_INTERNET: u16 = 1;
/// The flags of an authoritative response without an error, from a server that offers recursion.
const RESPONSE_FLAGS: u16 = 0x8580;
/// A compressed name that points at the name in the question.
const QUESTION_NAME: u16 = 0xc00c;

pub(crate) fn host_name(node: u32) -> String {
    format!("node{node}.chaos.test")
}

/// The server's thread, on the clients' host; dropping the handle ends it.
#[derive(Debug)]
pub(crate) struct NameServer {
    zone: Arc<Zone>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Zone {
    /// Indexed by the number of the host.
    hosts: Vec<HostEntry>,
    peer_port: u16,
    should_stop: AtomicBool,
}

#[derive(Debug, Default)]
struct HostEntry {
    is_published: AtomicBool,
    /// How long the answers to this host's queries are held back.
    delay_ms: AtomicU64,
}

struct Answer {
    due: Instant,
    client: SocketAddr,
    bytes: Vec<u8>,
}

impl NameServer {
    /// Starts the server, and makes it the resolver of all processes in the run's mount namespace.
    pub(crate) fn start(network: &Network, peer_port: u16, run_dir: &Path) -> io::Result<Self> {
        let address = address_of(0);
        for (name, text) in [
            ("resolv.conf", format!("nameserver {address}\n")),
            // Other sources of names, such as systemd-resolved, would answer from outside the run.
            ("nsswitch.conf", "hosts: files dns\n".to_owned()),
        ] {
            let replacement = run_dir.join(name);
            let original = Path::new("/etc").join(name);
            fs::write(&replacement, text)?;
            if original.exists() {
                mount_bind(&replacement, &original)?;
            }
        }

        let socket = network.hosts[0].enter(|| UdpSocket::bind((address, PORT)))?;
        socket.set_read_timeout(Some(TICK))?;
        let zone = Arc::new(Zone::new(network.hosts.len(), peer_port));
        let served = Arc::clone(&zone);
        let thread = thread::Builder::new()
            .name("name server".into())
            .spawn(move || served.serve(&socket))?;

        Ok(NameServer {
            zone,
            thread: Some(thread),
        })
    }

    /// Adds or removes a node's SRV record. Its host name always resolves.
    pub(crate) fn set_published(&self, node: u32, is_published: bool) {
        let host = &self.zone.hosts[node as usize];
        host.is_published.store(is_published, Ordering::Relaxed);
    }

    /// Holds back the answers to this node's queries.
    pub(crate) fn set_delay(&self, node: u32, delay: Duration) {
        let host = &self.zone.hosts[node as usize];
        host.delay_ms
            .store(delay.as_millis() as u64, Ordering::Relaxed);
    }
}

impl Drop for NameServer {
    fn drop(&mut self) {
        self.zone.should_stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // A panic has already shown in the run: no more names were resolved.
            let _ = thread.join();
        }
    }
}

impl Zone {
    fn new(hosts: usize, peer_port: u16) -> Zone {
        Zone {
            hosts: (0..hosts).map(|_| HostEntry::default()).collect(),
            peer_port,
            should_stop: AtomicBool::new(false),
        }
    }

    fn serve(&self, socket: &UdpSocket) {
        let mut query = [0; 1_500];
        let mut answers: Vec<Answer> = Vec::new();
        while !self.should_stop.load(Ordering::Relaxed) {
            if let Ok((len, client)) = socket.recv_from(&mut query)
                && answers.len() < DELAYED_MAX
                && let Some(bytes) = self.answer_query(&query[..len])
            {
                let due = Instant::now() + self.delay_for(client.ip());
                answers.push(Answer { due, client, bytes });
            }

            let now = Instant::now();
            for answer in answers.extract_if(.., |answer| answer.due <= now) {
                // A resolver repeats a query that gets no answer.
                let _ = socket.send_to(&answer.bytes, answer.client);
            }
        }
    }

    fn delay_for(&self, client: IpAddr) -> Duration {
        for (number, host) in (0..).zip(&self.hosts) {
            if client == address_of(number) {
                return Duration::from_millis(host.delay_ms.load(Ordering::Relaxed));
            }
        }
        Duration::ZERO
    }

    /// Builds the response to a query (RFC 1035, section 4.1), unless the query is malformed.
    fn answer_query(&self, query: &[u8]) -> Option<Vec<u8>> {
        let question = query.get(HEADER_BYTES..)?;
        let name_len = question.iter().position(|byte| *byte == 0)? + 1;
        // The name is followed by two bytes of type and two of class.
        let question = question.get(..name_len + 4)?;
        let kind = u16::from_be_bytes([question[name_len], question[name_len + 1]]);
        let records = self.find_records(&question[..name_len], kind);

        let id = u16::from_be_bytes([query[0], query[1]]);
        let mut response = Vec::new();
        put_words(
            &mut response,
            &[id, RESPONSE_FLAGS, 1, records.len() as u16, 0, 0],
        );
        response.extend_from_slice(question);

        for data in records {
            // The two zeros are the time to live, which keeps resolvers from caching the record.
            put_words(
                &mut response,
                &[QUESTION_NAME, kind, CLASS_INTERNET, 0, 0, data.len() as u16],
            );
            response.extend(data);
        }
        Some(response)
    }

    /// Returns the data of each record with this encoded name and this type.
    fn find_records(&self, name: &[u8], kind: u16) -> Vec<Vec<u8>> {
        let is_service = name.eq_ignore_ascii_case(&encode_name(PEER_SERVICE));
        let mut records = Vec::new();
        for (node, host) in (0..).zip(&self.hosts).skip(1) {
            let host_name = encode_name(&host_name(node));
            if kind == TYPE_A && name.eq_ignore_ascii_case(&host_name) {
                records.push(address_of(node).octets().to_vec());
            }

            if kind == TYPE_SRV && is_service && host.is_published.load(Ordering::Relaxed) {
                // Priority, weight, port and target (RFC 2782).
                let mut data = Vec::new();
                put_words(&mut data, &[0, 0, self.peer_port]);
                data.extend(host_name);
                records.push(data);
            }
        }
        records
    }
}

fn put_words(bytes: &mut Vec<u8>, words: &[u16]) {
    bytes.extend(words.iter().flat_map(|word| word.to_be_bytes()));
}

fn encode_name(name: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    for label in name.split('.') {
        bytes.push(label.len() as u8);
        bytes.extend_from_slice(label.as_bytes());
    }
    bytes.push(0);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_query(name: &str, kind: u16) -> Vec<u8> {
        let mut query = Vec::new();
        put_words(&mut query, &[7, 0x0100, 1, 0, 0, 0]);
        query.extend(encode_name(name));
        put_words(&mut query, &[kind, CLASS_INTERNET]);
        query
    }

    #[test]
    fn every_host_resolves_but_only_published_nodes_have_an_srv_record() {
        let zone = Zone::new(4, 9_192);
        zone.hosts[2].is_published.store(true, Ordering::Relaxed);

        let address = zone.answer_query(&build_query("NODE3.chaos.test", TYPE_A));
        assert!(address.unwrap().ends_with(&address_of(3).octets()));

        let service = zone.answer_query(&build_query(PEER_SERVICE, TYPE_SRV));
        let service = service.unwrap();
        assert_eq!(service[6..8], [0, 1], "the number of answers");
        assert!(service.ends_with(&encode_name(&host_name(2))));
    }

    #[test]
    fn a_truncated_query_gets_no_answer() {
        let query = build_query(PEER_SERVICE, TYPE_SRV);
        for len in 0..query.len() {
            assert_eq!(Zone::new(2, 1).answer_query(&query[..len]), None);
        }
    }
}
