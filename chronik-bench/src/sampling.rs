//! Samples the resource usage of brokers and the generator during a load: `/proc` for local processes, metrics pages
//! for others.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::ToSocketAddrs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::SyncSender;
use std::thread;
use std::time::{Duration, Instant};

use chronik_local::{Sample, thread_cpu_seconds};
use chronik_security::credentials::Connector;
use rustix::fs::statvfs;
use serde::{Deserialize, Serialize};

use crate::client::ClientSettings;
use crate::error::BenchError;
use crate::load::Shared;
use crate::plan::Plan;
use crate::safety;
use crate::topic::BrokerAddress;

/// Subject name of this process.
pub(crate) const GENERATOR: &str = "generator";
const PAGE_TIMEOUT: Duration = Duration::from_secs(2);
const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// After this many samples, threads are read only for one in `THREADS_EVERY`: a long run keeps all samples in memory.
const THREADS_FIRST: u64 = 120;
const THREADS_EVERY: u64 = 30;
/// Log directories can hold many files, so the wait after measuring them is this many times as long as that took.
const DISK_WAIT_FACTOR: u32 = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Prefixes of the metrics that are kept; a page may have thousands.
const KEPT_PREFIXES: [&str; 5] = [
    DEBUG_BUILD,
    "process_",
    "chronik_io_",
    "chronik_wal_",
    "chronik_raft_shard",
];
const KEPT_MAX: usize = 200;
const DEBUG_BUILD: &str = "chronik_debug_build";
const SYNC_LATENCY: &str = "chronik_wal_sync_latency_seconds";
const SYNCS: &str = "chronik_wal_syncs_total";
/// State of a listening socket in `/proc/net/tcp`.
const LISTENING: &str = "0A";

/// One sample of one process, as a line of `hosts.ndjson`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub(crate) struct HostRow {
    /// Seconds since the start of the load.
    pub(crate) at_s: f64,
    /// `generator`, `broker N`, `pid:N` or the address of a metrics page.
    pub(crate) subject: String,
    pub(crate) cpu_seconds: Option<f64>,
    pub(crate) resident_bytes: Option<f64>,
    pub(crate) disk_written_bytes: Option<f64>,
    /// Space that the files in a local broker's log directories take; not in every sample.
    pub(crate) disk_used_bytes: Option<f64>,
    pub(crate) disk_free_bytes: Option<f64>,
    pub(crate) open_files: Option<f64>,
    pub(crate) threads: Option<f64>,
    /// CPU seconds of each thread of a local broker, by thread name and thread id; not in every sample of a long load.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) thread_cpu_seconds: BTreeMap<String, BTreeMap<u32, f64>>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) metrics: BTreeMap<String, f64>,
}

/// The processes and metrics pages to sample.
#[derive(Clone, Debug, Default)]
pub(crate) struct Subjects {
    /// Local broker processes, with their names in reports.
    brokers: BTreeMap<u32, String>,
    /// Their log directories by name, if the brokers have reported them.
    log_dirs: BTreeMap<String, Vec<PathBuf>>,
    urls: Vec<String>,
    /// The credentials for pages at `https` URLs.
    connector: Connector,
    client: ClientSettings,
}

impl Subjects {
    /// `auto` finds the local processes that listen on the advertised broker addresses.
    pub(crate) fn new(plan: &Plan, brokers: &[BrokerAddress]) -> Result<Self, BenchError> {
        let listeners = listeners(brokers);
        let mut found = BTreeMap::new();
        for text in &plan.host_sample {
            match text.strip_prefix("pid:").unwrap_or(text) {
                "auto" => found.extend(
                    listeners
                        .iter()
                        .map(|(pid, id)| (*pid, format!("broker {id}"))),
                ),
                number => found.extend(number.parse().ok().map(|pid| (pid, format!("pid:{pid}")))),
            }
        }

        let mut log_dirs = BTreeMap::new();
        for (pid, name) in &found {
            let Some(id) = listeners.get(pid) else {
                continue;
            };
            let reported = safety::log_dirs(plan, *id);
            let dirs: Vec<PathBuf> = reported.iter().map(|dir| resolve_path(*pid, dir)).collect();
            if !dirs.is_empty() {
                log_dirs.insert(name.clone(), dirs);
            }
        }

        let urls = plan.metrics_urls.clone();
        let connector = if urls.iter().any(|url| url.starts_with("https://")) {
            plan.client.connector()?
        } else {
            Connector::default()
        };

        Ok(Self {
            log_dirs,
            brokers: found,
            urls,
            connector,
            client: plan.client.clone(),
        })
    }

    fn current_connector(&self) -> Connector {
        let mut connector = self.connector.clone();
        self.client.refresh_connector(&mut connector);
        connector
    }

    /// Whether a broker runs on this machine, and so shares it with the generator.
    pub(crate) fn are_local(&self) -> bool {
        !self.brokers.is_empty()
    }

    /// Whether a broker is known to be a debug build of Chronik: from its metrics, or because its program is in the
    /// directory where Cargo puts such builds.
    pub(crate) fn include_debug_build(&self) -> bool {
        let runs_debug_program = |pid: &u32| {
            let program = fs::read_link(format!("/proc/{pid}/exe"));
            program.is_ok_and(|program| program.ends_with("debug/chronik-server"))
        };
        let reports_debug_build = |url: &String| {
            let row = HostRow::of_page(0.0, url, &self.current_connector());
            row.is_some_and(|row| row.metrics.get(DEBUG_BUILD) == Some(&1.0))
        };
        self.brokers.keys().any(runs_debug_program) || self.urls.iter().any(reports_debug_build)
    }

    /// Samples once a second until the load is finished, then once more so that a short load also has a final sample.
    pub(crate) fn watch(&self, shared: &Shared, rows: &SyncSender<HostRow>) {
        let clock = shared.clock();
        let mut next = Instant::now();
        let mut disks_due = next;
        for number in 0u64.. {
            let is_last = shared.is_finished();
            let at_s = clock.now_ns() as f64 / 1e9;
            let with_threads = number < THREADS_FIRST || number.is_multiple_of(THREADS_EVERY);
            let mut sampled = self.sample(at_s, std::process::id(), with_threads);
            let now = Instant::now();
            if now >= disks_due || is_last {
                self.measure_disks(&mut sampled);
                disks_due = now + now.elapsed() * DISK_WAIT_FACTOR;
            }

            for row in sampled {
                // Sampling is best effort: a full channel drops a row and never blocks the load.
                let _ = rows.try_send(row);
            }
            if is_last {
                return;
            }
            next += SAMPLE_EVERY;
            while Instant::now() < next && !shared.is_finished() {
                thread::sleep(POLL_INTERVAL);
            }
        }
    }

    fn measure_disks(&self, rows: &mut [HostRow]) {
        for row in rows {
            let Some(dirs) = self.log_dirs.get(&row.subject) else {
                continue;
            };
            let used: io::Result<u64> = dirs.iter().map(|dir| allocated_bytes(dir)).sum();
            row.disk_used_bytes = used.ok().map(|bytes| bytes as f64);
            row.disk_free_bytes = dirs
                .iter()
                .filter_map(|dir| free_bytes(dir))
                .reduce(f64::min);
        }
    }

    /// Samples the brokers and the process that generates the load.
    pub(crate) fn sample(&self, at_s: f64, generator_pid: u32, with_threads: bool) -> Vec<HostRow> {
        let own = std::iter::once((generator_pid, GENERATOR));
        let brokers = self.brokers.iter().map(|(pid, name)| (*pid, name.as_str()));
        let mut rows: Vec<HostRow> = own
            .chain(brokers)
            .filter_map(|(pid, name)| {
                let sample = Sample::of(pid).ok()?;
                Some(HostRow {
                    thread_cpu_seconds: if with_threads && name != GENERATOR {
                        thread_cpu_seconds(pid)
                    } else {
                        BTreeMap::new()
                    },
                    ..HostRow::of_sample(at_s, name.to_owned(), &sample)
                })
            })
            .collect();

        rows.extend(
            self.urls
                .iter()
                .filter_map(|url| HostRow::of_page(at_s, url, &self.current_connector())),
        );
        rows
    }
}

impl HostRow {
    fn of_sample(at_s: f64, subject: String, sample: &Sample) -> Self {
        Self {
            at_s,
            subject,
            cpu_seconds: Some(sample.cpu_seconds),
            resident_bytes: Some(sample.resident_bytes as f64),
            disk_written_bytes: Some(sample.disk_written_bytes as f64),
            open_files: Some(sample.open_files as f64),
            threads: Some(sample.threads as f64),
            ..Self::default()
        }
    }

    /// Drops the metrics that the result does not need; a day of whole pages would be gigabytes.
    pub(crate) fn without_page(mut self) -> Self {
        self.metrics
            .retain(|name, _| name.starts_with(SYNC_LATENCY) || name == SYNCS);
        self
    }

    /// Returns the seconds that a Chronik broker has spent on writes including fsync, and their count, since it
    /// started.
    pub(crate) fn syncs(&self) -> Option<(f64, f64)> {
        let value = |part: &str| self.metrics.get(&format!("{SYNC_LATENCY}_{part}")).copied();
        Some((value("sum")?, value("count")?))
    }

    /// Returns the number of fsyncs of a Chronik broker's WAL since it started.
    pub(crate) fn sync_count(&self) -> Option<f64> {
        self.metrics.get(SYNCS).copied()
    }

    fn of_page(at_s: f64, url: &str, secured: &Connector) -> Option<Self> {
        let client = if url.starts_with("https://") {
            secured.http_client_builder()
        } else {
            Connector::default().http_client_builder()
        };
        let response = client.timeout(PAGE_TIMEOUT).build().ok()?.get(url).send();
        let page = response.ok()?.error_for_status().ok()?.text().ok()?;
        let metrics = parse_metrics(&page);
        let value = |name: &str| metrics.get(name).copied();

        Some(Self {
            at_s,
            subject: url.to_owned(),
            cpu_seconds: value("process_cpu_seconds_total"),
            resident_bytes: value("process_resident_memory_bytes"),
            open_files: value("process_open_fds"),
            threads: value("process_threads"),
            metrics,
            ..Self::default()
        })
    }
}

/// Like [`HostRow::sync_count`], from a whole metrics page.
pub(crate) fn sync_count_in(page: &str) -> Option<f64> {
    parse_metrics(page).get(SYNCS).copied()
}

/// Parses samples in the Prometheus text format: `name{labels} value`.
fn parse_metrics(page: &str) -> BTreeMap<String, f64> {
    page.lines()
        .filter(|line| KEPT_PREFIXES.iter().any(|prefix| line.starts_with(prefix)))
        .filter(|line| !line.contains("_bucket"))
        .filter_map(|line| {
            let (name, value) = line.rsplit_once(' ')?;
            Some((name.to_owned(), value.parse().ok()?))
        })
        .take(KEPT_MAX)
        .collect()
}

fn free_bytes(dir: &Path) -> Option<f64> {
    let disk = statvfs(dir).ok()?;
    Some(disk.f_bavail as f64 * disk.f_frsize as f64)
}

/// Returns the space that the files below a directory take on the disk.
fn allocated_bytes(dir: &Path) -> io::Result<u64> {
    let mut total = 0;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let bytes = match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => allocated_bytes(&entry.path()),
            other => other.map(|metadata| metadata.blocks() * 512),
        };
        // A running broker deletes files, and a volume's `lost+found` is not readable.
        total += bytes.unwrap_or(0);
    }
    Ok(total)
}

/// Returns where a process's path leads, even if the process is in a container or has another working directory.
fn resolve_path(pid: u32, path: &Path) -> PathBuf {
    match path.strip_prefix("/") {
        Ok(below_root) => Path::new(&format!("/proc/{pid}/root")).join(below_root),
        Err(_) => Path::new(&format!("/proc/{pid}/cwd")).join(path),
    }
}

/// Returns the broker id of each process that listens on a broker's port, if the address belongs to this machine.
fn listeners(brokers: &[BrokerAddress]) -> BTreeMap<u32, i32> {
    let ports: BTreeMap<u16, i32> = brokers
        .iter()
        .filter(|broker| is_local(&broker.host, broker.port))
        .map(|broker| (broker.port, broker.id))
        .collect();
    if ports.is_empty() {
        return BTreeMap::new();
    }

    let sockets: BTreeMap<String, i32> = ["/proc/net/tcp", "/proc/net/tcp6"]
        .iter()
        .filter_map(|path| fs::read_to_string(path).ok())
        .flat_map(|table| listening_inodes(&table))
        .filter_map(|(port, inode)| Some((format!("socket:[{inode}]"), *ports.get(&port)?)))
        .collect();

    let processes = fs::read_dir("/proc").into_iter().flatten();
    let holders = processes
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .filter(|pid| *pid != std::process::id())
        .filter_map(|pid| Some((pid, broker_of(pid, &sockets)?)));
    without_children(holders.collect())
}

/// A Chronik node's watchdog holds its sockets too.
fn without_children(holders: BTreeMap<u32, i32>) -> BTreeMap<u32, i32> {
    let parent_of = |pid: u32| -> Option<u32> {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"));
        parent?.trim().parse().ok()
    };
    let mut brokers = holders.clone();
    brokers.retain(|pid, id| parent_of(*pid).and_then(|parent| holders.get(&parent)) != Some(id));
    brokers
}

fn is_local(host: &str, port: u16) -> bool {
    let Ok(addresses) = (host, port).to_socket_addrs() else {
        return false;
    };
    // Only an address of this machine can be bound.
    addresses
        .into_iter()
        .any(|address| std::net::TcpListener::bind((address.ip(), 0)).is_ok())
}

/// Returns the listening ports, each with the inode of its socket.
fn listening_inodes(table: &str) -> Vec<(u16, String)> {
    table
        .lines()
        .skip(1)
        .filter_map(|line| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let local = fields.get(1)?;
            let state = fields.get(3)?;
            let inode = fields.get(9)?;
            let (_, port) = local.rsplit_once(':')?;
            let port = u16::from_str_radix(port, 16).ok()?;
            if *state != LISTENING {
                return None;
            }
            Some((port, (*inode).to_owned()))
        })
        .collect()
}

/// The broker whose listening socket this process holds.
fn broker_of(pid: u32, sockets: &BTreeMap<String, i32>) -> Option<i32> {
    fs::read_dir(format!("/proc/{pid}/fd"))
        .ok()?
        .filter_map(|entry| fs::read_link(entry.ok()?.path()).ok())
        .find_map(|target| sockets.get(target.to_str()?).copied())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_that_holds_the_same_socket_is_not_the_broker() {
        let holder = |pid| (pid, 1);
        let parent = std::os::unix::process::parent_id();
        let child = std::process::id();
        assert_eq!(
            without_children([holder(parent), holder(child)].into()),
            [holder(parent)].into()
        );
    }

    #[test]
    fn listeners_are_found_by_port() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n\
             0: 0100007F:2384 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4711 1\n\
             1: 0100007F:2385 0100007F:9999 01 00000000:00000000 00:00000000 00000000     0        0 4712 1\n";
        assert_eq!(listening_inodes(table), [(0x2384, "4711".to_owned())]);
        assert!(listening_inodes("garbage\nmore garbage").is_empty());
    }

    #[test]
    fn a_page_keeps_what_is_about_the_process() {
        let page = "# HELP process_cpu_seconds_total x\nprocess_cpu_seconds_total 12.5\nother 3\n\
                    chronik_io_timeouts_total{operation=\"disk\"} 0\nchronik_io_duration_seconds_bucket{le=\"1\"} 4\n";
        let metrics = parse_metrics(page);
        assert_eq!(metrics["process_cpu_seconds_total"], 12.5);
        assert_eq!(metrics.len(), 2);
    }

    #[test]
    fn a_directory_counts_its_own_allocated_blocks() {
        let root = tempfile::tempdir().unwrap();
        let dir = resolve_path(std::process::id(), &root.path().join("data"));
        assert!(allocated_bytes(&dir).is_err());

        let bytes: Vec<u8> = (0..1 << 16).map(|_| fastrand::u8(..)).collect();
        fs::create_dir_all(dir.join("wal")).unwrap();
        fs::write(dir.join("wal/segment"), &bytes).unwrap();
        fs::write(root.path().join("neighbour"), &bytes).unwrap();
        let sparse = fs::File::create(dir.join("index")).unwrap();
        sparse.set_len(1 << 30).unwrap();
        assert_eq!(allocated_bytes(&dir).unwrap() >> 16, 1);
    }

    #[test]
    fn the_own_process_can_be_sampled() {
        let rows = Subjects::default().sample(0.0, std::process::id(), true);
        assert_eq!(rows[0].subject, GENERATOR);
        assert!(rows[0].resident_bytes.unwrap() > 0.0);
    }
}
