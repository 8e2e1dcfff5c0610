//! Faults of the bucket lose no record, stop no producer, and make no consumer skip anything.

use std::path::Path;
use std::{fs, thread};

use chronik_local::wait;

use super::{BOUND, Tiered, await_that, fetch};
use crate::support::minio::SECRET;
use crate::support::random::Random;
use crate::support::s3_proxy::Kind;
use crate::support::tiered::{EARLIEST_LOCAL, LATEST_TIERED, TOPIC};
use crate::support::wire::Wire;
use crate::support::{chaos_server, server};

/// Objects of four batches at most, so that a few MiB make many requests and a manifest with pages.
const SMALL_OBJECTS: (&str, &str) = ("tier.object_size", "64KiB");
const KAFKA_STORAGE_ERROR: i16 = 56;
const OFFSET_OUT_OF_RANGE: i16 = 1;

/// What must not happen during an outage.
#[derive(Debug, PartialEq)]
enum Violation {
    ManifestGrew,
    Trimmed,
    FetchError(i16),
}

#[test]
#[ignore = "full: needs MinIO"]
fn every_record_is_read_through_leader_kills_and_bucket_faults() {
    let settings = [SMALL_OBJECTS, ("object_store.request_timeout", "2s")];
    let mut tiered = Tiered::start(&server(), 3, 3, &settings);
    tiered.minio.proxy.state().faults = Some(Random(crate::support::seed()));
    for _ in 0..2 {
        let before = tiered.minio.proxy.state().uploaded_bytes;
        tiered.produce(800);
        await_that("uploads", || {
            tiered.minio.proxy.state().uploaded_bytes > before + (256 << 10)
        });
        kill_leader(&mut tiered);
    }
    tiered.produce(800);
    tiered.await_trimmed();
    // The next leader has little or nothing in its cache.
    for _ in 0..2 {
        let served = |tiered: &Tiered| tiered.sum("chronik_remote_served_bytes_total");
        let before = served(&tiered);
        let consumer = thread::spawn(tiered.consumer(0));
        await_that("records from the bucket", || served(&tiered) > before);
        kill_leader(&mut tiered);
        consumer.join().unwrap();
    }

    tiered.minio.proxy.state().faults = None;
    let injected = tiered.minio.proxy.state().injected.clone();
    for kind in [Kind::Put, Kind::Download] {
        for fault in kind.faults() {
            let count = injected.iter().filter(|it| **it == (kind, *fault)).count();
            println!("{kind:?}: {count} times {fault:?}");
            assert!(count > 0);
        }
    }
    tiered.await_no_garbage();
    // No cache may hide an object that was deleted by mistake.
    tiered.cluster.stop().unwrap();
    tiered.cluster.start().unwrap();
    tiered.consumer(0)();
    // Three downloads in a row may have had a flipped bit.
    tiered.finish(&["an object is missing or damaged"]);
}

#[test]
#[ignore = "full: needs MinIO"]
fn an_outage_is_retriable_stops_no_producer_and_trims_nothing() {
    assert_eq!(go_through_outage(&server(), &[]), Ok(()));
}

#[test]
#[ignore = "full: needs MinIO and the server with fault injection"]
fn the_mutants_of_an_outage_are_caught() {
    let plant = |mutant| go_through_outage(&chaos_server(), &[("chaos.mutant", mutant)]);
    assert_eq!(plant("manifest-before-put"), Err(Violation::ManifestGrew));
    let out_of_range = Violation::FetchError(OFFSET_OUT_OF_RANGE);
    assert_eq!(plant("outage-is-out-of-range"), Err(out_of_range));
}

#[test]
#[ignore = "full: needs MinIO"]
fn wrong_credentials_are_reported_and_can_be_corrected_without_a_restart() {
    const WRONG: &str = "not-the-secret-key";
    let mut tiered = Tiered::start(&server(), 1, 1, &[]);
    tiered.cluster.stop().unwrap();
    tiered.minio.set_secret(WRONG);
    tiered.cluster.start().unwrap();
    assert_works_locally(&mut tiered, "denied (403 Forbidden SignatureDoesNotMatch)");
    let log = fs::read_to_string(tiered.cluster.node(1).log()).unwrap();
    assert!(!log.contains(WRONG));

    tiered.minio.set_secret(SECRET);
    tiered.await_trimmed();
    tiered.consumer(0)();
    tiered.finish(&[]);
}

#[test]
#[ignore = "full: needs MinIO"]
fn a_missing_bucket_is_reported() {
    let mut tiered = Tiered::start(&server(), 1, 1, &[("object_store.url", "s3://absent")]);
    assert_works_locally(&mut tiered, "the bucket `absent` does not exist");
    tiered.finish(&[]);
}

fn go_through_outage(program: &Path, settings: &[(&str, &str)]) -> Result<(), Violation> {
    let mut tiered = Tiered::start(program, 1, 1, &[settings, &[SMALL_OBJECTS]].concat());
    tiered.produce(200);
    tiered.await_trimmed();
    tiered.minio.proxy.state().is_down = true;
    tiered.produce(200);
    // A partition has one upload at a time, so the second begins after the first has had all its effects.
    await_that("two uploads", || {
        tiered.minio.proxy.state().keys_put_while_down.len() >= 2
    });
    if tiered.list_offset(LATEST_TIERED) != 199 {
        return Err(Violation::ManifestGrew);
    }
    let mut wire = Wire::connect_to(tiered.cluster.node(1).kafka_address());
    let failed_fetch = || Some(fetch(&mut wire, 0).0).filter(|error| *error != 0);
    let error = wait::until("a failed fetch", BOUND, failed_fetch).unwrap();
    if error != KAFKA_STORAGE_ERROR {
        return Err(Violation::FetchError(error));
    }
    tiered.produce(200);
    tiered.consumer(200)();
    if tiered.list_offset(EARLIEST_LOCAL) != 200 {
        return Err(Violation::Trimmed);
    }

    let failures = || tiered.sum("chronik_remote_failed_downloads_total");
    let before = failures();
    let consumer = thread::spawn(tiered.consumer(0));
    await_that("the consumer's downloads to fail", || {
        failures() > before + 1
    });
    tiered.minio.proxy.state().is_down = false;
    consumer.join().unwrap();
    tiered.await_trimmed();
    tiered.consumer(0)();
    tiered.finish(&[]);
    Ok(())
}

/// `storage check` names the problem, while records are produced, kept and read.
fn assert_works_locally(tiered: &mut Tiered, problem: &str) {
    tiered.produce(100);
    let checked = tiered.run_ctl("storage check -o json");
    assert_eq!(checked.code, 10, "{checked:?}");
    assert!(checked.stdout.contains(problem), "{checked:?}");
    await_that("a warning", || {
        tiered.run_ctl("health").stdout.contains("UPLOADS_FAILING")
    });
    tiered.produce(100);
    tiered.consumer(0)();
    assert_eq!(tiered.list_offset(EARLIEST_LOCAL), 0);
}

/// Starts the node again once another leads.
fn kill_leader(tiered: &mut Tiered) {
    let leader = tiered.leader();
    let others = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let cluster = &mut tiered.cluster;
    cluster.node_mut(leader).kill().unwrap();
    cluster.await_leader(others[0], TOPIC, 0, &others).unwrap();
    cluster.node_mut(leader).start().unwrap();
}
