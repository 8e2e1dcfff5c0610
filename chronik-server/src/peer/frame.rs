//! The frames that nodes exchange.

use std::fmt;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use chronik_admin::LogCode;
use chronik_core::deletion::PeerReport;
use chronik_core::ids::{ClusterHistory, HistoryId, NodeId};

use super::LaneId;
use super::limits::{ADDRESS_BYTES, BULK_LANES_MAX, CALL_BYTES, FRAME_MESSAGES, PADDING_BYTES};
use super::message::{GroupMessage, HEAD_BYTES};
use super::wire::{Reader, WireError};

/// One message of a stream.
#[derive(Clone, Debug, PartialEq)]
pub enum PeerFrame {
    /// The first frame in both directions.
    Hello(Hello),
    /// Raft messages, in the order in which they were sent.
    Messages(Vec<GroupMessage>),
    /// A node heartbeat, which requests a response.
    Ping(NodeHeartbeat),
    /// The heartbeat response, with the same echo.
    Pong(NodeHeartbeat),
    /// Filler that takes at least one packet of the largest size. The receiver responds with the same. A stream delivers
    /// in order, so the next heartbeat gets its response only if the network carries such packets in both directions.
    Padding,
    /// A request.
    Request { id: u64, payload: RequestBody },
    /// The response to the request with this id.
    Response {
        id: u64,
        outcome: Result<Bytes, String>,
    },
}

/// The handshake: sender, intended receiver and supported protocol versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    pub oldest_version: u16,
    pub newest_version: u16,
    pub lane: LaneId,
    /// The node that the sender intends to reach.
    pub to: NodeId,
    pub identity: NodeIdentity,
    /// Where the sender can be reached, for a receiver that does not know it yet.
    pub peer_address: String,
}

/// The identity of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeIdentity {
    pub node: NodeId,
    /// None until the node belongs to a cluster.
    pub cluster: Option<ClusterHistory>,
    /// The incarnation of the node; 0 until one is assigned.
    pub incarnation: u64,
    /// Differs on every start of the process.
    pub boot: u64,
    /// The data directories that a bootstrap voter knows to have taken part in its bootstrap, its own included. Empty
    /// for any other node.
    pub bootstrap_directories: Vec<[u8; 16]>,
}

/// The incarnation of every bootstrap voter. The identity of any other has no bootstrap directories on the wire.
const BOOTSTRAP_INCARNATION: u64 = 1;

/// The payload of a node heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeHeartbeat {
    /// Chosen by the sender of the ping.
    pub echo: u64,
    pub condition: Condition,
    /// The write latency of the sender's disk, unless the disk is fast. Feature level 2.
    pub disk_latency: Option<Duration>,
    /// The sender's wall clock and the state of its catalog; `None` while it is starting.
    pub report: Option<PeerReport>,
    pub identity: NodeIdentity,
}

/// Whether a node that responds to heartbeats can also do its work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// A write has waited too long for its fsync.
    WalStalled = 0,
    Healthy = 1,
    /// A thread that the node cannot do without makes no progress.
    ThreadFrozen = 2,
}

/// The body of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestBody {
    /// Asks for the node's identity. Handled by the transport, so it works before there is a cluster.
    Identity,
    /// Any other request, passed to the layer above the transport.
    Call(Bytes),
}

/// The newest version that this program speaks. A new frame or request needs a feature level, not a new version.
pub const NEWEST_VERSION: u16 = 7;
/// The oldest version that this program understands: that of Chronik 0.1.0. Raising it ends rolling upgrades from there.
pub const OLDEST_VERSION: u16 = 7;

impl PeerFrame {
    /// How many bytes [`PeerFrame::encode`] writes.
    pub fn encoded_len(&self) -> usize {
        1 + match self {
            Self::Hello(hello) => {
                4 + 2 + 2 + 1 + 8 + hello.identity.encoded_len() + 2 + hello.peer_address.len()
            }
            Self::Messages(messages) => {
                4 + messages
                    .iter()
                    .map(GroupMessage::encoded_len)
                    .sum::<usize>()
            }
            Self::Ping(heartbeat) | Self::Pong(heartbeat) => {
                let latency_bytes = heartbeat.disk_latency.map_or(0, |_| 4);
                8 + 1 + latency_bytes + REPORT_BYTES + heartbeat.identity.encoded_len()
            }
            Self::Padding => PADDING_BYTES,
            Self::Request { payload, .. } => 8 + 1 + payload.body().len(),
            Self::Response { outcome, .. } => {
                8 + 1
                    + match outcome {
                        Ok(body) => body.len(),
                        Err(reason) => reason.len(),
                    }
            }
        }
    }

    /// Appends the frame.
    pub fn encode(&self, out: &mut impl BufMut) {
        match self {
            Self::Hello(hello) => {
                out.put_u8(HELLO);
                out.put_slice(&MAGIC);
                out.put_u16_le(hello.oldest_version);
                out.put_u16_le(hello.newest_version);
                out.put_u8(hello.lane.0);
                out.put_u64_le(hello.to.0);
                hello.identity.encode(out);
                let address = hello.peer_address.as_bytes();
                out.put_u16_le(u16::try_from(address.len()).expect("an address is short"));
                out.put_slice(address);
            }
            Self::Messages(messages) => {
                out.put_u8(MESSAGES);
                let count = u32::try_from(messages.len()).expect("a frame's messages are bounded");
                out.put_u32_le(count);
                for message in messages {
                    message.encode(out);
                }
            }
            Self::Ping(heartbeat) => heartbeat.encode(PING, out),
            Self::Pong(heartbeat) => heartbeat.encode(PONG, out),
            Self::Padding => {
                out.put_u8(PADDING);
                out.put_bytes(0, PADDING_BYTES);
            }
            Self::Request { id, payload } => {
                out.put_u8(REQUEST);
                out.put_u64_le(*id);
                out.put_u8(u8::from(matches!(payload, RequestBody::Call(_))));
                out.put_slice(payload.body());
            }
            Self::Response { id, outcome } => {
                out.put_u8(RESPONSE);
                out.put_u64_le(*id);
                out.put_u8(u8::from(outcome.is_ok()));
                match outcome {
                    Ok(body) => out.put_slice(body),
                    Err(reason) => out.put_slice(reason.as_bytes()),
                }
            }
        }
    }

    /// Reads a frame that was received whole. Payloads share its memory.
    pub fn decode(bytes: Bytes) -> Result<Self, WireError> {
        let mut reader = Reader::new(bytes);
        let kind = reader.u8()?;
        let frame = match kind {
            HELLO => Self::Hello(hello(&mut reader)?),
            MESSAGES => Self::Messages(messages(&mut reader)?),
            PING => Self::Ping(heartbeat(&mut reader)?),
            PONG => Self::Pong(heartbeat(&mut reader)?),
            PADDING => {
                reader.cut(PADDING_BYTES)?;
                Self::Padding
            }
            REQUEST => request(&mut reader)?,
            RESPONSE => response(&mut reader)?,
            other => return Err(reader.invalid("the frame type", u64::from(other))),
        };
        reader.end()?;
        Ok(frame)
    }
}

impl Hello {
    /// Builds the first frame of a stream.
    pub(super) fn new(
        lane: LaneId,
        to: NodeId,
        identity: NodeIdentity,
        peer_address: &str,
    ) -> Self {
        Self {
            oldest_version: OLDEST_VERSION,
            newest_version: NEWEST_VERSION,
            lane,
            to,
            identity,
            peer_address: peer_address.to_owned(),
        }
    }

    /// Returns why this node and the sender are incompatible, if they are; `own` is the receiver's identity.
    pub(super) fn mismatch(&self, own: &NodeIdentity) -> Option<String> {
        let oldest = self.oldest_version;
        let newest = self.newest_version;
        if newest < OLDEST_VERSION || oldest > NEWEST_VERSION {
            return Some(format!(
                "node {} supports peer protocol versions {oldest} to {newest}, \
                 node {} supports {OLDEST_VERSION} to {NEWEST_VERSION}: they cannot be in one cluster; run the same version on both",
                self.identity.node, own.node
            ));
        }

        if self.to != own.node {
            return Some(format!(
                "node {} expects node {} at this address, but this is node {}: one of them has a wrong `cluster.peers`",
                self.identity.node, self.to, own.node
            ));
        }
        self.identity.mismatch(own)
    }
}

impl NodeIdentity {
    /// Returns why the two nodes cannot be in the same cluster, if they cannot.
    pub(super) fn mismatch(&self, own: &NodeIdentity) -> Option<String> {
        if self.node == own.node {
            return Some(format!(
                "two nodes have the id {} (boot {:x} and boot {:x}): give one of them another `node.id`",
                own.node, self.boot, own.boot
            ));
        }
        if i32::try_from(self.node.0).is_err() {
            return Some(format!("{} is not a valid node id", self.node));
        }

        let theirs = self.foreign_cluster(own)?;
        let ours = own.cluster.as_ref()?;
        Some(format!(
            "node {} belongs to cluster {theirs}, node {} to cluster {ours}: clusters never mix; \
             run `chronikctl doctor` before you delete any data directory",
            self.node, own.node,
        ))
    }

    /// Whether this sender, which has no mismatch with `own`, has shown that it belongs to the same cluster.
    ///
    /// A bootstrap voter learns the cluster id only from the Raft log, and a wiped node only when it is admitted. Such
    /// a sender must be the process that responded at the member's address, which is `dialed_boot`.
    pub(super) fn belongs_with(&self, own: &NodeIdentity, dialed_boot: Option<u64>) -> bool {
        if self.is_founding_apart_from(own) || own.is_founding_apart_from(self) {
            return false;
        }
        self.cluster.is_some() || own.cluster.is_none() || dialed_boot == Some(self.boot)
    }

    /// Whether this is a bootstrap voter that has no history id yet, and `member` belongs to a cluster that is not known
    /// to come from the same bootstrap.
    ///
    /// That cluster may have had a node with the same id and incarnation, whose volume is missing now. Raft would take
    /// the empty voter for that node, and count on entries and votes that it does not have.
    fn is_founding_apart_from(&self, member: &NodeIdentity) -> bool {
        self.cluster.is_none() && member.is_from_other_bootstrap(&self.bootstrap_directories)
    }

    /// Whether this node belongs to a cluster, and did not form it with any of the `directories` of a bootstrap voter.
    pub(crate) fn is_from_other_bootstrap(&self, directories: &[[u8; 16]]) -> bool {
        if directories.is_empty() || self.cluster.is_none() {
            return false;
        }

        !directories
            .iter()
            .any(|directory| self.bootstrap_directories.contains(directory))
    }

    /// The cluster of this node, if both belong to one and they differ.
    pub(super) fn foreign_cluster(&self, own: &NodeIdentity) -> Option<&ClusterHistory> {
        let theirs = self.cluster.as_ref()?;
        let ours = own.cluster.as_ref()?;
        if theirs == ours { None } else { Some(theirs) }
    }

    /// Returns the code under which a mismatch with `own` is logged, if it has one.
    pub(super) fn mismatch_code(&self, own: &NodeIdentity) -> Option<LogCode> {
        self.foreign_cluster(own)?;
        Some(LogCode::OtherCluster)
    }

    /// Encodes the identity as the body of a response.
    pub(super) fn to_bytes(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.encoded_len());
        self.encode(&mut out);
        out.into()
    }

    pub(super) fn from_bytes(bytes: Bytes) -> Result<Self, WireError> {
        let mut reader = Reader::new(bytes);
        let identity = identity(&mut reader)?;
        reader.end()?;
        Ok(identity)
    }

    fn encoded_len(&self) -> usize {
        let cluster_len = match &self.cluster {
            Some(cluster) => cluster.cluster_id.len() + size_of::<HistoryId>(),
            None => 0,
        };
        let directories_len = if self.incarnation == BOOTSTRAP_INCARNATION {
            1 + self.bootstrap_directories.as_flattened().len()
        } else {
            0
        };
        8 + 8 + 8 + directories_len + 1 + cluster_len
    }

    fn encode(&self, out: &mut impl BufMut) {
        out.put_u64_le(self.node.0);
        out.put_u64_le(self.incarnation);
        out.put_u64_le(self.boot);

        if self.incarnation == BOOTSTRAP_INCARNATION {
            let count = u8::try_from(self.bootstrap_directories.len());
            out.put_u8(count.expect("an identity has at most 255 directories"));
            out.put_slice(self.bootstrap_directories.as_flattened());
        }

        let Some(cluster) = &self.cluster else {
            return out.put_u8(0);
        };
        let cluster_id = cluster.cluster_id.as_bytes();
        out.put_u8(u8::try_from(cluster_id.len()).expect("a cluster id has at most 255 bytes"));
        out.put_slice(cluster_id);
        out.put_slice(&cluster.history_id.0);
    }
}

impl fmt::Display for NodeIdentity {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.cluster {
            Some(cluster) => write!(formatter, "node {} of cluster {cluster}", self.node),
            None => write!(formatter, "node {} without a cluster", self.node),
        }
    }
}

impl NodeHeartbeat {
    fn encode(&self, kind: u8, out: &mut impl BufMut) {
        out.put_u8(kind);
        out.put_u64_le(self.echo);
        match self.disk_latency {
            Some(latency) => {
                out.put_u8(self.condition as u8 | HAS_DISK_LATENCY);
                out.put_u32_le(u32::try_from(latency.as_millis()).unwrap_or(u32::MAX));
            }
            None => out.put_u8(self.condition as u8),
        }
        encode_report(self.report, out);
        self.identity.encode(out);
    }
}

impl RequestBody {
    fn body(&self) -> &[u8] {
        match self {
            Self::Identity => &[],
            Self::Call(body) => body,
        }
    }
}

const MAGIC: [u8; 4] = *b"CHRK";

const HELLO: u8 = 1;
const MESSAGES: u8 = 2;
const PING: u8 = 3;
const PONG: u8 = 4;
const REQUEST: u8 = 5;
const RESPONSE: u8 = 6;
const PADDING: u8 = 7;

/// A flag in the condition of a heartbeat: the latency of the disk follows, in milliseconds.
const HAS_DISK_LATENCY: u8 = 0x80;

fn hello(reader: &mut Reader) -> Result<Hello, WireError> {
    let magic = reader.cut(MAGIC.len())?;
    if magic != MAGIC[..] {
        return Err(reader.invalid("the magic number of a stream", u64::from(magic[0])));
    }

    Ok(Hello {
        oldest_version: reader.u16()?,
        newest_version: reader.u16()?,
        lane: lane(reader)?,
        to: NodeId(reader.u64()?),
        identity: identity(reader)?,
        peer_address: peer_address(reader)?,
    })
}

fn peer_address(reader: &mut Reader) -> Result<String, WireError> {
    let len = reader.u16()?;
    if usize::from(len) > ADDRESS_BYTES {
        return Err(reader.invalid("the length of an address", len.into()));
    }

    let address = reader.cut(usize::from(len))?;
    String::from_utf8(address.to_vec())
        .map_err(|_| reader.invalid("the length of a non-UTF-8 address", len.into()))
}

fn messages(reader: &mut Reader) -> Result<Vec<GroupMessage>, WireError> {
    let count = reader.count("the number of messages", FRAME_MESSAGES, HEAD_BYTES)?;
    let mut messages = Vec::with_capacity(count);
    for _ in 0..count {
        messages.push(GroupMessage::decode(reader)?);
    }
    Ok(messages)
}

fn heartbeat(reader: &mut Reader) -> Result<NodeHeartbeat, WireError> {
    let echo = reader.u64()?;
    let flagged_condition = reader.u8()?;
    let condition = match flagged_condition & !HAS_DISK_LATENCY {
        0 => Condition::WalStalled,
        1 => Condition::Healthy,
        2 => Condition::ThreadFrozen,
        other => return Err(reader.invalid("the condition of a node", u64::from(other))),
    };
    let disk_latency = if flagged_condition & HAS_DISK_LATENCY == 0 {
        None
    } else {
        Some(Duration::from_millis(reader.u32()?.into()))
    };

    Ok(NodeHeartbeat {
        echo,
        condition,
        disk_latency,
        report: report(reader)?,
        identity: identity(reader)?,
    })
}

/// A flag that says whether there is a report, the wall clock, and the age of the confirmation in milliseconds.
const REPORT_BYTES: usize = 1 + 8 + 8;
/// Stands for the age of a confirmation that does not exist.
const NEVER_CONFIRMED: u64 = u64::MAX;

fn encode_report(report: Option<PeerReport>, out: &mut impl BufMut) {
    out.put_u8(u8::from(report.is_some()));

    let report = report.unwrap_or_default();
    let confirmed_ago_ms = report
        .confirmed_ago
        .and_then(|ago| u64::try_from(ago.as_millis()).ok());
    out.put_i64_le(report.wall_ms);
    out.put_u64_le(confirmed_ago_ms.unwrap_or(NEVER_CONFIRMED));
}

fn report(reader: &mut Reader) -> Result<Option<PeerReport>, WireError> {
    let is_present = reader.bool("the report flag")?;
    let wall_ms = reader.u64()?.cast_signed();
    let confirmed_ago = match reader.u64()? {
        NEVER_CONFIRMED => None,
        ms => Some(Duration::from_millis(ms)),
    };

    let report = PeerReport {
        wall_ms,
        confirmed_ago,
    };
    if is_present {
        Ok(Some(report))
    } else if report == PeerReport::default() {
        Ok(None)
    } else {
        Err(reader.invalid("the clock of an absent report", wall_ms.cast_unsigned()))
    }
}

fn identity(reader: &mut Reader) -> Result<NodeIdentity, WireError> {
    let node = NodeId(reader.u64()?);
    let incarnation = reader.u64()?;
    let boot = reader.u64()?;

    let mut bootstrap_directories = Vec::new();
    if incarnation == BOOTSTRAP_INCARNATION {
        for _ in 0..reader.u8()? {
            bootstrap_directories.push(reader.array()?);
        }
    }

    let len = reader.u8()?;
    let cluster = reader.cut(usize::from(len))?;
    let cluster = std::str::from_utf8(&cluster)
        .map_err(|_| reader.invalid("the length of a non-UTF-8 cluster id", len.into()))?;

    Ok(NodeIdentity {
        node,
        cluster: if cluster.is_empty() {
            None
        } else {
            Some(ClusterHistory {
                cluster_id: cluster.into(),
                history_id: HistoryId(reader.array()?),
            })
        },
        incarnation,
        boot,
        bootstrap_directories,
    })
}

fn request(reader: &mut Reader) -> Result<PeerFrame, WireError> {
    let id = reader.u64()?;
    let is_call = reader.bool("the request type")?;
    let body = call_body(reader)?;
    let payload = if is_call {
        RequestBody::Call(body)
    } else if body.is_empty() {
        RequestBody::Identity
    } else {
        return Err(WireError::Trailing { left: body.len() });
    };
    Ok(PeerFrame::Request { id, payload })
}

fn response(reader: &mut Reader) -> Result<PeerFrame, WireError> {
    let id = reader.u64()?;
    let is_success = reader.bool("the response status")?;
    let body = call_body(reader)?;
    let outcome = if is_success {
        Ok(body)
    } else {
        Err(String::from_utf8_lossy(&body).into_owned())
    };
    Ok(PeerFrame::Response { id, outcome })
}

fn call_body(reader: &mut Reader) -> Result<Bytes, WireError> {
    let body = reader.rest();
    match body.len() {
        len if len > CALL_BYTES => Err(reader.invalid("the length of a call", len as u64)),
        _ => Ok(body),
    }
}

fn lane(reader: &mut Reader) -> Result<LaneId, WireError> {
    match reader.u8()? {
        number @ 0..=BULK_LANES_MAX => Ok(LaneId(number)),
        other => Err(reader.invalid("the lane of a stream", u64::from(other))),
    }
}
