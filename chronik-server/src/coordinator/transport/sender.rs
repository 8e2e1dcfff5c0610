//! Routes requests to the leaders of their destinations. Those that are queued together share a call to each node.

use std::collections::{HashMap, HashSet};
use std::mem::{Discriminant, discriminant};
use std::time::Duration;

use chronik_core::ids::{GroupUid, NodeId};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::oneshot;

use super::receiver::{SERVE_TIMEOUT, TransactionReceiver, destination};
use crate::broker::{Broker, TransactionCall, TransactionQueue, View};
use crate::peer::Peers;
use crate::rpc::{MAX_TRANSACTION_REQUESTS, Reply, Request, TransactionReply, TransactionRequest};

const CALL_TIMEOUT: Duration = SERVE_TIMEOUT.saturating_add(Duration::from_secs(1));
/// Calls in flight per lane. Further requests wait for one to end, and then travel together.
const LANE_CALLS: usize = 64;
/// As many as the calls in flight can be replaced with, so none waits for longer than one call takes.
const LANE_REQUESTS: usize = LANE_CALLS * MAX_TRANSACTION_REQUESTS;
/// Maximum number of groups of requests that are taken from the queue at once.
const BURST: usize = 1024;

/// A call is answered when all its requests are, and an enlistment may wait for markers, so the kinds travel apart.
/// So do the requests for Raft groups that are failing, or one that cannot commit would take all calls to its node.
type LaneKey = (NodeId, Discriminant<TransactionRequest>, bool);

#[derive(Default)]
struct Lane {
    waiting: Vec<(TransactionRequest, Caller)>,
    in_flight: usize,
}

struct Caller {
    reply: oneshot::Sender<TransactionReply>,
    destination: Option<GroupUid>,
    is_marker: bool,
}

pub(super) struct Sender {
    broker: Broker,
    local: TransactionReceiver,
    peers: Peers,
    lanes: HashMap<LaneKey, Lane>,
    /// The destinations whose latest request has failed.
    failing: HashSet<GroupUid>,
    /// All partitions as of a catalog version. Only a failed marker needs them.
    partitions: Option<(u64, HashSet<GroupUid>)>,
}

impl Sender {
    pub(super) fn new(broker: Broker, local: TransactionReceiver, peers: Peers) -> Sender {
        Sender {
            broker,
            local,
            peers,
            lanes: HashMap::new(),
            failing: HashSet::new(),
            partitions: None,
        }
    }

    pub(super) async fn run(mut self, mut queue: TransactionQueue) {
        let local = self.local.clone();
        let peers = self.peers.clone();
        let own = self.broker.settings().node;
        let local = &local;
        let peers = &peers;
        let mut in_flight = FuturesUnordered::new();
        let mut queued = Vec::new();
        loop {
            tokio::select! {
                1.. = queue.recv_many(&mut queued, BURST) => {
                    let view = self.broker.view();
                    queued.drain(..).flatten().for_each(|call| self.route(&view, call));
                }
                Some((key, callers, replies)) = in_flight.next() => self.finish_call(key, callers, replies),
                else => return,
            }
            while let Some((key, calls)) = self.start_call() {
                let (requests, callers): (Vec<_>, Vec<_>) = calls.into_iter().unzip();
                in_flight.push(async move {
                    let replies = if key.0 == own {
                        local.serve(requests).await
                    } else {
                        call_peer(peers, key.0, requests).await
                    };
                    (key, callers, replies)
                });
            }
        }
    }

    fn route(&mut self, view: &View, (request, reply): TransactionCall) {
        let caller = Caller {
            reply,
            destination: destination(view, &request),
            is_marker: matches!(request, TransactionRequest::End { .. }),
        };
        let key = caller.destination.and_then(|group| {
            let node = view.leader(group).node?;
            let is_failing = self.failing.contains(&group);
            Some((node, discriminant(&request), is_failing))
        });
        let lane = key.map(|key| self.lanes.entry(key).or_default());
        match lane.filter(|lane| lane.waiting.len() < LANE_REQUESTS) {
            Some(lane) => lane.waiting.push((request, caller)),
            None => self.respond(caller, TransactionReply::Failed),
        }
    }

    fn start_call(&mut self) -> Option<(LaneKey, Vec<(TransactionRequest, Caller)>)> {
        let mut lanes = self.lanes.iter_mut();
        let (key, lane) =
            lanes.find(|(_, lane)| !lane.waiting.is_empty() && lane.in_flight < LANE_CALLS)?;
        lane.in_flight += 1;
        let count = lane.waiting.len().min(MAX_TRANSACTION_REQUESTS);
        Some((*key, lane.waiting.drain(..count).collect()))
    }

    fn finish_call(
        &mut self,
        key: LaneKey,
        callers: Vec<Caller>,
        mut replies: Vec<TransactionReply>,
    ) {
        self.lanes.entry(key).and_modify(|lane| lane.in_flight -= 1);
        replies.resize(callers.len(), TransactionReply::Failed);
        for (caller, reply) in callers.into_iter().zip(replies) {
            self.respond(caller, reply);
        }
    }

    fn respond(&mut self, caller: Caller, mut reply: TransactionReply) {
        if reply == TransactionReply::Failed {
            if caller.is_marker
                && caller
                    .destination
                    .is_some_and(|group| self.is_deleted(group))
            {
                reply = TransactionReply::Marked { is_appended: false };
            } else {
                self.broker
                    .metrics()
                    .partition_transaction
                    .failed_calls
                    .increment()
            }
        }

        if let Some(group) = caller.destination {
            match reply {
                TransactionReply::Failed => self.failing.insert(group),
                _ => self.failing.remove(&group),
            };
        }
        _ = caller.reply.send(reply);
    }

    /// A partition that this node's catalog does not know yet still needs its marker.
    fn is_deleted(&mut self, group: GroupUid) -> bool {
        let view = self.broker.view();
        let catalog = &view.catalog;
        self.partitions
            .take_if(|(version, _)| *version != catalog.version);
        let (_, partitions) = self.partitions.get_or_insert_with(|| {
            let partitions = catalog.topics.values().flat_map(|topic| &topic.partitions);
            (
                catalog.version,
                partitions.map(|partition| partition.group).collect(),
            )
        });
        group < catalog.next_group() && !partitions.contains(&group)
    }
}

/// Returns no replies if the call fails.
async fn call_peer(
    peers: &Peers,
    node: NodeId,
    requests: Vec<TransactionRequest>,
) -> Vec<TransactionReply> {
    match Request::Transactions(requests)
        .send(peers, node, CALL_TIMEOUT)
        .await
    {
        Some(Reply::Transactions(replies)) => replies,
        _ => Vec::new(),
    }
}
