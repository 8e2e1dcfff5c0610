//! The decisions of remote reads on real objects, and reads from a bucket in a directory.

use std::collections::HashSet;
use std::sync::LazyLock;

use bytes::Bytes;
use chronik_wal::{Footer, ObjectBuilder, ObjectSummary, Row};

use super::cache::{Content, Key};
use super::download::repeat_blocking;
use super::readers::{IDLE_TIMEOUT, RETRY_DELAY, earned_window};
use super::*;

const MIB: u64 = 1 << 20;
const ENTRIES: u64 = 768;
const ENTRY_BYTES: u64 = 16 << 10;

/// 12 MiB of entries with one record each, whose offsets are their timestamps, in objects of 3 MiB.
static OBJECTS: LazyLock<Vec<(Bytes, ObjectSummary)>> = LazyLock::new(build_objects);

fn build_objects() -> Vec<(Bytes, ObjectSummary)> {
    let mut objects = Vec::new();
    let mut offset = 0;
    while offset < ENTRIES {
        let mut builder = ObjectBuilder::new(1, offset + 1, offset, 3 * MIB, |_, _| false).unwrap();
        while !builder.is_full() && builder.next_index() <= ENTRIES {
            let entry = entry_at(builder.next_index() - 1);
            builder.add_entry(entry).unwrap();
        }

        let object = builder.finish().unwrap();
        offset = object.1.next_offset;
        objects.push(object);
    }
    objects
}

fn entry_at(offset: u64) -> StoredEntry {
    let row = Row {
        index: offset + 1,
        base_offset: offset,
        max_ts: offset as i64,
        term: 1,
        segment: 0,
        position: 0,
        len: ENTRY_BYTES as u32,
        record_count: 1,
        flags: 0,
        version: 0,
    };
    let bytes = Bytes::from(vec![offset as u8; ENTRY_BYTES as usize]);
    StoredEntry { row, bytes }
}

/// Every partition has the same objects under keys of its own.
fn objects_from(group: GroupUid, offset: u64) -> Vec<RemoteObject> {
    let summaries = OBJECTS.iter().map(|(_, summary)| summary);
    let wanted = summaries.filter(|summary| summary.next_offset > offset);
    Vec::from_iter(wanted.map(|summary| RemoteObject {
        key: format!("{group}/{}", summary.first_offset).into(),
        len: summary.len,
        footer_position: summary.footer_position,
        footer_checksum: summary.footer_checksum,
        first_offset: summary.first_offset,
        next_offset: summary.next_offset,
    }))
}

/// Returns the offset after the entries, which must continue at `offset`.
fn check_entries(offset: u64, entries: &[StoredEntry]) -> u64 {
    for (offset, entry) in (offset..).zip(entries) {
        assert_eq!(
            (entry.row.base_offset, entry.bytes[0]),
            (offset, offset as u8)
        );
    }
    offset + entries.len() as u64
}

/// Runs the decisions, and finishes downloads when the test says so.
struct Driver {
    readers: Readers,
    now: Instant,
    effects: Effects,
    wake: Arc<Notify>,
    downloaded_bytes: u64,
    downloaded_blocks: HashSet<Key>,
}

impl Driver {
    fn new(cache_bytes: u64) -> Self {
        Self {
            readers: Readers::new(cache_bytes),
            now: Instant::now(),
            effects: Effects::default(),
            wake: Arc::default(),
            downloaded_bytes: 0,
            downloaded_blocks: HashSet::new(),
        }
    }

    /// Returns where the client continues.
    fn read(&mut self, group: GroupUid, offset: u64, max_bytes: u64) -> Result<u64, RemoteError> {
        let read = Read {
            group,
            objects: &objects_from(group, offset),
            offset,
            max_bytes: max_bytes as usize,
            wake: &self.wake,
        };
        Ok(
            match self.readers.read(&read, self.now, &mut self.effects)? {
                Progress::Ready { entries, .. } => check_entries(offset, &entries),
                Progress::Pending => offset,
            },
        )
    }

    /// Also finishes those that they cause, and asserts that no block is downloaded twice.
    fn finish_downloads(&mut self) {
        while !self.effects.downloads.is_empty() {
            let download = self.effects.downloads.remove(0);
            let object = &download.object;
            let is_it = |summary: &ObjectSummary| summary.first_offset == object.first_offset;
            let (bytes, _) = OBJECTS.iter().find(|found| is_it(&found.1)).unwrap();
            let mut results = Vec::new();
            if let Some((footer, blocks)) = &download.blocks {
                let range = footer.byte_range(blocks.clone());
                self.downloaded_bytes += range.end - range.start;
                for number in blocks.clone() {
                    let key = Key::new(&object.key, Some(number));
                    assert!(self.downloaded_blocks.insert(key.clone()), "{key:?}");
                    results.push(Ok(Content::Block(footer.decode(number, bytes, 0).unwrap())));
                }
            } else {
                self.downloaded_bytes += object.len - object.footer_position;
                let footer = Footer::parse(bytes, object.len).unwrap();
                results.push(Ok(Content::Footer(Arc::new(footer))));
            }

            self.finish(&download, results);
        }
    }

    fn finish(&mut self, download: &Download, results: Vec<Result<Content, RemoteError>>) {
        self.readers
            .finish_download(download, results, self.now, &mut self.effects);
    }
}

fn outage() -> RemoteError {
    BucketError::Unavailable("an outage".to_owned()).into()
}

#[test]
fn the_window_doubles_from_1_to_32_mib() {
    let windows = [1, 2, 3, 4, 8, 16, 32, 64, 1000].map(|served| earned_window(served * MIB) / MIB);
    assert_eq!(windows, [0, 1, 1, 2, 4, 8, 16, 32, 32]);
}

#[test]
fn a_sequential_reader_gets_full_fetches_across_objects_and_wastes_at_most_half() {
    let mut driver = Driver::new(256 * MIB);
    let mut offset = 0;
    assert_eq!(driver.read(1, 0, MIB), Ok(0));
    while offset < ENTRIES {
        driver.finish_downloads();
        let served_bytes = offset * ENTRY_BYTES;
        assert!(driver.downloaded_bytes <= served_bytes / 2 * 3 + 3 * MIB / 2);
        let next_offset = driver.read(1, offset, MIB).unwrap();
        assert!(next_offset > offset);
        if served_bytes >= 4 * MIB {
            assert_eq!(next_offset, ENTRIES.min(offset + MIB / ENTRY_BYTES));
        }
        offset = next_offset;
    }

    assert!(driver.downloaded_bytes < ENTRIES * ENTRY_BYTES / 100 * 101);
}

#[test]
fn many_fetches_wait_for_one_download_and_a_repeated_fetch_gets_the_same() {
    let mut driver = Driver::new(256 * MIB);
    let mut wakes = Vec::new();
    for offset in [0, 0, 20] {
        assert_eq!(driver.read(1, offset, MIB), Ok(offset));
        wakes.push(std::mem::take(&mut driver.wake));
    }

    assert_eq!(driver.effects.downloads.len(), 1);
    driver.finish_downloads();
    assert_eq!(driver.effects.woken.len(), wakes.len());
    for (offset, max_bytes, next_offset) in [(0, MIB, 64), (0, MIB, 64), (20, 1, 21), (21, 0, 21)] {
        assert_eq!(driver.read(1, offset, max_bytes), Ok(next_offset));
    }
}

#[test]
fn partitions_take_turns_in_a_small_cache_and_nothing_unread_is_evicted() {
    let mut driver = Driver::new(8 * MIB);
    let mut offsets = [0; 24];
    for round in 0.. {
        for (group, offset) in (0..).zip(&mut offsets) {
            *offset = driver.read(group, *offset, MIB / 4).unwrap();
            assert!(driver.readers.cached_bytes() <= 9 * MIB);
        }
        driver.finish_downloads();
        if offsets.iter().all(|offset| *offset >= 200) {
            break;
        }
        assert!(round < 1000, "{offsets:?}");
    }

    assert!(offsets.iter().all(|offset| *offset < 500), "{offsets:?}");
    assert!(driver.effects.queued > 0);
}

#[test]
fn readers_that_have_left_give_up_their_memory() {
    let mut driver = Driver::new(4 * MIB);
    for group in (0..8).chain([7]) {
        assert_eq!(driver.read(group, 0, 1), Ok(0));
        driver.finish_downloads();
    }
    driver.now += IDLE_TIMEOUT;
    assert_eq!(driver.read(7, 0, 1), Ok(0));
    driver.finish_downloads();
    assert_eq!(driver.read(7, 0, 1), Ok(1));
}

#[test]
fn a_failed_download_is_an_error_for_a_while_and_is_then_tried_again() {
    let mut driver = Driver::new(256 * MIB);
    assert_eq!(driver.read(1, 0, 1), Ok(0));
    let download = driver.effects.downloads.remove(0);
    driver.finish(&download, vec![Err(outage())]);
    assert_eq!(driver.effects.woken.len(), 1);
    assert_eq!(driver.read(1, 0, 1), Err(outage()));
    assert!(driver.effects.downloads.is_empty());

    driver.now += RETRY_DELAY;
    assert_eq!(driver.read(1, 0, 1), Ok(0));
    driver.finish_downloads();
    assert_eq!(driver.read(1, 0, 1), Ok(1));
}

#[test]
fn damage_and_cut_bodies_get_three_attempts_and_a_missing_object_one() {
    let damaged = RemoteError::Damaged {
        key: "key".into(),
        reason: "a flipped bit",
    };
    let missing = RemoteError::Bucket(BucketError::NotFound("gone".to_owned()));
    let succeeds_after =
        |mut errors: Vec<RemoteError>| repeat_blocking(|| errors.pop().map_or(Ok(()), Err)).is_ok();
    assert!(succeeds_after(vec![damaged.clone(), outage()]));
    assert!(!succeeds_after(vec![damaged; 3]));
    assert!(!succeeds_after(vec![missing]));
}

#[tokio::test]
async fn records_are_read_from_a_bucket_up_to_a_damaged_block() {
    let dir = tempfile::tempdir().unwrap();
    let bucket = Bucket::directory(dir.path());
    let objects = objects_from(1, 0);
    let mut damaged = OBJECTS[1].0.to_vec();
    damaged[1000] ^= 1;
    for (object, bytes) in objects.iter().zip([OBJECTS[0].0.clone(), damaged.into()]) {
        bucket.put(&object.key, bytes).await.unwrap();
    }
    let metrics = Arc::<Metrics>::default();
    let reader = RemoteReader::new(bucket.clone(), &Config::default(), Arc::clone(&metrics));
    let wake = Arc::new(Notify::new());
    let mut offset = 0;
    let error = loop {
        match reader.read(1, &objects_from(1, offset), offset, 1 << 20, &wake) {
            Ok(Progress::Ready { entries, .. }) => offset = check_entries(offset, &entries),
            Ok(Progress::Pending) => wake.notified().await,
            Err(error) => break error,
        }
    };
    assert!(matches!(error, RemoteError::Damaged { .. }), "{error}");
    assert_eq!(offset, objects[1].first_offset);
    assert!(metrics.remote.damaged_downloads.get() >= 3);

    let found = reader
        .search(&objects[0], 0, SearchTarget::AtOrAfter(100))
        .await;
    assert_eq!(found.unwrap().unwrap().row.base_offset, 100);
    let blocking = tokio::task::spawn_blocking(move || {
        let intact = &objects[0];
        let damaged = &objects[1];
        assert!(download_object(&bucket, &intact.key, intact.len).is_ok());
        assert!(download_object(&bucket, &damaged.key, damaged.len).is_err());
        let footer = download_footer(&bucket, &damaged.key, damaged.len).unwrap();
        assert_eq!(*footer.summary(), OBJECTS[1].1);
    });
    blocking.await.unwrap();
}
