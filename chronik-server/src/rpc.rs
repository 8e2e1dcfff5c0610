//! Requests between nodes other than Raft messages, such as bootstrap probes, joins and forwarded proposals.

mod description;
mod traced;
mod transactions;
mod types;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_core::catalog::{Command, Proposal};
use chronik_core::feature::{FeatureLevel, LevelRange};
use chronik_core::hibernation::Digest;
use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::repair::Offer;
use chronik_core::wire::{Reader, WireError, Writer};

use crate::peer::{CallError, Peers};
use crate::storage::DirectoryId;
use crate::telemetry::traces::{ErrorName, Span, TraceContext, VariantName};

pub(crate) use description::NodeDescription;
pub(crate) use traced::split_context;
pub(crate) use transactions::{MAX_TRANSACTION_REQUESTS, TransactionReply, TransactionRequest};
pub(crate) use types::{CleanLog, LeaderAndIsr, LostEntries};
pub use types::{Quorum, QuorumMember};

/// The bootstrap state of a node, as reported to a node with an empty directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapState {
    /// It belongs to no cluster yet.
    Empty { directory: DirectoryId },
    /// It is bootstrapping a cluster with the nodes that were empty when it, or a node that began earlier, probed them.
    Bootstrapping { seen: Vec<(NodeId, DirectoryId)> },
    /// It belongs to a cluster.
    Member { cluster_id: Arc<str> },
}

/// Whether a process may act as its node, from the least to the most restrictive.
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
    /// A recovery declared this incarnation lost. Only a catalog of the feature level of recovery can say so.
    Barred = 88,
}

/// The metadata leader's reply to a node that suspects its data directory of being an older copy, or found it
/// damaged.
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
    /// Asks to join the cluster with this empty directory. `levels` are sent only to a cluster that is above level 1.
    Join {
        directory: DirectoryId,
        levels: Option<LevelRange>,
    },
    /// For the leader of the metadata group.
    Propose(Proposal),
    /// Leader and ISR changes in the groups that the sender leads.
    LeaderAndIsr(Vec<LeaderAndIsr>),
    /// The compaction progress of the logs that the sender hosts.
    CleanOffsets(Vec<CleanLog>),
    /// Whether the sender is ineligible to lead: its disk is full, or it is shutting down.
    LeaderIneligible(bool),
    /// All groups whose replica on the sender is damaged.
    Damaged(Vec<GroupUid>),
    /// Of the partitions that the sender believes the receiver to lead. Needs `Feature::Hibernation`.
    Digest(Digest),
    /// The sender is not ready, and asks for all leader and ISR updates. Needs `Feature::Hibernation`.
    Starting,
    /// Asks the receiver to transfer leadership of these groups to these nodes.
    TransferLeadership(Vec<(GroupUid, NodeId)>),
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
    /// For the metadata leader: can every Raft group do without the sender's data, which is damaged?
    ConfirmRejoin,
    /// For a replica or its leader: up to which index does the replica hold the log?
    HeldIndex {
        group: GroupUid,
        node: NodeId,
        incarnation: u64,
    },
    /// Asks for the first entries of a range that is damaged on the sender. Needs `Feature::Repair`.
    Entries {
        group: GroupUid,
        first_index: u64,
        last_index: u64,
    },
    /// Asks a leader to read the next part of its log. Needs `Feature::Repair`.
    VerifyLog { group: GroupUid, first_index: u64 },
    /// For transaction coordinators or partition leaders on the receiver. Needs `Feature::Transactions`.
    Transactions(Vec<TransactionRequest>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    BootstrapState(BootstrapState),
    /// The incarnation assigned to the node, and the cluster it joined.
    Admitted {
        incarnation: u64,
        cluster_id: Arc<str>,
    },
    /// The joining node does not support the cluster's feature level, which is this one.
    UnsupportedLevel(FeatureLevel),
    /// The request was accepted; a proposal is on its way into the log.
    Accepted,
    /// Ask this node instead, if any is known.
    NotLeader(Option<NodeId>),
    Rejected(String),
    Quorum(Quorum),
    /// The response to a forwarded admin request.
    Admin(Bytes),
    MemberStatus(MemberStatus),
    Rollback(RollbackVerdict),
    HeldIndex(u64),
    Offer(Offer),
    /// The log can be read up to this index; `u64::MAX` at its end.
    Verified {
        next_index: u64,
    },
    /// One for each request, in order.
    Transactions(Vec<TransactionReply>),
}

/// Rejects a join request without levels. A program from before feature levels logs the text; a later one recognizes it
/// and sends its levels, so the text never changes.
pub(crate) const LEVELS_REQUIRED: &str =
    "the cluster is above feature level 1; upgrade this node to the version of the other nodes";

const VERSION: u8 = 2;

impl Request {
    /// Sends the request to a node; none without a readable reply in time.
    pub(crate) async fn send(&self, peers: &Peers, to: NodeId, timeout: Duration) -> Option<Reply> {
        self.call(peers, to, timeout).await.ok().flatten()
    }

    /// Like [`Request::send`], with the reason why no reply arrived. The receiver continues the current trace.
    pub(crate) async fn call(
        &self,
        peers: &Peers,
        to: NodeId,
        timeout: Duration,
    ) -> Result<Option<Reply>, CallError> {
        let span = Span::for_call(format_args!("peer/{}", VariantName(self)));
        span.set_number("chronik.peer.id", to.0);
        let send = |request, timeout| peers.call(to, request, timeout);
        let sent = traced::send_with_context(span.context(), self.encode(), timeout, send);
        let reply = span.run(sent).await;
        let reply = reply.map(|reply| Reply::decode(&reply).ok());
        match &reply {
            Ok(Some(reply)) => reply.record_failure(&span),
            Ok(None) => span.fail("UNREADABLE_REPLY"),
            Err(error) => span.fail(ErrorName(error)),
        }

        reply
    }

    /// Starts the receiver's span, if the sender traces the request.
    pub(crate) fn start_span(&self, parent: Option<TraceContext>, from: NodeId) -> Span {
        let span = parent
            .map(|parent| {
                Span::for_remote_parent(format_args!("peer/{}", VariantName(self)), parent)
            })
            .unwrap_or_default();
        span.set_number("chronik.peer.id", from.0);
        span
    }

    /// Whether a node may send it. One that is no member may only join, or learn that it was removed.
    pub(crate) fn is_allowed_from(&self, sender: NodeId, is_member: bool) -> bool {
        match self {
            Request::Propose(proposal) => match &proposal.command {
                Command::RegisterNode(node) => node.id == sender,
                Command::RegisterVersion(version) => version.node == sender,
                // Also `Admit`: the member that receives `Join` proposes it, for the id of that request's sender.
                _ => is_member,
            },
            Request::Probe { .. } | Request::Join { .. } | Request::MemberStatus { .. } => true,
            _ => is_member,
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Writer::new();
        out.u8(VERSION);
        match self {
            Request::Probe { peers } => out.u8(1).u64(*peers),
            Request::Join { directory, levels } => match levels {
                None => out.u8(2).raw(directory),
                Some(levels) => levels.write(out.u8(64).raw(directory)),
            },
            Request::Propose(proposal) => out.u8(3).raw(&proposal.encode()),
            Request::LeaderAndIsr(updates) => {
                out.u8(4).count(updates.len());
                updates.iter().for_each(|update| update.write(&mut out));
                &mut out
            }
            Request::TransferLeadership(transfers) => {
                out.u8(6).count(transfers.len());
                for (group, node) in transfers {
                    out.u64(group.0).u64(node.0);
                }
                &mut out
            }
            Request::Quorum => out.u8(7),
            Request::ConfirmRejoin => out.u8(24),
            Request::CleanOffsets(logs) => {
                out.u8(8).count(logs.len());
                logs.iter().for_each(|log| log.write(&mut out));
                &mut out
            }
            Request::LeaderIneligible(is_ineligible) => out.u8(9).u8((*is_ineligible).into()),
            Request::Digest(digest) => {
                digest.write(out.u8(174));
                &mut out
            }
            Request::Starting => out.u8(175),
            Request::Damaged(groups) => {
                out.u8(10).count(groups.len());
                groups.iter().for_each(|group| _ = out.u64(group.0));
                &mut out
            }
            Request::Admin(request) => out.u8(5).blob(request),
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
            Request::Entries {
                group,
                first_index,
                last_index,
            } => out.u8(112).u64(group.0).u64(*first_index).u64(*last_index),
            Request::VerifyLog { group, first_index } => out.u8(113).u64(group.0).u64(*first_index),
            Request::Transactions(requests) => {
                out.u8(160).count(requests.len());
                requests.iter().for_each(|request| request.write(&mut out));
                &mut out
            }
        };

        out.finish()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Request, WireError> {
        let mut input = Reader::new(bytes);
        check_version(&mut input)?;
        let request = match input.u8()? {
            1 => Request::Probe {
                peers: input.u64()?,
            },
            // True only for a test's stand-in for an older program.
            64 if FeatureLevel::newest() == FeatureLevel::V1 => {
                return Err(input.unknown("request type", 64));
            }
            tag @ (2 | 64) => Request::Join {
                directory: input.array()?,
                levels: match tag {
                    2 => None,
                    _ => Some(LevelRange::read(&mut input)?),
                },
            },
            3 => {
                let proposal = Proposal::decode(&bytes[input.position()..])?;
                return match &proposal.command {
                    // Only old logs hold these, and they cannot be encoded again.
                    Command::Reassign(plan) if plan.is_legacy => {
                        Err(input.unknown("request type", 3))
                    }
                    _ => Ok(Request::Propose(proposal)),
                };
            }
            4 => Request::LeaderAndIsr(
                (0..input.count(16)?)
                    .map(|_| LeaderAndIsr::read(&mut input))
                    .collect::<Result<_, _>>()?,
            ),
            6 => Request::TransferLeadership(
                (0..input.count(16)?)
                    .map(|_| Ok((GroupUid(input.u64()?), NodeId(input.u64()?))))
                    .collect::<Result<_, _>>()?,
            ),
            7 => Request::Quorum,
            8 => Request::CleanOffsets(
                (0..input.count(32)?)
                    .map(|_| CleanLog::read(&mut input))
                    .collect::<Result<_, _>>()?,
            ),
            9 => Request::LeaderIneligible(input.u8()? != 0),
            174 => Request::Digest(Digest::read(&mut input)?),
            175 => Request::Starting,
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
            24 => Request::ConfirmRejoin,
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
            112 => Request::Entries {
                group: GroupUid(input.u64()?),
                first_index: input.u64()?,
                last_index: input.u64()?,
            },
            113 => Request::VerifyLog {
                group: GroupUid(input.u64()?),
                first_index: input.u64()?,
            },
            160 => Request::Transactions(transactions::read_all(
                &mut input,
                TransactionRequest::read,
            )?),
            other => return Err(input.unknown("request type", other.into())),
        };
        input.end()?;
        Ok(request)
    }
}

impl Reply {
    /// Fails the request's span if this reply is a refusal.
    pub(crate) fn record_failure(&self, span: &Span) {
        if matches!(self, Reply::NotLeader(_) | Reply::Rejected(_)) {
            span.fail(ErrorName(self));
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Writer::new();
        out.u8(VERSION);
        match self {
            Reply::BootstrapState(BootstrapState::Empty { directory }) => {
                _ = out.u8(1).raw(directory)
            }
            Reply::BootstrapState(BootstrapState::Bootstrapping { seen }) => {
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
            Reply::UnsupportedLevel(level) => _ = out.u8(64).u16(level.0),
            Reply::Accepted => _ = out.u8(5),
            // `u64::MAX` is never a node id.
            Reply::NotLeader(leader) => {
                _ = out.u8(6).u64(leader.map_or(u64::MAX, |leader| leader.0));
            }
            Reply::Rejected(reason) => _ = out.u8(7).text(reason),
            Reply::Quorum(quorum) => quorum.write(out.u8(9)),
            Reply::Admin(response) => _ = out.u8(8).blob(response),
            Reply::MemberStatus(status) => _ = out.u8(10).u8(*status as u8),
            Reply::Rollback(RollbackVerdict::Unconfirmed) => _ = out.u8(11),
            Reply::Rollback(RollbackVerdict::NoMajority(group)) => _ = out.u8(12).text(group),
            Reply::Rollback(RollbackVerdict::Rejoin) => _ = out.u8(13),
            Reply::HeldIndex(index) => _ = out.u8(14).u64(*index),
            Reply::Offer(offer) => offer.write(out.u8(112)),
            Reply::Verified { next_index } => _ = out.u8(113).u64(*next_index),
            Reply::Transactions(replies) => {
                out.u8(160).count(replies.len());
                replies.iter().for_each(|reply| reply.write(&mut out));
            }
        }

        out.finish()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Reply, WireError> {
        let mut input = Reader::new(bytes);
        check_version(&mut input)?;
        let reply = match input.u8()? {
            1 => Reply::BootstrapState(BootstrapState::Empty {
                directory: input.array()?,
            }),
            2 => {
                let seen = (0..input.count(24)?)
                    .map(|_| Ok((NodeId(input.u64()?), input.array()?)))
                    .collect::<Result<_, _>>()?;
                Reply::BootstrapState(BootstrapState::Bootstrapping { seen })
            }
            3 => Reply::BootstrapState(BootstrapState::Member {
                cluster_id: input.text()?.into(),
            }),
            4 => Reply::Admitted {
                incarnation: input.u64()?,
                cluster_id: input.text()?.into(),
            },
            64 => Reply::UnsupportedLevel(FeatureLevel(input.u16()?)),
            5 => Reply::Accepted,
            6 => {
                let leader = input.u64()?;
                Reply::NotLeader((leader != u64::MAX).then_some(NodeId(leader)))
            }
            7 => Reply::Rejected(input.text()?),
            9 => Reply::Quorum(Quorum::read(&mut input)?),
            8 => Reply::Admin(Bytes::copy_from_slice(input.blob()?)),
            10 => Reply::MemberStatus(match input.u8()? {
                0 => MemberStatus::Current,
                1 => MemberStatus::Replaced,
                2 => MemberStatus::Undecided,
                3 => MemberStatus::InUse,
                4 => MemberStatus::Removed,
                88 => MemberStatus::Barred,
                other => return Err(input.unknown("member status", other.into())),
            }),
            11 => Reply::Rollback(RollbackVerdict::Unconfirmed),
            12 => Reply::Rollback(RollbackVerdict::NoMajority(input.text()?)),
            13 => Reply::Rollback(RollbackVerdict::Rejoin),
            14 => Reply::HeldIndex(input.u64()?),
            112 => Reply::Offer(Offer::read(&mut input)?),
            113 => Reply::Verified {
                next_index: input.u64()?,
            },
            160 => Reply::Transactions(transactions::read_all(&mut input, TransactionReply::read)?),
            other => return Err(input.unknown("reply type", other.into())),
        };
        input.end()?;
        Ok(reply)
    }
}

fn check_version(input: &mut Reader<'_>) -> Result<(), WireError> {
    match input.u8()? {
        VERSION => Ok(()),
        other => Err(input.unknown("request version", other.into())),
    }
}

#[cfg(test)]
mod tests;
