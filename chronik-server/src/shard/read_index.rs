//! Linearizable reads (ReadIndex): a read sees everything acknowledged before it arrived, whichever leader acknowledged
//! it.
//!
//! A follower learns of a commit shortly after its leader. A read at the end of the follower's committed log therefore
//! waits until the leader, confirmed by a majority, has reported the commit index. An end offset query goes to the
//! leader, which may have been deposed without knowing it yet, so it waits in the same way. Clients learn of a new
//! leader before it has committed anything: until then it is treated like a follower. All reads of a partition that
//! arrive while one ReadIndex request is in flight share the next one. Other reads need no confirmation, except on a
//! leader whose event loop has stalled: there every read waits until one round has confirmed it.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use chronik_core::ids::GroupUid;
use chronik_fault::{Fault, Planted};
use rustc_hash::FxHashMap;
use tokio::sync::oneshot;

use super::event::{Find, OffsetQuery, Query, Read, ReadError, ReadReply, Source};
use super::replica::{Replica, ReplicaTable};
use super::request::{ReadPartition, TrimError};

/// Reads that wait to be confirmed. Each connection has one at most.
pub(crate) struct ReadIndexQueue {
    /// A leader that is silent for this long has lost leadership: the reader should look for the new one.
    timeout: Duration,
    planted: Planted,
    next_id: u64,
    waiting: BTreeMap<u64, Waiting>,
    /// For each partition, its ReadIndex rounds and the ids of the reads waiting for them, in order.
    rounds: FxHashMap<GroupUid, VecDeque<(u64, u64)>>,
}

pub(crate) enum ReadRequest {
    Records(Box<Read>, ReadReply),
    Offset(Find),
    Query(Query),
    /// It reads the bounds of the log before it proposes anything.
    DeleteRecords(GroupUid, i64, oneshot::Sender<Result<i64, TrimError>>),
}

struct Waiting {
    request: ReadRequest,
    /// Number of partitions that are not confirmed yet.
    unconfirmed: usize,
    deadline: Instant,
}

impl ReadIndexQueue {
    pub(crate) fn new(timeout: Duration, planted: Planted) -> ReadIndexQueue {
        ReadIndexQueue {
            timeout,
            planted,
            next_id: 0,
            waiting: BTreeMap::new(),
            rounds: FxHashMap::default(),
        }
    }

    /// Returns the request if it can be served now. Otherwise keeps it, and starts ReadIndex in its partitions.
    pub(crate) fn admit(
        &mut self,
        mut request: ReadRequest,
        replicas: &mut ReplicaTable,
    ) -> Option<ReadRequest> {
        let is_unconfirmed = |group: GroupUid| {
            let replica = replicas.get(group);
            replica.is_some_and(|replica| replica.group().awaits_confirmation())
        };
        let groups: Vec<GroupUid> = match &mut request {
            ReadRequest::Records(read, _) if read.source == Source::AnyReplica => {
                read.source = Source::Confirmed;
                let read_committed = read.read_committed;
                let may_be_stale = |read: &&ReadPartition| {
                    replicas
                        .get(read.group)
                        .is_some_and(|replica| may_be_stale(replica, read.offset, read_committed))
                };
                read.partitions
                    .iter()
                    .filter(may_be_stale)
                    .map(|read| read.group)
                    .collect()
            }
            ReadRequest::Records(read, _) if read.source != Source::Own => {
                let groups = read.partitions.iter().map(|read| read.group);
                groups.filter(|group| is_unconfirmed(*group)).collect()
            }
            ReadRequest::Offset(find) if is_unconfirmed(find.group) => vec![find.group],
            ReadRequest::Offset(find)
                if find.query == OffsetQuery::End
                    && !self.planted.is(Fault::ReadNotConfirmed)
                    && replicas.is_leader(find.group) =>
            {
                vec![find.group]
            }
            ReadRequest::Query(Query::Describe { groups, .. }) => groups
                .iter()
                .copied()
                .filter(|group| is_unconfirmed(*group))
                .collect(),
            ReadRequest::Query(
                Query::Producers { group, source, .. } | Query::KeptState { group, source, .. },
            ) if *source == Source::Leader && is_unconfirmed(*group) => vec![*group],
            ReadRequest::DeleteRecords(group, ..) if is_unconfirmed(*group) => vec![*group],
            _ => Vec::new(),
        };

        if groups.is_empty() {
            return Some(request);
        }

        let id = self.next_id;
        self.next_id += 1;
        for group in &groups {
            if let Some(replica) = replicas.touch(*group) {
                let round = replica.group_mut().read_index();
                if replica.partition().is_some() {
                    self.rounds
                        .entry(*group)
                        .or_default()
                        .push_back((round, id));
                }
            }
        }

        let waiting = Waiting {
            request,
            unconfirmed: groups.len(),
            deadline: Instant::now() + self.timeout,
        };
        self.waiting.insert(id, waiting);
        None
    }

    /// The rounds of a group up to `round` are confirmed, and their entries are visible locally. Returns the next
    /// request that this completes.
    pub(crate) fn pop_confirmed(&mut self, group: GroupUid, round: u64) -> Option<ReadRequest> {
        let rounds = self.rounds.get_mut(&group)?;
        while let Some((_, id)) = rounds.pop_front_if(|(awaited, _)| *awaited <= round) {
            let Some(waiting) = self.waiting.get_mut(&id) else {
                continue;
            };
            waiting.unconfirmed -= 1;
            if waiting.unconfirmed == 0 {
                return self.waiting.remove(&id).map(|waiting| waiting.request);
            }
        }

        None
    }

    /// Expires the requests that waited too long. Returns those to serve now, which redirects the client to the leader
    /// if one is known; the clients of the others must retry.
    pub(crate) fn expire(&mut self, now: Instant, replicas: &ReplicaTable) -> Vec<ReadRequest> {
        let expired = self
            .waiting
            .extract_if(.., |_, waiting| waiting.deadline <= now);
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

    /// A later replica of the group must not confirm this one's rounds. The reads that wait for them expire.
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
