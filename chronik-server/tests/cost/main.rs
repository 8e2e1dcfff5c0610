//! Every API costs what its row of the API table says, and no more than one multiple of its request.
//!
//! The requests are generated from that table and the message schemas, so a new API or field is covered without a change
//! here. A whole node runs in this process, where the allocator counts the memory and the work of all its threads. Work
//! is the number of allocations and the sum of their sizes; a loop that allocates nothing is not seen.

#[path = "../support/allocator.rs"]
mod allocator;
mod node;
mod requests;

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use chronik_server::kafka::dispatch;
use kafka_protocol::messages::ApiKey;

use allocator::Usage;
use node::{Measurement, Node};
use requests::Case;

/// The peak memory of a request is at most this multiple of its length plus the state that it may read.
const MULTIPLE: usize = 256;
/// The frame and the copies of its byte arrays in the log, which are not charged as working memory.
const FRAME_COPIES: usize = 4;
/// What the node's own tasks, and buffers that grow once, may add to a measurement.
const NOISE_BYTES: usize = 512 << 10;
const NOISE_ALLOCATIONS: usize = 5_000;
/// A checkpoint or a new WAL segment adds more. A request's own cost is in every sample, so the best of these counts.
const SAMPLES: usize = 3;
/// Up to this many repetitions, the node must not avoid the work by closing the connection.
const ALWAYS_SERVED: usize = 1_000;

/// The allocator counts for the whole process, so the tests take turns.
static TURN: Mutex<()> = Mutex::new(());

#[test]
fn every_api_costs_a_bounded_multiple_of_small_requests() {
    check_every_api(ALWAYS_SERVED, 256 << 10);
}

#[test]
#[ignore = "full: the same with requests of 1 MiB, which takes minutes"]
fn every_api_costs_a_bounded_multiple_of_large_requests() {
    check_every_api(30_000, 1 << 20);
}

fn check_every_api(max_repetitions: usize, max_bytes: usize) {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let mut node = Node::start();
    let newest_versions: BTreeMap<i16, i16> = dispatch::served().collect();

    let mut failures = Vec::new();
    for (key, version) in newest_versions {
        let api = ApiKey::try_from(key).expect("a known API");
        node.restore_state();
        for case in Case::all_of(api, version) {
            let repetitions = case.repetitions_within(max_bytes).min(max_repetitions);
            let problems = check_case(&mut node, &case, repetitions / 2);
            failures.extend(problems.iter().map(|problem| format!("{case}: {problem}")));
        }
    }

    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

fn check_case(node: &mut Node, case: &Case, repetitions: usize) -> Vec<String> {
    let mut problems = Vec::new();
    for _ in 0..SAMPLES {
        let single = node.measure(case, repetitions);
        let doubled = node.measure(case, 2 * repetitions);
        problems = check_memory(&doubled);
        if doubled.is_served {
            problems.extend(check_growth(&single.usage, &doubled.usage));
        } else if 2 * repetitions <= ALWAYS_SERVED {
            problems.push("the node closed the connection".to_owned());
        }

        if problems.is_empty() {
            break;
        }
    }

    problems
}

fn check_memory(measurement: &Measurement) -> Vec<String> {
    let Measurement {
        request_bytes,
        charged_bytes,
        usage,
        ..
    } = *measurement;
    let mut problems = Vec::new();

    let peak = usage.peak_bytes;
    if peak > MULTIPLE * (request_bytes + node::STATE_BYTES) {
        problems.push(format!("a request of {request_bytes} bytes took {peak}"));
    }

    // What stays after the response has become state, which has limits of its own.
    let working = peak.saturating_sub(usage.retained_bytes);
    if working > charged_bytes + FRAME_COPIES * request_bytes + NOISE_BYTES {
        problems.push(format!(
            "it took {working} bytes, but was charged {charged_bytes}"
        ));
    }
    problems
}

fn check_growth(single: &Usage, doubled: &Usage) -> Vec<String> {
    let counters = [
        (
            "peak bytes",
            single.peak_bytes,
            doubled.peak_bytes,
            NOISE_BYTES,
        ),
        (
            "allocated bytes",
            single.allocated_bytes,
            doubled.allocated_bytes,
            NOISE_BYTES,
        ),
        (
            "allocations",
            single.allocations,
            doubled.allocations,
            NOISE_ALLOCATIONS,
        ),
    ];

    let mut problems = Vec::new();
    for (name, before, after, noise) in counters {
        if after > 3 * before + noise {
            problems.push(format!(
                "doubling it raised the {name} from {before} to {after}"
            ));
        }
    }
    problems
}
