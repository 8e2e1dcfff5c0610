//! Where the records of an application come from, and how a topic is read.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use chronik_local::Cluster;
use chronik_local::foreign::run_within;

use crate::support::batches::{batch_at, now_ms};
use crate::support::partitions::try_append;
use crate::support::wire::Wire;

pub(super) const PARTITIONS: usize = 3;
pub(super) const IN: &str = "in";
pub(super) const OUT: &str = "out";

const READ_LIMIT: Duration = Duration::from_secs(20);

/// A source of distinct records. They flow only while the harness asks for them, so they cannot run out before a fault.
pub(super) trait Input {
    /// Adds a little input; returns the number of records so far.
    fn feed(&mut self, cluster: &Cluster) -> usize;

    /// Stops the input until the next call of `feed`.
    fn hold(&mut self) {}

    fn read_input(&self, cluster: &Cluster) -> Result<Vec<String>, String>;

    fn read_output(&self, cluster: &Cluster) -> Result<Vec<String>, String> {
        read_committed(cluster, OUT, &[])
    }
}

/// Numbers in the topic [`IN`].
#[derive(Default)]
pub(super) struct TopicInput {
    sent: usize,
    acknowledged: usize,
}

impl Input for TopicInput {
    fn feed(&mut self, cluster: &Cluster) -> usize {
        let partition = self.sent % PARTITIONS;
        if let Some(leader) = find_leader(cluster, IN, partition as i32) {
            // A failed request may have been stored, so a number is never sent again.
            self.sent += 1;
            let value = self.sent.to_string();
            // The default timestamp is in 1970, and a slow run lasts until the first check of the retention.
            let batch = batch_at(value.as_bytes(), now_ms());
            let error = try_append(&mut connect(cluster, leader), IN, partition, batch);
            self.acknowledged += usize::from(error == 0);
        }
        self.acknowledged
    }

    fn read_input(&self, cluster: &Cluster) -> Result<Vec<String>, String> {
        read_committed(cluster, IN, &[])
    }
}

/// Numbers in the lines of a file.
pub(super) struct FileInput {
    path: PathBuf,
    file: File,
    lines: usize,
}

impl FileInput {
    pub(super) fn create(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            file: File::create(path).unwrap(),
            lines: 0,
        }
    }
}

impl Input for FileInput {
    fn feed(&mut self, _: &Cluster) -> usize {
        self.lines += 1;
        let line = format!("{}\n", self.lines);
        self.file.write_all(line.as_bytes()).unwrap();
        self.lines
    }

    fn read_input(&self, _: &Cluster) -> Result<Vec<String>, String> {
        let text = fs::read_to_string(&self.path).unwrap();
        Ok(text.lines().map(str::to_owned).collect())
    }
}

/// Returns what a new `read_committed` consumer of librdkafka gets from a topic. `format` holds options for kcat.
pub(super) fn read_committed(
    cluster: &Cluster,
    topic: &str,
    format: &[&str],
) -> Result<Vec<String>, String> {
    let bootstrap = cluster.node(running_nodes(cluster)[0]).bootstrap();
    let mut kcat = Command::new("kcat");
    kcat.args(["-b", &bootstrap, "-C", "-t", topic, "-o", "beginning", "-e"])
        .args(["-X", "isolation.level=read_committed"])
        .args(["-X", "check.crcs=true", "-X", "fetch.wait.max.ms=10"])
        .args(format);
    let text = run_within("kcat -C", &mut kcat, READ_LIMIT);
    let text = text.map_err(|failed| failed.to_string())?;
    Ok(text.lines().map(str::to_owned).collect())
}

pub(super) fn running_nodes(cluster: &Cluster) -> Vec<usize> {
    let mut ids = cluster.ids();
    ids.retain(|id| cluster.node(*id).pid().is_some());
    ids
}

/// Returns the leader of a partition, if it has one that is running.
pub(super) fn find_leader(cluster: &Cluster, topic: &str, partition: i32) -> Option<usize> {
    let running = running_nodes(cluster);
    let metadata = cluster.metadata(running[0], Some(&[topic]))?;
    let leader = metadata.partition(topic, partition)?.leader? as usize;
    running.contains(&leader).then_some(leader)
}

pub(super) fn connect(cluster: &Cluster, id: usize) -> Wire {
    Wire::connect_to(cluster.node(id).kafka_address())
}
