//! The number of threads for each kind of work: a setting, or else derived from the usable cores.

use std::sync::LazyLock;

/// The cores that this process may use: the lower of its CPU affinity and its cgroup's CPU limit, rounded down, and at
/// least 1. It is read once, so that all defaults agree.
pub fn usable_cores() -> usize {
    static CORES: LazyLock<usize> =
        LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));
    *CORES
}
