//! The messages between the tool and an agent: one JSON value per line, and one response for each request.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, Read};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::scenario::Fault;
use crate::soak::Usage;
use crate::span::Span;

/// Raise this with every change to the messages. Only the two `Hello` messages never change.
pub(crate) const VERSION: u32 = 2;
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// A dead link gives no end of file, so each side gives the other up after this long without a message.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// The same before the first message, which waits for a login.
const HELLO_TIMEOUT: Duration = Duration::from_secs(180);
const LINE_BYTES_MAX: u64 = 1 << 20;

/// Begins a line of [`Response::HealedHost`] if a run was still going.
pub(crate) const ENDED_AGENT: &str = "ended the agent of a run";

/// The faults that an agent can inject.
pub(crate) const FAULTS: [Fault; 9] = [
    Fault::Kill,
    Fault::Stop,
    Fault::Restart,
    Fault::Pause,
    Fault::Partition,
    Fault::Loss,
    Fault::Delay,
    Fault::DiskFull,
    Fault::SlowDisk,
];

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    Hello,
    /// The only request that may be sent while another one is in progress.
    Heartbeat,
    Locate(BrokerSpec),
    /// Asks which faults the host does not allow. It changes nothing.
    Check(BrokerSpec),
    Measure(BrokerSpec),
    /// Resolves each `HOST:PORT` on the broker's host, because the tool's machine may not know the controllers' names.
    Resolve {
        broker: BrokerSpec,
        addresses: Vec<String>,
    },
    Inject {
        broker: BrokerSpec,
        action: Box<Action>,
        /// The agent heals the fault by itself after this time.
        deadline: Span,
    },
    Heal(FaultId),
    /// Ends the faults of other agents for this node, and removes what they have left.
    HealHost {
        /// Unknown if the whole cluster is down.
        cluster_id: Option<String>,
        node_id: i32,
        is_pod: bool,
        /// The cluster lists the broker as running, so a host without a trace of it is the wrong one.
        is_listed: bool,
        /// Replaces the command in an undo file, which may be the reason why the broker is still down.
        start_cmd: Option<String>,
    },
    /// Asks which node with this advertised port has an undo file. A broker that is down cannot say so itself.
    Identify {
        port: u16,
    },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Response {
    Hello {
        version: u32,
    },
    Heartbeat,
    Located(Location),
    /// The reason for each fault that is refused.
    Checked(BTreeMap<Fault, String>),
    Measured(Usage),
    Resolved(Resolved),
    Injected(FaultId),
    /// What was observed of the fault's effect.
    Healed(String),
    /// One line for each thing that was undone.
    HealedHost(Vec<String>),
    Identified(Option<BrokerSpec>),
    Failed(String),
}

/// Numbers the faults of one agent.
pub(crate) type FaultId = u32;

/// Names a broker. Pids are reused and pods are replaced, so the agent looks for its process at every request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct BrokerSpec {
    pub(crate) cluster_id: String,
    pub(crate) node_id: i32,
    /// The advertised port.
    pub(crate) port: u16,
    pub(crate) supervisor: Supervisor,
}

/// What starts a broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Supervisor {
    Unknown,
    Systemd { unit: String },
    Command { start_cmd: String },
    Kubelet { pod_uid: String },
}

impl Supervisor {
    pub(crate) fn is_kubelet(&self) -> bool {
        matches!(self, Supervisor::Kubelet { .. })
    }
}

/// A process, told apart from later ones with its pid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProcessId {
    pub(crate) pid: u32,
    /// Clock ticks since the host's boot.
    pub(crate) started: u64,
}

/// A broker's process, and what its sockets say.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Location {
    pub(crate) process: ProcessId,
    /// The local addresses of its sockets, without loopback.
    pub(crate) addresses: BTreeSet<IpAddr>,
    /// All ports that it listens on, including those that Metadata does not show.
    pub(crate) ports: BTreeSet<u16>,
}

/// The servers behind some names.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Resolved {
    pub(crate) listeners: BTreeSet<SocketAddr>,
    /// The broker has a connection to one of them.
    pub(crate) is_connected: bool,
}

/// A fault with all its parameters.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Action {
    Kill,
    Stop,
    Pause {
        whole: bool,
    },
    Partition(Traffic),
    Loss {
        traffic: Traffic,
        ppm: u32,
    },
    Delay {
        traffic: Traffic,
        delay: Span,
        jitter: Span,
        /// A peer's listener, to which the agent measures the round trip.
        probe: Option<SocketAddr>,
    },
    DiskFull,
    SlowDisk {
        operations_per_second: u64,
    },
}

impl Action {
    pub(crate) fn fault(&self) -> Fault {
        match self {
            Action::Kill => Fault::Kill,
            Action::Stop => Fault::Stop,
            Action::Pause { .. } => Fault::Pause,
            Action::Partition(_) => Fault::Partition,
            Action::Loss { .. } => Fault::Loss,
            Action::Delay { .. } => Fault::Delay,
            Action::DiskFull => Fault::DiskFull,
            Action::SlowDisk { .. } => Fault::SlowDisk,
        }
    }
}

/// The packets of one broker that a network fault applies to.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Traffic {
    pub(crate) incoming: FarEnds,
    pub(crate) outgoing: FarEnds,
    /// The ports that the peers listen on.
    pub(crate) peer_ports: BTreeSet<u16>,
    /// The addresses of all brokers. Every other address is a client's.
    pub(crate) members: BTreeSet<IpAddr>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct FarEnds {
    pub(crate) peers: BTreeSet<IpAddr>,
    /// The listeners of KRaft controllers or ZooKeeper servers.
    pub(crate) controllers: BTreeSet<SocketAddr>,
    pub(crate) clients: bool,
}

/// Tells whether the other side has been silent for too long. Clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct LastHeard {
    created: Instant,
    /// Milliseconds after `created`.
    silent_from_ms: Arc<AtomicU64>,
}

impl LastHeard {
    pub(crate) fn new() -> LastHeard {
        LastHeard {
            created: Instant::now(),
            silent_from_ms: Arc::new(AtomicU64::new(HELLO_TIMEOUT.as_millis() as u64)),
        }
    }

    /// Silence is final: by then the agent has healed its faults.
    pub(crate) fn note_message(&self) {
        if !self.is_silent() {
            let silent_from = self.created.elapsed() + SILENCE_MAX;
            self.silent_from_ms
                .store(silent_from.as_millis() as u64, Ordering::Relaxed);
        }
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.created.elapsed() >= Duration::from_millis(self.silent_from_ms.load(Ordering::Relaxed))
    }
}

pub(crate) fn encode(message: &impl Serialize) -> String {
    serde_json::to_string(message).expect("a message always serializes")
}

/// Returns `None` at the end of the input. A line that is too long comes in pieces, which then fail to parse.
pub(crate) fn read_line(input: &mut impl BufRead) -> io::Result<Option<String>> {
    let mut line = Vec::new();
    if input.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? == 0 {
        return Ok(None);
    }
    Ok(Some(String::from_utf8_lossy(&line).trim().to_owned()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_endless_line_takes_bounded_memory() {
        let mut endless = io::BufReader::new(io::repeat(b'['));
        let line = read_line(&mut endless).unwrap().unwrap();
        assert_eq!(line.len() as u64, LINE_BYTES_MAX);
        assert!(serde_json::from_str::<Request>(&line).is_err());
    }

    proptest! {
        #[test]
        fn a_message_is_found_after_any_noise(mut bytes in any::<Vec<u8>>(), text in "(?s).*") {
            bytes.push(b'\n');
            bytes.extend(encode(&Response::Failed(text.clone())).bytes());

            let mut input = bytes.as_slice();
            let mut last = None;
            while let Some(line) = read_line(&mut input).unwrap() {
                last = serde_json::from_str::<Response>(&line).ok();
            }
            prop_assert!(matches!(last, Some(Response::Failed(found)) if found == text));
        }
    }
}
