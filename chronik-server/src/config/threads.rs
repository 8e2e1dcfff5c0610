//! The number of threads for each kind of work: a setting, or else derived from the usable cores.

use chronik_core::shard::default_shards;

use std::sync::LazyLock;

use super::Config;

/// The section `[threads]` with its defaults filled in, and the counts that follow from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ThreadCounts {
    pub cores: usize,
    pub shards: usize,
    pub workers: usize,
    pub blocking: usize,
    pub small_batches: usize,
    pub large_batches: usize,
    pub passwords: usize,
    pub replication: usize,
    pub catch_up: usize,
    pub bulk_lanes: usize,
}

impl ThreadCounts {
    pub fn of(config: &Config) -> ThreadCounts {
        let threads = &config.threads;
        let cores = threads
            .cores
            .map_or_else(usable_cores, |cores| cores as usize);
        let count = |setting: Option<u32>, cores_each: usize, min: usize, max: usize| {
            setting.map_or((cores / cores_each).clamp(min, max), |count| count as usize)
        };
        let small_batches = count(threads.decompression, 2, 2, 32);

        ThreadCounts {
            cores,
            shards: config
                .node
                .shards
                .map_or(default_shards(cores), |count| count as usize),
            workers: count(threads.workers, 2, 2, 64),
            blocking: count(threads.blocking, 1, 4, 64),
            small_batches,
            large_batches: small_batches.div_ceil(8),
            passwords: count(None, 8, 2, 8),
            replication: count(threads.replication, 4, 1, 16),
            catch_up: count(threads.catch_up, 4, 1, 16),
            bulk_lanes: count(config.peer.bulk_lanes, 4, 1, 4),
        }
    }

    /// The size of the one pool for blocking work. Decompression, of which Produce and ListOffsets each have their own,
    /// and password hashing are limited to their shares, so that they never take the threads that read files.
    pub fn blocking_pool(&self) -> usize {
        self.blocking + 2 * (self.small_batches + self.large_batches) + self.passwords
    }
}

/// The cores that this process may use: the lower of its CPU affinity and its cgroup's CPU limit, rounded down, and at
/// least 1. It is read once, so that all defaults agree.
pub fn usable_cores() -> usize {
    static CORES: LazyLock<usize> =
        LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));
    *CORES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_follow_the_cores_and_a_setting_replaces_one() {
        let counts = |cores, workers| {
            let mut config = Config::default();
            (config.threads.cores, config.threads.workers) = (Some(cores), workers);
            let counts = ThreadCounts::of(&config);
            [
                counts.workers,
                counts.blocking_pool(),
                counts.replication,
                counts.catch_up,
                counts.bulk_lanes,
            ]
        };
        assert_eq!(counts(1, None), [2, 12, 1, 1, 1]);
        assert_eq!(counts(32, None), [16, 72, 8, 8, 4]);
        assert_eq!(counts(32, Some(3)), [3, 72, 8, 8, 4]);
        assert_eq!(counts(1024, None), [64, 144, 16, 16, 4]);
    }
}
