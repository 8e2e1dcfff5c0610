//! Audit entries that say by how much the generator itself may have changed the p50, the p99 and the throughput.

use super::{ERROR_MAX, Entry, Facts, GENERATOR_CPU_AMBER, Light, SEND_LATENESS, entry, red_if};
use crate::units::latency;

/// Timers and schedulers cause smaller errors on every machine.
const LATENCY_ERROR_MAX_US: f64 = 1_000.0;
const SHORTFALL_AMBER: f64 = 0.01;

/// One percentile of the acknowledgement latency, with and without the delays that the generator caused.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LatencyError {
    pub(super) measured_us: f64,
    pub(super) adjusted_us: f64,
}

impl LatencyError {
    fn added_us(self) -> f64 {
        (self.measured_us - self.adjusted_us).max(0.0)
    }

    fn share(self) -> f64 {
        self.added_us() / self.adjusted_us.max(1.0)
    }

    fn is_too_large(self) -> bool {
        self.added_us() > LATENCY_ERROR_MAX_US && self.share() > ERROR_MAX
    }

    fn describe(self) -> String {
        let percent = self.share() * 100.0;
        format!("{} ({percent:.1} %)", latency(self.added_us()))
    }
}

pub(super) fn check_lateness(facts: &Facts) -> Entry {
    let name = SEND_LATENESS;
    let (Some(p50), Some(p99)) = (facts.p50_error, facts.p99_error) else {
        let reason = "no records were sent on a schedule";
        return entry(name, Light::Skipped, reason.to_owned());
    };

    let mut detail = format!(
        "the generator may have raised the p50 by {} and the p99 by {}",
        p50.describe(),
        p99.describe()
    );
    let is_red = p50.is_too_large() || p99.is_too_large();
    if !is_red {
        let percent = throughput_error(facts) * 100.0;
        detail.push_str(&format!(", and changed the throughput by {percent:.1} %"));
    }
    entry(name, red_if(is_red), detail).explain(
        "ack-response can be wrong by more than 5 % and 1 ms",
        advise(facts),
    )
}

pub(super) fn check_rate(facts: &Facts) -> Entry {
    let name = "target rate";
    let achieved = match facts.achieved {
        Some(achieved) if facts.is_open_loop && facts.is_complete => achieved,
        _ => return entry(name, Light::Skipped, "no complete open loop".to_owned()),
    };

    let error = throughput_error(facts);
    let detail = format!(
        "{:.2} % of the schedule was sent; {} sends were blocked by a full queue; the generator changed the throughput by {:.1} %",
        achieved * 100.0,
        facts.blocked,
        error * 100.0
    );
    let light = if error > ERROR_MAX {
        Light::Red
    } else if shortfall(facts) > SHORTFALL_AMBER {
        Light::Amber
    } else {
        Light::Green
    };

    if light == Light::Amber && facts.blocked > 0 {
        return entry(name, light, detail).explain(
            "the cluster did not keep up with --rate",
            "lower --rate; `chronik-bench find-max` finds the highest rate that the cluster sustains",
        );
    }
    entry(name, light, detail).explain("the generator did not keep up with --rate", advise(facts))
}

/// A closed loop has no schedule to be late for, and never makes up for the time in which it did not run.
pub(super) fn check_pauses(facts: &Facts) -> Entry {
    let name = "generator pauses";
    if facts.concurrency.is_none() {
        let reason = "not a closed loop of producers";
        return entry(name, Light::Skipped, reason.to_owned());
    }

    let detail = format!(
        "long pauses of the generator took {:.1} % of the window",
        facts.paused_share * 100.0
    );
    entry(name, red_if(facts.paused_share > ERROR_MAX), detail).explain(
        "the throughput can be wrong by more than 5 %",
        advise(facts),
    )
}

/// Returns the share of the schedule that was not sent.
fn shortfall(facts: &Facts) -> f64 {
    (1.0 - facts.achieved.unwrap_or(1.0) - facts.schedule_noise).max(0.0)
}

fn throughput_error(facts: &Facts) -> f64 {
    // If sends were blocked, the cluster caused the shortfall, and the SLO judges it.
    if facts.blocked > 0 {
        return facts.shifted_share.abs();
    }
    (facts.shifted_share - shortfall(facts)).abs()
}

/// A lighter load helps only a generator that is busy with its own work.
fn advise(facts: &Facts) -> &'static str {
    let available = f64::from(facts.producers.min(facts.cores).max(1));
    if facts.generator_cores.unwrap_or(0.0) > GENERATOR_CPU_AMBER * available {
        "raise --producers, lower --rate, or spread the load with --agents"
    } else {
        "stop other work on this machine, or run chronik-bench on another host; `chronik-bench doctor` checks the timers"
    }
}
