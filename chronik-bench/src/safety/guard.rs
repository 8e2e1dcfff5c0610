//! Watches every broker during a load, and stops the load when a disk is nearly full or an address has passed to
//! another cluster.

use std::path::PathBuf;

use bytesize::ByteSize;
use kafka_protocol::messages::describe_log_dirs_response::DescribeLogDirsResult;

use super::broker::{Broker, BrokerConnection};
use super::periodic::PeriodicTask;
use crate::error::BenchError;
use crate::output;
use crate::signals::Signals;

pub(super) struct BrokerGuard {
    broker: Broker,
    min_free_percent: u8,
    connection: Option<BrokerConnection>,
    has_warned: bool,
    /// The broker has refused the request. Repeating it would only fill its audit log.
    is_refused: bool,
    log_dirs: Vec<PathBuf>,
}

impl BrokerGuard {
    pub(super) fn new(broker: Broker, min_free_percent: u8) -> Self {
        Self {
            broker,
            min_free_percent,
            connection: None,
            has_warned: false,
            is_refused: false,
            log_dirs: Vec::new(),
        }
    }

    pub(super) fn log_dirs(&self) -> &[PathBuf] {
        &self.log_dirs
    }

    /// Each broker has its own thread, so that one that hangs does not delay the checks of the others.
    pub(super) fn spawn(mut self, signals: Signals) -> PeriodicTask {
        PeriodicTask::every_second(move || {
            if let Err(danger) = self.check_broker() {
                signals.abort(output::chain(&danger));
            }
        })
    }

    /// Fails if the load must not go on. A broker that is down is no such reason: loads also measure failovers.
    pub(super) fn check_broker(&mut self) -> Result<(), BenchError> {
        if self.is_refused {
            return Ok(());
        }

        let dirs = match self.fetch_log_dirs() {
            Ok(dirs) => dirs,
            Err(danger @ BenchError::WrongCluster { .. }) => return Err(danger),
            Err(failed) => {
                self.is_refused = matches!(failed, BenchError::Rejected { .. });
                self.warn_once(&output::chain(&failed));
                return Ok(());
            }
        };
        self.log_dirs = dirs.iter().map(|dir| dir.log_dir.as_str().into()).collect();
        if dirs.iter().all(|dir| dir.total_bytes <= 0) {
            self.warn_once("it does not report its free space, as Kafka does from version 3.3");
        }

        for dir in &dirs {
            if let Some(percent) = free_percent(dir)
                && percent < f64::from(self.min_free_percent)
            {
                return Err(BenchError::CouldNotRun(format!(
                    "broker {} has only {percent:.1} % of its disk free ({} in {}), and the limit is {} %; free some \
                     space, bound the topic with --topic-config retention.bytes=N, or lower --min-free-disk",
                    self.broker.id,
                    ByteSize(dir.usable_bytes.cast_unsigned()),
                    dir.log_dir.as_str(),
                    self.min_free_percent,
                )));
            }
        }
        Ok(())
    }

    fn fetch_log_dirs(&mut self) -> Result<Vec<DescribeLogDirsResult>, BenchError> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.broker.connect()?,
        };
        let dirs = connection.describe_log_dirs(&[])?;
        self.connection = Some(connection);
        Ok(dirs)
    }

    fn warn_once(&mut self, reason: &str) {
        if !self.has_warned && self.min_free_percent > 0 {
            self.has_warned = true;
            output::note(&format!(
                "warning: cannot watch the disk of broker {}: {reason}",
                self.broker.id
            ));
        }
    }
}

/// Returns `None` if the broker does not know the size of this disk.
fn free_percent(dir: &DescribeLogDirsResult) -> Option<f64> {
    let total = u64::try_from(dir.total_bytes).ok()?;
    let usable = u64::try_from(dir.usable_bytes).ok()?;
    let capacity = total.saturating_sub(reserved_bytes(dir.log_dir.as_str(), total));
    if capacity == 0 {
        return None;
    }
    Some(100.0 * usable as f64 / capacity as f64)
}

/// The total that a broker reports includes the blocks that the file system reserves, which makes a disk look fuller
/// than `df` says. They can be subtracted only if this machine has the same directory on a disk of the same size.
fn reserved_bytes(log_dir: &str, total_bytes: u64) -> u64 {
    let Ok(disk) = rustix::fs::statvfs(log_dir) else {
        return 0;
    };
    if disk.f_blocks.saturating_mul(disk.f_frsize) != total_bytes {
        return 0;
    }
    disk.f_bfree
        .saturating_sub(disk.f_bavail)
        .saturating_mul(disk.f_frsize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_size_is_not_a_full_disk() {
        let unknown = DescribeLogDirsResult::default();
        assert_eq!(free_percent(&unknown), None);

        let known = unknown.with_total_bytes(200).with_usable_bytes(28);
        assert_eq!(free_percent(&known), Some(14.0));
    }
}
