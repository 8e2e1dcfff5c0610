//! Repeats one request at each node during other faults, and reports a node that goes too long without a success.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use super::operator::join_proofs;
use super::{Active, FaultState, NemesisError, Proof, World};
use crate::kafka::{EARLIEST, Endpoint, create_topic, error_code, list_offsets};
use crate::scenario::ProbeRequest;
use crate::span::Span;
use crate::workload::{TOPIC, spawn};

const DEFAULT_TIMEOUT: Span = Span::from_ms(20_000);
/// Shorter than `peer.failure_timeout`, so that a request is sent before a frozen leader is replaced.
const PAUSE: Duration = Duration::from_millis(300);

/// One thread per node.
#[derive(Debug)]
pub(super) struct Probes {
    request: ProbeRequest,
    timeout: Span,
    should_stop: Arc<AtomicBool>,
    threads: Vec<(u32, JoinHandle<ProbeResult>)>,
}

/// What the probe of one node saw.
#[derive(Debug, Default)]
struct ProbeResult {
    successes: u64,
    longest_gap: Duration,
    /// Why the request failed that made the gap exceed the timeout, if one did.
    failure: Option<String>,
}

pub(super) fn start(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    let request = active.with.request.unwrap_or(ProbeRequest::ListOffsets);
    let timeout = active.with.timeout.unwrap_or(DEFAULT_TIMEOUT);
    let mut probes = Probes {
        request,
        timeout,
        should_stop: Arc::default(),
        threads: Vec::new(),
    };

    let replicas = i16::try_from(world.target.nodes.len().min(3)).expect("at most three");
    for number in active.victims.nodes.iter().copied() {
        let node = world.target.node(number).endpoint.clone();
        let should_stop = Arc::clone(&probes.should_stop);
        let prefix = format!("probe-{:x}", world.rng.next());
        let send = move |attempt| {
            let topic = format!("{prefix}-{attempt}");
            send_request(request, &node, &topic, replicas, timeout.0)
        };
        let work = move || repeat_request(send, timeout.0, &should_stop);
        let thread = spawn("probe", world.network.as_ref(), work);
        let thread = thread.map_err(Active::node_error("start the probe", number))?;
        probes.threads.push((number, thread));
    }

    active.state = FaultState::Probes(probes);
    Ok(())
}

pub(super) fn end(world: &mut World, active: Active) -> Option<Proof> {
    let FaultState::Probes(probes) = active.state else {
        return None;
    };

    probes.should_stop.store(true, Ordering::Relaxed);
    let missed = match probes.request {
        ProbeRequest::ListOffsets => "answered no ListOffsets request, which needs no disk,",
        ProbeRequest::CreateTopic => "completed no topic creation",
    };
    let mut proofs = Vec::new();
    for (number, thread) in probes.threads {
        let result = thread.join();
        let result = result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        let successes = result.successes;
        let gap_ms = result.longest_gap.as_millis();
        if let Some(failure) = result.failure {
            let timeout = probes.timeout;
            world.report_liveness_failure(&format!(
                "n{number} {missed} for {gap_ms} ms, at most {timeout} are allowed: {failure}"
            ));
        }

        proofs.push(match successes {
            0 => Err(format!("n{number}: no request succeeded")),
            _ => Ok(format!(
                "n{number}: {successes} requests succeeded, at most {gap_ms} ms apart"
            )),
        });
    }

    Some(join_proofs(proofs))
}

/// Sends requests until it is told to stop, and then until one succeeds or the timeout is exceeded.
fn repeat_request(
    send: impl Fn(u64) -> Result<(), String>,
    timeout: Duration,
    should_stop: &AtomicBool,
) -> ProbeResult {
    let mut result = ProbeResult::default();
    let mut last_success = Instant::now();
    for attempt in 0.. {
        let response = send(attempt);
        let gap = last_success.elapsed();
        result.longest_gap = result.longest_gap.max(gap);
        let is_decided = response.is_ok() || gap >= timeout;
        if gap >= timeout && result.failure.is_none() {
            let failure = response.clone().err();
            result.failure = Some(failure.unwrap_or_else(|| "the response was late".to_owned()));
        }

        if response.is_ok() {
            result.successes += 1;
            last_success = Instant::now();
        }

        if is_decided && should_stop.load(Ordering::Relaxed) {
            break;
        }
        sleep(PAUSE);
    }

    result
}

fn send_request(
    request: ProbeRequest,
    node: &Endpoint,
    new_topic: &str,
    replicas: i16,
    timeout: Duration,
) -> Result<(), String> {
    let response = node
        .connect(timeout)
        .and_then(|mut connection| match request {
            ProbeRequest::ListOffsets => {
                list_offsets(&mut connection, (TOPIC, 0), EARLIEST, timeout)
                    .map(|_| error_code::NONE)
            }
            ProbeRequest::CreateTopic => {
                create_topic(&mut connection, new_topic, 1, replicas, &[], timeout)
            }
        });
    match response.map_err(|error| crate::output::chain(&error))? {
        error_code::NONE => Ok(()),
        code => Err(format!("Kafka error code {code}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_a_failure_only_once_they_outlast_the_timeout() {
        let should_stop = AtomicBool::new(true);
        let fail_once = |attempt| match attempt {
            0 => Err("refused".to_owned()),
            _ => Ok(()),
        };
        let patient = repeat_request(fail_once, Duration::from_secs(3600), &should_stop);
        assert_eq!((patient.successes, patient.failure), (1, None));
        let impatient = repeat_request(fail_once, Duration::ZERO, &should_stop);
        assert_eq!(impatient.failure.as_deref(), Some("refused"));
    }
}
