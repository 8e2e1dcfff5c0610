//! Fits the node's memory budgets into the memory limit of its cgroup.
//!
//! Some defaults grow with the cores of the machine, but a container's memory limit does not. The kernel kills a process
//! that exceeds it, usually under the heaviest load. So the settings that the operator has left at their defaults are
//! lowered until the budgets fit, and a node does not start if its caches alone would exceed the limit.
//! The tail cache takes the place of the page cache, so its default also grows with the limit. The default of the request
//! budget grows with the limit or the machine's memory.

use std::fs;
use std::path::Path;

use super::{Config, Environment, Size, ThreadCounts};
use crate::limits::{LARGE_BATCH_BYTES, SMALL_BATCH_BYTES};

const MIB: u64 = 1 << 20;
/// The memory of a node without data.
const EMPTY_NODE_BYTES: u64 = 48 * MIB;
/// The caches of cold files, and the buffers that move records there.
const COLD_FILE_BYTES: u64 = 96 * MIB;
/// The queue of one bulk lane to a slow node.
const LANE_BYTES: u64 = 64 * MIB;
/// The budgets may take this much of the limit. The rest is for what grows with partitions and connections.
const BUDGET_PERCENT: u64 = 80;
/// Version 1 of cgroups shows "no limit" as a number close to 2^63.
const UNLIMITED_BYTES: u64 = 1 << 60;
const TAIL_CACHE_PATH: &str = "cache.tail_bytes";
/// By default the tail cache gets one part in this many of the memory, within the following bounds.
const TAIL_CACHE_SHARE: u64 = 4;
const MIN_TAIL_CACHE_BYTES: u64 = 28 * MIB;
const MAX_TAIL_CACHE_BYTES: u64 = 64 << 30;
const REQUEST_BUDGET_PATH: &str = "limits.queued_request_bytes";
/// On a large node, the request budget gets one part in this many of the memory, up to the following bound.
const REQUEST_BUDGET_SHARE: u64 = 32;
const MAX_REQUEST_BUDGET_BYTES: u64 = 4 << 30;
const WAL_INDEX_PATH: &str = "wal.index_bytes";
/// The WAL's index grows with the partitions, so its default must fit into what the budgets leave: one part in this many.
const WAL_INDEX_SHARE: u64 = 8;

/// A setting that is halved while the budgets do not fit.
struct Adjustable {
    path: &'static str,
    get: fn(&Config) -> u64,
    set: fn(&mut Config, u64),
    /// The value below which it is not lowered.
    floor: fn(&Config) -> u64,
    is_size: bool,
}

const ADJUSTABLE: [Adjustable; 8] = [
    Adjustable {
        path: "threads.decompression",
        get: |config| ThreadCounts::of(config).small_batches as u64,
        set: |config, count| config.threads.decompression = Some(count as u32),
        floor: |_| 8,
        is_size: false,
    },
    Adjustable {
        path: "peer.bulk_lanes",
        get: |config| ThreadCounts::of(config).bulk_lanes as u64,
        set: |config, count| config.peer.bulk_lanes = Some(count as u32),
        floor: |_| 1,
        is_size: false,
    },
    Adjustable {
        path: "tier.threads",
        get: |config| config.tier.threads.into(),
        set: |config, count| config.tier.threads = count as u32,
        floor: |_| 1,
        is_size: false,
    },
    Adjustable {
        path: REQUEST_BUDGET_PATH,
        get: |config| config.limits.queued_request_bytes.bytes(),
        set: |config, bytes| config.limits.queued_request_bytes = Size(bytes),
        floor: |config| config.limits.max_request_bytes.bytes(),
        is_size: true,
    },
    Adjustable {
        path: "object_store.cache_size",
        get: |config| config.object_store.cache_size.bytes(),
        set: |config, bytes| config.object_store.cache_size = Size(bytes),
        floor: |_| 32 * MIB,
        is_size: true,
    },
    Adjustable {
        path: "compaction.dedupe_buffer_bytes",
        get: |config| config.compaction.dedupe_buffer_bytes.bytes(),
        set: |config, bytes| config.compaction.dedupe_buffer_bytes = Size(bytes),
        floor: |_| 16 * MIB,
        is_size: true,
    },
    Adjustable {
        path: TAIL_CACHE_PATH,
        get: |config| config.cache.tail_bytes.bytes(),
        set: |config, bytes| config.cache.tail_bytes = Size(bytes),
        floor: |_| MIN_TAIL_CACHE_BYTES,
        is_size: true,
    },
    Adjustable {
        path: "cache.read_bytes",
        get: |config| config.cache.read_bytes.bytes(),
        set: |config, bytes| config.cache.read_bytes = Size(bytes),
        floor: |_| 10 * MIB,
        is_size: true,
    },
];

/// The memory of the machine, in bytes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Memory {
    pub(crate) total: u64,
    pub(crate) available: u64,
}

/// Values that cannot be parsed are zero.
fn parse_meminfo(text: &str) -> Memory {
    let bytes = |name: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(name));
        let number = line.and_then(|line| line.split_ascii_whitespace().next());
        number
            .and_then(|number| number.parse::<u64>().ok())
            .unwrap_or_default()
            << 10
    };
    Memory {
        total: bytes("MemTotal:"),
        available: bytes("MemAvailable:"),
    }
}

pub(crate) fn read_machine_memory() -> Memory {
    parse_meminfo(&fs::read_to_string("/proc/meminfo").unwrap_or_default())
}

/// Returns the lowest memory limit of this process's cgroup and its ancestors.
pub(super) fn read_cgroup_limit() -> Option<u64> {
    let membership = fs::read_to_string("/proc/self/cgroup").ok()?;
    find_limit(&membership, Path::new("/sys/fs/cgroup"))
}

/// Each line of `membership` is `NUMBER:CONTROLLERS:PATH`; that of version 2 has no controllers. A container may have its
/// own cgroup mounted as the root. Then the path does not exist, and the limit is found at its last ancestor.
fn find_limit(membership: &str, mount: &Path) -> Option<u64> {
    let mut limits = Vec::new();
    for line in membership.lines() {
        let [_, controllers, path] = line.splitn(3, ':').collect::<Vec<_>>()[..] else {
            continue;
        };
        let (root, file) = if controllers.is_empty() {
            (mount.to_owned(), "memory.max")
        } else if controllers.split(',').any(|name| name == "memory") {
            (mount.join("memory"), "memory.limit_in_bytes")
        } else {
            continue;
        };

        for cgroup in Path::new(path.trim_start_matches('/')).ancestors() {
            let text = fs::read_to_string(root.join(cgroup).join(file)).unwrap_or_default();
            limits.extend(text.trim().parse::<u64>().ok());
        }
    }

    limits
        .into_iter()
        .filter(|limit| *limit < UNLIMITED_BYTES)
        .min()
}

/// Without a memory limit the node may share its machine, so the cache then does not grow beyond `default_bytes`.
fn size_tail_cache(default_bytes: u64, environment: &Environment) -> Size {
    let mut bytes = environment
        .memory_limit
        .map_or(default_bytes, |limit| limit / TAIL_CACHE_SHARE);
    if environment.machine_memory > 0 {
        bytes = bytes.min(environment.machine_memory / TAIL_CACHE_SHARE);
    }
    Size(bytes.clamp(MIN_TAIL_CACHE_BYTES, MAX_TAIL_CACHE_BYTES) / MIB * MIB)
}

/// Unlike a cache, this budget fills only under overload. So it follows the machine's memory even without a limit.
fn size_request_budget(default_bytes: u64, environment: &Environment) -> Size {
    let memory = match environment.memory_limit {
        Some(limit) if environment.machine_memory == 0 => limit,
        Some(limit) => limit.min(environment.machine_memory),
        None => environment.machine_memory,
    };
    let bytes = (memory / REQUEST_BUDGET_SHARE).min(MAX_REQUEST_BUDGET_BYTES);
    Size(default_bytes.max(bytes / MIB * MIB))
}

/// Sizes the tail cache and the request budget, and then lowers settings until the budgets fit, always the one that frees
/// the most. It changes only settings for which `is_default` holds, and returns the path and the new text of each change,
/// in order.
pub(super) fn fit_defaults(
    mut config: Config,
    environment: &Environment,
    is_default: impl Fn(&str) -> bool,
) -> Vec<(&'static str, String)> {
    let mut changes = Vec::new();
    let tail_bytes = size_tail_cache(config.cache.tail_bytes.bytes(), environment);
    if is_default(TAIL_CACHE_PATH) && tail_bytes != config.cache.tail_bytes {
        changes.push((TAIL_CACHE_PATH, tail_bytes.to_string()));
        config.cache.tail_bytes = tail_bytes;
    }

    let default_request_bytes = config.limits.queued_request_bytes;
    let request_bytes = size_request_budget(default_request_bytes.bytes(), environment);
    if is_default(REQUEST_BUDGET_PATH) && request_bytes != default_request_bytes {
        changes.push((REQUEST_BUDGET_PATH, request_bytes.to_string()));
        config.limits.queued_request_bytes = request_bytes;
    }

    let Some(limit) = environment.memory_limit else {
        return changes;
    };
    let index_bytes = limit / WAL_INDEX_SHARE / MIB * MIB;
    if is_default(WAL_INDEX_PATH) && index_bytes < config.wal.index_bytes.bytes() {
        changes.push((WAL_INDEX_PATH, Size(index_bytes).to_string()));
    }

    while peak_bytes(&config) > limit / 100 * BUDGET_PERCENT {
        let candidates = ADJUSTABLE.iter().filter(|setting| is_default(setting.path));
        let best = candidates
            .map(|setting| (setting, setting.halve(&config)))
            .min_by_key(|(_, lowered)| peak_bytes(lowered));
        let Some((setting, lowered)) = best else {
            break;
        };
        if peak_bytes(&lowered) >= peak_bytes(&config) {
            break;
        }

        config = lowered;
        changes.push((setting.path, setting.format(&config)));
    }

    changes
}

/// Returns why the node must not start: its caches fill up in ordinary operation, so it would be killed for certain.
pub(super) fn find_refusal(config: &Config, limit: u64) -> Option<String> {
    let steady = steady_bytes(config);
    if steady <= limit / 100 * BUDGET_PERCENT {
        return None;
    }

    Some(format!(
        "the memory limit of this process's cgroup is {} MiB, but the node needs at least {} MiB once its caches have filled up; \
         raise the limit, or lower `cache.tail_bytes`, `cache.read_bytes` and, with a bucket, `object_store.cache_size` (docs/capacity.md)",
        limit / MIB,
        (steady * 100 / BUDGET_PERCENT).div_ceil(MIB),
    ))
}

/// Returns a warning if only overload would exceed the limit.
pub(super) fn find_warning(config: &Config, limit: u64) -> Option<String> {
    let peak = peak_bytes(config);
    if peak <= limit {
        return None;
    }

    Some(format!(
        "the memory limit of this process's cgroup is {} MiB, but under overload the node can take {} MiB and be killed; \
         raise the limit, or lower the sizes that docs/capacity.md lists",
        limit / MIB,
        peak / MIB,
    ))
}

/// The memory that a node takes sooner or later under any load.
fn steady_bytes(config: &Config) -> u64 {
    let mut bytes =
        EMPTY_NODE_BYTES + config.cache.tail_bytes.bytes() + config.cache.read_bytes.bytes();
    if config.object_store.url.is_some() {
        bytes += config.object_store.cache_size.bytes();
    }
    bytes
}

/// The sum of all budgets, which a node reaches only if everything is overloaded at once.
fn peak_bytes(config: &Config) -> u64 {
    let threads = ThreadCounts::of(config);
    // Working memory and fetched records each have a budget of the same size as requests.
    let requests = 3 * config.limits.queued_request_bytes.bytes();
    // Produce and ListOffsets each have these threads.
    let batches =
        threads.small_batches * SMALL_BATCH_BYTES + threads.large_batches * LARGE_BATCH_BYTES;
    let decompression = 2 * batches as u64;
    let lanes = (threads.bulk_lanes * (config.cluster.nodes() - 1)) as u64;
    let uploads = match config.object_store.url {
        Some(_) => 2 * u64::from(config.tier.threads) * config.tier.object_size.bytes(),
        None => 0,
    };

    steady_bytes(config)
        + COLD_FILE_BYTES
        + config.compaction.dedupe_buffer_bytes.bytes()
        + requests
        + decompression
        + lanes * LANE_BYTES
        + uploads
}

impl Adjustable {
    fn halve(&self, config: &Config) -> Config {
        let value = (self.get)(config);
        let mut lowered = config.clone();
        (self.set)(
            &mut lowered,
            (value / 2).max((self.floor)(config)).min(value),
        );
        lowered
    }

    fn format(&self, config: &Config) -> String {
        let value = (self.get)(config);
        if self.is_size {
            Size(value).to_string()
        } else {
            value.to_string()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Loaded, Origin, Sources};

    fn load(limit_mib: u64, flags: &[(&str, &str)]) -> Loaded {
        let mut sources = Sources {
            environment: Environment {
                memory_limit: Some(limit_mib * MIB),
                ..Environment::default()
            },
            ..Sources::default()
        };
        for (path, text) in [("cluster.join", "127.0.0.1:9292")].iter().chain(flags) {
            sources.flags.push(((*path).to_owned(), (*text).to_owned()));
        }
        sources.load().unwrap()
    }

    fn lowered_paths(loaded: &Loaded) -> Vec<&str> {
        let settings = loaded.settings.iter();
        let lowered = settings.filter(|setting| setting.origin == Origin::MemoryLimit);
        lowered.map(|setting| setting.path.as_str()).collect()
    }

    #[test]
    fn defaults_are_lowered_only_where_the_cores_outgrow_the_limit() {
        assert_eq!(
            lowered_paths(&load(4096, &[("threads.cores", "2")])),
            [""; 0]
        );

        let large = load(2048, &[("threads.cores", "64")]);
        assert!(lowered_paths(&large).contains(&"threads.decompression"));
        assert!(peak_bytes(&large.config) <= 2048 * MIB / 100 * BUDGET_PERCENT);
        assert_eq!(large.config.wal.index_bytes, Size(256 * MIB));
        assert_eq!(large.warnings, [""; 0]);
    }

    #[test]
    fn the_tail_cache_is_sized_by_the_limit_and_the_machine() {
        for (limit_mib, machine_mib, expected_mib) in [
            (None, 65_536, 1024),
            (None, 2048, 512),
            (Some(32_768), 65_536, 8192),
            (Some(32_768), 8192, 2048),
            (Some(1 << 20), 1 << 20, 65_536),
        ] {
            let sources = Sources {
                environment: Environment {
                    memory_limit: limit_mib.map(|mib: u64| mib * MIB),
                    machine_memory: machine_mib * MIB,
                    ..Environment::default()
                },
                ..Sources::default()
            };
            let config = sources.load().unwrap().config;
            assert_eq!(config.cache.tail_bytes, Size(expected_mib * MIB));
        }
    }

    #[test]
    fn the_request_budget_grows_with_the_limit_and_the_machine() {
        for (limit_mib, machine_mib, expected_mib) in [
            (None, 2048, 256),
            (None, 65_536, 2048),
            (None, 1 << 20, 4096),
            (Some(32_768), 65_536, 1024),
            (Some(32_768), 8192, 256),
        ] {
            let sources = Sources {
                environment: Environment {
                    memory_limit: limit_mib.map(|mib: u64| mib * MIB),
                    machine_memory: machine_mib * MIB,
                    ..Environment::default()
                },
                ..Sources::default()
            };
            let limits = sources.load().unwrap().config.limits;
            assert_eq!(limits.queued_request_bytes, Size(expected_mib * MIB));
        }
    }

    #[test]
    fn meminfo_is_parsed() {
        let text = "MemTotal:       16 kB\nMemFree: 1 kB\nMemAvailable:    8 kB\n";
        let expected = Memory {
            total: 16 << 10,
            available: 8 << 10,
        };
        assert_eq!(parse_meminfo(text), expected);
        assert_eq!(parse_meminfo("nothing of this kind"), Memory::default());
    }

    #[test]
    fn a_chosen_size_is_kept_and_warned_of_or_refused() {
        let tight = load(1024, &[("cache.tail_bytes", "512MiB")]);
        assert_eq!(tight.config.cache.tail_bytes, Size(512 * MIB));
        assert!(tight.warnings[0].contains("under overload"));
        assert!(tight.check_memory().is_ok());

        let refused = load(1024, &[("cache.tail_bytes", "1GiB")]).check_memory();
        assert!(refused.unwrap_err().to_string().contains("is 1024 MiB"));
    }

    #[test]
    fn the_lowest_limit_above_the_cgroup_counts_in_both_versions() {
        let mount = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("slice/memory.max", "1000\n"),
            ("slice/unit/memory.max", "max\n"),
            ("memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory/docker/memory.limit_in_bytes", "2000\n"),
        ] {
            let path = mount.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }

        let limit = |membership| find_limit(membership, mount.path());
        assert_eq!(limit("0::/slice/unit\n"), Some(1000));
        assert_eq!(limit("4:memory:/docker/gone\n0::/\n"), Some(2000));
        assert_eq!(limit("4:memory:/\n1:cpu:/docker\n0::/other\n"), None);
    }
}
