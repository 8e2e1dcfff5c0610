//! Network faults between hosts: applied in the switch, whose counters prove their effect.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::{Active, FaultState, NemesisError, Proof, World};
use crate::net::{Counts, Link, Network};
use crate::scenario::{Fault, Parameters};

/// A packet that does not arrive within this time counts as dropped; a round trip takes well under a millisecond.
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);
/// Probing every pair of a large cut would take longer than the fault.
const PROBES_MAX: usize = 3;
/// Minimum duration of a fault that is probed. Probing would prolong a shorter one, so only the counters verify it.
pub(super) const PROBED_FROM: Duration = Duration::from_secs(2);

pub(super) const DELAY: Duration = Duration::from_millis(50);
pub(super) const PERCENT: f64 = 5.0;
const BYTES_PER_SECOND: u64 = 256 << 10;
/// Handshakes and heartbeats pass, but batches of records do not.
const PACKET_BYTES_MAX: u64 = 1_000;

pub(super) fn change(
    world: &mut World,
    active: &mut Active,
    lasts: Option<Duration>,
) -> Result<(), NemesisError> {
    let Some(network) = &world.network else {
        return Err(NemesisError::Needs {
            fault: active.fault,
            what: "a network namespace for each node",
        });
    };

    let links = &active.victims.links;
    let before = links
        .iter()
        .map(|(from, to)| network.links.of(*from, *to).counts());
    active.state = FaultState::Links(before.collect());

    for (from, to) in links {
        set_link_fault(
            network.links.of(*from, *to),
            active.fault,
            &active.with,
            true,
        );
    }

    if lasts.is_some_and(|lasts| lasts < PROBED_FROM) {
        return Ok(());
    }

    active.proof = match active.fault {
        Fault::Partition => verify_cut(network, links),
        Fault::Delay => verify_delay(
            network,
            links,
            active.with.delay.map_or(DELAY, |delay| delay.0),
        ),
        _ => None,
    };
    Ok(())
}

pub(super) fn restore(world: &mut World, active: &Active) -> Option<Proof> {
    let network = world.network.as_ref()?;
    let FaultState::Links(before) = &active.state else {
        return None;
    };

    let mut sum = Counts::default();
    for ((from, to), before) in active.victims.links.iter().zip(before) {
        let link = network.links.of(*from, *to);
        set_link_fault(link, active.fault, &active.with, false);
        let after = link.counts();
        sum.passed += after.passed - before.passed;
        sum.cut += after.cut - before.cut;
        sum.lost += after.lost - before.lost;
        sum.duplicated += after.duplicated - before.duplicated;
        sum.reordered += after.reordered - before.reordered;
        sum.delayed += after.delayed - before.delayed;
    }

    let (count, what) = match active.fault {
        Fault::Partition => (sum.cut, "cut off"),
        Fault::Loss | Fault::LargePackets => (sum.lost, "lost"),
        Fault::Duplicate => (sum.duplicated, "delivered twice"),
        Fault::Reorder => (sum.reordered, "held back"),
        _ => (sum.delayed, "delayed"),
    };

    if count == 0 {
        return Some(Err(format!("no packet was {what}")));
    }
    Some(Ok(format!("{count} packets {what}, {} passed", sum.passed)))
}

/// Switches one fault of one link on or off. Cuts add up; of the others the last one counts.
fn set_link_fault(link: &Link, fault: Fault, with: &Parameters, is_on: bool) {
    let set =
        |value: &AtomicU64, on: u64| value.store(if is_on { on } else { 0 }, Ordering::Relaxed);
    let ppm = (with.percent.unwrap_or(PERCENT) * 1e4) as u64;
    match fault {
        Fault::Partition if is_on => link.cut(),
        Fault::Partition => link.join(),
        Fault::Delay => {
            set(
                &link.delay_ns,
                with.delay
                    .map_or(DELAY.as_nanos() as u64, |delay| delay.ns()),
            );
            set(&link.jitter_ns, with.jitter.map_or(0, |jitter| jitter.ns()));
        }
        Fault::Loss => set(&link.loss_ppm, ppm),
        Fault::LargePackets => set(&link.packet_bytes_max, PACKET_BYTES_MAX),
        Fault::Duplicate => set(&link.duplicate_ppm, ppm),
        Fault::Reorder => set(&link.reorder_ppm, ppm),
        Fault::Bandwidth => {
            set(
                &link.bytes_per_second,
                with.bytes_per_second.unwrap_or(BYTES_PER_SECOND),
            );
        }
        _ => {}
    }
}

fn verify_cut(network: &Network, links: &[(u32, u32)]) -> Option<Proof> {
    let mut failed = Vec::new();
    for (from, to) in links.iter().take(PROBES_MAX) {
        if network.reaches(*from, *to, PROBE_TIMEOUT) {
            return Some(Err(format!("host {from} still reaches host {to}")));
        }
        failed.push(format!("{from}-{to}"));
    }
    Some(Ok(format!("no connection {}", failed.join(", "))))
}

fn verify_delay(network: &Network, links: &[(u32, u32)], delay: Duration) -> Option<Proof> {
    let (from, to) = links.first()?;
    network.prove_delay(*from, *to, delay)
}
