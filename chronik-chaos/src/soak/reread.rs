//! Reads retained records again from each replica: restarts and retention must not have changed or lost any of them.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use chronik_check::history::Content;

use super::clients::{BACKOFF, CALL_TIMEOUT, Clients, NodeConnection, Topic};
use super::consumer::{FETCH_BYTES, FETCH_WAIT};
use super::producer::value_at;
use super::stalls::Stalls;
use crate::kafka::{Fetched, error_code, fetch_all};
use crate::seed::Rng;
use crate::workload::runs_of;

/// A pause between two samples, which leaves most of the disks' bandwidth to the cluster.
const SAMPLE_PAUSE: Duration = Duration::from_secs(3);
/// How long a replica may deny having records of one topic. Waiting longer would let retention hide the gap.
const MISSING_MAX: Duration = Duration::from_secs(30);

/// Reads one random replica after another. It may be down or behind, so only wrong records count.
pub(super) fn reread_samples(clients: &Clients) {
    let mut rng = Rng::new(clients.run, "rereads");
    let mut nodes = clients.connections();
    let mut next = Instant::now() + SAMPLE_PAUSE;
    while !clients.is_stopped() {
        if Instant::now() >= next {
            nodes.rotate_left(1);
            let index = rng.below(clients.topics.len() as u64) as usize;
            reread(
                clients,
                &mut nodes[0],
                &clients.topics[index..=index],
                CALL_TIMEOUT,
            );
            next = Instant::now() + SAMPLE_PAUSE;
        }
        sleep(BACKOFF);
    }
}

/// Reads all topics from all nodes; describes those nodes that did not return everything in time.
pub(crate) fn reread_all(clients: &Clients, timeout: Duration) -> Vec<String> {
    thread::scope(|scope| {
        let readers = clients.connections().into_iter().map(|mut node| {
            scope.spawn(move || reread(clients, &mut node, &clients.topics, timeout))
        });
        let readers: Vec<_> = readers.collect();
        let ended = readers.into_iter().map(|reader| reader.join());
        ended
            .filter_map(|behind| behind.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}

/// Reads from the log start offsets to the consumer's positions; describes what is left after the timeout.
fn reread(
    clients: &Clients,
    node: &mut NodeConnection,
    topics: &[Topic],
    timeout: Duration,
) -> Option<String> {
    let deadline = Instant::now() + timeout;
    let left = topics
        .iter()
        .map(|topic| (topic, 0..topic.read_end.load(Relaxed)));
    let mut left: Vec<(&Topic, Range<u64>)> = left.collect();
    let mut stalls = Stalls::default();
    loop {
        for (topic, offsets) in &mut left {
            offsets.start = offsets.start.max(topic.log_start.load(Relaxed));
        }
        left.retain(|(topic, offsets)| {
            !offsets.is_empty() && clients.is_served_by(topic, node.node)
        });

        let (first, offsets) = left.first()?;
        if Instant::now() >= deadline || clients.is_stopped() || clients.journal.has_violation() {
            return Some(format!(
                "n{} did not return the retained records of {} topics, such as offsets {offsets:?} of {}",
                node.node,
                left.len(),
                first.name
            ));
        }

        // Records of the same age are adjacent on the disk.
        left.sort_by_key(|(_, offsets)| offsets.start);
        let positions = left
            .iter()
            .map(|(topic, offsets)| ((topic.name.as_str(), 0), offsets.start));
        let positions: Vec<_> = positions.collect();
        let results = fetch_all(
            &mut node.connection,
            &positions,
            FETCH_BYTES,
            FETCH_WAIT,
            timeout.max(CALL_TIMEOUT),
        );

        let mut records = 0;
        let mut missing = Vec::new();
        for ((topic, offsets), fetched) in left.iter_mut().zip(results.unwrap_or_default()) {
            if fetched.error != error_code::NONE
                || fetched.high_watermark <= offsets.start.cast_signed()
            {
                missing.push(topic.name.clone());
                continue;
            }
            match verify(&fetched, offsets.start, clients.run, topic.hash) {
                Ok(next) => {
                    records += next - offsets.start;
                    offsets.start = next;
                }
                Err(found) => {
                    let text = format!("{}: {found}", topic.partition);
                    clients.report_violation(node.node, "changed-record", text);
                }
            }
        }

        clients.reread_records.fetch_add(records, Relaxed);
        if let Some(topic) = stalls.observe(clients.journal.clock.elapsed(), missing, MISSING_MAX) {
            return Some(format!(
                "n{} has lacked retained records of {topic} for {MISSING_MAX:?}",
                node.node
            ));
        }

        if records == 0 {
            sleep(BACKOFF);
        }
    }
}

/// Returns the next position, if each offset from `position` on holds the record that was written there.
fn verify(fetched: &Fetched, mut position: u64, run: u64, hash: u32) -> Result<u64, String> {
    let (runs, _) = runs_of(fetched, position, run, hash)
        .ok_or_else(|| format!("a batch after offset {position} is damaged"))?;
    for found in runs {
        if found.offset != position || found.content != Content::Value(value_at(position)) {
            return Err(format!("expected record {position}, read {found:?}"));
        }
        position += u64::from(found.count);
    }
    Ok(position)
}
