//! Requests between nodes other than Raft messages, such as bootstrap probes, joins and forwarded proposals.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use chronik_core::catalog::{Command, Proposal};
use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::wire::{Reader, WireError, Writer};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use crate::admin::Desk;
use crate::broker::{Broker, Quorum, QuorumMember};
use crate::peer::{GroupMessage, Inbox, Liveness, Peers};
use crate::shard::{CleanLog, LeaderAndIsr, LostEntries, NodeUpdate, ShardRouter};
use crate::telemetry::metrics::Metrics;

/// The random id of a data directory: it distinguishes a wiped node from its earlier self.
pub type Directory = [u8; 16];

/// The bootstrap state of a node, as reported to a node with an empty directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapState {
    /// It belongs to no cluster yet.
    Empty { directory: Directory },
    /// It is bootstrapping a cluster with the nodes that were empty when it probed them.
    Founding { seen: Vec<(NodeId, Directory)> },
    /// It belongs to a cluster.
    Member { cluster_id: Arc<str> },
}

/// Whether a process may act as its node, from the least to the most restrictive answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MemberStatus {
    Current,
    /// The node has a newer incarnation, which is not running.
    Replaced,
    /// It is not known yet whether another process with this node id is alive.
    Undecided,
    /// Another live process has this node id.
    InUse,
    Removed,
}

/// The metadata leader's answer to a node that suspects its data directory of being an older copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RollbackVerdict {
    Unconfirmed,
    /// Confirmed, but the named Raft group has no majority without the node.
    NoMajority(String),
    /// Confirmed: the node may rejoin as a new incarnation.
    Rejoin,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// Asks for the receiver's bootstrap state. `peers` is a fingerprint of the sender's configured peer list.
    Probe { peers: u64 },
    /// Asks to join the cluster with this empty directory.
    Join { directory: Directory },
    /// For the leader of the metadata group.
    Propose(Proposal),
    /// Leader and ISR changes in the groups that the sender leads.
    LeaderAndIsr(Vec<LeaderAndIsr>),
    /// The compaction progress of the logs that the sender hosts.
    Clean(Vec<CleanLog>),
    /// Whether the asking node's disk is full.
    Full(bool),
    /// All groups whose replica on the asking node is damaged.
    Damaged(Vec<GroupUid>),
    /// Asks the receiver to transfer leadership of these groups to these nodes.
    HandTo(Vec<(GroupUid, NodeId)>),
    /// Asks the metadata leader for the quorum status.
    Quorum,
    /// A forwarded admin request.
    Admin(Bytes),
    /// May the process `boot` act as this incarnation of the sender? 0 stands for an empty directory.
    MemberStatus { incarnation: u64, boot: u64 },
    /// For the metadata leader: is the sender's data directory an older copy?
    ConfirmRollback {
        incarnation: u64,
        lost: Option<LostEntries>,
    },
    /// For a replica or its leader: up to which index does the replica hold the log?
    HeldIndex {
        group: GroupUid,
        node: NodeId,
        incarnation: u64,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    BootstrapState(BootstrapState),
    /// The incarnation assigned to the node, and the cluster it joined.
    Admitted {
        incarnation: u64,
        cluster_id: Arc<str>,
    },
    /// The request was accepted; a proposal is on its way into the log.
    Taken,
    /// Ask this node instead, if any is known.
    NotLeader(Option<NodeId>),
    Refused(String),
    Quorum(Quorum),
    /// The response to a forwarded admin request.
    Admin(Bytes),
    MemberStatus(MemberStatus),
    Rollback(RollbackVerdict),
    HeldIndex(u64),
}

/// Handles requests and messages from other nodes. Requests that need components that have not started yet are
/// rejected.
pub struct PeerRequestHandler {
    standing: watch::Receiver<BootstrapState>,
    /// Fingerprint of this node's configured peer list.
    peers: u64,
    services: OnceLock<Services>,
    /// Liveness changes not yet delivered to the shard, because it did not exist yet or its queue was full.
    untold: Mutex<BTreeMap<NodeId, Liveness>>,
    metrics: Arc<Metrics>,
}

struct Services {
    shard: ShardRouter,
    broker: Broker,
    desk: Arc<Desk>,
}

impl PeerRequestHandler {
    pub fn new(
        standing: watch::Receiver<BootstrapState>,
        peers: u64,
        metrics: Arc<Metrics>,
    ) -> PeerRequestHandler {
        PeerRequestHandler {
            standing,
            peers,
            services: OnceLock::new(),
            untold: Mutex::default(),
            metrics,
        }
    }

    /// Starts delivering Raft messages and accepting proposals.
    pub(crate) fn open(&self, shard: ShardRouter, broker: Broker, desk: Arc<Desk>) {
        // The components are created once per process.
        _ = self.services.set(Services {
            shard,
            broker,
            desk,
        });
        self.tell_changes();
    }

    /// Liveness is edge-triggered, so no change may be lost: the newest one of each node is retried until the shard
    /// accepts it.
    fn tell_changes(&self) {
        let Some(services) = self.services.get() else {
            return;
        };
        let mut untold = self.untold.lock().unwrap_or_else(PoisonError::into_inner);
        untold.retain(|_, change| !services.shard.report_liveness(*change));
    }

    fn standing(&self, peers: u64) -> Reply {
        // Nodes that bootstrap a cluster must agree on its peer list; a joining node may be new to all members.
        let is_member = matches!(*self.standing.borrow(), BootstrapState::Member { .. });
        if peers != self.peers && !is_member {
            return Reply::Refused(
                "`cluster.peers` differs between the nodes: write the same list everywhere"
                    .to_owned(),
            );
        }
        Reply::BootstrapState(self.standing.borrow().clone())
    }
}

impl Inbox for PeerRequestHandler {
    fn messages(&self, from: NodeId, mut messages: Vec<GroupMessage>) {
        self.tell_changes();
        if let Some(services) = self.services.get() {
            services.shard.deliver_messages(from, &mut messages);
        }
    }

    fn call(&self, from: NodeId, request: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let request = match Request::decode(&request) {
            Ok(request) => request,
            Err(error) => {
                let refusal = format!("a request that cannot be read: {error}");
                return std::future::ready(Err(refusal)).boxed();
            }
        };
        if let Request::Probe { peers } = request {
            return std::future::ready(Ok(self.standing(peers).encode())).boxed();
        }
        let Some(services) = self.services.get() else {
            let early = Reply::NotLeader(None).encode();
            return std::future::ready(Ok(early)).boxed();
        };
        if !services.broker.is_peer(from) && !request.is_open_to(from) {
            // A node that has just registered elsewhere tries again.
            return std::future::ready(Ok(Reply::NotLeader(None).encode())).boxed();
        }
        let (broker, shard) = (services.broker.clone(), services.shard.clone());
        let desk = services.desk.clone();
        async move {
            let reply = match request {
                Request::Probe { .. } => unreachable!("it is answered above"),
                Request::LeaderAndIsr(news) => {
                    shard.deliver_update(from, NodeUpdate::LeaderAndIsr(news));
                    Reply::Taken
                }
                Request::Clean(logs) => {
                    shard.deliver_update(from, NodeUpdate::CleanOffsets(logs));
                    Reply::Taken
                }
                Request::Full(is_full) => {
                    shard.deliver_update(from, NodeUpdate::LeaderIneligible(is_full));
                    Reply::Taken
                }
                Request::Damaged(groups) => {
                    shard.deliver_update(from, NodeUpdate::Damaged(groups));
                    Reply::Taken
                }
                Request::Join { directory } => broker.admit(from, directory).await,
                Request::Propose(proposal) => broker.take(proposal).await,
                Request::HandTo(wanted) => {
                    shard.transfer_to_nodes(wanted);
                    Reply::Taken
                }
                Request::Quorum => match broker.quorum_here().await {
                    Some(quorum) => Reply::Quorum(quorum),
                    None => Reply::NotLeader(None),
                },
                Request::Admin(question) => Reply::Admin(desk.answer(&question).await.into()),
                Request::MemberStatus { incarnation, boot } => {
                    Reply::MemberStatus(broker.member_status(from, incarnation, boot).await)
                }
                Request::ConfirmRollback { incarnation, lost } => {
                    let verdict = broker.confirm_rollback(from, incarnation, lost).await;
                    verdict.map_or(Reply::NotLeader(None), Reply::Rollback)
                }
                Request::HeldIndex {
                    group,
                    node,
                    incarnation,
                } => {
                    let index = broker.held_index_here(group, node, incarnation).await;
                    index.map_or(Reply::NotLeader(None), Reply::HeldIndex)
                }
            };
            Ok(reply.encode())
        }
        .boxed()
    }

    fn liveness(&self, change: Liveness) {
        match change {
            Liveness::Alive { node, .. } | Liveness::Suspect { node, .. } => {
                let mut untold = self.untold.lock().unwrap_or_else(PoisonError::into_inner);
                untold.insert(node, change);
            }
            Liveness::Unreachable(_) => {
                // If this is lost, Raft detects it by itself, only later.
                if let Some(services) = self.services.get() {
                    services.shard.report_liveness(change);
                }
            }
        }
        self.tell_changes();
    }
}

const VERSION: u8 = 2;

impl Request {
    /// Sends the request to a node; none without a readable reply in time.
    pub(crate) async fn send(&self, peers: &Peers, to: NodeId, timeout: Duration) -> Option<Reply> {
        let reply = peers.call(to, self.encode(), timeout).await.ok()?;
        Reply::decode(&reply).ok()
    }

    /// Whether a node that is not a member may send it: to join, or to learn that it was removed.
    fn is_open_to(&self, sender: NodeId) -> bool {
        match self {
            Request::Propose(proposal) => {
                matches!(&proposal.command, Command::RegisterNode(node) if node.id == sender)
            }
            Request::Probe { .. }
            | Request::Join { .. }
            | Request::MemberStatus { .. }
            | Request::Admin(_) => true,
            _ => false,
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Writer::new();
        out.u8(VERSION);
        match self {
            Request::Probe { peers } => out.u8(1).u64(*peers),
            Request::Join { directory } => out.u8(2).raw(directory),
            Request::Propose(proposal) => out.u8(3).raw(&proposal.encode()),
            Request::LeaderAndIsr(news) => {
                out.u8(4).count(news.len());
                news.iter().for_each(|leads| leads.write(&mut out));
                &mut out
            }
            Request::HandTo(wanted) => {
                out.u8(6).count(wanted.len());
                for (group, node) in wanted {
                    out.u64(group.0).u64(node.0);
                }
                &mut out
            }
            Request::Quorum => out.u8(7),
            Request::Clean(logs) => {
                out.u8(8).count(logs.len());
                logs.iter().for_each(|log| log.write(&mut out));
                &mut out
            }
            Request::Full(is_full) => out.u8(9).u8((*is_full).into()),
            Request::Damaged(groups) => {
                out.u8(10).count(groups.len());
                groups.iter().for_each(|group| _ = out.u64(group.0));
                &mut out
            }
            Request::Admin(question) => out.u8(5).blob(question),
            Request::MemberStatus { incarnation, boot } => out.u8(11).u64(*incarnation).u64(*boot),
            Request::ConfirmRollback { incarnation, lost } => {
                out.u8(12).u64(*incarnation);
                match lost {
                    Some(lost) => out.u8(1).u64(lost.group.0).u64(lost.leader.0),
                    None => out.u8(0),
                }
            }
            Request::HeldIndex {
                group,
                node,
                incarnation,
            } => out.u8(13).u64(group.0).u64(node.0).u64(*incarnation),
        };
        out.finish()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Request, WireError> {
        let mut input = Reader::new(bytes);
        version(&mut input)?;
        let request = match input.u8()? {
            1 => Request::Probe {
                peers: input.u64()?,
            },
            2 => Request::Join {
                directory: input.array()?,
            },
            3 => {
                return Ok(Request::Propose(Proposal::decode(
                    &bytes[input.position()..],
                )?));
            }
            4 => Request::LeaderAndIsr(
                (0..input.count(16)?)
                    .map(|_| LeaderAndIsr::read(&mut input))
                    .collect::<Result<_, _>>()?,
            ),
            6 => Request::HandTo(
                (0..input.count(16)?)
                    .map(|_| Ok((GroupUid(input.u64()?), NodeId(input.u64()?))))
                    .collect::<Result<_, _>>()?,
            ),
            7 => Request::Quorum,
            8 => Request::Clean(
                (0..input.count(32)?)
                    .map(|_| CleanLog::read(&mut input))
                    .collect::<Result<_, _>>()?,
            ),
            9 => Request::Full(input.u8()? != 0),
            10 => Request::Damaged(
                (0..input.count(8)?)
                    .map(|_| input.u64().map(GroupUid))
                    .collect::<Result<_, _>>()?,
            ),
            5 => Request::Admin(Bytes::copy_from_slice(input.blob()?)),
            11 => Request::MemberStatus {
                incarnation: input.u64()?,
                boot: input.u64()?,
            },
            12 => Request::ConfirmRollback {
                incarnation: input.u64()?,
                lost: match input.u8()? {
                    0 => None,
                    _ => Some(LostEntries {
                        group: GroupUid(input.u64()?),
                        leader: NodeId(input.u64()?),
                    }),
                },
            },
            13 => Request::HeldIndex {
                group: GroupUid(input.u64()?),
                node: NodeId(input.u64()?),
                incarnation: input.u64()?,
            },
            other => return Err(input.unknown("request of a node", other.into())),
        };
        input.end()?;
        Ok(request)
    }
}

impl Reply {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Writer::new();
        out.u8(VERSION);
        match self {
            Reply::BootstrapState(BootstrapState::Empty { directory }) => {
                _ = out.u8(1).raw(directory)
            }
            Reply::BootstrapState(BootstrapState::Founding { seen }) => {
                out.u8(2).count(seen.len());
                for (node, directory) in seen {
                    out.u64(node.0).raw(directory);
                }
            }
            Reply::BootstrapState(BootstrapState::Member { cluster_id }) => {
                _ = out.u8(3).text(cluster_id)
            }
            Reply::Admitted {
                incarnation,
                cluster_id,
            } => _ = out.u8(4).u64(*incarnation).text(cluster_id),
            Reply::Taken => _ = out.u8(5),
            // `u64::MAX` is never a node id.
            Reply::NotLeader(leader) => {
                _ = out.u8(6).u64(leader.map_or(u64::MAX, |leader| leader.0));
            }
            Reply::Refused(reason) => _ = out.u8(7).text(reason),
            Reply::Quorum(quorum) => write_quorum(out.u8(9), quorum),
            Reply::Admin(answer) => _ = out.u8(8).blob(answer),
            Reply::MemberStatus(status) => _ = out.u8(10).u8(*status as u8),
            Reply::Rollback(RollbackVerdict::Unconfirmed) => _ = out.u8(11),
            Reply::Rollback(RollbackVerdict::NoMajority(group)) => _ = out.u8(12).text(group),
            Reply::Rollback(RollbackVerdict::Rejoin) => _ = out.u8(13),
            Reply::HeldIndex(index) => _ = out.u8(14).u64(*index),
        }
        out.finish()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Reply, WireError> {
        let mut input = Reader::new(bytes);
        version(&mut input)?;
        let reply = match input.u8()? {
            1 => Reply::BootstrapState(BootstrapState::Empty {
                directory: input.array()?,
            }),
            2 => {
                let seen = (0..input.count(24)?)
                    .map(|_| Ok((NodeId(input.u64()?), input.array()?)))
                    .collect::<Result<_, _>>()?;
                Reply::BootstrapState(BootstrapState::Founding { seen })
            }
            3 => Reply::BootstrapState(BootstrapState::Member {
                cluster_id: input.text()?.into(),
            }),
            4 => Reply::Admitted {
                incarnation: input.u64()?,
                cluster_id: input.text()?.into(),
            },
            5 => Reply::Taken,
            6 => {
                let leader = input.u64()?;
                Reply::NotLeader((leader != u64::MAX).then_some(NodeId(leader)))
            }
            7 => Reply::Refused(input.text()?),
            9 => Reply::Quorum(read_quorum(&mut input)?),
            8 => Reply::Admin(Bytes::copy_from_slice(input.blob()?)),
            10 => Reply::MemberStatus(match input.u8()? {
                0 => MemberStatus::Current,
                1 => MemberStatus::Replaced,
                2 => MemberStatus::Undecided,
                3 => MemberStatus::InUse,
                4 => MemberStatus::Removed,
                other => return Err(input.unknown("member status", other.into())),
            }),
            11 => Reply::Rollback(RollbackVerdict::Unconfirmed),
            12 => Reply::Rollback(RollbackVerdict::NoMajority(input.text()?)),
            13 => Reply::Rollback(RollbackVerdict::Rejoin),
            14 => Reply::HeldIndex(input.u64()?),
            other => return Err(input.unknown("reply of a node", other.into())),
        };
        input.end()?;
        Ok(reply)
    }
}

fn write_quorum(out: &mut Writer, quorum: &Quorum) {
    out.u64(quorum.leader.0)
        .i32(quorum.epoch)
        .u64(quorum.committed)
        .count(quorum.members.len());
    for member in &quorum.members {
        out.u64(member.node.0)
            .u8(member.votes.into())
            .u64(member.matched);
    }
}

fn read_quorum(input: &mut Reader<'_>) -> Result<Quorum, WireError> {
    Ok(Quorum {
        leader: NodeId(input.u64()?),
        epoch: input.i32()?,
        committed: input.u64()?,
        members: (0..input.count(17)?)
            .map(|_| {
                Ok(QuorumMember {
                    node: NodeId(input.u64()?),
                    votes: input.u8()? != 0,
                    matched: input.u64()?,
                })
            })
            .collect::<Result<_, _>>()?,
    })
}

fn version(input: &mut Reader<'_>) -> Result<(), WireError> {
    match input.u8()? {
        VERSION => Ok(()),
        other => Err(input.unknown("version of a request", other.into())),
    }
}

#[cfg(test)]
mod tests;
