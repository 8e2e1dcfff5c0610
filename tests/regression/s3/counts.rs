//! What tiering costs: bytes to and from the bucket and between nodes, and the figures that depend on the machine.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use super::{RECORD_BYTES, Tiered, await_that, fetch};
use crate::support::random::Random;
use crate::support::reassignment::{await_settled, reassign_of};
use crate::support::tiered::{EARLIEST_LOCAL, TOPIC};
use crate::support::wire::Wire;
use crate::support::{choice, server};

const OBJECT_SIZE: (&str, &str) = ("tier.object_size", "1MiB");

#[test]
#[ignore = "full: needs MinIO"]
fn a_byte_is_uploaded_once_and_downloaded_once_and_no_garbage_stays() {
    const RECORDS: usize = 8000;
    let mut tiered = Tiered::start(&server(), 3, 3, &[OBJECT_SIZE]);
    let checked = tiered.run_ctl("storage check");
    assert_eq!(checked.code, 0, "{checked:?}");
    tiered.produce(RECORDS);
    tiered.await_trimmed();
    let per_byte = |bytes: u64| bytes as f64 / (RECORDS * RECORD_BYTES) as f64;
    let uploaded = per_byte(tiered.minio.proxy.state().uploaded_bytes);
    tiered.consumer(0)();
    let downloaded = per_byte(tiered.minio.proxy.state().downloaded_bytes);
    println!("{uploaded:.3} bytes uploaded per byte produced");
    println!("{downloaded:.3} bytes downloaded per byte served");
    assert!((1.0..=1.1).contains(&uploaded));
    assert!((1.0..=1.5).contains(&downloaded));

    // Eight small objects are merged, which makes them garbage.
    for _ in 0..8 {
        tiered.produce(16);
        tiered.await_trimmed();
    }
    await_that("a deletion", || {
        tiered.sum("chronik_tier_deleted_objects_total") > 0
    });
    tiered.await_no_garbage();
    tiered.cluster.stop().unwrap();
    tiered.cluster.start().unwrap();
    tiered.consumer(0)();
    tiered.finish(&[]);
}

#[test]
#[ignore = "full: needs MinIO"]
fn the_bytes_of_a_replica_move_do_not_depend_on_the_remote_size() {
    let mut tiered = Tiered::start(&server(), 3, 1, &[OBJECT_SIZE]);
    let sent_bytes = |tiered: &Tiered| -> u64 {
        let series = |peer| format!("chronik_peer_bytes_sent_total{{peer=\"{peer}\"}}");
        (1..=3).map(|peer| tiered.sum(&series(peer))).sum()
    };
    let [small, large] = [500, 8000].map(|records| {
        tiered.produce(records);
        tiered.await_trimmed();
        let old = tiered.leader();
        let before = sent_bytes(&tiered);
        let new = old % 3 + 1;
        reassign_of(&tiered.cluster, TOPIC, old, &[0], &[new]);
        await_settled(&tiered.cluster, old);
        tiered.cluster.await_leader(1, TOPIC, 0, &[new]).unwrap();
        let sent = sent_bytes(&tiered) - before;
        let remote = tiered.written.len();
        println!("with {remote} bytes in the bucket, the nodes sent {sent} during a move");
        tiered.consumer(0)();
        sent
    });

    // The manifest is longer, and the number of heartbeats varies.
    assert!(small > 0 && large < small + (64 << 10));
    tiered.finish(&[]);
}

/// The figures mean something only with a release build in `CHRONIK_TEST_SERVER` and `CHRONIK_TEST_STORED_MIB=256` or more.
#[test]
#[ignore = "full: needs MinIO, and only measures"]
fn latency_space_and_cpu_are_measured() {
    let program = choice("CHRONIK_TEST_SERVER").map_or_else(server, PathBuf::from);
    let mib: usize = choice("CHRONIK_TEST_STORED_MIB").map_or(8, |text| text.parse().unwrap());
    let lines = json_lines(mib << 20);
    let (untiered, cpu_without) = measure_produce(&program, &lines, false);
    untiered.finish(&[]);
    let (tiered, cpu_with) = measure_produce(&program, &lines, true);
    let more = (cpu_with / cpu_without - 1.0) * 100.0;
    println!("CPU per GB: {cpu_without:.1} s, and {cpu_with:.1} s with tiering ({more:+.0} %)");
    let stored: u64 = tiered.minio.list().iter().map(|(_, size)| size).sum();
    let saved = (1.0 - stored as f64 / lines.len() as f64) * 100.0;
    println!("JSON log records take {saved:.1} % less space in the bucket");

    tiered.minio.proxy.state().delay = Duration::from_millis(50);
    let mut wire = Wire::connect_to(tiered.cluster.node(tiered.leader()).kafka_address());
    let mut offset = 0;
    let mut latencies = Vec::new();
    while offset < tiered.records {
        let began = Instant::now();
        let (error, batches) = fetch(&mut wire, offset);
        latencies.push(began.elapsed());
        assert_eq!(error, 0);
        offset = next_offset(&batches).unwrap_or(offset);
    }
    latencies.sort();
    let count = latencies.len();
    let [p50, p99] = [50, 99].map(|percent| latencies[(count * percent).div_ceil(100) - 1]);
    println!("{count} fetches with 50 ms added to each request: p50 {p50:.1?}, p99 {p99:.1?}");
    tiered.finish(&[]);
}

/// Returns the CPU seconds of three nodes per GB that is produced, and uploaded if the topic is tiered.
fn measure_produce(program: &Path, lines: &[u8], is_tiered: bool) -> (Tiered, f64) {
    let settings = [("tier.upload_after", "2s"), ("tier.sweep_interval", "1d")];
    let mut tiered = Tiered::start(program, 3, 3, &settings);
    if !is_tiered {
        let keys = "remote.storage.enable=false remote.log.delete.on.disable=true";
        let set = tiered.run_ctl(&format!("config set --topic={TOPIC} {keys} --yes"));
        assert_eq!(set.code, 0, "{set:?}");
    }

    let cpu_seconds = |tiered: &Tiered| -> f64 {
        let samples = tiered.nodes().map(|node| node.sample().unwrap());
        samples.map(|sample| sample.cpu_seconds).sum()
    };
    let before = cpu_seconds(&tiered);
    tiered.produce_lines(lines);
    await_that("the upload", || {
        // Frequent requests would count as CPU time of tiering.
        thread::sleep(Duration::from_millis(200));
        !is_tiered || tiered.list_offset(EARLIEST_LOCAL) == tiered.records
    });
    let seconds = cpu_seconds(&tiered) - before;
    (tiered, seconds * 1e9 / lines.len() as f64)
}

/// An access log with a random trace id in each line.
fn json_lines(bytes: usize) -> Vec<u8> {
    let mut random = Random(0);
    let mut lines = Vec::new();
    let mut time_ms = 1_790_000_000_000_u64;
    while lines.len() < bytes {
        let mut below = |limit: u64| random.draw() % limit;
        time_ms += below(20);
        let line = serde_json::json!({
            "timestamp": time_ms,
            "level": (["INFO", "INFO", "INFO", "WARN"][below(4) as usize]),
            "service": (["checkout", "search", "accounts"][below(3) as usize]),
            "host": format!("web-{}.eu-west-1.internal", below(20)),
            "trace_id": format!("{:016x}", below(u64::MAX)),
            "message": "request completed",
            "method": (["GET", "GET", "POST"][below(3) as usize]),
            "path": format!("/api/v1/orders/{}", below(100_000)),
            "status": ([200, 200, 200, 404][below(4) as usize]),
            "duration_ms": below(500),
        });
        writeln!(lines, "{line}").unwrap();
    }

    lines
}

/// The offset after the last of these batches.
fn next_offset(mut batches: &[u8]) -> Option<i64> {
    let mut next = None;
    while !batches.is_empty() {
        let int = |at: usize| i32::from_be_bytes(batches[at..at + 4].try_into().unwrap());
        let len = int(8);
        let last_delta = int(23);
        let base = i64::from_be_bytes(batches[..8].try_into().unwrap());
        next = Some(base + i64::from(last_delta) + 1);
        batches = &batches[12 + len as usize..];
    }
    next
}
