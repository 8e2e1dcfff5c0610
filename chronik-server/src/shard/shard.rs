//! The thread that owns every Raft group of this node: one inbox, one cycle, no lock.
//!
//! A cycle handles the events that have arrived, drains each touched group, and submits all their entries to the log at
//! once, so that one fsync serves many groups.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, SyncSender};
use std::time::{Duration, Instant};

use chronik_core::election::{self, Cause, GroupEvent, Scheduler};
use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::partition::Action;
use chronik_fault::{Fault, Planted};
use chronik_inbox::Inbox;
use chronik_wal::{Index, RejectReason, Task, Writer};
use imbl::OrdMap;
use rustc_hash::FxHashMap;
use tokio::sync::{mpsc, oneshot, watch};

use super::Token;
use super::catch_up::CatchUp;
use super::commit_notifier::CommitNotifier;
use super::compaction::Compaction;
use super::damage::DamagedReplicas;
use super::dropped::DroppedMessages;
use super::event::{
    Append, AppendError, Appended, ControlEvent, DataEvent, Event, LogEvent, PeerEvent, Query,
};
use super::health::{Health, SyncWatch};
use super::history::History;
use super::leader_updates::{LeaderUpdates, NodeUpdate};
use super::maintenance::Maintenance;
use super::meta::Proposals;
use super::peers::{EarlyMessages, Job};
use super::read_index::ReadIndexQueue;
use super::readiness::Readiness;
use super::record_budget::RecordBudget;
use super::records::{PendingAck, Ticket};
use super::recovery::Membership;
use super::replica::Replica;
use super::restored_state::RestoredState;
use super::snapshot_source::StateLog;
use crate::metadata::{GroupStatus, View};
use crate::peer::Peers;
use crate::telemetry::metrics::{Metrics, Queue};

/// A shard's settings, fixed at startup.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) node: NodeId,
    /// Different for every start of the process.
    pub(super) boot: u64,
    pub(super) election_ticks: usize,
    pub(super) heartbeat_ticks: usize,
    /// A process that stalled for this long may have been deposed as leader.
    pub(super) absence: Duration,
    /// A replica that lags longer leaves the ISR, and must keep up for the second period to rejoin it.
    pub(super) lag_ticks: u64,
    pub(super) lag_return_ticks: u64,
    pub(super) cache_bytes: usize,
    pub(super) retention_interval: Duration,
    pub(super) producer_id_expiration: Duration,
    pub(super) min_insync_replicas: u32,
    pub(super) snapshot_log_entries: u64,
    /// The largest batch that fits into a segment, whatever else is in its frame.
    pub(super) max_batch_bytes: u32,
    pub(super) planted: Planted,
}

pub(super) struct Shard {
    pub(super) settings: Settings,
    pub(super) inbox: Inbox<Event>,
    /// This node's identity in its cluster, once it has one.
    pub(super) belong: Option<Membership>,
    /// On a restored node, the initial state of the replicas that have not been created yet.
    pub(super) seeds: RestoredState,
    pub(super) state_log: Arc<StateLog>,
    pub(super) replicas: FxHashMap<GroupUid, Replica>,
    pub(super) touched: Vec<GroupUid>,
    pub(super) actions: Vec<Action<Ticket>>,
    /// Responses sent to clients at the end of the cycle.
    pub(super) answers: Vec<PendingAck>,
    /// Tasks not yet submitted to the log.
    pub(super) tasks: Vec<Task<Token>>,
    pub(super) writer: Writer<Token>,
    pub(super) index: Index,
    /// The group, index and size of each cached entry, oldest first.
    pub(super) cache_order: VecDeque<(GroupUid, u64, usize)>,
    pub(super) cached_bytes: usize,
    pub(super) proposals: Proposals,
    pub(super) elections: Scheduler<Instant>,
    /// The caller waiting for the leadership transfers of a shutdown to finish.
    pub(super) handoff_reply: Option<oneshot::Sender<()>>,
    pub(super) peers: Peers,
    pub(super) held: EarlyMessages,
    pub(super) confirming: ReadIndexQueue,
    pub(super) fetches: SyncSender<Job>,
    pub(super) maintenance: Maintenance,
    pub(super) compaction: Compaction,
    pub(super) catch_up: CatchUp,
    pub(super) commits: CommitNotifier,
    /// The leader of each group, shared with the published views.
    pub(super) statuses: OrdMap<GroupUid, Arc<GroupStatus>>,
    pub(super) view: watch::Sender<Arc<View>>,
    /// Counts leader changes, for tasks that wait for one.
    pub(super) leader_changes: watch::Sender<u64>,
    pub(super) health: watch::Sender<Health>,
    pub(super) leaderless_warning_due: Option<Instant>,
    pub(super) sync_watch: Arc<SyncWatch>,
    /// Number of tasks submitted to the log that are not durable yet.
    pub(super) unsynced: usize,
    pub(super) gossip: LeaderUpdates,
    pub(super) history: History,
    /// Channel to the task that sends updates to other nodes.
    pub(super) news: mpsc::Sender<NodeUpdate>,
    pub(super) readiness: Readiness,
    pub(super) dropped: DroppedMessages,
    pub(super) disk_full: bool,
    pub(super) record_budget: RecordBudget,
    pub(super) damaged: DamagedReplicas,
    pub(super) metrics: Arc<Metrics>,
}

/// Maximum events per cycle: enough to fill a frame, few enough to keep the cycle short.
const MAX_CYCLE_EVENTS: usize = 4096;
/// Delay before rejected tasks are resubmitted while the log's queue is full.
const RESUBMIT_AFTER: Duration = Duration::from_millis(1);

impl Shard {
    /// Runs until it receives a stop event or all senders are dropped.
    pub(super) fn run(mut self) {
        self.settle();
        let stop = loop {
            match self.inbox.recv_timeout(self.max_wait()) {
                Ok(event) => {
                    if let Some(reply) = self.cycle(event) {
                        break Some(reply);
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break None,
            }
            self.on_tick();
            self.step_elections(election::Event::Timer);
            self.tell_commits();
            self.settle();
        };
        self.finish();
        if let Some(reply) = stop {
            let _ = reply.send(());
        }
    }

    /// Marks a group to be settled in this cycle.
    pub(super) fn touch(&mut self, group: GroupUid) {
        if let Some(replica) = self
            .replicas
            .get_mut(&group)
            .filter(|replica| !replica.touched)
        {
            replica.touched = true;
            self.touched.push(group);
        }
    }

    /// Handles the queued events, then settles their effects. Returns the reply channel of a stop request, if there was
    /// one.
    fn cycle(&mut self, first: Event) -> Option<oneshot::Sender<()>> {
        let begun = Instant::now();
        self.step_down_if_stalled(begun);
        self.watch_disk();
        let mut stop = self.handle(first);
        let mut handled = 1;
        for _ in 1..MAX_CYCLE_EVENTS {
            if stop.is_some() {
                break;
            }
            match self.inbox.try_recv() {
                Ok(event) => stop = self.handle(event),
                Err(_) => break,
            }
            handled += 1;
        }
        self.settle();
        self.metrics.queue.note(Queue::Shard, handled);
        let spent = begun.elapsed();
        self.metrics.shard.busy.add(spent);
        self.metrics.shard.cycle.observe(spent);
        stop
    }

    fn handle(&mut self, event: Event) -> Option<oneshot::Sender<()>> {
        self.metrics.shard.events.at(event.kind()).increment();
        match event {
            Event::Data(event) => match event {
                DataEvent::Append(appends) => appends.into_iter().for_each(|one| self.append(one)),
                DataEvent::Read(read) => self.read(read),
                DataEvent::FindOffset(find) => self.find(find),
                DataEvent::DeleteRecords {
                    group,
                    offset,
                    reply,
                } => self.trim_records(group, offset, reply),
                DataEvent::KeepState {
                    group,
                    epoch,
                    offset,
                    state,
                } => self.keep_state(group, epoch, offset, state),
            },
            Event::Peer(event) => match event {
                PeerEvent::Messages { from, messages } => self.receive(from, messages),
                PeerEvent::Liveness(change) => self.on_liveness(change),
                PeerEvent::Update { from, update } => match update {
                    NodeUpdate::LeaderAndIsr(updates) => self.hear(from, updates),
                    NodeUpdate::CleanOffsets(offsets) => self.hear_clean(from, offsets),
                    NodeUpdate::LeaderIneligible(is_full) => {
                        self.step_elections(election::Event::NodeEligibility {
                            node: from,
                            is_eligible: !is_full,
                        });
                    }
                    NodeUpdate::Damaged(groups) => self.damaged.set_remote(from, groups),
                },
            },
            Event::Log(event) => match event {
                LogEvent::Wal(event) => self.noticed(event),
                LogEvent::EntriesRead {
                    group,
                    fetch,
                    entries,
                } => self.fetched(group, fetch, entries),
                LogEvent::KeysScanned(scan) => self.surveyed(scan),
            },
            Event::Control(event) => match event {
                ControlEvent::SetMembership(membership) => self.belongs(membership),
                ControlEvent::AwaitProposal { number, reply } => self.await_proposal(number, reply),
                ControlEvent::Propose { proposal, reply } => {
                    _ = reply.send(self.propose(&proposal))
                }
                ControlEvent::NextProducerId { reply } => _ = reply.send(self.producer_id()),
                ControlEvent::AddProducerIds(ids) => self.take_producer_ids(ids),
                ControlEvent::PinLeader(group) => {
                    self.step_elections(election::Event::LeaderPinned(group));
                    // The old leader records the cause too, but may be down when the history is requested.
                    self.history.because(group, Cause::Operator);
                }
                ControlEvent::TransferLeadership(transfer) => self.transfer_for_operator(transfer),
                ControlEvent::TransferToNodes(targets) => {
                    for (group, node) in targets {
                        self.step_group_election(group, GroupEvent::LeaderRequested(node));
                    }
                }
                ControlEvent::HandOffLeadership { reply } => self.start_handoff(reply),
                ControlEvent::Stop { reply } => return Some(reply),
            },
            Event::Query(query) => match query {
                Query::Describe { groups, reply } => _ = reply.send(self.describe(&groups)),
                Query::Inspect { reply } => _ = reply.send(self.inspect()),
                Query::Capture { groups, reply } => _ = reply.send(self.capture(&groups)),
                Query::Liveness { reply } => _ = reply.send(self.node_liveness(Instant::now())),
                Query::History { reply } => _ = reply.send(self.history.changes()),
                Query::Producers { group, reply } => _ = reply.send(self.producers(group)),
                Query::KeptState {
                    group,
                    source,
                    reply,
                } => _ = reply.send(self.kept_state(group, source)),
                Query::Quorum { reply } => _ = reply.send(self.quorum()),
            },
        }
        None
    }

    fn append(&mut self, append: Append) {
        let (bytes, most) = (append.batch.len(), self.settings.max_batch_bytes);
        if bytes > most as usize {
            let _ = append
                .reply
                .send(Err(AppendError::TooLarge { bytes, most }));
            return;
        }
        if !self.record_budget.admit_batch(bytes) {
            let answer = match self.settings.planted.is(Fault::FullDiskAcked) {
                true => Ok(Appended {
                    base_offset: -1,
                    log_start_offset: 0,
                }),
                false => Err(AppendError::DiskFull),
            };
            let _ = append.reply.send(answer);
            return;
        }
        let Some(replica) = self.replicas.get_mut(&append.group) else {
            let _ = append.reply.send(Err(AppendError::UnknownGroup));
            return;
        };
        let group = append.group;
        match replica.records() {
            Some(records) => records.append(append),
            None => _ = append.reply.send(Err(AppendError::UnknownGroup)),
        }
        self.touch(group);
    }

    /// Runs after every cycle: groups propose and their actions are executed, tasks are submitted to the log, and the
    /// cache is trimmed to its limit.
    pub(super) fn settle(&mut self) {
        while let Some(group) = self.touched.pop() {
            let Some(replica) = self.replicas.get_mut(&group) else {
                continue;
            };
            replica.touched = false;
            let mut actions = std::mem::take(&mut self.actions);
            replica.drain(&mut actions);
            self.execute(group, &mut actions);
            self.actions = actions;
            self.look_at(group);
            self.note_untold(group);
            self.line_up(group);
        }
        self.release_catch_up();
        self.peers.flush();
        self.submit();
        self.tell_clients();
        self.bound_cache();
    }

    /// Submits all tasks to the log at once. If its queue is full, they stay here, in order, for the next cycle.
    fn submit(&mut self) {
        if self.tasks.is_empty() {
            return;
        }
        let count = self.tasks.len();
        match self.writer.submit(std::mem::take(&mut self.tasks)) {
            Ok(()) => self.note_submitted(count),
            Err(refused) => {
                assert_ne!(
                    refused.reason,
                    RejectReason::TooLarge,
                    "batches are bounded when they are taken"
                );
                self.tasks = refused.returned;
            }
        }
    }

    /// Completes acks in reverse order. A task waiting for several awaits the first one first, so it wakes once, when
    /// all are ready.
    fn tell_clients(&mut self) {
        self.answers.drain(..).rev().for_each(PendingAck::tell);
    }

    fn bound_cache(&mut self) {
        while self.cached_bytes > self.settings.cache_bytes {
            let Some((group, index, bytes)) = self.cache_order.pop_front() else {
                break;
            };
            self.cached_bytes -= bytes;
            if let Some(records) = self.replicas.get_mut(&group).and_then(Replica::records) {
                records.evict(index);
            }
        }
    }

    fn max_wait(&self) -> Duration {
        let now = Instant::now();
        let others = [
            self.elections.next_deadline(),
            self.catch_up.next_due(now),
            self.commits.next_due(),
        ];
        let due = others
            .into_iter()
            .flatten()
            .fold(self.maintenance.due, Instant::min);
        let until_upkeep = due.saturating_duration_since(now);
        if self.tasks.is_empty() {
            until_upkeep
        } else {
            until_upkeep.min(RESUBMIT_AFTER)
        }
    }

    /// Writes the accepted tasks, takes a checkpoint and acknowledges every request whose bytes are durable. A full
    /// disk accepts no more, and the rejected writes were never acknowledged.
    fn finish(mut self) {
        while !self.tasks.is_empty() && !self.writer.is_disk_full() {
            self.submit();
            std::thread::sleep(RESUBMIT_AFTER);
        }
        self.checkpoint_everything();
        // Closing waits for the log's thread, which may be blocked on a full inbox, so keep draining it.
        let writer = self.writer;
        let closing = std::thread::spawn(move || writer.close());
        let mut durable = Vec::new();
        loop {
            let ended = closing.is_finished();
            while let Ok(event) = self.inbox.try_recv() {
                if let Event::Log(LogEvent::Wal(chronik_wal::WalEvent::Durable(tasks))) = event {
                    durable.extend(tasks);
                }
            }
            if ended {
                break;
            }
            std::thread::sleep(RESUBMIT_AFTER);
        }
        super::effects::answer_last(&mut self.replicas, durable);
    }
}
