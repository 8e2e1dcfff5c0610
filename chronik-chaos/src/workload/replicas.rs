//! Reads every replica of every partition once more, from the node that holds it: all must hold the same bytes.

use std::hash::{DefaultHasher, Hasher};
use std::io;
use std::thread::sleep;
use std::time::{Duration, Instant};

use chronik_check::history::{Action, FinalRead, LogDigest};

use super::auditor::{FETCH_BYTES, FETCH_TIMEOUT, FETCH_WAIT};
use super::{Clients, TOPIC, spawn};
use crate::kafka::{Connection, error_code, fetch, metadata};
use crate::net::Network;

/// A digest is recorded at every multiple of this many offsets.
const EVERY: u64 = 1_000;
const PAUSE: Duration = Duration::from_millis(200);

/// Records the digests of all replicas on these nodes; returns the replicas that did not catch up in time.
pub(crate) fn read_replicas(
    clients: &Clients,
    network: Option<&Network>,
    nodes: &[u32],
    reads: &[FinalRead],
    timeout: Duration,
) -> io::Result<Vec<String>> {
    let deadline = Instant::now() + timeout;
    let mut readers = Vec::new();
    for node in nodes.iter().copied() {
        let clients = clients.clone();
        let reads = reads.to_vec();
        let read = move || read_node(&clients, node, &reads, deadline);
        readers.push(spawn("replica", network, read)?);
    }

    let mut behind = Vec::new();
    for reader in readers {
        let found = reader.join();
        behind.extend(found.unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
    }
    Ok(behind)
}

/// One node's replicas, one after another.
fn read_node(
    clients: &Clients,
    number: u32,
    reads: &[FinalRead],
    deadline: Instant,
) -> Vec<String> {
    let node = clients.ids.id_of(number).cast_unsigned();
    let mut behind = Vec::new();
    for (partition, read) in (0..).zip(reads) {
        let mut replica = ReplicaDigest::new(read.start);
        while replica.next < read.end {
            let outcome = clients.bootstrap[number as usize - 1]
                .connect(FETCH_TIMEOUT)
                .ok()
                .and_then(|connection| replica.read_to_end(connection, (node, partition), read));
            match outcome {
                Some(Assignment::Elsewhere) => break,
                _ if replica.next >= read.end => {}
                _ if Instant::now() >= deadline => {
                    let name = &read.partition;
                    let next = replica.next;
                    let end = read.end;
                    behind.push(format!(
                        "{name} could be read from n{node} only up to offset {next} of {end}"
                    ));
                    break;
                }
                _ => sleep(PAUSE),
            }
        }

        if !replica.digests.is_empty() {
            let digest = LogDigest {
                node,
                partition: read.partition.clone(),
                commit: read.end,
                digests: replica.digests,
            };
            clients.journal.record(0, Action::LogDigest(digest));
        }
    }

    behind
}

/// Whether a node should have a replica at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Assignment {
    Here,
    Elsewhere,
}

/// How far a replica was read, and the digest of all its batches up to there.
struct ReplicaDigest {
    next: u64,
    digest: u64,
    digests: Vec<(u64, u64)>,
}

impl ReplicaDigest {
    fn new(start: u64) -> ReplicaDigest {
        ReplicaDigest {
            next: start,
            digest: 0,
            digests: Vec::new(),
        }
    }

    /// Continues reading over one connection, until the end or the first error.
    fn read_to_end(
        &mut self,
        mut connection: Connection,
        (node, partition): (u32, i32),
        read: &FinalRead,
    ) -> Option<Assignment> {
        let view = metadata(&mut connection, TOPIC, FETCH_TIMEOUT).ok()?;
        let known = view.partition(TOPIC, partition)?;
        if !known.replicas.contains(&i32::try_from(node).ok()?) {
            return Some(Assignment::Elsewhere);
        }

        while self.next < read.end {
            let topic_partition = (TOPIC, partition);
            let fetched = fetch(
                &mut connection,
                topic_partition,
                self.next,
                FETCH_BYTES,
                FETCH_WAIT,
                FETCH_TIMEOUT,
            );
            let fetched = fetched.ok()?;
            if fetched.error != error_code::NONE {
                return None;
            }

            let before = self.next;
            for (next_offset, bytes) in fetched.batches() {
                self.add_batch(next_offset, bytes, read.end);
            }

            if self.next == before {
                return None;
            }
        }

        Some(Assignment::Here)
    }

    fn add_batch(&mut self, next_offset: u64, bytes: &[u8], end: u64) {
        // A broker sends whole batches, from the one that holds the position.
        if next_offset <= self.next {
            return;
        }

        let mut hasher = DefaultHasher::new();
        hasher.write_u64(self.digest);
        hasher.write(bytes);
        self.digest = hasher.finish();
        if next_offset / EVERY > self.next / EVERY || next_offset >= end {
            self.digests.push((next_offset - 1, self.digest));
        }

        self.next = next_offset;
    }
}
