//! Tests that pieces match the file, that memory is bounded and reclaimed, and that bytes that may still change are not
//! cached.

use std::io::Write;
use std::os::unix::fs::FileExt;

use proptest::prelude::*;
use tempfile::{NamedTempFile, tempdir};

use super::*;
use crate::jobs::Jobs;
use crate::open_files::OpenFiles;

/// Creates a segment whose bytes encode their own position.
fn segment_of(blocks: usize) -> (Segment, NamedTempFile, Vec<u8>) {
    let mut bytes = vec![0; blocks * BLOCK_BYTES];
    for (place, word) in bytes.chunks_exact_mut(8).enumerate() {
        word.copy_from_slice(
            &(place as u64)
                .wrapping_mul(0x9E37_79B9_7F4A_7C15)
                .to_le_bytes(),
        );
    }
    let mut file = NamedTempFile::new().expect("a temporary file");
    file.write_all(&bytes).expect("written");
    let (helper, _) = Jobs::new();
    let segment = Segment::new(
        7,
        7,
        file.path().to_owned(),
        OpenFiles::new(1).into(),
        helper,
    );
    (segment, file, bytes)
}

fn get(windows: &Windows, segment: &Segment, start: u64, end: u64) -> Option<Bytes> {
    windows
        .visit()
        .piece(segment, start, end)
        .expect("it can be read")
}

#[test]
fn neighbours_share_one_read() {
    let (segment, file, bytes) = segment_of(600);
    segment.grew_to(u64::MAX);
    let windows = Windows::new(false, 4 * WINDOW_BYTES);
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
    assert_eq!(windows.pool.made.load(Ordering::Relaxed), 2);
}

#[test]
fn what_may_still_change_is_not_kept() {
    let (segment, _file, bytes) = segment_of(16);
    segment.grew_to(8192);
    let windows = Windows::new(false, 4 * WINDOW_BYTES);
    assert_eq!(
        get(&windows, &segment, 4096, 8000).unwrap(),
        bytes[4096..8000]
    );
    assert!(get(&windows, &segment, 4096, 9000).is_none());
    segment.grew_to(16384);
    assert_eq!(
        get(&windows, &segment, 4096, 9000).unwrap(),
        bytes[4096..9000]
    );
}

#[test]
fn memory_is_bounded_and_comes_back() {
    let (segment, _file, bytes) = segment_of(4096);
    segment.grew_to(u64::MAX);
    let windows = Windows::new(false, 2 * WINDOW_BYTES);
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
    assert_eq!(windows.pool.made.load(Ordering::Relaxed), 2);
}

#[test]
fn a_window_that_is_awaited_makes_no_room_for_another() {
    let (segment, file, bytes) = segment_of(2048);
    segment.grew_to(u64::MAX);
    let windows = Windows::new(false, 3 * WINDOW_BYTES);
    for start in [0, WINDOW] {
        get(&windows, &segment, start, start + 100).unwrap();
    }
    // The least recently used window is needed last, and must not be read again.
    file.as_file().write_all_at(&[0; 100], 0).expect("written");
    let starts = [2 * WINDOW, 3 * WINDOW, 0];
    let pieces = starts.map(|start| (&segment, start..start + 100));
    let mut visit = windows.visit_for(pieces.into_iter());
    file.as_file().set_len(0).expect("truncated");
    for start in starts {
        let piece = visit.piece(&segment, start, start + 100).unwrap();
        assert_eq!(piece.unwrap(), bytes[start as usize..][..100]);
    }
}

#[test]
fn without_neighbours_pieces_are_read_alone() {
    let (segment, _file, _bytes) = segment_of(4096);
    segment.grew_to(u64::MAX);
    let windows = Windows::new(false, WINDOW_BYTES);
    let places = (0..400).map(|turn| (turn % 7) * WINDOW);
    let served = places.filter(|start| get(&windows, &segment, *start, start + 100).is_some());
    let served = served.count();
    // The one window that is left serves a seventh of them.
    assert!(served < 400 / 4, "{served} windows were loaded for nothing");
    // The cache notices when reads become adjacent again.
    let piece = 64 << 10;
    let regained = (0..PIECES_PER_PROBE as u64 * 32).filter(|turn| {
        let start = turn * piece % (7 * WINDOW);
        get(&windows, &segment, start, start + piece).is_some()
    });
    assert!(regained.count() > PIECES_PER_PROBE * 16);
}

#[test]
fn a_file_that_ends_early_is_left_to_the_reader() {
    let (segment, _file, _bytes) = segment_of(2);
    segment.grew_to(u64::MAX);
    let windows = Windows::new(false, 4 * WINDOW_BYTES);
    assert!(get(&windows, &segment, 8000, 9000).is_none());
    let pieces = [8000..9000, WINDOW..WINDOW + 100];
    let mut visit = windows.visit_for(pieces.iter().map(|piece| (&segment, piece.clone())));
    for Range { start, end } in pieces {
        assert_eq!(visit.piece(&segment, start, end).unwrap(), None);
    }
}

#[test]
fn direct_reads_give_the_same_bytes() {
    let directory = tempdir().expect("a temporary directory");
    let (segment, _file, bytes) = segment_of(600);
    segment.grew_to(u64::MAX);
    let direct = crate::io::probe_direct(directory.path());
    let windows = Windows::new(direct, 4 * WINDOW_BYTES);
    assert_eq!(
        get(&windows, &segment, 70_001, 700_001).unwrap(),
        bytes[70_001..700_001]
    );
}

/// A client that reads a sealed segment of eight windows.
struct Client {
    windows: Arc<Windows>,
    segment: Arc<Segment>,
    pace: Pace,
    _file: NamedTempFile,
}

impl Client {
    fn new(budget_windows: usize) -> Self {
        let (segment, file, _) = segment_of(4096);
        segment.grew_to(u64::MAX);
        Self {
            windows: Arc::new(Windows::new(false, budget_windows * WINDOW_BYTES)),
            segment: Arc::new(segment),
            pace: Pace::default(),
            _file: file,
        }
    }

    /// One request, for a piece of another group in each of these windows.
    fn ask(&mut self, windows: &[u64]) -> Option<Prefetch> {
        let ends = windows.iter().map(|window| window * WINDOW + 100);
        let pieces = ends.clone().map(|end| (&*self.segment, end - 100..end));
        let visit = self.windows.visit_for(pieces);
        let stops = ends.map(|end| (&self.segment, end));
        self.pace.step(&self.windows, &visit, stops)
    }

    fn loaded(&self) -> Vec<u64> {
        let held = lock(&self.windows.held);
        let starts = held.windows.iter().map(|window| window.place.start);
        let mut loaded: Vec<_> = starts.map(|start| start / WINDOW).collect();
        loaded.sort_unstable();
        loaded
    }
}

#[test]
fn as_much_is_read_ahead_as_the_last_request_got_on() {
    let mut client = Client::new(5);
    assert!(client.ask(&[0]).is_none());
    client.ask(&[1, 2]).unwrap().run();
    assert_eq!(client.loaded(), [0, 1, 2, 3, 4]);
    client.ask(&[3, 4]).unwrap().run();
    client.ask(&[5, 6]).unwrap().run();
    assert_eq!(client.loaded(), [3, 4, 5, 6, 7], "the file ends");
}

#[test]
fn what_may_still_change_is_not_read_ahead() {
    let mut client = Client::new(8);
    client.segment.grew_to(4 * WINDOW + BLOCK);
    client.ask(&[0]);
    client.ask(&[1, 2]).unwrap().run();
    assert_eq!(client.loaded(), [0, 1, 2, 3]);
}

#[test]
fn reading_ahead_spares_the_windows_that_groups_go_on_in() {
    let mut client = Client::new(3);
    client.ask(&[0]);
    client.ask(&[1, 2]).unwrap().run();
    assert_eq!(client.loaded(), [1, 2, 3]);
}

#[test]
fn nothing_is_read_ahead_of_a_client_that_jumps_or_has_company() {
    let mut client = Client::new(8);
    client.ask(&[0]);
    assert!(client.ask(&[2]).is_none(), "forth");
    assert!(client.ask(&[1]).is_none(), "back");
    client.windows.visit();
    assert!(client.ask(&[2]).is_none(), "company before the request");
    let ahead = client.ask(&[3]).unwrap();
    client.windows.visit();
    ahead.run();
    assert_eq!(client.loaded(), [0, 1, 2, 3], "company after it");
}

#[test]
fn an_answer_that_is_not_taken_holds_no_segment() {
    let mut client = Client::new(8);
    client.ask(&[0]);
    let ahead = client.ask(&[1]).unwrap();
    assert!(Arc::into_inner(client.segment).is_some());
    ahead.run();
}

proptest! {
    #[test]
    fn every_piece_is_what_the_file_holds(
        pieces in prop::collection::vec((0_u64..3 << 20, 1_u64..1 << 20), 1..40),
        budget_windows in 0_usize..4,
        known in 0_usize..10,
    ) {
        let (segment, _file, bytes) = segment_of(1024);
        segment.grew_to(bytes.len() as u64);
        let windows = Windows::new(false, budget_windows * WINDOW_BYTES);
        let known = pieces.iter().take(known);
        let mut visit = windows.visit_for(known.map(|&(start, len)| (&segment, start..start + len)));
        let mut held = Vec::new();
        for (start, len) in pieces {
            if let Some(piece) = visit.piece(&segment, start, start + len).unwrap() {
                prop_assert_eq!(&piece[..], &bytes[start as usize..(start + len) as usize]);
                held.push((start as usize, piece));
            }
            if held.len() > 2 {
                held.remove(0);
            }
        }
        for (start, piece) in held {
            prop_assert_eq!(&piece[..], &bytes[start..start + piece.len()]);
        }
    }
}
