//! Samples the resource usage of brokers and the generator during a load: `/proc` for local processes, metrics pages
//! for others.

use std::collections::BTreeMap;
use std::fs;
use std::net::ToSocketAddrs;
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
use crate::topic::BrokerAddress;

/// Subject name of this process.
pub(crate) const GENERATOR: &str = "generator";
const PAGE_TIMEOUT: Duration = Duration::from_secs(2);
const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// After this many samples, threads are read only for one in `THREADS_EVERY`: a long run keeps all samples in memory.
const THREADS_FIRST: u64 = 120;
const THREADS_EVERY: u64 = 30;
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
    /// Usage of the whole file system that holds the process's data.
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
    /// Their data directories.
    folders: BTreeMap<u32, PathBuf>,
    urls: Vec<String>,
    /// The credentials for pages at `https` URLs.
    connector: Connector,
    client: ClientSettings,
}

impl Subjects {
    /// `auto` finds the local processes that listen on the advertised broker addresses.
    pub(crate) fn new(plan: &Plan, brokers: &[BrokerAddress]) -> Result<Self, BenchError> {
        let mut found = BTreeMap::new();
        for text in &plan.host_sample {
            match text.strip_prefix("pid:").unwrap_or(text) {
                "auto" => found.extend(listeners(brokers)),
                number => found.extend(number.parse().ok().map(|pid| (pid, format!("pid:{pid}")))),
            }
        }

        let folders = found
            .keys()
            .filter_map(|pid| Some((*pid, data_folder(*pid)?)));
        let urls = plan.metrics_urls.clone();
        let connector = if urls.iter().any(|url| url.starts_with("https://")) {
            plan.client.connector()?
        } else {
            Connector::default()
        };

        Ok(Self {
            folders: folders.collect(),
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
        for number in 0u64.. {
            let is_last = shared.is_finished();
            let at_s = clock.now_ns() as f64 / 1e9;
            let with_threads = number < THREADS_FIRST || number.is_multiple_of(THREADS_EVERY);
            for row in self.sample(at_s, std::process::id(), with_threads) {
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

    /// Samples the brokers and the process that generates the load.
    pub(crate) fn sample(&self, at_s: f64, generator_pid: u32, with_threads: bool) -> Vec<HostRow> {
        let own = std::iter::once((generator_pid, GENERATOR));
        let brokers = self.brokers.iter().map(|(pid, name)| (*pid, name.as_str()));
        let mut rows: Vec<HostRow> = own
            .chain(brokers)
            .filter_map(|(pid, name)| {
                let sample = Sample::of(pid).ok()?;
                let disk = self.folders.get(&pid).and_then(|folder| disk_of(folder));
                Some(HostRow {
                    disk_used_bytes: disk.map(|(used, _)| used),
                    disk_free_bytes: disk.map(|(_, free)| free),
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

/// Used and free bytes of the file system that a folder is on.
fn disk_of(folder: &Path) -> Option<(f64, f64)> {
    let found = statvfs(folder).ok()?;
    let bytes = |blocks: u64| blocks as f64 * found.f_frsize as f64;
    Some((
        bytes(found.f_blocks.saturating_sub(found.f_bfree)),
        bytes(found.f_bavail),
    ))
}

/// Returns the directory of the largest file that a process has open for writing.
fn data_folder(pid: u32) -> Option<PathBuf> {
    let entries = fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
    let written = entries.filter_map(|entry| {
        let handle = entry.ok()?;
        // The entry is a symlink; use the metadata of its target.
        let about = fs::metadata(handle.path()).ok()?;
        let name = handle.file_name();
        let state = fs::read_to_string(format!("/proc/{pid}/fdinfo/{}", name.to_str()?)).ok()?;
        if !about.is_file() || !is_written(&state) {
            return None;
        }
        Some((about.len(), handle.path()))
    });
    let (_, largest) = written.max()?;
    Some(fs::read_link(largest).ok()?.parent()?.to_path_buf())
}

/// The last octal digit of a descriptor's flags is its access mode; 0 is read-only.
fn is_written(state: &str) -> bool {
    let flags = state.lines().find_map(|line| line.strip_prefix("flags:"));
    flags.is_some_and(|flags| flags.trim_end().ends_with(['1', '2']))
}

/// Returns the local processes that listen on the brokers' ports, if the addresses belong to this machine.
fn listeners(brokers: &[BrokerAddress]) -> BTreeMap<u32, String> {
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
        .filter_map(|pid| Some((pid, format!("broker {}", broker_of(pid, &sockets)?))));
    without_children(holders.collect())
}

/// A Chronik node's watchdog holds its sockets too.
fn without_children(holders: BTreeMap<u32, String>) -> BTreeMap<u32, String> {
    let parent_of = |pid: u32| -> Option<u32> {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"));
        parent?.trim().parse().ok()
    };
    let mut brokers = holders.clone();
    brokers
        .retain(|pid, name| parent_of(*pid).and_then(|parent| holders.get(&parent)) != Some(name));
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
        let holder = |pid| (pid, "broker 1".to_owned());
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
    fn the_data_directory_holds_the_largest_written_file() {
        let dir = tempfile::tempdir().unwrap();
        let segment = fs::File::create(dir.path().join("segment")).unwrap();
        segment.set_len(1 << 40).unwrap();
        let found = data_folder(std::process::id()).unwrap();
        assert_eq!(found, dir.path().canonicalize().unwrap());
        let (used, free) = disk_of(&found).unwrap();
        assert!(used >= 0.0 && free > 0.0);
        assert!(is_written("pos:\t0\nflags:\t0100002\n") && !is_written("flags:\t0100000\n"));
    }

    #[test]
    fn the_own_process_can_be_sampled() {
        let rows = Subjects::default().sample(0.0, std::process::id(), true);
        assert_eq!(rows[0].subject, GENERATOR);
        assert!(rows[0].resident_bytes.unwrap() > 0.0);
    }
}
