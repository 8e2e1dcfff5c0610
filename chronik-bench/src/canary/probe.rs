//! The schedule of a probe, its retries, and how its attempts are counted.

use std::thread;
use std::time::{Duration, Instant};

use super::link::ProbeError;
use super::metrics::Labels;
use super::shared::Shared;
use super::topology::{GROUPS_PER_PARTITION, ProbeId};
use crate::{clock, output};

const RETRY_BACKOFF: Duration = Duration::from_millis(200);

pub(super) trait Probe {
    /// Returns an outcome for each operation that was tried.
    fn run_attempt(&mut self, attempt: Attempt) -> Vec<Outcome>;
}

#[derive(Clone, Copy)]
pub(super) struct Attempt {
    began: Instant,
    timeout: Duration,
}

pub(super) struct Outcome {
    pub(super) labels: Labels,
    pub(super) latency: Result<Duration, ProbeError>,
}

impl Attempt {
    pub(super) fn remaining(self) -> Duration {
        self.timeout.saturating_sub(self.began.elapsed())
    }

    /// Repeats an operation until the timeout, as a client would, and returns the time since the attempt began.
    pub(super) fn retry(
        self,
        mut operation: impl FnMut() -> Result<(), ProbeError>,
    ) -> Result<Duration, ProbeError> {
        loop {
            match operation() {
                Ok(()) => return Ok(self.began.elapsed()),
                // A last try without time for a response would replace the real error with a timeout.
                Err(error) if self.remaining() < 2 * RETRY_BACKOFF => return Err(error),
                Err(_) => thread::sleep(RETRY_BACKOFF),
            }
        }
    }
}

pub(super) fn run_on_schedule(shared: &Shared, id: ProbeId, mut probe: impl Probe) {
    let settings = shared.settings();
    let mut failing = None;
    let mut has_counted = false;

    while shared.topology().probes().contains(&id) {
        let is_over = has_counted && shared.is_stopped();
        let mut is_last_commit = false;
        if is_over {
            match id {
                // These keep running uncounted, because the retries of the others need current Metadata.
                ProbeId::Setup | ProbeId::Node(_) => shared.set_done(id),
                ProbeId::Partition(_) => return shared.set_done(id),
                // A commit after the last record leaves the group without lag.
                ProbeId::Group(number) => {
                    is_last_commit =
                        shared.is_probe_done(ProbeId::Partition(number / GROUPS_PER_PARTITION));
                }
            }
        }
        let is_counted = shared.is_counting() && !is_over;
        has_counted |= is_counted;

        let began = Instant::now();
        let outcomes = probe.run_attempt(Attempt {
            began,
            timeout: settings.timeout,
        });
        let slots = count_slots(began.elapsed(), settings.interval);

        if is_counted {
            let mut metrics = shared.metrics();
            for outcome in &outcomes {
                metrics.record(outcome.labels, &outcome.latency, slots.into());
            }
        }
        if let Some(last) = outcomes.last() {
            shared.set_passing(id, last.latency.is_ok());
            log_change(id, &mut failing, last);
        }
        if is_last_commit {
            return shared.set_done(id);
        }

        thread::sleep((settings.interval * slots).saturating_sub(began.elapsed()));
    }
    shared.set_passing(id, false);
}

/// An attempt also counts for those that came due while it ran. Otherwise a node that hangs for a minute would have few
/// failures, and would look more available than one that refuses connections for a minute.
fn count_slots(elapsed: Duration, interval: Duration) -> u32 {
    (elapsed.div_duration_f64(interval) as u32).saturating_add(1)
}

/// Logs the beginning and the end of a series of failures.
fn log_change(id: ProbeId, failing: &mut Option<Labels>, outcome: &Outcome) {
    let labels = outcome.labels;
    match &outcome.latency {
        Err(error) if *failing != Some(labels) => {
            match id {
                ProbeId::Setup | ProbeId::Node(_) => log(&format!("{labels} fails: {error}")),
                ProbeId::Partition(_) | ProbeId::Group(_) => {
                    log(&format!("{labels} fails for {id}: {error}"))
                }
            }
            *failing = Some(labels);
        }
        Ok(_) if failing.is_some() => {
            log(&format!("the probe of {id} succeeds again"));
            *failing = None;
        }
        _ => {}
    }
}

pub(super) fn log(event: &str) {
    // An error may quote a broker.
    let event = event.replace(char::is_control, " ");
    output::note(&format!("{} {event}", clock::utc(clock::wall_now())));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hang_counts_for_every_attempt_that_was_due() {
        let interval = Duration::from_secs(1);
        assert_eq!(count_slots(Duration::from_millis(3), interval), 1);
        assert_eq!(count_slots(Duration::from_millis(4_900), interval), 5);
    }
}
