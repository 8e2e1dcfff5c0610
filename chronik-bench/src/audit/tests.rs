//! Makes each audit check fail (red) or warn (amber) and asserts that no other check is affected.

use super::*;

/// A run that passes every check.
fn valid_facts() -> Facts {
    Facts {
        is_open_loop: true,
        is_complete: true,
        is_exclusive: true,
        is_idempotent: true,
        window_s: 10.0,
        flight_s: 10.0,
        window_name: "duration".into(),
        run_s: 16.0,
        acked: 100_000,
        rate: 10_000.0,
        service_mean_us: Some(2_000.0),
        service_count: 100_000,
        intended_acked: 99_990,
        censored: 10,
        gauge_mean: 20.3,
        gauge_error: 0.1,
        gauge_samples: 5_000,
        percentiles: vec![("ack-response".into(), vec![1.0, 2.0, 3.0], 2.0)],
        acked_in_all: 150_000,
        offset_growth: Some(150_004),
        maybe_stored: 10,
        p50_error: error_ms([2.0, 2.1]),
        p99_error: error_ms([4.0, 4.4]),
        achieved: Some(1.0),
        drift_us: 500.0,
        generator_cores: Some(0.5),
        cores: 2,
        batch_messages_mean: Some(40.0),
        ..Facts::default()
    }
}

fn error_ms([adjusted, measured]: [f64; 2]) -> Option<LatencyError> {
    Some(LatencyError {
        measured_us: measured * 1e3,
        adjusted_us: adjusted * 1e3,
        end_to_end_us: None,
    })
}

/// Audits changed facts, and asserts that exactly the amber and red entries say what to do.
fn audit_with(change: impl FnOnce(&mut Facts)) -> Audit {
    let mut facts = valid_facts();
    change(&mut facts);
    let audit = evaluate(&facts);
    for entry in &audit.entries {
        let is_finding = matches!(entry.light, Light::Amber | Light::Red);
        assert_eq!(entry.advice.is_some(), is_finding, "{entry:?}");
    }
    audit
}

fn failed_checks(change: impl FnOnce(&mut Facts)) -> Vec<String> {
    audit_with(change)
        .red()
        .map(|entry| entry.name.clone())
        .collect()
}

fn warned_checks(change: impl FnOnce(&mut Facts)) -> Vec<String> {
    audit_with(change)
        .amber()
        .map(|entry| entry.name.clone())
        .collect()
}

#[test]
fn a_valid_run_passes() {
    assert!(failed_checks(|_| {}).is_empty());
    assert!(warned_checks(|_| {}).is_empty());
}

#[test]
fn an_overstated_duration_fails_two_checks() {
    // The clock was read five seconds after the load had ended.
    let late = |facts: &mut Facts| {
        facts.window_s = 15.0;
        facts.flight_s = 15.0;
    };
    assert_eq!(failed_checks(late), ["divisor", "little's law"]);
    assert_eq!(
        failed_checks(|facts| {
            late(facts);
            facts.rate = 100_000.0 / 15.0;
        }),
        ["little's law"]
    );
}

#[test]
fn lost_samples_are_caught() {
    assert_eq!(
        failed_checks(|facts| facts.service_count -= 1),
        ["histogram count"]
    );
}

#[test]
fn percentiles_must_ascend() {
    let change = |facts: &mut Facts| facts.percentiles[0].1 = vec![3.0, 2.0, 4.0];
    assert_eq!(failed_checks(change), ["percentile order"]);
    let change = |facts: &mut Facts| facts.percentiles[0].2 = 9.0;
    assert_eq!(failed_checks(change), ["percentile order"]);
}

#[test]
fn acknowledgements_without_records_are_caught() {
    let name = "acknowledged against broker offsets";
    assert_eq!(
        failed_checks(|facts| facts.offset_growth = Some(149_999)),
        [name]
    );
    assert_eq!(
        failed_checks(|facts| facts.offset_growth = Some(150_011)),
        [name]
    );

    let change = |facts: &mut Facts| {
        facts.offset_growth = Some(150_011);
        facts.is_idempotent = false;
    };
    assert_eq!(warned_checks(change), [name]);

    let change = |facts: &mut Facts| {
        facts.offset_growth = Some(150_300);
        facts.markers = 300;
    };
    assert!(failed_checks(change).is_empty());
}

#[test]
fn values_outside_the_histogram_range_are_caught() {
    assert_eq!(
        failed_checks(|facts| facts.clamped = 1),
        ["histogram range"]
    );
    assert_eq!(
        failed_checks(|facts| facts.saturated = 1),
        ["histogram range"]
    );
}

#[test]
fn lateness_invalidates_a_run_only_above_five_percent_and_one_millisecond() {
    for (case, p50, p99, is_valid) in [
        ("a busy machine", [120.0, 121.5], [579.0, 582.0], true),
        ("a fast cluster", [0.25, 0.5], [0.5, 1.5], true),
        ("exactly 5 %", [100.0, 105.0], [200.0, 210.0], true),
        ("just over 1 ms", [0.25, 0.5], [0.5, 1.51], false),
        ("only the p50", [100.0, 105.1], [579.0, 582.0], false),
        ("only the p99", [100.0, 100.0], [200.0, 210.1], false),
        ("starved", [2.0, 300.0], [5.0, 900.0], false),
    ] {
        let failed = failed_checks(|facts| {
            facts.p50_error = error_ms(p50);
            facts.p99_error = error_ms(p99);
        });
        let expected: &[&str] = if is_valid { &[] } else { &[SEND_LATENESS] };
        assert_eq!(failed, expected, "{case}");
    }
}

#[test]
fn the_throughput_is_invalid_only_if_the_generator_changed_it_by_five_percent() {
    for (case, achieved, noise, shifted, unsent_share, light) in [
        ("on time", 0.995, 0.0, 0.0, 0.0, Light::Green),
        ("slightly behind", 0.951, 0.0, 0.0, 0.0, Light::Amber),
        ("behind", 0.949, 0.0, 0.0, 0.0, Light::Red),
        ("a slow cluster", 0.5, 0.0, 0.0, 0.5, Light::Amber),
        ("both slow", 0.5, 0.0, 0.0, 0.1, Light::Red),
        ("random arrivals", 0.92, 0.1, 0.0, 0.0, Light::Green),
        ("random and behind", 0.8, 0.1, 0.0, 0.0, Light::Red),
        ("a late warm-up", 1.0, 0.0, 0.049, 0.0, Light::Green),
        ("a very late warm-up", 1.0, 0.0, 0.051, 0.0, Light::Red),
        ("a late end", 0.97, 0.0, -0.03, 0.0, Light::Red),
    ] {
        let facts = Facts {
            achieved: Some(achieved),
            schedule_noise: noise,
            shifted_share: shifted,
            unsent_share,
            ..valid_facts()
        };
        assert_eq!(generator::check_rate(&facts).light, light, "{case}");
    }
}

#[test]
fn pauses_count_where_the_lateness_cannot_show_them() {
    let connections = Facts {
        p99_error: None,
        ..valid_facts()
    };
    let closed_loop = Facts {
        is_open_loop: false,
        ..connections.clone()
    };
    let transactions = Facts {
        has_transactions: true,
        ..valid_facts()
    };

    for (mut facts, share_max) in [
        (connections, 0.01),
        (closed_loop, 0.05),
        (transactions, 0.05),
    ] {
        facts.paused_share = share_max;
        assert_eq!(generator::check_pauses(&facts).light, Light::Green);
        facts.paused_share += 0.001;
        assert_eq!(generator::check_pauses(&facts).light, Light::Red);
    }
    assert!(failed_checks(|facts| facts.paused_share = 0.1).is_empty());
}

#[test]
fn a_run_with_consumers_is_judged_by_its_end_to_end_latency() {
    for (ack, end_to_end_us, light) in [
        ([200.0, 204.0], 212e3, Light::Green),
        ([1.0, 5.0], 212e3, Light::Amber),
        ([1.0, 5.0], 20e3, Light::Red),
    ] {
        let mut facts = valid_facts();
        facts.p99_error = error_ms(ack);
        facts.p99_error.as_mut().unwrap().end_to_end_us = Some(end_to_end_us);
        assert_eq!(generator::check_lateness(&facts).light, light);
    }
}

#[test]
fn only_a_busy_generator_is_told_to_lower_its_rate() {
    for (cores_used, is_told) in [(0.05, false), (0.95, true)] {
        let audit = audit_with(|facts| {
            facts.p99_error = error_ms([5.0, 50.0]);
            facts.generator_cores = Some(cores_used);
        });
        let line = audit.red().next().unwrap().describe();
        assert_eq!(line.contains("lower --rate"), is_told, "{line}");
    }
}

#[test]
fn a_generator_without_cpu_headroom_warns() {
    assert_eq!(
        warned_checks(|facts| facts.generator_cores = Some(1.5)),
        ["generator CPU headroom"]
    );
}

#[test]
fn throughput_above_network_bandwidth_is_caught() {
    let change = |facts: &mut Facts| {
        facts.network_mb_per_second = Some(125.0);
        facts.wire_mb_per_second = 251.0;
    };
    assert_eq!(failed_checks(change), ["network bandwidth"]);

    let change = |facts: &mut Facts| {
        facts.network_mb_per_second = Some(125.0);
        facts.wire_mb_per_second = 251.0;
        facts.is_co_located = true;
    };
    assert!(
        failed_checks(change).is_empty(),
        "loopback is not the network"
    );
}

#[test]
fn a_generator_bottleneck_warns() {
    let change = |facts: &mut Facts| facts.ceiling_msgs_per_second = Some(12_000.0);
    assert_eq!(warned_checks(change), ["generator ceiling"]);
    assert_eq!(
        warned_checks(|facts| facts.reply_queue_max = 1_001),
        ["delivery callback backlog"]
    );
}

#[test]
fn a_missed_rate_names_the_side_that_was_too_slow() {
    for (unsent_share, side) in [(0.0, "generator"), (0.5, "cluster")] {
        let audit = audit_with(|facts| {
            facts.achieved = Some(0.5);
            facts.unsent_share = unsent_share;
        });
        let line = audit.red().chain(audit.amber()).next().unwrap().describe();
        let finding = format!("target rate: the {side} did not keep up with --rate: 50.00 %");
        assert!(line.starts_with(&finding), "{line}");
        assert!(line.contains(". To do: "), "{line}");
    }
}

#[test]
fn a_stepped_clock_is_caught() {
    assert_eq!(warned_checks(|facts| facts.drift_us = 1e4), ["clock drift"]);
    assert_eq!(
        failed_checks(|facts| facts.drift_us = -1e6),
        ["clock drift"]
    );
}

#[test]
fn cpu_steal_warns() {
    assert_eq!(
        warned_checks(|facts| facts.processors_taken = Some(0.04)),
        ["CPU steal"]
    );
    assert!(warned_checks(|facts| facts.processors_taken = Some(0.02)).is_empty());
}

#[test]
fn maximum_throughput_on_a_shared_host_warns() {
    let change = |facts: &mut Facts| {
        facts.is_co_located = true;
        facts.seeks_maximum = true;
        facts.is_open_loop = false;
        facts.concurrency = Some(64);
    };
    assert_eq!(
        warned_checks(change),
        ["closed loop occupancy", "shared host"]
    );
}

#[test]
fn a_debug_build_of_the_broker_is_flagged() {
    let warned = warned_checks(|facts| facts.has_debug_broker = true);
    assert_eq!(warned, ["broker build"]);
}
