//! Wall clock faults on a node: the clock jumps, strobes or runs fast. The machine's clock is not changed.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use super::{Active, FaultState, NemesisError, Proof, World};
use crate::cluster::CLOCK_OFFSET;
use crate::cluster::admin::read_time_ms;
use crate::scenario::Parameters;
use crate::sys::now_ms;
use crate::workload::spawn;

/// An hour: more than any timeout.
const OFFSET_MS: i64 = 3_600_000;
/// How often a drifting clock is updated.
const DRIFT_STEP: Duration = Duration::from_millis(50);
/// Allowed delay between the node's clock reading and ours on a busy machine.
const TOLERANCE_MS: i64 = 1_500;

/// A clock that is updated repeatedly, and the file that holds its offset.
#[derive(Debug)]
pub(super) struct FaultyClock {
    file: PathBuf,
    should_stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

/// What a clock does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClockFault {
    Jump(i64),
    Strobe(i64, Duration),
    /// Runs fast by this many parts per million.
    Drift(i64),
}

impl ClockFault {
    fn of(with: &Parameters) -> ClockFault {
        let offset_ms = with.offset_ms.unwrap_or(OFFSET_MS);
        match (with.drift_ppm, with.period) {
            (Some(ppm), _) => ClockFault::Drift(ppm),
            (None, Some(period)) => ClockFault::Strobe(offset_ms, period.0),
            (None, None) => ClockFault::Jump(offset_ms),
        }
    }

    /// Returns the clock's offset after the elapsed time, and when it next changes.
    fn at(self, elapsed: Duration) -> (i64, Option<Duration>) {
        match self {
            ClockFault::Jump(offset_ms) => (offset_ms, None),
            ClockFault::Strobe(offset_ms, period) => {
                let turn = elapsed.as_nanos() / period.as_nanos().max(1);
                let offset_ms = if turn.is_multiple_of(2) { offset_ms } else { 0 };
                (offset_ms, Some(period))
            }
            ClockFault::Drift(ppm) => {
                let elapsed_us = i64::try_from(elapsed.as_micros()).unwrap_or(i64::MAX);
                (
                    elapsed_us.saturating_mul(ppm) / 1_000_000_000,
                    Some(DRIFT_STEP),
                )
            }
        }
    }
}

pub(super) fn set(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    let fault = ClockFault::of(&active.with);
    let mut clocks = Vec::new();
    let mut proofs = Vec::new();
    for number in active.victims.nodes.clone() {
        let node = world.target.node(number);
        let file = node.dir().unwrap_or(Path::new("")).join(CLOCK_OFFSET);
        let clock =
            FaultyClock::start(file, fault).map_err(Active::node_error("set the clock", number))?;
        clocks.push((number, clock));
        // A drifting clock has almost no offset yet: it is verified when the fault ends.
        if let ClockFault::Jump(offset_ms) | ClockFault::Strobe(offset_ms, _) = fault {
            proofs.push(verify_offset(world, number, offset_ms));
        }
    }

    active.state = FaultState::Clocks(clocks);
    if !proofs.is_empty() {
        let proofs: Result<Vec<String>, String> = proofs.into_iter().collect();
        active.proof = Some(proofs.map(|proofs| proofs.join(", ")));
    }
    Ok(())
}

pub(super) fn reset(world: &mut World, active: Active) -> Result<Option<Proof>, NemesisError> {
    let is_proven = active.proof.is_some();
    let FaultState::Clocks(clocks) = active.state else {
        return Ok(None);
    };

    let mut proofs = Vec::new();
    for (number, clock) in clocks {
        if !is_proven {
            let expected_ms = clock.offset_ms();
            proofs.push(verify_offset(world, number, expected_ms));
        }
        clock
            .stop()
            .map_err(Active::node_error("set the clock", number))?;
    }

    if proofs.is_empty() {
        return Ok(None);
    }
    let proofs: Result<Vec<String>, String> = proofs.into_iter().collect();
    Ok(Some(proofs.map(|proofs| proofs.join(", "))))
}

impl FaultyClock {
    fn start(file: PathBuf, fault: ClockFault) -> io::Result<FaultyClock> {
        let begun = Instant::now();
        let (offset_ms, changes) = fault.at(Duration::ZERO);
        write(&file, offset_ms)?;
        let should_stop = Arc::new(AtomicBool::new(false));
        let mut clock = FaultyClock {
            file: file.clone(),
            should_stop: Arc::clone(&should_stop),
            thread: None,
        };
        let Some(every) = changes else {
            return Ok(clock);
        };

        let update = move || {
            while !should_stop.load(Ordering::Relaxed) {
                sleep(every);
                // The next update makes up for a missed one.
                let _ = write(&file, fault.at(begun.elapsed()).0);
            }
        };
        clock.thread = Some(spawn("clock", None, update)?);
        Ok(clock)
    }

    fn offset_ms(&self) -> i64 {
        let text = fs::read_to_string(&self.file).unwrap_or_default();
        text.trim().parse().unwrap_or(0)
    }

    fn stop(self) -> io::Result<()> {
        self.should_stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread
            && let Err(panic) = thread.join()
        {
            std::panic::resume_unwind(panic);
        }
        write(&self.file, 0)
    }
}

/// A reader sees the old number or the new one, never half of it.
fn write(file: &Path, offset_ms: i64) -> io::Result<()> {
    let draft = file.with_extension("draft");
    fs::write(&draft, offset_ms.to_string())?;
    fs::rename(&draft, file)
}

/// Verifies the offset against the time that the node itself reports.
fn verify_offset(world: &World, number: u32, expected_ms: i64) -> Proof {
    let admin = &world.target.nodes[number as usize - 1].admin;
    let Some(reported_ms) = world.on_client_host(|_| read_time_ms(admin)) else {
        return Err(format!("n{number} did not report its time"));
    };
    let actual_ms = reported_ms - now_ms();
    if (actual_ms - expected_ms).abs() > TOLERANCE_MS {
        return Err(format!(
            "n{number} has a clock offset of {actual_ms} ms instead of {expected_ms}; clock faults need a server built with the feature `chaos`"
        ));
    }

    Ok(format!(
        "n{number} reports a clock offset of {actual_ms} ms"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::span::Span;

    #[test]
    fn clocks_jump_strobe_and_drift() {
        let ms = Duration::from_millis;
        assert_eq!(
            ClockFault::of(&Parameters::default()),
            ClockFault::Jump(OFFSET_MS)
        );

        let strobe = ClockFault::of(&Parameters {
            offset_ms: Some(-500),
            period: Some(Span::from_ms(100)),
            ..Parameters::default()
        });
        let offsets = [0, 99, 100, 200].map(|at| strobe.at(ms(at)).0);
        assert_eq!(offsets, [-500, -500, 0, -500]);

        let drift = ClockFault::Drift(100_000);
        assert_eq!(drift.at(ms(0)).0, 0);
        assert_eq!(drift.at(ms(10_000)).0, 1_000);
    }
}
