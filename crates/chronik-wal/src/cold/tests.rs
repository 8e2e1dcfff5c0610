//! Cold files on a real file system: what is written is read back, damage stays within its blocks, and a replay reads
//! little more than it serves.

use std::fs::{self, File};
use std::io;
use std::ops::{ControlFlow, Range};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use tempfile::TempDir;

use super::block::BlockInfo;
use super::source::ByteSource;
use super::store::Cache;
use super::*;
use crate::cold::block::COLD_SEGMENT;
use crate::io::{drop_cache, probe_direct, thread_read_bytes};
use crate::read::index::From;
use crate::read::open_files::OpenFiles;
use crate::read::reader::StoredEntry;
use crate::record::{Row, flags};

const GROUP: u64 = 0x51;
const FIRST_INDEX: u64 = 100;

struct Fixture {
    directory: TempDir,
    store: Arc<ColdDirectory>,
}

impl Fixture {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let store = store_in(&directory);
        Self { directory, store }
    }

    /// Empties the caches.
    fn restart(&mut self) {
        self.store = store_in(&self.directory);
    }

    fn append(&self, file: Option<ColdFile>, entries: &[StoredEntry], close: bool) -> ColdFile {
        let mut writer = match file {
            Some(file) => ColdWriter::resume(&self.store, &Arc::default(), GROUP, file),
            None => {
                ColdWriter::create(&self.store, &Arc::default(), GROUP, FIRST_INDEX, 1).unwrap()
            }
        };
        for entry in entries {
            writer.push(&entry.row, &entry.bytes).unwrap();
        }
        writer.finish(close).unwrap()
    }

    /// Writes blocks of `per_block` entries in rounds of `per_round`.
    fn write(&self, log: &[StoredEntry], per_block: usize, per_round: usize) -> ColdFile {
        let mut writer =
            ColdWriter::create(&self.store, &Arc::default(), GROUP, FIRST_INDEX, 1).unwrap();
        for round in log.chunks(per_round) {
            for block in round.chunks(per_block) {
                for entry in block {
                    writer.push(&entry.row, &entry.bytes).unwrap();
                }
                writer.flush().unwrap();
            }
            let file = writer.finish(false).unwrap();
            writer = ColdWriter::resume(&self.store, &Arc::default(), GROUP, file);
        }

        writer.finish(false).unwrap()
    }

    fn read(&self, file: ColdFile, from: From, mut max_bytes: u64) -> Vec<StoredEntry> {
        let reader = self.store.reader(GROUP, file);
        let mut entries = Vec::new();
        let _ = reader.read(from, &mut max_bytes, &mut entries).unwrap();
        entries
    }

    /// Reads all entries that can be read, and lists the indexes of the others.
    fn salvage(&self, file: ColdFile) -> (Vec<StoredEntry>, Vec<u64>) {
        let reader = self.store.reader(GROUP, file);
        let mut entries = vec![];
        let mut lost = vec![];
        let mut index = FIRST_INDEX;
        let mut left_bytes = u64::MAX;
        while let Err(error) = reader.read(From::Index(index), &mut left_bytes, &mut entries) {
            let ColdError::Damaged(damage) = error else {
                panic!("{error}");
            };
            index = damage.indexes.end;
            lost.extend(damage.indexes);
        }

        (entries, lost)
    }

    fn verify(&self, file: ColdFile) -> Vec<DamagedRange> {
        let reader = self.store.reader(GROUP, file);
        let mut progress = Verification::default();
        let mut steps = std::iter::repeat_with(|| {
            reader.verify(&mut progress, &mut |_| ControlFlow::Break(()))
        });
        steps.find_map(Result::unwrap).unwrap()
    }

    fn blocks(&self, file: ColdFile) -> Vec<BlockInfo> {
        let index = self.store.reader(GROUP, file).index().unwrap();
        index.blocks(&file).to_vec()
    }

    fn bytes(&self, file: ColdFile) -> Vec<u8> {
        fs::read(self.store.path(GROUP, &file)).unwrap()
    }

    fn overwrite(&mut self, file: ColdFile, position: u64, bytes: &[u8]) {
        let opened = File::options()
            .write(true)
            .open(self.store.path(GROUP, &file));
        opened.unwrap().write_all_at(bytes, position).unwrap();
        self.restart();
    }
}

fn store_in(directory: &TempDir) -> Arc<ColdDirectory> {
    let path = directory.path();
    let files = Arc::new(OpenFiles::new(4));
    Arc::new(ColdDirectory::new(path, files, probe_direct(path)))
}

/// Returns the entry number `nth` of a log with ten records in each.
fn entry(nth: u64, len: usize) -> StoredEntry {
    let row = Row {
        index: FIRST_INDEX + nth,
        base_offset: 10 * nth,
        max_ts: 1_800_000_000_000 + 100 * nth.cast_signed(),
        term: 3,
        segment: COLD_SEGMENT,
        position: 0,
        len: len.try_into().unwrap(),
        record_count: 10,
        flags: 0,
        version: 1,
    };
    let bytes = vec![nth as u8 | 1; len].into();
    StoredEntry { row, bytes }
}

fn uniform_log(count: u64, len: usize) -> Vec<StoredEntry> {
    (0..count).map(|nth| entry(nth, len)).collect()
}

fn any_log() -> impl Strategy<Value = Vec<StoredEntry>> {
    let len = prop_oneof![8 => 0..3000_usize, 1 => 100_000..300_000_usize];
    let count = prop_oneof![8 => 0..4_u32, 1 => Just(u32::MAX)];
    let ts = prop_oneof![4 => -1..20_i64, 1 => any::<i64>()];
    let columns = (len, count, ts, any::<[u8; 2]>(), 0..5_u64, 0..5_u64);
    prop::collection::vec(columns, 1..40).prop_map(|columns| {
        let mut log = Vec::new();
        let mut offset = 5;
        let mut term = 1;
        for (nth, (len, record_count, max_ts, [flags, version], skip, election)) in
            (0..).zip(columns)
        {
            term += election / 4;
            let mut entry = entry(nth, len);
            entry.row = Row {
                base_offset: offset + skip / 4,
                max_ts,
                term,
                record_count,
                flags,
                version,
                ..entry.row
            };
            if flags & flags::ERASED != 0 {
                (entry.row, entry.bytes) = (entry.row.erased(), Bytes::new());
            }

            offset = entry.row.next_offset();
            log.push(entry);
        }

        log
    })
}

/// What must survive of entries: of an erased one only its index and term.
fn kept<'a>(
    entries: impl IntoIterator<Item = &'a StoredEntry>,
) -> Vec<(u64, u64, Option<Row>, Bytes)> {
    let kept = |StoredEntry { row, bytes }: &StoredEntry| {
        (
            row.index,
            row.term,
            Some(*row).filter(|row| !row.is_erased()),
            bytes.clone(),
        )
    };
    entries.into_iter().map(kept).collect()
}

/// A file in which one range cannot be read.
struct BadSector(Bytes, Range<u64>);

impl ByteSource for BadSector {
    fn read_range(&self, position: u64, len: usize) -> io::Result<Bytes> {
        if position < self.1.end && position + len as u64 > self.1.start {
            return Err(rustix::io::Errno::IO.into());
        }
        self.0.read_range(position, len)
    }
}

fn indexes_of(damage: &[DamagedRange]) -> Vec<u64> {
    damage
        .iter()
        .flat_map(|range| range.indexes.clone())
        .collect()
}

fn indexes_overlapping(blocks: &[BlockInfo], overlaps: impl Fn(Range<u64>) -> bool) -> Vec<u64> {
    let hit = blocks
        .iter()
        .filter(|block| overlaps(block.position..block.end()));
    hit.flat_map(|block| block.first_index..=block.last_index)
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn every_kind_of_read_agrees_with_what_was_written(
        log in any_log(), per_round in 1..40_usize, close: bool, at: prop::sample::Index, ts in -1..21_i64,
    ) {
        let mut fixture = Fixture::new();
        let (mut files, mut before) = (Vec::new(), Vec::new());
        for round in log.chunks(per_round) {
            let file = fixture.append(files.last().copied(), round, false);
            let bytes = fixture.bytes(file);
            prop_assert!(bytes.starts_with(&before) && bytes.len() as u64 == file.len);
            before = bytes;
            // The cached index grows with the file.
            prop_assert_eq!(kept(&fixture.read(file, From::Index(round[0].row.index), u64::MAX)), kept(round));
            files.push(file);
        }
        prop_assert_eq!(kept(&fixture.read(files[0], From::Index(0), u64::MAX)), kept(log.iter().take(per_round)));
        let file = fixture.append(files.pop(), &[], close);
        fixture.restart();
        let mut encoded = Vec::new();
        file.encode(&mut encoded);
        prop_assert_eq!(ColdFile::decode(&encoded), Some(file));
        prop_assert_eq!(ColdFile::parse_name(&file.name()), Some((FIRST_INDEX, 1)));
        let last = log[log.len() - 1].row;
        prop_assert_eq!((file.last_index, file.last_term, file.next_offset), (last.index, last.term, last.next_offset()));
        prop_assert_eq!(Some(file.max_ts), log.iter().map(|entry| entry.row.max_ts).max());
        prop_assert_eq!(fixture.verify(file), []);

        let rest = &log[at.index(log.len())..];
        let (index, offset) = (rest[0].row.index, rest[0].row.base_offset);
        // A budget of zero bytes gives the first entry. Entries without a payload cost nothing, so they may follow it.
        let minimal = fixture.read(file, From::Index(index), 0);
        prop_assert_eq!(kept(&minimal), kept(&rest[..minimal.len().max(1)]));
        prop_assert!(minimal[1..].iter().all(|entry| entry.bytes.is_empty()));
        prop_assert_eq!(kept(&fixture.read(file, From::Index(index), u64::MAX)), kept(rest));
        let after = || log.iter().filter(|entry| !entry.row.is_erased() && entry.row.next_offset() > offset);
        prop_assert_eq!(kept(&fixture.read(file, From::Offset(offset), u64::MAX)), kept(after()));
        let reader = fixture.store.reader(GROUP, file);
        let first = after().find(|entry| entry.row.max_ts >= ts);
        prop_assert_eq!(kept(&reader.first_at_or_after(offset, ts).unwrap()), kept(first));
        let newest = after().rev().max_by_key(|entry| entry.row.max_ts);
        prop_assert_eq!(kept(&reader.newest(offset).unwrap()), kept(newest));
    }

    #[test]
    fn damage_costs_exactly_the_blocks_that_it_touches(
        per_block in 1..12_usize, per_round in 5..40_usize, close: bool, kind in 0..5, at: prop::sample::Index,
        other: prop::sample::Index,
    ) {
        let (mut fixture, log) = (Fixture::new(), uniform_log(40, 700));
        let file = fixture.append(Some(fixture.write(&log, per_block, per_round)), &[], close);
        let (blocks, intact) = (fixture.blocks(file), fixture.bytes(file));
        let sector = |at: prop::sample::Index| at.index(intact.len() / 4096) * 4096;
        let flipped = |position: usize| (position, vec![intact[position] ^ 0x10]);
        let (position, bytes) = match kind {
            0 => flipped(at.index(intact.len())),
            1 => flipped(at.get(&blocks).position as usize + other.index(80)),
            2 => (sector(at), vec![0; 4096]),
            3 => (sector(at), intact[sector(other)..][..4096].to_vec()),
            _ => {
                let twin = Fixture::new();
                let file = twin.append(Some(twin.write(&log, per_block, per_round)), &[], close);
                (sector(at), twin.bytes(file)[sector(at)..][..4096].to_vec())
            }
        };
        fixture.overwrite(file, position as u64, &bytes);
        let damaged = fixture.bytes(file);
        let expected = indexes_overlapping(&blocks, |range| {
            let range = range.start as usize..range.end as usize;
            damaged[range.clone()] != intact[range]
        });
        let (entries, lost) = fixture.salvage(file);
        prop_assert_eq!(&lost, &expected);
        prop_assert_eq!(kept(&entries), kept(log.iter().filter(|entry| !lost.contains(&entry.row.index))));
        let damage = fixture.verify(file);
        prop_assert_eq!(indexes_of(&damage), expected);
        for DamagedRange { indexes, offsets, .. } in damage {
            prop_assert_eq!(offsets, 10 * (indexes.start - FIRST_INDEX)..10 * (indexes.end - FIRST_INDEX));
        }

        let bad = sector(at) as u64..sector(at) as u64 + 4096;
        let expected = indexes_overlapping(&blocks, |range| range.start < bad.end && range.end > bad.start);
        let reader = fixture.store.reader(GROUP, file);
        let damage = reader.verify_source(&BadSector(intact.into(), bad), &mut Verification::default(), &mut |_| ControlFlow::Continue(()));
        prop_assert_eq!(indexes_of(&damage.unwrap().unwrap()), expected);
    }
}

proptest! {
    #[test]
    fn no_bytes_cause_a_panic(bytes in prop::collection::vec(prop_oneof![3 => 0..4_u8, 1 => any::<u8>()], 0..120)) {
        fuzz_cold_file(&bytes);
    }
}

#[test]
fn the_fuzzer_reaches_entries_and_gaps() {
    assert_eq!(fuzz_cold_file(&[3, 5, 0, 2, 0, 1, b'x', 1, 3, 3]), 2);
    let zstd_header = [
        3, 5, 8, 0, 0, 0, 0x28, 0xb5, 0x2f, 0xfd, 0x20, 8, 0x41, 0, 0,
    ];
    let compressed = [&zstd_header[..], &[0, 2, 0, 1, b'x', 1, 3, 3]].concat();
    assert_eq!(fuzz_cold_file(&compressed), 2);
}

#[test]
fn an_entry_costs_at_most_eight_bytes_and_a_gap_next_to_nothing() {
    let fixture = Fixture::new();
    let file = fixture.append(None, &uniform_log(4000, 1024), true);
    assert!(file.len - file.bytes <= 8 * 4000, "{file:?}");
    assert!(
        fixture
            .blocks(file)
            .iter()
            .all(|block| block.len <= 256 << 10)
    );

    let mut writer =
        ColdWriter::create(&fixture.store, &Arc::default(), GROUP, FIRST_INDEX, 2).unwrap();
    for nth in 0..100_000 {
        writer.push(&entry(nth, 0).row.erased(), &[]).unwrap();
    }
    let gap = Gap {
        first_index: FIRST_INDEX + 100_000,
        entries: 1 << 40,
        term: 4,
        base_offset: 1_000_000,
        record_count: 1,
    };
    writer.push_gap(gap).unwrap();
    let file = writer.finish(true).unwrap();
    assert_eq!(file.len, 4096);
    let entries = fixture.read(file, From::Index(gap.first_index - 1), 3 * 64);
    assert_eq!(
        Vec::from_iter(entries.iter().map(|entry| entry.row.term)),
        [3, 4, 4]
    );
    assert!(fixture.read(file, From::Offset(0), 1 << 20).is_empty());
}

#[test]
fn a_round_that_was_not_recorded_is_discarded() {
    let fixture = Fixture::new();
    let log = uniform_log(20, 3000);
    let recorded = fixture.append(None, &log[..5], false);
    fixture.append(Some(recorded), &log[5..], true);
    assert_eq!(
        kept(&fixture.read(recorded, From::Index(0), u64::MAX)),
        kept(&log[..5])
    );

    let file = fixture.append(Some(recorded), &log[5..7], true);
    assert_eq!(fixture.bytes(file).len() as u64, file.len);
    assert_eq!(
        kept(&fixture.read(file, From::Index(0), u64::MAX)),
        kept(&log[..7])
    );
}

#[test]
fn a_damaged_footer_is_reported_and_loses_nothing() {
    let mut fixture = Fixture::new();
    let log = uniform_log(20, 3000);
    let file = fixture.append(Some(fixture.write(&log, 2, 6)), &[], true);
    fixture.overwrite(file, file.len - 4096, &[0; 4096]);
    assert_eq!(
        kept(&fixture.read(file, From::Index(0), u64::MAX)),
        kept(&log)
    );
    let damage = fixture.verify(file);
    assert!(damage.len() == 1 && damage[0].indexes.is_empty());
}

#[test]
fn a_lost_file_is_damage_and_can_still_grow() {
    let fixture = Fixture::new();
    let log = uniform_log(10, 3000);
    let file = fixture.append(None, &log[..4], false);
    fixture.store.remove(GROUP, &file).unwrap();
    assert_eq!(fs::read_dir(fixture.store.root()).unwrap().count(), 0);
    assert_eq!(indexes_of(&fixture.verify(file)), [100, 101, 102, 103]);
    assert_eq!(fixture.salvage(file).1, [100, 101, 102, 103]);

    let (entries, lost) = fixture.salvage(fixture.append(Some(file), &log[4..], true));
    assert_eq!(
        (kept(&entries), lost),
        (kept(&log[4..]), vec![100, 101, 102, 103])
    );
}

#[test]
fn a_replay_reads_little_more_than_it_serves() {
    let log = uniform_log(2048, 1024);
    // Entries in a block and in a round, bytes in a fetch, and whether the file has a footer.
    for (per_block, per_round, fetch_bytes, close) in [
        (2048, 2048, 1 << 20, true),
        (2048, 2048, 4096, false),
        (16, 64, 1 << 20, false),
        (16, 64, 5000, true),
        (32, 32, 64 << 10, false),
        (64, 64, 1, false),
    ] {
        let mut fixture = Fixture::new();
        let file = fixture.append(Some(fixture.write(&log, per_block, per_round)), &[], close);
        fixture.restart();
        let opened = File::open(fixture.store.path(GROUP, &file)).unwrap();
        opened
            .sync_data()
            .and_then(|()| drop_cache(&opened))
            .unwrap();

        let before = thread_read_bytes();
        let mut offset = 0;
        while let Some(last) = fixture.read(file, From::Offset(offset), fetch_bytes).pop() {
            offset = last.row.next_offset();
        }

        assert_eq!(offset, file.next_offset);
        for (before, after) in before.into_iter().zip(thread_read_bytes()) {
            let ratio = (after - before) as f64 / file.bytes as f64;
            assert!(
                ratio <= 1.2,
                "{ratio} with blocks of {per_block} and fetches of {fetch_bytes}"
            );
        }
    }
}

#[test]
fn a_cache_evicts_the_least_recently_used_values() {
    let cache = Cache::new(10_000);
    for key in [1, 2, 2, 1, 3] {
        cache.insert(key, (), 4000);
    }
    cache.insert(4, (), 20_000);
    assert_eq!(
        [1, 2, 3, 4].map(|key| cache.get(&key).is_some()),
        [true, false, true, false]
    );
}
