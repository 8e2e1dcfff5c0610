//! Audit entries that say by how much the generator itself may have changed the p50, the p99 and the throughput.

use super::{
    ERROR_MAX, Entry, Facts, GENERATOR_CPU_AMBER, GENERATOR_PAUSES, Light, SEND_LATENESS, amber_if,
    entry, red_if,
};
use crate::units::latency;

/// Timers and schedulers cause smaller errors on every machine.
const LATENCY_ERROR_MAX_US: f64 = 1_000.0;
const SHORTFALL_AMBER: f64 = 0.01;

/// One percentile of the acknowledgement latency, with and without the delays that the generator caused.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LatencyError {
    pub(super) measured_us: f64,
    pub(super) adjusted_us: f64,
    /// The same percentile of the end-to-end latency, if the run measures it.
    pub(super) end_to_end_us: Option<f64>,
}

impl LatencyError {
    /// Returns the error of the latency that the run is about. A consumer does not know how late a record was sent, so
    /// the end-to-end latency is taken to include the same delay as the acknowledgement.
    fn for_headline(self) -> Self {
        let measured_us = self.end_to_end_us.unwrap_or(self.measured_us);
        Self {
            measured_us,
            adjusted_us: measured_us - self.added_us().min(measured_us),
            ..self
        }
    }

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

    let is_ack_wrong = p50.is_too_large() || p99.is_too_large();
    let p50 = p50.for_headline();
    let p99 = p99.for_headline();
    let has_consumers = p50.end_to_end_us.is_some();
    let headline = if has_consumers { "e2e" } else { "ack-response" };

    let mut detail = format!(
        "the generator may have raised the p50 of {headline} by {} and the p99 by {}",
        p50.describe(),
        p99.describe()
    );
    if has_consumers {
        detail.push_str("; delays in its consumers were not measured");
    }

    if p50.is_too_large() || p99.is_too_large() {
        return entry(name, Light::Red, detail).explain(
            "the latency can be wrong by more than 5 % and 1 ms",
            advise(facts),
        );
    }
    entry(name, amber_if(is_ack_wrong), detail).explain(
        "e2e is valid, but ack-response can be wrong by more than 5 % and 1 ms",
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

    if light == Light::Amber && facts.unsent_share > error {
        return entry(name, light, detail).explain(
            "the cluster did not keep up with --rate",
            "lower --rate; `chronik-bench find-max` finds the highest rate that the cluster sustains",
        );
    }
    entry(name, light, detail).explain("the generator did not keep up with --rate", advise(facts))
}

/// Only producers that never wait for the cluster make up for a pause, and [`check_lateness`] measures what that costs.
pub(super) fn check_pauses(facts: &Facts) -> Entry {
    let name = GENERATOR_PAUSES;
    let has_lateness = facts.p99_error.is_some();
    if has_lateness && facts.blocked == 0 && !facts.has_transactions {
        return entry(name, Light::Skipped, format!("included in {SEND_LATENESS}"));
    }

    let mut detail = format!(
        "long pauses of the generator took {:.1} % of the window",
        facts.paused_share * 100.0
    );
    if !has_lateness {
        detail.push_str("; their effect on the latency was not measured");
    }

    // On a schedule, pauses that take a hundredth of the time delay enough operations to decide the p99.
    let share_max = if facts.is_open_loop && !has_lateness {
        0.01
    } else {
        ERROR_MAX
    };
    entry(name, red_if(facts.paused_share > share_max), detail)
        .explain("the figures can be wrong by more than 5 %", advise(facts))
}

/// Returns the share of the schedule that was not sent.
fn shortfall(facts: &Facts) -> f64 {
    (1.0 - facts.achieved.unwrap_or(1.0) - facts.schedule_noise).max(0.0)
}

fn throughput_error(facts: &Facts) -> f64 {
    // The SLO judges the part of the shortfall that the cluster has caused.
    let own_shortfall = (shortfall(facts) - facts.unsent_share).max(0.0);
    (facts.shifted_share - own_shortfall).abs()
}

/// A lighter load helps only a generator that is busy with its own work.
fn advise(facts: &Facts) -> &'static str {
    let available = f64::from(facts.producers.min(facts.cores).max(1));
    if facts.generator_cores.unwrap_or(0.0) > GENERATOR_CPU_AMBER * available {
        "raise --producers, lower --rate, or spread the load with --agents"
    } else {
        "stop other work on this machine, raise the container's CPU limit, or run chronik-bench on another host; `chronik-bench doctor` checks the timers"
    }
}
