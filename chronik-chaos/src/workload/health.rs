//! Checks that the cluster does not report itself healthy while an acknowledged record cannot be read.
//!
//! The check repeatedly reads every partition from its leader, from offset 0 to the last acknowledged record. A failed
//! read and a health report are never simultaneous, so one pair proves nothing: the record must stay unreadable, and
//! the cluster healthy, in every sample for [`DURATION_MIN`], while no fault begins or ends.

use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::Duration;

use chronik_check::history::{Action, Invariant};

use super::auditor::{FETCH_TIMEOUT, FETCH_WAIT};
use super::router::Router;
use super::{Clients, TOPIC};
use crate::kafka::{Connection, error_code, fetch};
use crate::seed::Rng;

/// The name of the invariant in histories and reports.
pub(crate) const HEALTHY_BUT_UNREADABLE: &str = "healthy-but-unreadable";
/// Longer than a leader change takes.
const DURATION_MIN: Duration = Duration::from_secs(3);
const SAMPLES_MIN: u32 = 3;
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);
/// Together they keep the check from becoming the load.
const PAUSE: Duration = Duration::from_millis(100);
const FETCH_BYTES: i32 = 256 << 10;

/// A node's response to a fetch of the record at one offset.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ReadOutcome {
    /// Intact records without a gap, up to this offset.
    Records { next: u64, high_watermark: i64 },
    /// No error and no record.
    Empty,
    /// A Kafka error code.
    Rejected(i16),
    /// Bytes that were never written there.
    Wrong(String),
    /// It says nothing about the record: the client may be cut off, or the machine slow.
    NoResponse,
}

pub(crate) fn read_at(connection: &mut Connection, partition: i32, offset: u64) -> ReadOutcome {
    let topic_partition = (TOPIC, partition);
    let Ok(fetched) = fetch(
        connection,
        topic_partition,
        offset,
        FETCH_BYTES,
        FETCH_WAIT,
        FETCH_TIMEOUT,
    ) else {
        return ReadOutcome::NoResponse;
    };
    if fetched.error != error_code::NONE {
        return ReadOutcome::Rejected(fetched.error);
    }

    let records = match fetched.records() {
        Ok(records) => records,
        Err(fault) => return ReadOutcome::Wrong(fault.to_string()),
    };
    let mut next = offset;

    // A broker sends whole batches, from the one that holds the offset.
    let offsets = records.iter().map(|record| record.offset.cast_unsigned());
    for found in offsets.skip_while(|found| *found < offset) {
        if found != next {
            return ReadOutcome::Wrong(format!("offset {found} instead of {next}"));
        }
        next += 1;
    }

    let high_watermark = fetched.high_watermark;
    if next > offset {
        ReadOutcome::Records {
            next,
            high_watermark,
        }
    } else {
        ReadOutcome::Empty
    }
}

/// The thread that checks the invariant.
#[derive(Debug)]
pub(super) struct HealthCheck {
    clients: Clients,
    partitions: Vec<Sweep>,
}

/// How far one partition has been read.
#[derive(Debug)]
struct Sweep {
    partition: i32,
    router: Router,
    offset: u64,
}

impl HealthCheck {
    pub(super) fn new(clients: Clients) -> HealthCheck {
        let sweep = |partition: i32| {
            let rng = Rng::new(clients.seed, &format!("health {partition}"));
            Sweep {
                partition,
                router: Router::new(clients.bootstrap.clone(), partition, rng),
                offset: 0,
            }
        };
        let partitions = (0..clients.partitions.cast_signed()).map(sweep).collect();
        HealthCheck {
            clients,
            partitions,
        }
    }

    pub(super) fn run(mut self) {
        let clients = &self.clients;
        while !clients.progress.readers_stop() {
            for sweep in &mut self.partitions {
                if let Some(text) = check_partition(clients, sweep) {
                    let violation = Invariant {
                        node: None,
                        kind: HEALTHY_BUT_UNREADABLE.into(),
                        text,
                    };
                    return clients.journal.record(0, Action::Invariant(violation));
                }
            }
        }
    }
}

/// Continues reading one partition. Retries an unreadable record for as long as the cluster reports itself healthy.
fn check_partition(clients: &Clients, sweep: &mut Sweep) -> Option<String> {
    let progress = &clients.progress;
    let mut streak = Streak::default();
    while !progress.readers_stop() {
        sleep(PAUSE);
        let fault_changes = progress.fault_changes();
        let acked_end = &progress.of(sweep.partition).acked_end;
        let failure = sweep.read_next(acked_end.load(Ordering::Relaxed))?;
        let reasons = clients.health.read_reasons(HEALTH_TIMEOUT).ok()?;
        if !reasons.is_empty() {
            return None;
        }
        if streak.extend(clients.journal.clock.elapsed(), fault_changes) {
            let name = clients.name_of(sweep.partition);
            let offset = sweep.offset;
            return Some(format!(
                "for {DURATION_MIN:?} the cluster was healthy and acknowledged offset {offset} of {name} could not be read: {failure}"
            ));
        }
    }

    None
}

impl Sweep {
    /// Reads the next acknowledged records; returns the reason if the cluster responds without them.
    fn read_next(&mut self, acked_end: u64) -> Option<String> {
        if acked_end == 0 {
            return None;
        }

        if self.offset >= acked_end {
            self.offset = 0;
        }
        let Some(connected) = self.router.connect() else {
            if self.router.is_partition_unknown(self.partition) {
                return Some("no node knows the partition".to_owned());
            }
            return None;
        };

        let (node, connection) = connected.ok()?;
        let failure = match read_at(connection, self.partition, self.offset) {
            ReadOutcome::Records { next, .. } => {
                self.offset = next;
                return None;
            }
            ReadOutcome::NoResponse => None,
            ReadOutcome::Empty => Some(format!("n{node} returns no record")),
            ReadOutcome::Rejected(code) => Some(format!("n{node} returns error {code}")),
            ReadOutcome::Wrong(what) => Some(format!("n{node} returns damaged data: {what}")),
        };
        self.router.reset();
        failure
    }
}

/// Consecutive samples in which the read failed and the cluster was healthy.
#[derive(Debug, Default)]
struct Streak {
    since: Duration,
    fault_changes: u64,
    samples: u32,
}

impl Streak {
    /// Counts a sample, and returns whether the streak is now a violation.
    fn extend(&mut self, now: Duration, fault_changes: u64) -> bool {
        if self.samples == 0 || self.fault_changes != fault_changes {
            *self = Streak {
                since: now,
                fault_changes,
                samples: 0,
            };
        }
        self.samples += 1;
        self.samples >= SAMPLES_MIN && now - self.since >= DURATION_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_violation_needs_time_several_samples_and_no_fault_in_between() {
        let is_violation = |samples: &[(u64, u64)]| {
            let mut streak = Streak::default();
            let mut samples = samples.iter();
            samples.any(|(second, faults)| streak.extend(Duration::from_secs(*second), *faults))
        };
        assert!(is_violation(&[(7, 2), (8, 2), (10, 2)]));
        assert!(!is_violation(&[(7, 2), (7, 2), (8, 2), (9, 2)]));
        assert!(!is_violation(&[(7, 2), (60, 2)]));
        assert!(!is_violation(&[(7, 2), (8, 2), (9, 3), (10, 3), (11, 3)]));
    }
}
