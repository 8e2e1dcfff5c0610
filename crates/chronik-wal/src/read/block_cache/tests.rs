//! Tests that pieces match the file, that memory is bounded and reclaimed, and that bytes that may still change are not
//! cached.

use std::io::Write;
use std::os::unix::fs::FileExt;

use proptest::prelude::*;
use tempfile::{NamedTempFile, tempdir};

use super::*;
use crate::maintenance::jobs::Jobs;
use crate::read::open_files::OpenFiles;

/// Creates a segment whose bytes encode their own position.
fn segment_of(blocks: usize) -> (Segment, NamedTempFile, Vec<u8>) {
    let mut bytes = vec![0; blocks * BLOCK_BYTES];
    for (number, word) in bytes.chunks_exact_mut(8).enumerate() {
        word.copy_from_slice(
            &(number as u64)
                .wrapping_mul(0x9E37_79B9_7F4A_7C15)
                .to_le_bytes(),
        );
    }

    let mut file = NamedTempFile::new().expect("a temporary file");
    file.write_all(&bytes).expect("written");
    let (maintenance, _) = Jobs::new();
    let segment = Segment::new(
        7,
        7,
        file.path().to_owned(),
        OpenFiles::new(1).into(),
        maintenance,
    );
    (segment, file, bytes)
}

/// Splits a range into small pieces.
fn small_pieces(segment: &Segment, range: Range<u64>) -> Vec<(&Segment, Range<u64>)> {
    let end = range.end;
    let starts = range.step_by(BLOCK_BYTES);
    starts
        .map(|start| (segment, start..end.min(start + BLOCK)))
        .collect()
}

/// Returns pieces that make the window of `position` dense, as far as it is written.
fn dense(segment: &Segment, position: u64) -> Vec<(&Segment, Range<u64>)> {
    let start = position - position % WINDOW;
    small_pieces(
        segment,
        start..segment.written().min(start + WINDOW / DENSE_SHARE),
    )
}

/// Reads a piece in a request that wants much of its windows.
fn get(windows: &BlockCache, segment: &Segment, start: u64, end: u64) -> Option<Bytes> {
    let pieces = [
        dense(segment, start),
        dense(segment, end),
        vec![(segment, start..end)],
    ];
    let mut cursor = windows.cursor_for(pieces.into_iter().flatten());
    cursor.piece(segment, start, end).expect("it can be read")
}

#[test]
fn adjacent_pieces_share_one_read() {
    let (segment, file, bytes) = segment_of(600);
    segment.set_written(u64::MAX);
    let windows = BlockCache::new(false, 4 * WINDOW_BYTES);
    assert_eq!(
        get(&windows, &segment, 5_000, 9_000).unwrap(),
        bytes[5_000..9_000]
    );
    assert_eq!(
        get(&windows, &segment, 2_090_000, 2_110_000).unwrap(),
        bytes[2_090_000..2_110_000],
        "a piece of two windows"
    );

    // Cached bytes are not read from the file again.
    file.as_file().set_len(0).expect("truncated");
    assert_eq!(
        get(&windows, &segment, 900_000, 950_000).unwrap(),
        bytes[900_000..950_000]
    );
    assert_eq!(windows.pool.allocated.load(Ordering::Relaxed), 2);
}

#[test]
fn unwritten_bytes_are_not_cached() {
    let (segment, _file, bytes) = segment_of(16);
    segment.set_written(8192);
    let windows = BlockCache::new(false, 4 * WINDOW_BYTES);
    assert_eq!(
        get(&windows, &segment, 4096, 8000).unwrap(),
        bytes[4096..8000]
    );
    assert!(get(&windows, &segment, 4096, 9000).is_none());

    segment.set_written(16384);
    assert_eq!(
        get(&windows, &segment, 4096, 9000).unwrap(),
        bytes[4096..9000]
    );
}

#[test]
fn memory_is_bounded_and_reclaimed() {
    let (segment, _file, bytes) = segment_of(4096);
    segment.set_written(u64::MAX);
    let windows = BlockCache::new(false, 2 * WINDOW_BYTES);
    let far = 2 * WINDOW;
    let first = get(&windows, &segment, 0, 100).unwrap();
    let second = get(&windows, &segment, far, far + 100).unwrap();
    assert!(
        get(&windows, &segment, 2 * far, 2 * far + 100).is_none(),
        "both are held by readers"
    );

    drop(second);
    let third = get(&windows, &segment, 2 * far, 2 * far + 100).unwrap();
    assert_eq!(first, bytes[..100], "what is held does not change");
    assert_eq!(third, bytes[2 * far as usize..][..100]);
    assert_eq!(windows.pool.allocated.load(Ordering::Relaxed), 2);
}

#[test]
fn a_pinned_window_is_not_evicted() {
    let (segment, file, bytes) = segment_of(2048);
    segment.set_written(u64::MAX);
    let windows = BlockCache::new(false, 3 * WINDOW_BYTES);
    for start in [0, WINDOW] {
        get(&windows, &segment, start, start + 100).unwrap();
    }

    // The least recently used window is needed last, and must not be read again.
    file.as_file().write_all_at(&[0; 100], 0).expect("written");
    let starts = [2 * WINDOW, 3 * WINDOW, 0];
    let pieces = starts.map(|start| dense(&segment, start));
    let mut cursor = windows.cursor_for(pieces.into_iter().flatten());
    file.as_file().set_len(0).expect("truncated");
    for start in starts {
        let piece = cursor.piece(&segment, start, start + 100).unwrap();
        assert_eq!(piece.unwrap(), bytes[start as usize..][..100]);
    }
}

#[test]
fn a_window_is_loaded_once_recent_requests_want_an_eighth_of_it() {
    let (segment, _file, _bytes) = segment_of(4096);
    segment.set_written(u64::MAX);
    let windows = BlockCache::new(false, 2 * WINDOW_BYTES);
    let is_cached = |window: u64| {
        let Range { start, end } = window * WINDOW..window * WINDOW + WINDOW / 32;
        let mut cursor = windows.cursor_for(small_pieces(&segment, start..end).into_iter());
        cursor.piece(&segment, start, end).unwrap().is_some()
    };

    // The cache would have evicted each of them before its next use.
    assert!(!(0..60).any(|round| is_cached(round % 3)));
    assert_eq!([7; 5].map(is_cached), [false, false, false, true, true]);
}

#[test]
fn large_pieces_are_read_exactly_unless_one_request_wants_most_of_their_window() {
    const PIECE: u64 = WINDOW / 128;
    let (segment, _file, _bytes) = segment_of(512);
    segment.set_written(u64::MAX);
    let windows = BlockCache::new(false, 2 * WINDOW_BYTES);
    let is_cached = |count: u64| {
        let pieces = (0..count).map(|nth| (&segment, nth * PIECE..(nth + 1) * PIECE));
        let mut cursor = windows.cursor_for(pieces);
        cursor.piece(&segment, 0, PIECE).unwrap().is_some()
    };

    assert_eq!([43, 95, 95, 96].map(is_cached), [false, false, false, true]);
}

#[test]
fn a_short_file_bypasses_the_cache() {
    let (segment, _file, _bytes) = segment_of(2);
    segment.set_written(u64::MAX);
    let windows = BlockCache::new(false, 4 * WINDOW_BYTES);
    assert!(get(&windows, &segment, 8000, 9000).is_none());
    let pieces = [8000..9000, WINDOW..WINDOW + 100];
    let mut cursor =
        windows.cursor_for(pieces.iter().flat_map(|piece| dense(&segment, piece.start)));
    for Range { start, end } in pieces {
        assert_eq!(cursor.piece(&segment, start, end).unwrap(), None);
    }
}

#[test]
fn direct_reads_give_the_same_bytes() {
    let directory = tempdir().expect("a temporary directory");
    let (segment, _file, bytes) = segment_of(600);
    segment.set_written(u64::MAX);
    let direct = crate::io::probe_direct(directory.path());
    let windows = BlockCache::new(direct, 4 * WINDOW_BYTES);
    assert_eq!(
        get(&windows, &segment, 70_001, 700_001).unwrap(),
        bytes[70_001..700_001]
    );
}

/// A client that reads a sealed segment of eight windows.
struct Client {
    windows: Arc<BlockCache>,
    segment: Arc<Segment>,
    prefetch_state: PrefetchState,
    _file: NamedTempFile,
}

impl Client {
    fn new(budget_windows: usize) -> Self {
        let (segment, file, _) = segment_of(4096);
        segment.set_written(u64::MAX);
        Self {
            windows: Arc::new(BlockCache::new(false, budget_windows * WINDOW_BYTES)),
            segment: Arc::new(segment),
            prefetch_state: PrefetchState::default(),
            _file: file,
        }
    }

    /// One request, for a piece of another group in each of these windows.
    fn request(&mut self, windows: &[u64]) -> Option<Prefetch> {
        self.request_bytes(windows, WINDOW / DENSE_SHARE)
    }

    fn request_bytes(&mut self, windows: &[u64], len: u64) -> Option<Prefetch> {
        let ends = windows.iter().map(|window| window * WINDOW + len);
        let pieces = ends
            .clone()
            .flat_map(|end| small_pieces(&self.segment, end - len..end));
        let cursor = self.windows.cursor_for(pieces);
        let stops = ends.map(|end| (&self.segment, end));
        self.prefetch_state.step(&self.windows, &cursor, stops)
    }

    fn loaded(&self) -> Vec<u64> {
        let lru = lock(&self.windows.lru);
        let starts = lru.windows.iter().map(|window| window.key.start);
        let mut loaded: Vec<_> = starts.map(|start| start / WINDOW).collect();
        loaded.sort_unstable();
        loaded
    }
}

#[test]
fn prefetch_covers_as_much_as_the_last_request_advanced() {
    let mut client = Client::new(5);
    assert!(client.request(&[0]).is_none());
    client.request(&[1, 2]).unwrap().run();
    assert_eq!(client.loaded(), [0, 1, 2, 3, 4]);
    client.request(&[3, 4]).unwrap().run();
    client.request(&[5, 6]).unwrap().run();
    assert_eq!(client.loaded(), [3, 4, 5, 6, 7], "the file ends");
}

#[test]
fn unwritten_bytes_are_not_prefetched() {
    let mut client = Client::new(8);
    client.segment.set_written(4 * WINDOW + BLOCK);
    client.request(&[0]);
    client.request(&[1, 2]).unwrap().run();
    assert_eq!(client.loaded(), [0, 1, 2, 3]);
}

#[test]
fn prefetch_does_not_evict_windows_in_use() {
    let mut client = Client::new(3);
    client.request(&[0]);
    client.request(&[1, 2]).unwrap().run();
    assert_eq!(client.loaded(), [1, 2, 3]);
}

#[test]
fn no_prefetch_after_a_seek_or_with_concurrent_readers() {
    let mut client = Client::new(8);
    client.request(&[0]);
    assert!(client.request(&[2]).is_none(), "forward");
    assert!(client.request(&[1]).is_none(), "back");

    client.windows.cursor_for(std::iter::empty());
    assert!(
        client.request(&[2]).is_none(),
        "another reader before the request"
    );

    let prefetch = client.request(&[3]).unwrap();
    client.windows.cursor_for(std::iter::empty());
    prefetch.run();
    assert_eq!(
        client.loaded(),
        [0, 1, 2, 3],
        "another reader after the request"
    );
}

#[test]
fn no_prefetch_for_a_client_that_wants_little_of_each_window() {
    let mut client = Client::new(8);
    client.request(&[0, 1, 2]);
    for window in 0..5 {
        assert!(client.request_bytes(&[window], 4096).is_none());
    }
    assert_eq!(client.loaded(), [0, 1, 2]);
}

#[test]
fn a_pending_prefetch_does_not_pin_its_segment() {
    let mut client = Client::new(8);
    client.request(&[0]);
    let prefetch = client.request(&[1]).unwrap();
    assert!(Arc::into_inner(client.segment).is_some());
    prefetch.run();
}

proptest! {
    #[test]
    fn every_piece_matches_the_file(
        pieces in prop::collection::vec((0_u64..3 << 20, 1_u64..1 << 20), 1..40),
        budget_windows in 0_usize..4,
        known in 0_usize..10,
    ) {
        let (segment, _file, bytes) = segment_of(1024);
        segment.set_written(bytes.len() as u64);
        let windows = BlockCache::new(false, budget_windows * WINDOW_BYTES);
        let known = pieces.iter().take(known);
        let mut cursor = windows.cursor_for(known.flat_map(|&(start, len)| small_pieces(&segment, start..start + len)));
        let mut retained = Vec::new();
        for (start, len) in pieces {
            if let Some(piece) = cursor.piece(&segment, start, start + len).unwrap() {
                prop_assert_eq!(&piece[..], &bytes[start as usize..(start + len) as usize]);
                retained.push((start as usize, piece));
            }
            if retained.len() > 2 {
                retained.remove(0);
            }
        }
        for (start, piece) in retained {
            prop_assert_eq!(&piece[..], &bytes[start..start + piece.len()]);
        }
    }
}
