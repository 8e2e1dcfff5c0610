//! What reading interleaved partitions from the WAL costs, in bytes and in system calls.

use chronik_wal::{From, Options, ReadSession};

use crate::support::{Log, create, entry, tiny_options};

const GROUPS: u64 = 200;
const ENTRIES: u64 = 160;
const ENTRY_BYTES: u64 = 1024;

/// Returns this thread's counts: bytes read by system calls, bytes read from disks, and read calls.
fn read_counts() -> [u64; 3] {
    let io = std::fs::read_to_string("/proc/thread-self/io").expect("procfs is mounted");
    ["rchar: ", "read_bytes: ", "syscr: "].map(|name| {
        let count = io.lines().find_map(|line| line.strip_prefix(name));
        count.expect("it is counted").parse().expect("a number")
    })
}

/// Replays groups as one client that asks for `per_request` of them at a time. Returns the bytes read per byte served,
/// and the read calls per entry.
fn replay(log: &Log, groups: &[u64], per_request: usize) -> (f64, f64) {
    let before = read_counts();
    let mut session = ReadSession::default();
    let mut offsets = vec![0; groups.len()];
    while offsets.iter().any(|offset| *offset < ENTRIES) {
        for (groups, offsets) in groups
            .chunks(per_request)
            .zip(offsets.chunks_mut(per_request))
        {
            let plans: Vec<_> = groups
                .iter()
                .zip(&*offsets)
                .map(|(group, offset)| log.index.plan(*group, From::Offset(*offset), 40 << 10))
                .collect();
            for (offset, entries) in
                offsets
                    .iter_mut()
                    .zip(log.reader.read_together(&plans, usize::MAX, &mut session))
            {
                *offset += entries.expect("nothing is damaged").len() as u64;
            }
            if let Some(prefetch) = session.take_prefetch() {
                prefetch.run();
            }
        }
    }

    let after = read_counts();
    let [by_calls, from_disk, calls] = [0, 1, 2].map(|nth| (after[nth] - before[nth]) as f64);
    let entries = (ENTRIES * groups.len() as u64) as f64;
    (
        by_calls.max(from_disk) / entries / ENTRY_BYTES as f64,
        calls / entries,
    )
}

#[test]
fn one_partition_is_read_exactly_and_all_partitions_in_windows() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = Options {
        segment_bytes: 64 << 20,
        frame_max: 4 << 20,
        read_bytes: 16 << 20,
        preallocated_segments: 0,
        ..tiny_options(dir.path())
    };
    let mut log = Log::open(&options).expect("an empty directory");
    log.append((1..=GROUPS).map(create).collect());
    let batch = |nth: u64| {
        let group = 1 + nth % GROUPS;
        let offset = nth / GROUPS;
        entry(group, offset + 1, 1, offset, vec![7; ENTRY_BYTES as usize])
    };
    log.append((0..GROUPS * ENTRIES).map(batch).collect());

    let (bytes, _) = replay(&log, &[77], 1);
    assert!(bytes < 8.0, "{bytes} bytes read per byte served");
    let all: Vec<u64> = (1..=GROUPS).collect();
    let (bytes, calls) = replay(&log, &all, all.len());
    assert!(
        bytes < 1.5 && calls < 0.05,
        "{bytes} bytes per byte, {calls} calls per entry"
    );
    // No request wants an eighth of a window, but two in a row do.
    let (bytes, calls) = replay(&log, &all, 20);
    assert!(
        bytes < 1.5 && calls < 0.2,
        "{bytes} bytes per byte, {calls} calls per entry"
    );
    log.close();
}
