//! Requests between nodes other than Raft messages, such as bootstrap probes, joins and forwarded proposals.
//!
//! Their encoding is derived, and a variant is encoded as its position, so a new one goes at the end.

mod description;
mod traced;
mod transactions;
mod types;

use std::time::Duration;

use bytes::Bytes;
use chronik_core::catalog::{Command, Proposal};
use chronik_core::feature::{FeatureLevel, LevelRange};
use chronik_core::hibernation::Digest;
use chronik_core::ids::{ClusterHistory, GroupUid, NodeId, TopicId};
use chronik_core::membership::fencing::{LostEntries, MemberStatus, RollbackVerdict};
use chronik_core::membership::witness::{Committed, Exchange};
use chronik_core::partition::manifest::Object;
use chronik_core::repair::Offer;
use chronik_core::tier::Holding;
use chronik_core::tier::backup::{Commit, Side};
use chronik_core::wire::{Reader, WireError, Writer, at_most};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::peer::{CALL_BYTES, CallError, Peers};
use crate::storage::DirectoryId;
use crate::telemetry::traces::{ErrorName, Span, TraceContext, VariantName};

pub(crate) use description::NodeDescription;
pub(crate) use traced::split_context;
pub(crate) use transactions::{MAX_TRANSACTION_REQUESTS, TransactionReply, TransactionRequest};
pub(crate) use types::{CleanLog, LeaderAndIsr};
pub use types::{Quorum, QuorumMember};

/// The bootstrap state of a node, as reported to a node with an empty directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BootstrapState {
    /// It belongs to no cluster yet.
    Empty { directory: DirectoryId },
    /// It is bootstrapping a cluster with the nodes that were empty when it, or a node that began earlier, probed them.
    Bootstrapping { seen: Vec<(NodeId, DirectoryId)> },
    /// It belongs to a cluster.
    Member { cluster: ClusterHistory },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Asks for the receiver's bootstrap state. `peers` is a fingerprint of the sender's configured peer list.
    Probe { peers: u64 },
    /// Asks to join the cluster with this empty directory. `levels` are those that the sender supports.
    Join {
        directory: DirectoryId,
        levels: LevelRange,
    },
    /// For the leader of the metadata group.
    Propose(Proposal),
    /// Leader and ISR changes in the groups that the sender leads.
    LeaderAndIsr(Vec<LeaderAndIsr>),
    /// The compaction progress of the logs that the sender hosts.
    CleanOffsets(Vec<CleanLog>),
    /// Whether the sender is ineligible to lead: its disk is full, or it is shutting down.
    LeaderIneligible {
        is_ineligible: bool,
        is_disk_full: bool,
    },
    /// All groups whose replica on the sender is damaged. None of its replicas is incomplete.
    Damaged(Vec<GroupUid>),
    /// Of the partitions that the sender believes the receiver to lead.
    Digest(Digest),
    /// The sender is not ready, and asks for all leader and ISR updates.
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
    /// For the metadata leader: can every Raft group do without the sender's data, which it cannot use?
    ConfirmRejoin,
    /// For a replica or its leader: up to which index does the replica hold the log?
    HeldIndex {
        group: GroupUid,
        node: NodeId,
        incarnation: u64,
    },
    /// Asks for the first entries of a range that is damaged or missing on the sender.
    Entries {
        group: GroupUid,
        first_index: u64,
        last_index: u64,
    },
    /// Asks a leader to read the next part of its log.
    VerifyLog { group: GroupUid, first_index: u64 },
    /// For transaction coordinators or partition leaders on the receiver.
    Transactions(
        #[serde(deserialize_with = "at_most::<MAX_TRANSACTION_REQUESTS, _, _>")]
        Vec<TransactionRequest>,
    ),
    /// Asks where the receiver's disk begins for a partition, and whether it has more to backfill.
    LocalStart { group: GroupUid },
    /// For a leader: the sender found these objects missing or damaged.
    DamagedObjects {
        group: GroupUid,
        #[serde(deserialize_with = "at_most::<MAX_REPORTED_OBJECTS, _, _>")]
        objects: Vec<Object>,
    },
    /// Tells how far the log of the process `boot` is durable, and what it has heard from the receiver. Feature level 2.
    Positions { boot: u64, exchange: Exchange },
    /// Asks for the receiver's commit index in these groups, whose only voter the sender is. Feature level 2.
    Commits(Vec<GroupUid>),
    /// The sender is about to take the cut of a backup that leaves out these topics. Feature level 2.
    JoinCut { cut: u64, excluded: Vec<TopicId> },
    /// For the node that takes this cut: on which side of it are these transactions? Feature level 2.
    PlaceCommits { cut: u64, commits: Vec<Commit> },
    /// Replaces [`Request::Damaged`] while the sender also has replicas that lack older records. Feature level 2.
    Impaired {
        damaged: Vec<GroupUid>,
        incomplete: Vec<GroupUid>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    BootstrapState(BootstrapState),
    /// The incarnation assigned to the node, and the cluster it joined.
    Admitted {
        incarnation: u64,
        cluster: ClusterHistory,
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
    Transactions(
        #[serde(deserialize_with = "at_most::<MAX_TRANSACTION_REQUESTS, _, _>")]
        Vec<TransactionReply>,
    ),
    /// `None` if the node has no log of the partition.
    LocalStart(Option<Holding>),
    Positions(Exchange),
    /// One for each of the groups of which the node has a replica.
    Commits(Vec<Committed>),
    /// `None` if the cut has ended.
    Side(Option<Side>),
}

pub(crate) const MAX_REPORTED_OBJECTS: usize = 64;

/// The first byte of an encoded request or reply.
const VERSION: u8 = 3;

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
        let request = traced::prepend_context(span.context(), self.encode());
        let reply = span.run(peers.call(to, request, timeout)).await;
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

    /// Whether a node may send it. One that is no member may only join, learn that it was removed, or tell a
    /// single node that its directory is from before the cluster grew.
    pub(crate) fn is_allowed_from(&self, sender: NodeId, is_member: bool) -> bool {
        match self {
            Request::Propose(proposal) => match &proposal.command {
                Command::RegisterNode(node) => node.id == sender,
                Command::RegisterVersion(version) => version.node == sender,
                // Also `Admit`: the member that receives `Join` proposes it, for the id of that request's sender.
                _ => is_member,
            },
            Request::Probe { .. }
            | Request::Join { .. }
            | Request::MemberStatus { .. }
            | Request::Positions { .. } => true,
            _ => is_member,
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        encode_frame(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Request, WireError> {
        let request = decode_frame(bytes)?;
        if let Request::Propose(proposal) = &request
            && let Some(level) = proposal.command.unsupported_level()
        {
            return Err(Reader::new(bytes).unknown("feature level", level.0.into()));
        }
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
        encode_frame(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Reply, WireError> {
        decode_frame(bytes)
    }
}

fn encode_frame(message: &impl Serialize) -> Bytes {
    let mut out = Writer::new();
    out.u8(VERSION).value(message);
    out.finish()
}

fn decode_frame<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    let mut input = Reader::new(bytes);
    let version = input.u8()?;
    if version != VERSION {
        return Err(input.unknown("request version", version.into()));
    }

    let message = input.value(CALL_BYTES)?;
    input.end()?;
    Ok(message)
}

#[cfg(test)]
mod tests;
