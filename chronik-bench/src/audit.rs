//! Checks whether a measurement is valid. If any entry is red, all numbers of the run are invalid.

mod generator;
mod inputs;

use chronik_local::cpu_steal::STEAL_MAX;
use serde::{Deserialize, Serialize};

use self::generator::LatencyError;
use crate::load::{EndReason, Measurement};
use crate::model::BenchResult;
use crate::pacer::Arrival;
use crate::plan::{Drive, Plan};
use crate::recorder::Tag;

/// A run is invalid if its p50, its p99 or its throughput may be wrong by more than this share.
const ERROR_MAX: f64 = 0.05;
/// Minimum mean number of messages in flight for Little's law, a law of averages, to be checked.
const LITTLE_MIN_IN_FLIGHT: f64 = 0.5;
pub(crate) const LITTLE_MIN_SAMPLES: u64 = 500;
const DRIFT_MAX_US_PER_S: f64 = 200.0;
const GENERATOR_CPU_AMBER: f64 = 0.7;
const CEILING_AMBER: f64 = 0.8;
const REPLY_QUEUE_AMBER: u64 = 1_000;
const SMALL_BATCH_MESSAGES: f64 = 5.0;
const LOOP_FULL_MIN: f64 = 0.9;
const REPORT_BUG: &str =
    "discard this result, and report it with its result.json as a bug in chronik-bench";

/// Name of the entry for how much the generator's own delays have added to the latencies.
pub(crate) const SEND_LATENESS: &str = "send lateness";
/// Name of the entry for the time in which the generator did not run.
const GENERATOR_PAUSES: &str = "generator pauses";
/// The entries about errors that can only make a cluster look slower than it is.
pub(crate) const GENERATOR_DELAYS: [&str; 2] = [SEND_LATENESS, GENERATOR_PAUSES];

/// All checks of one run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub(crate) struct Audit {
    pub(crate) entries: Vec<Entry>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub(crate) struct Entry {
    pub(crate) name: String,
    pub(crate) light: Light,
    /// The numbers that were compared, after the finding if the light is amber or red.
    pub(crate) detail: String,
    /// What to do about an amber or red light.
    #[serde(default)]
    pub(crate) advice: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Light {
    Green,
    /// A warning: it is printed, and the run cannot become a baseline.
    Amber,
    /// The measurement is invalid.
    Red,
    /// Does not apply, and the detail says why.
    Skipped,
}

impl Entry {
    /// Adds the finding and what to do about it, if the light is amber or red.
    pub(crate) fn explain(mut self, finding: &str, advice: &str) -> Self {
        if matches!(self.light, Light::Amber | Light::Red) {
            self.detail = format!("{finding}: {}", self.detail);
            self.advice = Some(advice.to_owned());
        }
        self
    }

    /// Returns the detail, followed by the advice if there is any.
    pub(crate) fn detail_with_advice(&self) -> String {
        match &self.advice {
            Some(advice) => format!("{}. To do: {advice}", self.detail),
            None => self.detail.clone(),
        }
    }

    pub(crate) fn describe(&self) -> String {
        format!("{}: {}", self.name, self.detail_with_advice())
    }
}

impl Audit {
    pub(crate) fn red(&self) -> impl Iterator<Item = &Entry> {
        self.of(Light::Red)
    }

    pub(crate) fn amber(&self) -> impl Iterator<Item = &Entry> {
        self.of(Light::Amber)
    }

    fn of(&self, light: Light) -> impl Iterator<Item = &Entry> {
        self.entries
            .iter()
            .filter(move |entry| entry.light == light)
    }
}

/// Everything the audit compares, as plain numbers: a test can turn each entry red.
#[derive(Clone, Debug, Default)]
pub(crate) struct Facts {
    pub(crate) is_open_loop: bool,
    pub(crate) is_complete: bool,
    pub(crate) is_exclusive: bool,
    pub(crate) is_idempotent: bool,
    pub(crate) is_co_located: bool,
    pub(crate) has_debug_broker: bool,
    pub(crate) seeks_maximum: bool,
    pub(crate) window_s: f64,
    pub(crate) window_name: String,
    pub(crate) run_s: f64,
    /// Acknowledged within the window.
    pub(crate) acked: u64,
    pub(crate) rate: f64,
    pub(crate) service_mean_us: Option<f64>,
    pub(crate) service_count: u64,
    pub(crate) intended_acked: u64,
    pub(crate) censored: u64,
    pub(crate) flight_untimed_us: f64,
    /// Time over which the number of messages in flight was sampled.
    pub(crate) flight_s: f64,
    pub(crate) gauge_mean: f64,
    pub(crate) gauge_error: f64,
    pub(crate) gauge_samples: u64,
    pub(crate) concurrency: Option<u32>,
    pub(crate) percentiles: Vec<(String, Vec<f64>, f64)>,
    pub(crate) clamped: u64,
    pub(crate) saturated: u64,
    pub(crate) acked_in_all: u64,
    pub(crate) markers: u64,
    pub(crate) maybe_stored: u64,
    pub(crate) offset_growth: Option<u64>,
    pub(crate) p50_error: Option<LatencyError>,
    pub(crate) p99_error: Option<LatencyError>,
    /// The net share of the window's messages that late sends have moved into it.
    pub(crate) shifted_share: f64,
    /// The share by which the schedule itself may be below the target rate.
    pub(crate) schedule_noise: f64,
    /// The share of the window that the generator has lost in long pauses.
    pub(crate) paused_share: f64,
    /// The share of the schedule that was not sent because the generator waited for the cluster.
    pub(crate) unsent_share: f64,
    pub(crate) has_transactions: bool,
    pub(crate) producers: u32,
    pub(crate) achieved: Option<f64>,
    pub(crate) blocked: u64,
    pub(crate) drift_us: f64,
    pub(crate) processors_taken: Option<f64>,
    pub(crate) generator_cores: Option<f64>,
    pub(crate) cores: u32,
    pub(crate) batch_messages_mean: Option<f64>,
    pub(crate) payload_mb_per_second: f64,
    pub(crate) replication_factor: u32,
    pub(crate) wire_mb_per_second: f64,
    pub(crate) network_mb_per_second: Option<f64>,
    pub(crate) ceiling_msgs_per_second: Option<f64>,
    /// Peak number of callbacks waiting for a poll thread.
    pub(crate) reply_queue_max: u64,
}

/// Audits a finished run.
pub(crate) fn audit(plan: &Plan, measurement: &Measurement, result: &BenchResult) -> Audit {
    let mut audit = evaluate(&facts(plan, measurement, result));
    audit.entries.extend(inputs::check_inputs(plan, result));
    audit
}

fn facts(plan: &Plan, measurement: &Measurement, result: &BenchResult) -> Facts {
    let totals = &measurement.totals;
    let service = measurement.window.get(Tag::AckService);
    let share_of_one_message = match &plan.drive {
        Drive::Open { profile, .. } => 1.0 / measurement.due_messages(profile).max(1.0),
        Drive::Closed { .. } => 0.0,
    };

    Facts {
        is_open_loop: plan.is_open_loop(),
        is_complete: result.complete,
        is_exclusive: result.target.topics_created,
        is_idempotent: plan.idempotent,
        is_co_located: measurement.is_co_located,
        has_debug_broker: measurement.has_debug_broker,
        seeks_maximum: !plan.is_open_loop() && plan.has_producers(),
        window_s: result.time.window_s,
        window_name: result.time.window_end.clone(),
        run_s: measurement.drained_ns as f64 / 1e9,
        acked: totals.window_acked,
        rate: result.throughput.msgs_per_second,
        service_mean_us: service.map(hdrhistogram::Histogram::mean),
        service_count: service.map_or(0, hdrhistogram::Histogram::len),
        intended_acked: totals.intended_acked,
        censored: totals.censored,
        flight_untimed_us: totals.flight_untimed_us as f64,
        flight_s: match measurement.end {
            // The window was closed once it was known which message was the last.
            EndReason::Messages => measurement.gauge.seconds,
            _ => result.time.window_s,
        },
        gauge_mean: measurement.gauge.mean,
        gauge_error: measurement.gauge.standard_error,
        gauge_samples: measurement.gauge.samples,
        concurrency: match plan.drive {
            Drive::Closed { concurrency } if plan.has_producers() => Some(concurrency),
            _ => None,
        },
        percentiles: result
            .latency_us
            .by_tag
            .iter()
            .map(|(name, latency)| {
                let row = vec![
                    latency.min,
                    latency.p50,
                    latency.p75,
                    latency.p90,
                    latency.p95,
                    latency.p99,
                    latency.p999,
                    latency.p9999,
                    latency.max,
                ];
                (name.clone(), row, latency.mean)
            })
            .collect(),
        clamped: totals.clamped,
        saturated: totals.saturated,
        acked_in_all: totals.acked,
        markers: totals.markers,
        maybe_stored: totals.undecided + measurement.undecided_at_end,
        offset_growth: result.integrity.offset_growth,
        p50_error: latency_error(measurement, 0.5),
        p99_error: latency_error(measurement, 0.99),
        shifted_share: totals.shifted_into_window as f64 * share_of_one_message,
        schedule_noise: schedule_noise(plan, share_of_one_message),
        paused_share: measurement.paused_us as f64 / (result.time.window_s * 1e6).max(1.0),
        unsent_share: totals.unsent as f64 * share_of_one_message,
        has_transactions: totals.transactions > 0,
        producers: plan.producers,
        achieved: result.throughput.achieved_of_target,
        blocked: totals.blocked,
        drift_us: measurement.drift_us,
        processors_taken: measurement.processors_taken,
        generator_cores: result.generator().map(|resource| resource.cores_used),
        cores: result.fingerprint.cores,
        batch_messages_mean: (result.batches.messages.count > 0)
            .then_some(result.batches.messages.mean),
        payload_mb_per_second: result.throughput.payload_mb_per_second,
        replication_factor: result.target.replication_factor,
        wire_mb_per_second: result.throughput.wire_mb_per_second,
        network_mb_per_second: result.fingerprint.network_mb_per_second,
        ceiling_msgs_per_second: result
            .calibration
            .as_ref()
            .map(|calibration| calibration.ceiling_msgs_per_second * f64::from(plan.producers)),
        reply_queue_max: measurement.statistics.reply_queue_max,
    }
}

fn latency_error(measurement: &Measurement, quantile: f64) -> Option<LatencyError> {
    let measured = measurement.window.get(Tag::AckResponse)?;
    let adjusted = measurement.window.get(Tag::AckAdjusted)?;
    let end_to_end = measurement.window.get(Tag::EndToEnd);
    Some(LatencyError {
        measured_us: measured.value_at_quantile(quantile) as f64,
        adjusted_us: adjusted.value_at_quantile(quantile) as f64,
        end_to_end_us: end_to_end.map(|latencies| latencies.value_at_quantile(quantile) as f64),
    })
}

/// A uniform schedule is rounded to whole messages. A random one is allowed three standard deviations.
fn schedule_noise(plan: &Plan, share_of_one_message: f64) -> f64 {
    let Drive::Open { arrival, .. } = plan.drive else {
        return 0.0;
    };

    match arrival {
        Arrival::Uniform => share_of_one_message,
        Arrival::Poisson => 3.0 * share_of_one_message.sqrt(),
    }
}

/// Runs all checks on the facts.
pub(crate) fn evaluate(facts: &Facts) -> Audit {
    let entries = vec![
        divisors(facts),
        littles_law(facts),
        loop_occupancy(facts),
        monotone(facts),
        histogram_count(facts),
        offsets(facts),
        ranges(facts),
        generator::check_lateness(facts),
        generator::check_rate(facts),
        generator::check_pauses(facts),
        clocks(facts),
        processors(facts),
        wire(facts),
        generator_cpu(facts),
        ceiling(facts),
        poll_threads(facts),
        shared_host(facts),
        broker_build(facts),
        batches(facts),
    ];
    Audit { entries }
}

pub(crate) fn entry(name: &str, light: Light, detail: String) -> Entry {
    Entry {
        name: name.to_owned(),
        light,
        detail,
        advice: None,
    }
}

fn red_if(is_red: bool) -> Light {
    if is_red { Light::Red } else { Light::Green }
}

fn amber_if(is_amber: bool) -> Light {
    if is_amber { Light::Amber } else { Light::Green }
}

fn divisors(facts: &Facts) -> Entry {
    let expected = facts.acked as f64 / facts.window_s;
    let is_wrong = facts.window_s <= 0.0 || (expected - facts.rate).abs() > expected * 1e-6;
    let detail = format!(
        "{} completions / {:.3} s (window, ended by {}) = {:.1} per second",
        facts.acked, facts.window_s, facts.window_name, facts.rate
    );
    entry("divisor", red_if(is_wrong), detail).explain(
        "the reported rate does not follow from the count and the window",
        REPORT_BUG,
    )
}

/// Messages in flight = rate x time in flight; a wrong divisor or a lost sample breaks it. A stall does not: the part
/// of a latency that lies outside the window is excluded.
fn littles_law(facts: &Facts) -> Entry {
    let name = "little's law";
    let Some(mean_us) = facts.service_mean_us else {
        return entry(
            name,
            Light::Skipped,
            "no acknowledgements are timed".to_owned(),
        );
    };

    if facts.gauge_samples < LITTLE_MIN_SAMPLES {
        let detail = format!(
            "only {} samples of the in-flight gauge",
            facts.gauge_samples
        );
        return entry(name, Light::Skipped, detail);
    }

    if facts.gauge_mean < LITTLE_MIN_IN_FLIGHT {
        let detail = format!("{:.2} messages in flight are too few", facts.gauge_mean);
        return entry(name, Light::Skipped, detail);
    }

    let timed_us = facts.service_count as f64 * mean_us;
    let computed = (timed_us + facts.flight_untimed_us) / facts.flight_s / 1e6;

    // Allow three standard errors of the gauge, so that sampling noise does not fail the check.
    let allowed = ERROR_MAX * facts.gauge_mean + 3.0 * facts.gauge_error;
    let difference = (computed - facts.gauge_mean).abs();
    let detail = format!(
        "{} x {:.3} ms, {:+.1} s at the window boundaries, over {:.3} s = {computed:.2} in flight; the gauge saw {:.2} +- {:.2}",
        facts.service_count,
        mean_us / 1e3,
        facts.flight_untimed_us / 1e6,
        facts.flight_s,
        facts.gauge_mean,
        facts.gauge_error,
    );

    entry(name, red_if(difference > allowed), detail).explain(
        "rate and latency contradict the number of messages in flight",
        "repeat the run on an idle machine with a longer --duration; if this stays, report it as a bug in chronik-bench",
    )
}

/// A closed loop that is not full measures the generator.
fn loop_occupancy(facts: &Facts) -> Entry {
    let name = "closed loop occupancy";
    let concurrency = match facts.concurrency {
        Some(concurrency) if !facts.is_open_loop => concurrency,
        _ => {
            return entry(
                name,
                Light::Skipped,
                "not a closed loop of producers".to_owned(),
            );
        }
    };

    let share = facts.gauge_mean / f64::from(concurrency);
    let detail = format!(
        "{:.1} of {concurrency} messages were outstanding on average ({:.0} %)",
        facts.gauge_mean,
        share * 100.0
    );
    let is_known = facts.gauge_samples >= LITTLE_MIN_SAMPLES;
    entry(name, amber_if(is_known && share < LOOP_FULL_MIN), detail).explain(
        "the generator did not keep --concurrency messages in flight, so the cluster may be faster than measured",
        "raise --producers, lower --concurrency, or spread the load with --agents",
    )
}

fn monotone(facts: &Facts) -> Entry {
    let broken: Vec<&str> = facts
        .percentiles
        .iter()
        .filter(|(_, row, mean)| {
            let max = row.last().copied().unwrap_or(0.0);
            // The histogram rounds a value by up to 0.1 %.
            !row.is_sorted() || *mean > max * 1.001
        })
        .map(|(name, ..)| name.as_str())
        .collect();

    let detail = if broken.is_empty() {
        format!("{} distributions", facts.percentiles.len())
    } else {
        format!("broken: {}", broken.join(", "))
    };
    entry("percentile order", red_if(!broken.is_empty()), detail)
        .explain("the latency percentiles contradict each other", REPORT_BUG)
}

fn histogram_count(facts: &Facts) -> Entry {
    let name = "histogram count";
    if facts.service_mean_us.is_none() {
        return entry(
            name,
            Light::Skipped,
            "no acknowledgements are timed".to_owned(),
        );
    }

    let expected = facts.intended_acked + facts.censored;
    let detail = format!(
        "{} values; {} acknowledged + {} censored of those intended in the window",
        facts.service_count, facts.intended_acked, facts.censored
    );
    entry(name, red_if(facts.service_count != expected), detail).explain(
        "the latency histogram does not hold one value per message",
        REPORT_BUG,
    )
}

pub(crate) fn offsets(facts: &Facts) -> Entry {
    let name = "acknowledged against broker offsets";
    let Some(growth) = facts.offset_growth else {
        return entry(name, Light::Skipped, "offsets were not compared".to_owned());
    };

    let stored = growth.saturating_sub(facts.markers);
    let detail = format!(
        "{} acknowledged, {} with unknown outcome; end offsets grew by {growth}, including {} transaction markers",
        facts.acked_in_all, facts.maybe_stored, facts.markers
    );
    let light = if stored < facts.acked_in_all {
        Light::Red
    } else if stored <= facts.acked_in_all + facts.maybe_stored {
        Light::Green
    } else if facts.is_exclusive && facts.is_idempotent {
        Light::Red
    } else {
        // Retries without idempotence, or records from another producer.
        Light::Amber
    };

    let (finding, advice) = if stored < facts.acked_in_all {
        (
            "the logs hold fewer records than were acknowledged",
            "check the brokers' logs, and repeat with --acks all --verify full to find the lost records",
        )
    } else {
        (
            "the logs hold more records than were sent",
            "repeat with --idempotent --verify full on a --topic that no other producer writes to, to find duplicates",
        )
    };
    entry(name, light, detail).explain(finding, advice)
}

fn ranges(facts: &Facts) -> Entry {
    let is_red = facts.clamped + facts.saturated > 0;
    let detail = format!(
        "{} latencies exceed the histogram's range, {} send delays exceed 16 s",
        facts.clamped, facts.saturated
    );
    entry("histogram range", red_if(is_red), detail).explain(
        "some times were too long to be recorded, so the latencies are understated",
        "lower --rate or --concurrency, and look for a stall in the report's timeline and the brokers' logs",
    )
}

/// All times are from the monotonic clock. If that is the clock that was wrong, they are wrong by the drift.
fn clocks(facts: &Facts) -> Entry {
    let drift_us_per_s = facts.drift_us.abs() / facts.run_s.max(1.0);
    let light = if drift_us_per_s > ERROR_MAX * 1e6 {
        Light::Red
    } else {
        amber_if(drift_us_per_s > DRIFT_MAX_US_PER_S)
    };
    let detail = format!(
        "wall against monotonic: {:.0} us over {:.0} s",
        facts.drift_us, facts.run_s
    );

    entry("clock drift", light, detail).explain(
        "the wall clock was adjusted during the run",
        "wait until the clock is synchronized, then repeat the run",
    )
}

fn processors(facts: &Facts) -> Entry {
    let name = "CPU steal";
    let Some(taken) = facts.processors_taken else {
        return entry(name, Light::Skipped, "not measured".to_owned());
    };

    let detail = format!(
        "the hypervisor gave {:.1} % of the CPU time to other guests",
        taken * 100.0
    );
    entry(name, amber_if(taken > STEAL_MAX), detail).explain(
        "this virtual machine had to wait for its CPUs",
        "repeat the run later, or on dedicated cores",
    )
}

/// Throughput above the network's capacity cannot be real.
fn wire(facts: &Facts) -> Entry {
    let name = "network bandwidth";
    let network = match facts.network_mb_per_second {
        Some(network) if !facts.is_co_located => network,
        _ => {
            let reason = "brokers are local, or no interface reports its speed";
            return entry(name, Light::Skipped, reason.to_owned());
        }
    };

    let detail = format!(
        "{:.1} MB/s on the wire, the interface carries {network:.0}",
        facts.wire_mb_per_second
    );

    // Both directions are counted, and the link is full duplex.
    entry(
        name,
        red_if(facts.wire_mb_per_second > 2.0 * network),
        detail,
    ).explain(
        "the throughput is higher than the network can carry",
        "check that the brokers are on other hosts and that the interface reports its real speed (ethtool)",
    )
}

fn generator_cpu(facts: &Facts) -> Entry {
    let name = "generator CPU headroom";
    let Some(used) = facts.generator_cores else {
        return entry(
            name,
            Light::Skipped,
            "the generator was not sampled".to_owned(),
        );
    };

    let share = used / f64::from(facts.cores.max(1));
    let detail = format!(
        "{used:.2} of {} cores ({:.0} %)",
        facts.cores,
        share * 100.0
    );
    entry(name, amber_if(share > GENERATOR_CPU_AMBER), detail).explain(
        "the generator used most of this machine's CPU and may be the limit",
        "use a machine with more cores, or spread the load with --agents",
    )
}

/// Near its own ceiling the generator measures itself.
fn ceiling(facts: &Facts) -> Entry {
    let name = "generator ceiling";
    let Some(ceiling) = facts.ceiling_msgs_per_second else {
        return entry(
            name,
            Light::Skipped,
            "not calibrated; run `chronik-bench calibrate` once".to_owned(),
        );
    };

    let share = facts.rate / ceiling;
    let detail = format!("{:.0} % of {ceiling:.0} msg/s", share * 100.0);
    entry(name, amber_if(share > CEILING_AMBER), detail).explain(
        "the rate is close to the generator's calibrated maximum, so the cluster may be faster than measured",
        "raise --producers, or spread the load with --agents",
    )
}

/// An acknowledgement that waits for its poll thread counts as latency of the cluster.
fn poll_threads(facts: &Facts) -> Entry {
    let detail = format!("at most {} callbacks waited", facts.reply_queue_max);
    entry(
        "delivery callback backlog",
        amber_if(facts.reply_queue_max > REPLY_QUEUE_AMBER),
        detail,
    )
    .explain(
        "acknowledgements queued up in the generator, which adds to the latencies",
        "raise --producers, or lower --rate or --concurrency",
    )
}

fn shared_host(facts: &Facts) -> Entry {
    let name = "shared host";
    let is_amber = facts.is_co_located && facts.seeks_maximum;
    let detail = if facts.is_co_located {
        format!(
            "brokers run on the generator's machine ({} cores)",
            facts.cores
        )
    } else {
        format!(
            "payload x RF is {:.1} MB/s for the cluster's network and disks",
            facts.payload_mb_per_second * f64::from(facts.replication_factor)
        )
    };

    entry(name, amber_if(is_amber), detail).explain(
        "the generator and the brokers compete for the CPU, so this is not the maximum of the cluster",
        "run chronik-bench on another host, or measure latency at a fixed --rate",
    )
}

fn broker_build(facts: &Facts) -> Entry {
    let name = "broker build";
    if !facts.has_debug_broker {
        let detail = "no broker is known to be a debug build".to_owned();
        return entry(name, Light::Green, detail);
    }

    let detail = "a broker is a debug build, which is several times slower".to_owned();
    entry(name, Light::Amber, detail).explain(
        "these figures do not describe Chronik",
        "measure a release build; in a checkout, start one with `cargo xtask up --release`",
    )
}

fn batches(facts: &Facts) -> Entry {
    let name = "batches";
    let Some(mean) = facts.batch_messages_mean else {
        return entry(
            name,
            Light::Skipped,
            "nothing was batched or reported".to_owned(),
        );
    };

    let detail = format!("{mean:.1} messages per batch on average");
    let is_amber = facts.seeks_maximum && mean < SMALL_BATCH_MESSAGES;
    entry(name, amber_if(is_amber), detail).explain(
        "batches are small, so the rate is limited by requests and not by bytes",
        "for the highest throughput, raise --concurrency and set --linger-ms 5",
    )
}

#[cfg(test)]
mod tests;
