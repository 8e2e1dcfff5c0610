//! Holds back reads until they are linearizable: a read must see everything that was acknowledged before it arrived,
//! whichever leader acknowledged it.
//!
//! It uses Raft's ReadIndex protocol. In one *round*, the leader has a majority confirm that it still leads, and
//! reports its commit index. All reads of a partition that arrive while one round is in flight share the next one. Most
//! reads need no round. These do:
//!
//! A fetch at the end of a follower's committed log, because a follower learns of a commit shortly after its leader. A
//! new leader that has not committed an entry of its term yet is treated like a follower.
//!
//! A query for the end offset, because the leader may have been deposed without knowing it yet.
//!
//! Every read on a leader whose event loop has stalled, until one round has confirmed that it still leads.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_core::ids::GroupUid;
use chronik_fault::injected;
use rustc_hash::FxHashMap;
use tokio::sync::oneshot;

use super::event::{Find, OffsetQuery, Query, Read, ReadError, ReadReply, Source};
use super::replica::{Replica, ReplicaTable};
use super::request::TrimError;
use crate::telemetry::metrics::Metrics;

/// Reads that wait to be confirmed. The working memory of their requests bounds their number.
pub(crate) struct ReadIndexQueue {
    /// A leader that is silent for this long has lost leadership: the reader should look for the new one.
    timeout: Duration,
    next_id: u64,
    waiting: BTreeMap<u64, Waiting>,
    /// For each partition, the rounds that reads are waiting for, oldest first.
    rounds: FxHashMap<GroupUid, VecDeque<AwaitedRound>>,
    metrics: Arc<Metrics>,
}

/// A request that reads the state of replicas, and may therefore have to wait for a round.
pub(crate) enum ReadRequest {
    Records(Box<Read>, ReadReply),
    Offset(Find),
    Query(Query),
    /// DeleteRecords counts as a read, because it checks the offset against the log's bounds before it proposes anything.
    DeleteRecords {
        group: GroupUid,
        offset: i64,
        reply: oneshot::Sender<Result<i64, TrimError>>,
    },
}

struct AwaitedRound {
    round: u64,
    /// The key of the read in [`ReadIndexQueue::waiting`].
    read_id: u64,
}

struct Waiting {
    request: ReadRequest,
    /// Number of partitions that are not confirmed yet.
    unconfirmed: usize,
    deadline: Instant,
}

impl ReadIndexQueue {
    pub(crate) fn new(timeout: Duration, metrics: Arc<Metrics>) -> ReadIndexQueue {
        ReadIndexQueue {
            timeout,
            next_id: 0,
            waiting: BTreeMap::new(),
            rounds: FxHashMap::default(),
            metrics,
        }
    }

    /// Returns the request if it can be served now. Otherwise keeps it, and starts ReadIndex in its partitions.
    pub(crate) fn admit(
        &mut self,
        mut request: ReadRequest,
        replicas: &mut ReplicaTable,
    ) -> Option<ReadRequest> {
        let groups = self.groups_to_confirm(&request, replicas);

        // Whether it is served now or after its rounds, the read may then be answered by a follower.
        if let ReadRequest::Records(read, _) = &mut request
            && read.source == Source::AnyReplica
        {
            read.source = Source::Confirmed;
        }
        if groups.is_empty() {
            return Some(request);
        }

        let id = self.next_id;
        self.next_id += 1;
        for group in &groups {
            if let Some(replica) = replicas.touch(*group) {
                let round = replica.group_mut().read_index();
                if replica.partition().is_some() {
                    let rounds = self.rounds.entry(*group).or_default();
                    if rounds.back().is_none_or(|newest| newest.round != round) {
                        self.metrics.raft.read_rounds.increment();
                    }
                    rounds.push_back(AwaitedRound { round, read_id: id });
                }
            }
        }

        let waiting = Waiting {
            request,
            unconfirmed: groups.len(),
            deadline: Instant::now() + self.timeout,
        };
        self.waiting.insert(id, waiting);
        self.metrics.raft.waiting_reads.add(1);
        None
    }

    /// Returns the groups in which a request has to wait for a round.
    fn groups_to_confirm(&self, request: &ReadRequest, replicas: &ReplicaTable) -> Vec<GroupUid> {
        // True for a leader whose event loop has stalled.
        let is_unconfirmed = |group: GroupUid| {
            let replica = replicas.get(group);
            replica.is_some_and(|replica| replica.group().awaits_confirmation())
        };

        let mut groups = Vec::new();
        match request {
            ReadRequest::Records(read, _) => {
                for partition in &read.partitions {
                    let needs_round = match read.source {
                        Source::AnyReplica => {
                            replicas.get(partition.group).is_some_and(|replica| {
                                may_be_stale(replica, partition.offset, read.read_committed)
                            })
                        }
                        Source::Leader | Source::Confirmed => is_unconfirmed(partition.group),
                        Source::Own | Source::Stale => false,
                    };
                    if needs_round {
                        groups.push(partition.group);
                    }
                }
            }
            ReadRequest::Offset(find) if find.source == Source::Stale => {}
            ReadRequest::Offset(find) => {
                let asks_leader_for_end = find.query == OffsetQuery::End
                    && !injected!(ReadNotConfirmed)
                    && replicas.is_leader(find.group);
                if asks_leader_for_end || is_unconfirmed(find.group) {
                    groups.push(find.group);
                }
            }
            ReadRequest::Query(Query::Describe {
                groups: described, ..
            }) => {
                groups.extend(
                    described
                        .iter()
                        .copied()
                        .filter(|group| is_unconfirmed(*group)),
                );
            }
            ReadRequest::Query(
                Query::Producers {
                    group,
                    source: Source::Leader,
                    ..
                }
                | Query::KeptState {
                    group,
                    source: Source::Leader,
                    ..
                },
            )
            | ReadRequest::DeleteRecords { group, .. } => {
                if is_unconfirmed(*group) {
                    groups.push(*group);
                }
            }
            ReadRequest::Query(_) => {}
        }
        groups
    }

    /// Returns the next request that has nothing more to wait for, now that a group's rounds up to `round` are confirmed
    /// and their entries are visible locally. Call it until it returns `None`.
    pub(crate) fn pop_confirmed(&mut self, group: GroupUid, round: u64) -> Option<ReadRequest> {
        let rounds = self.rounds.get_mut(&group)?;
        while let Some(awaited) = rounds.pop_front_if(|awaited| awaited.round <= round) {
            // The read may have expired.
            let Some(waiting) = self.waiting.get_mut(&awaited.read_id) else {
                continue;
            };

            waiting.unconfirmed -= 1;
            if waiting.unconfirmed == 0 {
                self.metrics.raft.waiting_reads.add(-1);
                return self
                    .waiting
                    .remove(&awaited.read_id)
                    .map(|waiting| waiting.request);
            }
        }

        None
    }

    /// Removes the requests that have waited too long, and returns those that the caller must now serve.
    ///
    /// A fetch is served as if it had asked for the leader, so a follower redirects the client. An offset query on a
    /// leader that no majority has confirmed gets an error here, which the client retries.
    pub(crate) fn expire(&mut self, now: Instant, replicas: &ReplicaTable) -> Vec<ReadRequest> {
        let waiting_reads = &self.metrics.raft.waiting_reads;
        let expired = self
            .waiting
            .extract_if(.., |_, waiting| waiting.deadline <= now)
            .inspect(|_| waiting_reads.add(-1));
        let to_serve = expired.filter_map(|(_, waiting)| match waiting.request {
            ReadRequest::Records(mut read, reply) => {
                read.source = Source::Leader;
                Some(ReadRequest::Records(read, reply))
            }
            ReadRequest::Offset(find) if replicas.is_leader(find.group) => {
                let _ = find.reply.send(Err(ReadError::NotReady));
                None
            }
            request => Some(request),
        });
        to_serve.collect()
    }

    /// Forgets the rounds of a replica that is gone, because a later replica of the group counts its rounds from the
    /// start again. The reads that wait for them expire.
    pub(crate) fn remove_group(&mut self, group: GroupUid) {
        self.rounds.remove(&group);
    }
}

/// Whether a replica may be unaware of commits that the reader could already know of: it is a follower, was just
/// elected, or has just started.
fn may_be_stale(replica: &Replica, offset: i64, read_committed: bool) -> bool {
    let Some(partition) = replica.partition() else {
        return false;
    };

    let group = replica.group();
    if group.awaits_confirmation() {
        return true;
    }
    // A serving leader knows every commit, and a replica without a leader has no node to ask.
    if group.is_serving() || replica.leader().is_none() {
        return false;
    }

    let is_at_end = if replica.is_observer() {
        // An observer may lag, and its leader is far away: it asks only before it calls an offset out of range.
        offset > partition.log().end_offset()
    } else if read_committed {
        offset >= partition.core().last_stable_offset()
    } else {
        offset >= partition.log().high_watermark()
    };
    is_at_end || !group.has_current_commit()
}
