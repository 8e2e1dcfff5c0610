//! The only place that reads the environment: the user's directories, and the number of shards that a run of tests
//! gives its nodes.

use std::collections::BTreeMap;
use std::env;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// In place of a value of `node.shards`: another number at each start of a node.
pub const VARYING_SHARDS: &str = "vary";

pub(crate) const TEST_SHARDS: &str = "CHRONIK_TEST_SHARDS";

/// The directories that the environment names.
#[derive(Clone, Debug, Default)]
pub(crate) struct Directories {
    pub(crate) chronik_cache: Option<PathBuf>,
    pub(crate) xdg_cache: Option<PathBuf>,
    pub(crate) home: Option<PathBuf>,
    pub(crate) search_path: Vec<PathBuf>,
}

impl Directories {
    pub(crate) fn from_environment() -> Self {
        let search_path = read_path("PATH").unwrap_or_default();
        Self {
            chronik_cache: read_path("CHRONIK_CACHE_DIR"),
            xdg_cache: read_path("XDG_CACHE_HOME"),
            home: env::home_dir(),
            search_path: env::split_paths(&search_path).collect(),
        }
    }
}

/// An empty variable counts as unset.
#[expect(
    clippy::disallowed_methods,
    reason = "this is the configuration module"
)]
fn read_path(variable: &str) -> Option<PathBuf> {
    env::var_os(variable)
        .filter(|value| !value.is_empty())
        .map(PathBuf::from)
}

#[expect(
    clippy::disallowed_methods,
    reason = "a test binary has no other way to be given a choice"
)]
pub(crate) fn test_shards() -> Option<String> {
    env::var(TEST_SHARDS).ok()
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

/// Returns the settings for a node that shares its machine and its disk. The server's own variables override them.
#[expect(
    clippy::disallowed_methods,
    reason = "a local node inherits the variables of the server"
)]
pub(crate) fn local_sizes() -> Vec<(String, String)> {
    let sizes = [
        ("cache.tail_bytes", "CHRONIK_CACHE_TAIL_BYTES", "112MiB"),
        (
            "limits.queued_request_bytes",
            "CHRONIK_LIMITS_QUEUED_REQUEST_BYTES",
            "256MiB",
        ),
        ("wal.segment_size", "CHRONIK_WAL_SEGMENT_SIZE", "128MiB"),
    ];
    let settings = sizes.map(|(key, variable, size)| {
        let value = env::var(variable).unwrap_or_else(|_| size.to_owned());
        (key.to_owned(), value)
    });
    settings.into()
}
