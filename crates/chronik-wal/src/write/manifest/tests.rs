//! Which segments a defragmentation copy may take.

use super::*;
use crate::maintenance::jobs::Jobs;
use crate::read::open_files::OpenFiles;

/// Segment 1 holds 100 entries of group 1, and segment 2 one entry of group 2. Each holds 10,000 live bytes.
fn sparse_manifest() -> Manifest {
    let mut manifest = Manifest::default();
    for (number, entries) in [(1, 100), (2, 1)] {
        let files = OpenFiles::new(1).into();
        let segment = Segment::new(number, 0, "nowhere".into(), files, Jobs::new().0);
        manifest.add_segment(Arc::new(segment), 0, true, 100_000);
        manifest.add_group(number.into(), GroupState::default());
        for index in 1..=entries {
            manifest.add_entry(number.into(), number, index, 10_000 / entries);
        }
    }
    manifest
}

fn sources(manifest: &Manifest, disk_bytes: u64) -> Vec<u32> {
    let limit = CopyLimit {
        sources: 2,
        live_bytes: u64::MAX,
        disk_bytes,
    };
    manifest.sparse_segments(50, limit, |_| true)
}

#[test]
fn a_copy_must_fit_together_with_its_index_file() {
    let manifest = sparse_manifest();
    assert_eq!(sources(&manifest, 25_000), [1, 2]);
    assert_eq!(sources(&manifest, 21_000), [1]);
    // A segment that does not fit does not prevent others from being copied.
    assert_eq!(sources(&manifest, 11_000), [2]);
    assert!(sources(&manifest, 10_000).is_empty());
}

#[test]
fn trimmed_entries_need_no_space_in_the_index_file() {
    let mut manifest = sparse_manifest();
    manifest.trim_through(1, 50);
    assert_eq!(sources(&manifest, 7_500), [1]);
    assert!(sources(&manifest, 7_000).is_empty());
}
