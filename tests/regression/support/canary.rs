//! A running `chronik-bench canary`, and its metrics.

use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, thread};

use chronik_local::{Launch, Process, free_port, probe, wait};

use super::bench;
use super::records::{VIOLATION, assert_no_violation};

/// Upper bound for a condition, even on a busy machine.
const BOUND: Duration = Duration::from_secs(180);
/// Scraping without a pause would take the CPU from the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct Canary {
    process: Process,
    address: SocketAddr,
    log: PathBuf,
}

impl Canary {
    pub(crate) fn start(dir: &Path, bootstrap: &str, flags: &str) -> Canary {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port().unwrap()));
        let line = format!("canary -b {bootstrap} --listen {address} --interval 250ms {flags}");
        let launch = Launch {
            name: "canary".to_owned(),
            program: bench(),
            args: line.split_whitespace().map(OsString::from).collect(),
            environment: Vec::new(),
            working_dir: dir.to_owned(),
            log: dir.join(format!("canary-{}.log", address.port())),
        };

        let canary = Canary {
            process: launch.spawn().unwrap(),
            address,
            log: launch.log,
        };
        canary.await_log("/metrics");
        canary
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(crate) fn scrape(&self) -> String {
        wait::until("the canary's metrics", BOUND, || {
            probe::http_ok(self.address, "/metrics")
        })
        .unwrap()
    }

    /// Adds up the series that begin with `chronik_canary_` and this prefix.
    pub(crate) fn sum(&self, prefix: &str) -> u64 {
        let prefix = format!("chronik_canary_{prefix}");
        self.scrape()
            .lines()
            .filter(|line| line.starts_with(&prefix))
            .map(|line| line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap())
            .sum()
    }

    pub(crate) fn await_success(&self, node: usize, operation: &str) {
        self.await_increase(&format!(
            r#"latency_seconds_count{{node="{node}",operation="{operation}""#
        ));
    }

    pub(crate) fn await_increase(&self, prefix: &str) {
        let before = self.sum(prefix);
        self.await_condition(prefix, || self.sum(prefix) > before);
    }

    pub(crate) fn await_log(&self, text: &str) {
        self.await_condition(text, || self.read_log().contains(text));
    }

    pub(crate) fn await_condition(&self, what: &str, is_met: impl Fn() -> bool) {
        let met = wait::until("a condition", BOUND, || {
            if is_met() {
                return Some(());
            }
            thread::sleep(POLL_INTERVAL);
            None
        });
        assert!(met.is_ok(), "waited for {what}:\n{}", self.read_log());
    }

    pub(crate) fn read_log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    pub(crate) fn await_exit(&mut self, code: i32) {
        let status = self.process.await_exit(BOUND).unwrap();
        println!("{}", self.read_log());
        if code != VIOLATION {
            assert_no_violation(status.code(), "see the canary's log above");
        }
        assert_eq!(status.code(), Some(code));
    }

    pub(crate) fn stop(mut self) {
        self.process.request_stop().unwrap();
        self.await_exit(0);
    }
}
