//! The number of shards that a run of tests gives its nodes. This is the only place that reads the environment.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// In place of a value of `node.shards`: another number at each start of a node.
pub const VARYING_SHARDS: &str = "vary";

pub(crate) const TEST_SHARDS: &str = "CHRONIK_TEST_SHARDS";

#[expect(
    clippy::disallowed_methods,
    reason = "a test binary has no other way to be given a choice"
)]
pub(crate) fn test_shards() -> Option<String> {
    std::env::var(TEST_SHARDS).ok()
}

/// Returns the number of shards for the next start of the node in this directory. Nodes begin with different ones.
pub(crate) fn next_shards(dir: &Path) -> usize {
    const COUNTS: [usize; 4] = [4, 1, 7, 2];
    static STARTS: Mutex<BTreeMap<PathBuf, usize>> = Mutex::new(BTreeMap::new());
    let mut starts = STARTS.lock().unwrap_or_else(PoisonError::into_inner);
    let nodes = starts.len();
    let start = starts.entry(dir.to_owned()).and_modify(|start| *start += 1);
    COUNTS[*start.or_insert(nodes) % COUNTS.len()]
}
