//! The delay line: marked packets are routed into a TUN device, and the agent sends them on later.
//!
//! Unlike netem, this leaves the host's queueing discipline alone. The device and its route vanish with the agent, after
//! which marked packets take their usual route.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{
    AddressFamily, SendFlags, SocketFlags, SocketType, ipproto, sendto, socket_with,
};

use super::host::{NetworkNamespace, cannot, run};
use crate::seed::Rng;
use crate::sys;

pub(super) const DEVICE: &str = "chronik-chaos";
/// Both marks avoid the bits that kube-proxy, Calico and Cilium use.
pub(super) const DIVERTED_MARK: u32 = 0x35;
pub(super) const RESENT_MARK: u32 = 0x36;
const ROUTING_TABLE: u32 = 7735;

const PACKET_BYTES_MAX: usize = 65_535;
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// Reading pauses after this many packets, so that a flood does not hold back those that are due.
const READS_PER_ROUND: usize = 64;
const POLL_TIMEOUT: Duration = Duration::from_millis(50);

pub(super) fn check() -> Result<(), String> {
    OpenOptions::new()
        .write(true)
        .open("/dev/net/tun")
        .map_err(cannot("open /dev/net/tun"))?;
    run_ip("rule show").map_err(|error| format!("{error}; the host needs the package iproute2"))?;
    Ok(())
}

/// Removes our routing rules, which do nothing without the device. Returns whether there were any.
pub(super) fn remove_routing_rules(namespace: NetworkNamespace) -> Result<bool, String> {
    if !namespace.exists() {
        return Ok(false);
    }

    namespace.enter(|| {
        let rule = format_routing_rule();
        let mut found = false;
        for version in ["-4", "-6"] {
            // This fails on a host without IPv6.
            let rules = run_ip(&format!("{version} rule show")).unwrap_or_default();
            for _ in rules.matches(rule.as_str()) {
                run_ip(&format!("{version} rule delete {rule}"))?;
                found = true;
            }
        }
        Ok(found)
    })
}

fn format_routing_rule() -> String {
    format!("fwmark {DIVERTED_MARK:#x} lookup {ROUTING_TABLE}")
}

fn run_ip(arguments: &str) -> Result<String, String> {
    run("ip", &Vec::from_iter(arguments.split(' ')))
}

/// The thread that owns the device. It ends when this is dropped.
pub(super) struct DelayLine {
    release: SyncSender<()>,
    thread: JoinHandle<Result<String, String>>,
}

impl DelayLine {
    /// Creates the device in the calling thread's network namespace.
    pub(super) fn start(
        delay: Duration,
        jitter: Duration,
        with_ipv6: bool,
    ) -> Result<DelayLine, String> {
        let device = sys::open_tun(DEVICE).map_err(cannot("create the TUN device"))?;
        run_ip(&format!(
            "link set {DEVICE} mtu {PACKET_BYTES_MAX} txqueuelen 10000 up"
        ))?;

        let mut forwarder = Forwarder {
            device,
            ipv4: divert_family("-4", AddressFamily::INET)?,
            ipv6: None,
            delay,
            jitter,
            rng: Rng::new(0, "jitter"),
            queue: VecDeque::new(),
            queued_bytes: 0,
            delayed: 0,
            dropped: 0,
        };
        if with_ipv6 {
            forwarder.ipv6 = Some(divert_family("-6", AddressFamily::INET6)?);
        }

        let (release, released) = sync_channel(0);
        let thread = thread::spawn(move || forwarder.forward_until(&released));
        Ok(DelayLine { release, thread })
    }

    /// Sends the packets that still wait, removes the device, and returns the proof.
    pub(super) fn finish(self) -> Result<String, String> {
        drop(self.release);
        self.thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

/// Routes the marked packets of one version of IP into the device, and returns the socket that sends them on.
fn divert_family(version: &str, family: AddressFamily) -> Result<OwnedFd, String> {
    let socket = socket_with(
        family,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        Some(ipproto::RAW),
    )
    .map_err(cannot("open a raw socket"))?;
    sys::set_socket_mark(&socket, RESENT_MARK).map_err(cannot("mark a raw socket"))?;

    run_ip(&format!(
        "{version} route add default dev {DEVICE} table {ROUTING_TABLE}"
    ))?;
    run_ip(&format!("{version} rule add {}", format_routing_rule()))?;
    Ok(socket)
}

struct Packet {
    due: Instant,
    destination: IpAddr,
    bytes: Vec<u8>,
}

struct Forwarder {
    device: File,
    ipv4: OwnedFd,
    ipv6: Option<OwnedFd>,
    delay: Duration,
    jitter: Duration,
    rng: Rng,
    /// Packets keep their order, also with jitter.
    queue: VecDeque<Packet>,
    queued_bytes: usize,
    delayed: u64,
    dropped: u64,
}

impl Forwarder {
    fn forward_until(mut self, released: &Receiver<()>) -> Result<String, String> {
        let mut buffer = vec![0; PACKET_BYTES_MAX];
        while released.try_recv() == Err(TryRecvError::Empty) {
            self.await_work();
            self.receive(&mut buffer)
                .map_err(cannot("read from the TUN device"))?;
            self.send_due(Instant::now());
        }
        self.send_due(Instant::now() + self.delay + self.jitter);

        let dropped = self.dropped
            + count_device_drops().ok_or("cannot read the counters of the TUN device")?;
        let text = format!(
            "{} packets were delayed and {dropped} dropped",
            self.delayed
        );
        if self.delayed > 0 {
            Ok(text)
        } else {
            Err(text)
        }
    }

    fn await_work(&self) {
        let mut timeout = POLL_TIMEOUT;
        if let Some(packet) = self.queue.front() {
            timeout = timeout.min(packet.due.saturating_duration_since(Instant::now()));
        }
        let timeout = Timespec::try_from(timeout).expect("the timeout is short");
        // After an interruption the caller simply comes back.
        let _ = poll(
            &mut [PollFd::new(&self.device, PollFlags::IN)],
            Some(&timeout),
        );
    }

    fn receive(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        for _ in 0..READS_PER_ROUND {
            let length = match self.device.read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                other => other?,
            };
            let Some(destination) = parse_destination(&buffer[..length]) else {
                continue;
            };
            if self.queued_bytes + length > QUEUE_BYTES_MAX {
                self.dropped += 1;
                continue;
            }

            self.queued_bytes += length;
            self.queue.push_back(Packet {
                due: Instant::now() + self.delay + self.jitter.mul_f64(self.rng.fraction()),
                destination,
                bytes: buffer[..length].to_vec(),
            });
        }
        Ok(())
    }

    fn send_due(&mut self, now: Instant) {
        while let Some(packet) = self.queue.pop_front_if(|packet| packet.due <= now) {
            self.queued_bytes -= packet.bytes.len();
            let socket = match &self.ipv6 {
                Some(socket) if packet.destination.is_ipv6() => socket,
                _ => &self.ipv4,
            };
            let address = SocketAddr::new(packet.destination, 0);
            match sendto(socket, &packet.bytes, SendFlags::empty(), &address) {
                Ok(_) => self.delayed += 1,
                Err(_) => self.dropped += 1,
            }
        }
    }
}

/// Returns `None` for the multicast packets with which the kernel announces a new device.
fn parse_destination(packet: &[u8]) -> Option<IpAddr> {
    let destination = match *packet.first()? >> 4 {
        4 => IpAddr::from(<[u8; 4]>::try_from(packet.get(16..20)?).ok()?),
        6 => IpAddr::from(<[u8; 16]>::try_from(packet.get(24..40)?).ok()?),
        _ => return None,
    };
    if destination.is_multicast() {
        return None;
    }
    Some(destination)
}

/// The packets that the kernel dropped because the agent did not read them in time.
fn count_device_drops() -> Option<u64> {
    const TRANSMIT_DROPS_COLUMN: usize = 11;

    let table = fs::read_to_string("/proc/thread-self/net/dev").ok()?;
    let (_, counters) = table.split_once(&format!("{DEVICE}:"))?;
    counters
        .split_whitespace()
        .nth(TRANSMIT_DROPS_COLUMN)?
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_a_whole_header_has_a_destination(packet in any::<Vec<u8>>()) {
            if let Some(destination) = parse_destination(&packet) {
                let header_bytes = if destination.is_ipv4() { 20 } else { 40 };
                prop_assert!(packet.len() >= header_bytes);
            }
        }
    }
}
