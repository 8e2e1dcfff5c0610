//! `doctor`: finds conditions on this machine that would distort a measurement, and suggests fixes.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use rdkafka::util::get_rdkafka_version;

use crate::cli::DoctorArguments;
use crate::client::ClientSettings;
use crate::error::BenchError;
use crate::exit::Exit;
use crate::fingerprint;
use crate::output;
use crate::topic::Cluster;
use crate::units::latency;

const SLEEP: Duration = Duration::from_micros(100);
const SLEEPS: usize = 500;
const OVERSHOOT_P99_MAX_US: f64 = 500.0;
const OPEN_FILES_MIN: u64 = 8_192;
const CORES_MIN: u32 = 4;
const DRIFT_MAX_US: f64 = 200.0;

/// Outcome of one check.
struct Check {
    is_good: bool,
    what: String,
    advice: &'static str,
}

pub(crate) fn run(arguments: &DoctorArguments) -> Result<Exit, BenchError> {
    let machine = fingerprint::of_this_machine(false);
    output::line(&format!(
        "{}: {}, {} cores, {:.1} GB, Linux {}, class {}, librdkafka {}",
        machine.host,
        machine.cpu,
        machine.cores,
        machine.memory_bytes as f64 / 1e9,
        machine.kernel,
        machine.class,
        get_rdkafka_version().1,
    ));

    let mut checks = vec![
        cores(machine.cores),
        timers(),
        governor(),
        clock_source(),
        open_files(),
        load(),
        drift(),
    ];

    if arguments.cluster.names_cluster() {
        checks.push(cluster(&arguments.cluster.connect()?));
    }
    for check in &checks {
        let word = if check.is_good { "good" } else { "BAD " };
        output::line(&format!("  {word} {}", check.what));
        if !check.is_good {
            output::line(&format!("       {}", check.advice));
        }
    }

    Ok(if checks.iter().all(|check| check.is_good) {
        Exit::Pass
    } else {
        Exit::Fail
    })
}

fn cores(cores: u32) -> Check {
    Check {
        is_good: cores >= CORES_MIN,
        what: format!("{cores} cores"),
        advice: "the sender, its poll thread and librdkafka's broker threads each need a core: expect amber audits, gate at fixed rates",
    }
}

fn timers() -> Check {
    let mut overshoots: Vec<f64> = (0..SLEEPS)
        .map(|_| {
            let begin = Instant::now();
            thread::sleep(SLEEP);
            (begin.elapsed() - SLEEP).as_secs_f64() * 1e6
        })
        .collect();
    overshoots.sort_by(f64::total_cmp);

    let p99 = overshoots[SLEEPS * 99 / 100];
    Check {
        is_good: p99 <= OVERSHOOT_P99_MAX_US,
        what: format!(
            "a sleep of 100 us is late by p50 {}, p99 {}",
            latency(overshoots[SLEEPS / 2]),
            latency(p99)
        ),
        advice: "sends will be late by as much: use a quieter machine or, with cores to spare, let it spin",
    }
}

fn governor() -> Check {
    let path = "/sys/devices/system/cpu/cpu0/cpufreq/scaling_governor";
    let governor = fs::read_to_string(path).map(|text| text.trim().to_owned());
    Check {
        is_good: governor
            .as_deref()
            .map_or(true, |found| found == "performance"),
        what: format!(
            "frequency governor: {}",
            governor.as_deref().unwrap_or("not visible")
        ),
        advice: "cpupower frequency-set -g performance",
    }
}

fn clock_source() -> Check {
    let path = "/sys/devices/system/clocksource/clocksource0/current_clocksource";
    let source =
        fs::read_to_string(path).map_or_else(|_| "?".into(), |text| text.trim().to_owned());
    Check {
        is_good: [
            "tsc",
            "kvm-clock",
            "arch_sys_counter",
            "hyperv_clocksource_tsc_page",
        ]
        .contains(&source.as_str()),
        what: format!("clock source: {source}"),
        advice: "reading this clock costs a system call: each message reads it twice",
    }
}

fn open_files() -> Check {
    let text = fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let limit = text
        .lines()
        .find_map(|line| line.strip_prefix("Max open files"))
        .and_then(|rest| rest.split_whitespace().next()?.parse().ok())
        .unwrap_or(u64::MAX);

    Check {
        is_good: limit >= OPEN_FILES_MIN,
        what: format!("open files: {limit}"),
        advice: "ulimit -n 65536",
    }
}

fn load() -> Check {
    let text = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load: f64 = text
        .split_whitespace()
        .next()
        .and_then(|first| first.parse().ok())
        .unwrap_or(0.0);

    Check {
        is_good: load < 0.5,
        what: format!("load average over one minute: {load}"),
        advice: "other processes use this machine: wait, or use many alternating runs",
    }
}

fn drift() -> Check {
    let clock = crate::clock::Clock::start();
    thread::sleep(Duration::from_millis(200));
    let drift_us = clock.drift_us();
    Check {
        is_good: drift_us.abs() < DRIFT_MAX_US,
        what: format!("wall against monotonic clock over 200 ms: {drift_us:.0} us"),
        advice: "the wall clock is being stepped: wait until it is synchronized",
    }
}

fn cluster(client: &ClientSettings) -> Check {
    let bootstrap = client.bootstrap();
    let brokers = Cluster::connect(bootstrap, client).and_then(|cluster| cluster.brokers());
    let (is_good, what) = match brokers {
        Ok(brokers) => (
            true,
            format!("{} brokers reachable through {bootstrap}", brokers.len()),
        ),
        Err(failed) => (false, output::chain(&failed)),
    };

    Check {
        is_good,
        what,
        advice: "check the address, and that the brokers' advertised names resolve here",
    }
}
