//! The main loop of a shard's thread.
//!
//! The loop waits until an event arrives or a timer is due, and then runs one *cycle*: it dispatches all queued events,
//! and calls [`Shard::flush`]. Dispatching only changes state in memory and marks the affected replicas as touched. The
//! flush drains those replicas, sends their messages, and submits all their entries to the WAL at once, so that one
//! fsync serves many groups. The loop never waits for the disk: the WAL reports a finished write as another event.
//!
//! Periodic work hangs off the Raft tick ([`Shard::tick_if_due`]).
//!
//! This file has the loop, the dispatch and the timers. [`actions`] executes what the Raft groups and the WAL report,
//! and [`startup`] builds the shards.

mod actions;
pub(crate) mod startup;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant};

use chronik_admin::LogCode;
use chronik_core::deletion::Timing;
use chronik_core::election::{self, Cause, GroupEvent};
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::membership::PlannedStep;
use chronik_core::partition::Action;
use chronik_core::plan::membership::Step;
use chronik_core::raft::eraftpb::{Message, MessageType};
use chronik_core::raft::{is_vote_request, payload_bytes};
use chronik_fault::injected;
use chronik_inbox::Inbox;
use tokio::sync::oneshot;
use tracing::{info, warn};

use super::acks::PendingAck;
use super::backpressure::Backpressure;
use super::catalog_publisher::CatalogPublisher;
use super::catch_up::CatchUpThrottle;
use super::commit_notifier::CommitNotifier;
use super::creations::{CREATIONS_PER_CYCLE, CreationQueue};
use super::damage::DamagedReplicas;
use super::discards::Discards;
use super::elections::Elections;
use super::event::{
    CatalogUpdate, ControlEvent, DataEvent, Event, Impaired, Inspection, LogEvent, NodeUpdate,
    PeerEvent, Query, RepairEvent, Transfer, TransferError, Transferring,
};
use super::full_peers::FullPeers;
use super::health::{self, HealthMonitor};
use super::inspect::{self};
use super::leader_updates::UpdateBroadcaster;
use super::log_io::LogIo;
use super::maintenance::{
    self, Checkpointer, Compactor, Retention, Review, Ticker, WindowMonitor, gauges, membership,
};
use super::metadata_service::MetadataService;
use super::peer_io::PeerIo;
use super::producer_accounts::ProducerAccounts;
use super::read_index::{ReadIndexQueue, ReadRequest};
use super::repairs::{self, RepairQueue};
use super::replica::{Replica, ReplicaTable, RestoredState};
use super::request::{Append, AppendError, Appended, Payload, Ticket};
use super::scrubber::Scrubber;
use super::settings::Settings;
use super::tail_cache::TailCache;
use super::tiering::Tiering;
use super::transactions::OpenTransactions;
use super::{reads, snapshot_source};
use crate::peer::{Liveness, SuspectReason};
use crate::progress::{Progress, ProgressMonitor};
use crate::storage::snapshot::Restored;
use crate::telemetry::metrics::{Metrics, Queue, ShardNumber};

/// The inbox, the replicas, and the parts that each own one concern. A part has no reference to the shard or to another
/// part: it receives what it needs as arguments.
struct Shard {
    settings: Settings,
    inbox: Inbox<Event>,
    replicas: ReplicaTable,
    /// On a restored node, the initial state of the replicas that have not been created yet.
    restored: RestoredState,
    /// The snapshot file of that state, until the WAL has all of it. While it exists, an emptied WAL would count as new.
    restored_from: Option<Restored>,
    creations: CreationQueue,
    damaged: DamagedReplicas,
    discards: Discards,
    repairs: RepairQueue,
    log: LogIo,
    backpressure: Backpressure,
    peers: PeerIo,
    cache: TailCache,
    read_index: ReadIndexQueue,
    commit_notifier: CommitNotifier,
    catch_up: CatchUpThrottle,
    elections: Elections,
    metadata: MetadataService,
    publisher: CatalogPublisher,
    broadcaster: UpdateBroadcaster,
    health: HealthMonitor,
    /// Tells `threads` that this thread runs; `None` before the loop begins and after it ends.
    progress: Option<Progress>,
    threads: ProgressMonitor,
    ticker: Ticker,
    review: Review,
    /// The groups led here whose members differ from their assignment in the catalog.
    unsettled: BTreeSet<GroupUid>,
    /// When the node started or woke up, until that is settled; see [`Timing::is_return_settled`].
    returned_at: Option<Instant>,
    timing: Timing,
    /// How far the WAL is durable, as of the last tick. The node tells its peers.
    durable_lsn: Arc<AtomicU64>,
    checkpointer: Checkpointer,
    window: WindowMonitor,
    retention: Retention,
    producer_accounts: ProducerAccounts,
    compactor: Compactor,
    full_peers: FullPeers,
    tiering: Tiering,
    transactions: OpenTransactions,
    scrubber: Scrubber,
    reassignment_ages: gauges::ReassignmentAges,
    /// A buffer for the actions of one group, reused to avoid allocations.
    actions: Vec<Action<Ticket>>,
    /// Responses sent to clients at the end of the cycle.
    acks: Vec<PendingAck>,
    metrics: Arc<Metrics>,
}

/// Maximum events per cycle: enough to fill a frame, few enough to keep the cycle short.
const MAX_CYCLE_EVENTS: u64 = 4096;

impl Shard {
    /// Runs until it receives a stop event or all senders are dropped.
    fn run(mut self) {
        let name = thread_name(self.replicas.shard().number());
        self.progress = Some(self.threads.watch(&name));

        self.flush();
        self.publish_view();
        let stop_reply = loop {
            match self.inbox.recv_timeout(self.time_to_next_deadline()) {
                Ok(event) => {
                    if let Some(reply) = self.run_cycle(event) {
                        break Some(reply);
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break None,
            }

            self.review_replicas();
            self.create_queued_replicas(CREATIONS_PER_CYCLE);
            self.tick_if_due();
            self.step_elections(election::Event::Timer);
            self.complete_handoff_if_done();
            self.commit_notifier
                .send_due(Instant::now(), &mut self.replicas);
            if self.backpressure.has_paused_followers() {
                self.backpressure
                    .resume_followers(&mut self.replicas, self.log.write_queue());
            }
            self.flush();
        };

        // Closing the WAL may take long.
        self.progress = None;
        self.stop();
        if let Some(reply) = stop_reply {
            let _ = reply.send(());
        }
    }

    /// Handles `first` and the events queued behind it, then flushes their effects. If one of them asks the shard to
    /// stop, this returns its reply channel.
    fn run_cycle(&mut self, first: Event) -> Option<oneshot::Sender<()>> {
        let started = Instant::now();
        self.poll_disk();
        let mut stop_reply = self.dispatch(first);
        let mut handled = 1;
        while stop_reply.is_none()
            && handled < MAX_CYCLE_EVENTS
            && let Ok(event) = self.inbox.try_recv()
        {
            stop_reply = self.dispatch(event);
            handled += 1;
        }

        self.flush();
        self.metrics.queue.record_depth(Queue::Shard, handled);
        let spent = started.elapsed();
        let shard = ShardNumber(self.replicas.shard().number());
        self.metrics.shard.busy.at(shard).add(spent);
        self.metrics.shard.cycle.observe(spent);
        stop_reply
    }

    /// Ends a cycle: drains the touched replicas, then sends their messages, submits their records and responds to
    /// clients.
    fn flush(&mut self) {
        // Executing actions may touch further replicas, for example when a metadata entry creates a partition.
        while let Some(replica) = self.replicas.pop_touched() {
            let group = replica.uid();
            replica.drain(&mut self.actions);
            self.execute_actions(group);
            self.after_drain(group);
            self.check_for_stall();
        }

        // Messages leave before the WAL write, so that the followers' fsyncs run in parallel with the leader's.
        self.catch_up
            .send_held_back(&mut self.replicas, &mut self.peers);
        self.peers.flush();
        self.transactions.flush();

        if injected!(ShardWaitsForDisk) {
            self.log.submit_and_await_sync();
        } else {
            self.log.submit();
        }
        self.publisher.release(self.log.has_unsubmitted());

        // A connection task that waits for several acks awaits the oldest first. Completing them in reverse order wakes
        // that task only once.
        for ack in self.acks.drain(..).rev() {
            ack.complete();
        }

        self.checkpointer
            .contribute(&mut self.replicas, &mut self.log);
        self.cache.evict_to_limit(&mut self.replicas);
        self.replicas.publish_visits(&self.metrics);
    }

    /// Returns how long the loop may sleep if no event arrives.
    fn time_to_next_deadline(&self) -> Duration {
        // This work is spread over several iterations, and continues at once.
        if self.creations.next_group().is_some() || self.review.is_running() {
            return Duration::ZERO;
        }

        let now = Instant::now();
        let deadlines = [
            self.elections.next_deadline(now),
            self.catch_up.next_deadline(now),
            self.commit_notifier.next_deadline(),
            self.log.next_deadline(now),
        ];

        let next = deadlines
            .into_iter()
            .flatten()
            .fold(self.ticker.next_deadline(), Instant::min);
        next.saturating_duration_since(now)
    }

    /// Writes what has been accepted, contributes to the final checkpoint, and waits until the WAL is closed.
    fn stop(mut self) {
        self.log.submit_all();
        self.publisher.release(self.log.has_unsubmitted());
        self.publisher.stop_others();

        let states = self.replicas.take_dirty_states();
        let durable = self.log.close(states, &mut self.inbox);

        // No more messages are exchanged, but a partition without followers commits on its own fsync. Its producers still
        // get their acks.
        for ready in durable {
            let Some(replica) = self.replicas.get_mut(ready.replica.group) else {
                continue;
            };
            if replica.key() != ready.replica {
                continue;
            }

            replica.persisted(ready.number, &mut self.actions);
            replica.drain(&mut self.actions);
            for action in self.actions.drain(..) {
                if let Action::Respond(ticket, outcome) = action {
                    PendingAck::new(replica, ticket, outcome).complete();
                }
            }
        }
    }

    /// Passes an event to its handler. If the event asks the shard to stop, this returns its reply channel.
    fn dispatch(&mut self, event: Event) -> Option<oneshot::Sender<()>> {
        self.check_for_stall();
        self.metrics.shard.events.at(event.kind()).increment();
        match event {
            Event::Data(event) => self.on_data(event),
            Event::Peer(event) => self.on_peer(event),
            Event::Log(event) => self.on_log(event),
            Event::Control(event) => return self.on_control(event),
            Event::Query(query) => self.admit_read(ReadRequest::Query(query)),
        }
        None
    }

    fn on_data(&mut self, event: DataEvent) {
        match event {
            DataEvent::Append(appends) => {
                for append in appends {
                    self.queue_append(append);
                }
            }
            DataEvent::Read(read, reply) => self.admit_read(ReadRequest::Records(read, reply)),
            DataEvent::FindOffset(find) => self.admit_read(ReadRequest::Offset(find)),
            DataEvent::DeleteRecords {
                group,
                offset,
                reply,
            } => self.admit_read(ReadRequest::DeleteRecords {
                group,
                offset,
                reply,
            }),
            DataEvent::KeepState {
                group,
                epoch,
                offset,
                state,
            } => {
                let replicas = &mut self.replicas;
                maintenance::keep_state(group, epoch, offset, state, replicas, &self.metrics);
            }
        }
    }

    fn on_peer(&mut self, event: PeerEvent) {
        match event {
            PeerEvent::Messages { from, mut messages } => {
                self.peers.drop_foreign(from, &mut messages, &self.replicas);
                for message in messages {
                    self.deliver_message(GroupUid(message.group), message.message);
                }
            }
            PeerEvent::Liveness(change) => self.on_liveness(change),
            PeerEvent::Update { from, update } => match update {
                NodeUpdate::LeaderAndIsr(updates) => {
                    let readiness = self.health.readiness();
                    self.metadata
                        .on_leader_updates(from, &updates, &mut self.replicas, readiness);
                }
                NodeUpdate::CleanOffsets(reports) => {
                    self.compactor
                        .on_clean_offsets(from, reports, &self.replicas)
                }
                NodeUpdate::LeaderIneligible {
                    is_ineligible,
                    is_disk_full,
                } => {
                    self.full_peers.on_announcement(from, is_disk_full);
                    self.step_elections(election::Event::NodeEligibility {
                        node: from,
                        is_eligible: !is_ineligible,
                    });
                }
                NodeUpdate::Impaired(Impaired {
                    damaged,
                    incomplete,
                }) => {
                    for group in self.damaged.set_remote(from, damaged) {
                        self.repairs.make_due(group);
                        self.replicas.mark_changed(group);
                    }

                    let shard = self.replicas.shard();
                    let owned = incomplete.into_iter().filter(|group| shard.owns(*group));
                    self.tiering.incomplete_mut().set_remote(from, owned);
                }
                NodeUpdate::Digest(received) => {
                    let own = self.metadata.tracker().digest(self.settings.node);
                    self.broadcaster
                        .on_digest(from, &received, &own, &mut self.replicas);
                }
                NodeUpdate::Starting => self.broadcaster.on_node_starting(),
            },
        }
    }

    fn on_log(&mut self, event: LogEvent) {
        match event {
            LogEvent::Wal(event) => self.on_wal_event(event),
            LogEvent::EntriesRead {
                group,
                fetch,
                entries,
            } => {
                let bytes = entries.iter().map(|entry| entry.data.len() as u64).sum();
                self.metrics.wal.served_bytes.add(bytes);
                if let Some(replica) = self.replicas.touch(group) {
                    replica.group_mut().fetched(fetch.id, entries);
                }
            }
            LogEvent::ChunkCopied(result) => self.on_chunk_copied(*result),
            LogEvent::PassFinished(pass) => {
                if let Some(partition) = self.replicas.partition_mut(pass.group) {
                    partition.on_compacted();
                }

                let replicas = &mut self.replicas;
                let index = self.log.index();
                self.compactor
                    .on_pass_finished(*pass, replicas, index, &self.damaged)
            }
        }
    }

    /// If the event asks the shard to stop, this returns its reply channel.
    fn on_control(&mut self, event: ControlEvent) -> Option<oneshot::Sender<()>> {
        match event {
            ControlEvent::SetMembership(membership) => self.set_membership(*membership),
            ControlEvent::Catalog(updates) => {
                for update in updates {
                    self.follow_catalog(update);
                }
            }
            ControlEvent::FinishReassignments(reports) => self
                .metadata
                .finish_reassignments(reports, &mut self.replicas),
            ControlEvent::AwaitProposal { number, reply } => {
                self.metadata.await_proposal(number, reply)
            }
            ControlEvent::Propose { proposal, reply } => {
                let is_disk_full = self.log.is_disk_full();
                let result = self
                    .metadata
                    .propose(&proposal, is_disk_full, &mut self.replicas);
                _ = reply.send(result);
            }
            ControlEvent::NextProducerId { reply } => {
                _ = reply.send(self.metadata.next_producer_id())
            }
            ControlEvent::AddProducerIds(ids) => self.metadata.add_producer_ids(ids),
            ControlEvent::PinLeader(group) => {
                self.step_elections(election::Event::LeaderPinned(group));
                // The old leader records the cause too, but may be down when the history is requested.
                self.elections.history().set_cause(group, Cause::Operator);
            }
            ControlEvent::TransferLeadership(transfer) => {
                let result = self.transfer_leadership(&transfer);
                _ = transfer.reply.send(result);
            }
            ControlEvent::TransferToNodes(targets) => {
                for (group, node) in targets {
                    self.step_group_election(group, GroupEvent::LeaderRequested(node));
                }
            }
            ControlEvent::WantLeaders(groups) => {
                for group in groups {
                    self.step_group_election(group, GroupEvent::Wanted);
                }
            }
            ControlEvent::HandOffLeadership { reply } => {
                self.elections.await_handoff(reply, &self.replicas);
                self.step_elections(election::Event::ShuttingDown);
                // Otherwise the new leaders would soon transfer the groups back to this node as their preferred leader.
                self.announce_eligibility();
                self.complete_handoff_if_done();
            }
            ControlEvent::ReleaseSoleVoters { reply } => {
                if self.elections.release_sole_voters() {
                    self.step_elections(election::Event::Started);
                }
                _ = reply.send(());
            }
            ControlEvent::Repair(event) => self.on_repair(event),
            ControlEvent::Tier(event) => {
                self.tiering
                    .on_event(event, &mut self.replicas, self.log.index())
            }
            ControlEvent::Enlisted(answers) => self.on_enlisted(answers),
            ControlEvent::Stop { reply } => return Some(reply),
        }
        None
    }

    fn on_repair(&mut self, event: RepairEvent) {
        match event {
            RepairEvent::Finished(_, report) => {
                self.repairs
                    .on_finished(report, &self.replicas, &mut self.log, &mut self.damaged);
                self.continue_repairs();
            }
            RepairEvent::AwaitCheckpoint(reply) => {
                self.repairs.await_checkpoint(reply);
                self.checkpointer.request();
            }
            RepairEvent::Skip {
                group,
                consent,
                reply,
            } => {
                self.repairs.add_consent(group, consent);
                _ = reply.send(());
            }
        }
    }

    /// Forgets the damage that is gone, and starts the next repair that is due.
    fn continue_repairs(&mut self) {
        let running = self.repairs.running();
        let index = self.log.index();
        let intact = self
            .damaged
            .clear_removed(running, &self.replicas, index, &self.metrics);
        for group in &intact {
            self.replicas.mark_changed(*group);
        }
        if !intact.is_empty() {
            self.announce_eligibility();
        }

        let is_alive = |node| self.elections.liveness().is_alive(node);
        self.repairs
            .start_next(&self.replicas, &self.log, &self.damaged, is_alive);
    }

    fn on_query(&mut self, query: Query) {
        if matches!(query, Query::Capture { .. }) {
            // A snapshot must have every replica that its catalog assigns to this node.
            self.create_queued_replicas(usize::MAX);
        }

        let replicas = &self.replicas;
        let index = self.log.index();
        match query {
            Query::Describe { groups, reply } => {
                _ = reply.send(reads::describe_partitions(&groups, replicas, index))
            }
            Query::Locate { positions, reply } => {
                _ = reply.send(reads::locate_entries(&positions, index))
            }
            Query::StoredLog {
                group,
                first_index,
                max_bytes,
                reply,
            } => {
                let log = replicas.get(group).map(|replica| {
                    let is_complete = self.tiering.is_complete(replica, replicas, index);
                    repairs::plan_stored_log(replica, is_complete, first_index, max_bytes, index)
                });
                _ = reply.send(log);
            }
            Query::Inspect { reply } => {
                let has_slot =
                    membership::has_free_slot(&self.unsettled, replicas, index, &self.is_alive());
                let groups = inspect::describe_groups(
                    replicas,
                    index,
                    &self.damaged,
                    &self.catch_up,
                    |replica| self.tiering.handover_wait(replica),
                    |replica| self.tiering.backfill_state(replica, replicas, index),
                    has_slot,
                );
                let liveness = self.elections.describe_liveness();
                _ = reply.send(Inspection {
                    groups,
                    liveness,
                    wal: self.log.writer().stats(),
                    is_disk_full: self.log.is_disk_full(),
                    is_disk_stalled: !self.log.is_disk_full() && self.log.sync_watch().is_stalled(),
                    compaction_backlog: self.metrics.compaction.waiting.get().unsigned_abs(),
                    tier: self.tiering.status(),
                    deletion_pause: replicas.deletion_guard().status().pause,
                });
            }
            // The other shards have not received this catalog yet, so they may lack groups that it lists. Dropping the
            // reply makes the caller try again.
            Query::Capture { .. } if !self.publisher.is_released() => {}
            Query::Capture { groups, reply } => {
                let queued_from = self.creations.next_group();
                _ = reply.send(snapshot_source::capture(&groups, queued_from, replicas))
            }
            Query::Liveness { reply } => _ = reply.send(self.elections.describe_liveness()),
            Query::LogEnds { reply } => {
                _ = reply.send(replicas.iter().map(inspect::describe_log_end).collect())
            }
            Query::History { reply } => _ = reply.send(self.elections.history().changes()),
            Query::Producers {
                group,
                source,
                reply,
            } => _ = reply.send(reads::describe_producers(group, source, replicas)),
            Query::KeptState {
                group,
                source,
                reply,
            } => _ = reply.send(reads::kept_state(group, source, replicas)),
            Query::Quorum { reply } => _ = reply.send(reads::describe_quorum(replicas)),
        }
    }

    /// Queues a batch in its partition, which assigns its offset when it is drained.
    fn queue_append(&mut self, mut append: Append) {
        append.dequeued.note();
        if let Some(times) = &append.times {
            times.note_dequeue();
        }

        let bytes = match &append.payload {
            Payload::Batch { bytes, .. } => bytes.len(),
            // A marker is accepted even on a full disk. Without it, `read_committed` consumers could not read what the
            // disk already holds.
            Payload::Marker { .. } => 0,
        };
        let max_bytes = self.settings.max_batch_bytes;
        if bytes > max_bytes as usize {
            _ = append
                .reply
                .send(Err(AppendError::TooLarge { bytes, max_bytes }));
            return;
        }

        // The topic may have been deleted, or the producer may have lost its right to write.
        if matches!(append.payload, Payload::Batch { .. })
            && (self.replicas.is_cut_off() || self.may_have_missed_deletion(append.group))
        {
            let hint = reads::redirect_from_cut_off(append.group, &self.replicas);
            self.producer_accounts.note_refusal(&append);
            _ = append.reply.send(Err(AppendError::NotLeader(hint)));
            return;
        }

        if !self
            .producer_accounts
            .admit(&mut append, &mut self.replicas)
        {
            _ = append.reply.send(Err(AppendError::TooManyProducers));
            return;
        }

        let liveness = self.elections.liveness();
        let cannot_commit = bytes > 0
            && self
                .full_peers
                .blocks_commits(append.group, &self.replicas, liveness);
        if cannot_commit || !self.log.record_budget().admit_batch(bytes) {
            if let Some(partition) = self.replicas.partition_mut(append.group) {
                partition.core_mut().restart_idle_times();
            }
            let result = if injected!(FullDiskAcked) {
                Ok(Appended {
                    base_offset: -1,
                    log_start_offset: 0,
                })
            } else {
                self.producer_accounts.note_refusal(&append);
                Err(AppendError::DiskFull)
            };
            _ = append.reply.send(result);
            return;
        }

        // This node may be elected, or get its replica, before the producer's next batch arrives.
        let replica = self.replicas.get(append.group);
        if replica.is_none_or(|replica| !replica.group().is_leader()) {
            self.producer_accounts.note_refusal(&append);
        }

        let mut replica = self.replicas.touch(append.group);
        if let Some(replica) = &mut replica
            && let Some(times) = append.times.take()
        {
            replica.watch_fsync(times);
        }
        match replica.and_then(Replica::partition_mut) {
            Some(partition) => {
                let is_overloaded = self.log.write_queue().is_overloaded();
                partition.core_mut().set_waits_for_own_disk(is_overloaded);
                partition.append(append);
            }
            None => _ = append.reply.send(Err(AppendError::UnknownGroup)),
        }
    }

    /// Whether the node has just returned, and no other replica of this partition would notice if its topic was deleted
    /// meanwhile. Internal topics are never deleted.
    fn may_have_missed_deletion(&mut self, group: GroupUid) -> bool {
        self.settle_return();
        self.returned_at.is_some()
            && self
                .replicas
                .get(group)
                .is_some_and(|replica| replica.group().is_sole_voter() && !replica.is_stateful())
    }

    fn settle_return(&mut self) {
        self.returned_at.take_if(|returned_at| {
            let catalog = self.replicas.catalog_state();
            self.timing
                .is_return_settled(catalog, *returned_at, Instant::now())
        });
    }

    /// Serves a read at once if that is safe. Otherwise the read waits for a ReadIndex round, and is served when Raft
    /// confirms the round.
    fn admit_read(&mut self, request: ReadRequest) {
        if let Some(request) = self.read_index.admit(request, &mut self.replicas) {
            self.serve_read(request);
        }
    }

    /// Responds to a read that needs no further confirmation.
    fn serve_read(&mut self, request: ReadRequest) {
        let replicas = &mut self.replicas;
        let index = self.log.index();
        match request {
            ReadRequest::Records(read, reply) => {
                reads::read_records(*read, reply, replicas, index, &self.damaged, &self.metrics)
            }
            ReadRequest::Offset(find) => reads::find_offset(find, replicas, index),
            ReadRequest::Query(query) => self.on_query(query),
            ReadRequest::DeleteRecords {
                group,
                offset,
                reply,
            } => maintenance::delete_records(group, offset, reply, replicas),
        }
    }

    /// Passes another node's Raft message to the local replica.
    fn deliver_message(&mut self, group: GroupUid, message: Message) {
        let Some(mut message) = self.peers.admit(group, message, &self.replicas) else {
            return;
        };

        let kind = message.get_msg_type();
        let from = ReplicaId(message.from).node();
        if is_vote_request(kind) {
            self.step_group_election(group, GroupEvent::VoteRequested);
        }

        let replica = self
            .replicas
            .touch(group)
            .expect("an admitted message has a replica");

        // A fetch session does not read its idle partitions, so a follower has to mark the sessions when new entries
        // arrive. Their next read then asks the leader for the commit index. Entries that a full disk rejects count
        // too: that read times out, which sends the client to the leader. A paused follower gets no entries, so any
        // message counts there.
        let has_entries = kind == MessageType::MsgAppend && !message.entries.is_empty();
        if (has_entries || kind == MessageType::MsgSnapshot || replica.group().are_appends_paused())
            && let Some(partition) = replica.partition_mut()
        {
            partition.mark_sessions();
        }

        // This compares the sender's log with the local one, so it must be decided before the message changes any
        // state.
        let is_stale_candidate = replica.group().is_stale_candidate(&message);
        let queue = self.log.write_queue();
        self.backpressure
            .limit_append(replica, &mut message, queue, &self.metrics);
        self.log
            .record_budget()
            .admit_append(replica.group(), &mut message);
        self.log.reserve_follower_bytes(payload_bytes(&message));

        match replica.step(message) {
            Err(reason) => self
                .peers
                .record_invalid(from, group, reason, &self.replicas),
            Ok(()) if kind == MessageType::MsgReadIndex => {
                self.commit_notifier.on_follower_read(replica)
            }
            Ok(()) if is_stale_candidate => {
                self.step_group_election(group, GroupEvent::StaleCandidate)
            }
            Ok(()) => {}
        }
    }

    /// Takes a report of the failure detector, which may start elections or make leaders step down.
    fn on_liveness(&mut self, change: Liveness) {
        // The view lists the unreachable nodes, so lost messages change it only if the node counted as alive until now.
        let changes_view = match change {
            Liveness::Alive { .. } | Liveness::Suspect { .. } => true,
            Liveness::Unreachable(node) => self.elections.liveness().is_alive(node),
        };

        let event = match change {
            Liveness::Alive { node, boot } => {
                // The node may have the entries that a repair lacked.
                self.repairs.make_all_due();
                election::Event::NodeAlive { node, boot }
            }
            Liveness::Suspect { node, why } => {
                let is_stalled = why == SuspectReason::Stalled;
                election::Event::NodeSuspected { node, is_stalled }
            }
            Liveness::Unreachable(node) => election::Event::ConnectionLost(node),
        };
        self.step_elections(event);

        if changes_view {
            self.publish_view();
        }
    }

    /// Transfers leadership as an operator requested, unless that would stall the group.
    fn transfer_leadership(&mut self, transfer: &Transfer) -> Result<Transferring, TransferError> {
        let (to, plan) = inspect::plan_transfer(
            transfer,
            &self.replicas,
            &self.damaged,
            self.tiering.incomplete(),
            self.is_alive(),
        )?;
        if !transfer.is_dry_run {
            let name = self.replicas.name(transfer.group);
            info!(partition = %name, to = %plan.to, term = plan.term, "transferring leadership at an operator's request");
            self.step_group_election(transfer.group, GroupEvent::TransferRequested(to));
        }
        Ok(plan)
    }

    /// Advances Raft's clock by one tick if that is due, and does all periodic work.
    fn tick_if_due(&mut self) {
        let now = Instant::now();
        if now < self.ticker.next_deadline() {
            return;
        }

        self.check_for_stall();
        self.elections.publish_gauges();
        let liveness = self.elections.liveness();
        let tick = self.ticker.tick(now, &mut self.replicas, liveness);
        for request in self.read_index.expire(Instant::now(), &self.replicas) {
            self.serve_read(request);
        }

        self.confirm_catalog(now);
        self.settle_return();
        self.publish_health();
        self.poll_disk();
        self.compare_disks(now);
        self.backpressure
            .tick(self.log.write_queue(), &self.metrics);
        let stats = self.log.writer().stats();
        self.durable_lsn
            .fetch_max(stats.durable_lsn, Ordering::Relaxed);
        gauges::publish_shard(
            &self.metrics,
            &self.replicas,
            &stats,
            self.settings.max_partitions,
        );
        self.producer_accounts.publish_usage();
        self.window
            .update(now, &stats, &self.replicas, &self.metrics);
        self.publish_metadata_state();
        self.publisher.renew_state(self.replicas.catalog_state());

        self.run_storage_maintenance(now);
        self.discards.copy_next_chunk(now, self.log.index());
        self.transactions
            .tick(now, &mut self.replicas, &self.metrics);

        if tick.reconcile {
            self.reconcile();
        }
        if tick.balance {
            self.step_elections(election::Event::BalanceLeaders);
        }
    }

    /// On the first shard: has the metadata leader confirm the catalog, and acts when confirmations stay away or the
    /// clock is wrong. See [`chronik_core::deletion`].
    fn confirm_catalog(&mut self, now: Instant) {
        let replica = self.replicas.get_mut(GroupUid::META);
        let Some(metadata) = replica.and_then(Replica::metadata_mut) else {
            return;
        };
        if metadata.request_confirmation(now) {
            self.replicas.touch(GroupUid::META);
        }

        let guard = self.replicas.deletion_guard();
        let before = guard.status();
        let status = guard.tick();
        health::report_deletion_status(before, status, &self.metrics);

        if status.is_cut_off != before.is_cut_off {
            self.replicas.set_cut_off(status.is_cut_off);
            self.publish_view();
            self.announce_eligibility();
        }
    }

    /// Gives checkpoints, retention, compaction and tiering their turn. Each does a bounded amount of work per tick.
    fn run_storage_maintenance(&mut self, now: Instant) {
        self.checkpointer.retry_if_failed(&self.log);
        if now >= self.checkpointer.next_deadline()
            && let Some(round) =
                self.checkpointer
                    .begin_if_needed(now, &mut self.replicas, &mut self.log)
        {
            self.publisher.push(|| CatalogUpdate::Checkpoint(round));
            self.publisher.release(self.log.has_unsubmitted());
        }

        self.retention
            .execute_confirmed_trims(&mut self.replicas, &mut self.log);
        if now >= self.retention.next_deadline(self.log.is_disk_full()) {
            self.retention
                .check_next_replicas(now, &mut self.replicas, &mut self.log);
        }

        self.compactor
            .follow_deletion_pause(&mut self.replicas, self.log.index(), &self.damaged);
        if now >= self.compactor.next_deadline() {
            self.compactor
                .check_next_logs(now, &mut self.replicas, &self.log, &self.damaged);
        }

        self.full_peers
            .tick(now, &mut self.replicas, self.elections.liveness());
        self.tiering
            .tick(now, &mut self.replicas, &mut self.log, &self.damaged);
    }

    /// Compares what should be with what is, twice a second: the members of groups, repairs, leadership, and what other
    /// nodes know of them.
    fn reconcile(&mut self) {
        self.review.begin_round(&mut self.replicas);
        self.review_replicas();
        self.reconcile_members();

        self.metadata.drop_abandoned_callers();
        self.continue_repairs();
        self.shed_leadership();
        self.broadcast_updates();

        if let Some(metadata) = self.replicas.metadata() {
            self.reassignment_ages
                .update(&self.metrics, metadata.catalog());
        }
    }

    /// Detects that this thread was paused, for example by swapping or a frozen VM. Other nodes may have elected new
    /// leaders meanwhile, so the leaders here must be confirmed by a majority before they serve again.
    ///
    /// It is called between any two pieces of work, so that a long cycle is not mistaken for a pause.
    fn check_for_stall(&mut self) {
        let next_tick = self.ticker.next_deadline();
        let stall = self.elections.record_progress(next_tick);
        self.health.on_stall(stall);
        if let Some(progress) = &self.progress {
            progress.expect_by(self.elections.progress_at().max(next_tick));
        }

        if stall >= self.settings.stall_timeout && !self.replicas.is_single_node() {
            self.returned_at = Some(Instant::now());
            self.step_elections(election::Event::Stalled(stall));
        }
    }

    /// Checks the free space of the disk. It runs before every cycle, because the last of the space is reserved for the
    /// entries that free some, and must not be taken by records.
    fn poll_disk(&mut self) {
        let has_changed = self.log.poll_disk();
        // All shards share the disk, so only one of them reports on it.
        if !has_changed || !self.replicas.shard().is_first() {
            return;
        }

        if self.log.is_disk_full() {
            // A checkpoint releases the segments that are no longer needed, and tells the WAL which entries may move to
            // cold files.
            self.checkpointer.request();
            warn!(
                code = LogCode::DiskFull.name(),
                "the disk is full; rejecting writes and transferring leadership until space is freed"
            );
        } else {
            warn!(
                code = LogCode::DiskFreed.name(),
                "the disk has space again; accepting writes"
            );
        }

        self.announce_eligibility();
    }

    /// Tells the election policy how slow the disks of all nodes are. The first shard also probes and reports on this node's.
    fn compare_disks(&mut self, now: Instant) {
        let mut latencies = self.peers.disk_latencies();
        latencies.push((self.settings.node, self.log.sync_watch().write_latency()));

        let before = self.elections.slow_disk_latency();
        self.elections.update_disks(now, latencies);
        if self.replicas.shard().is_first() {
            self.log.probe_disk_if_due(&self.replicas);
            health::report_slow_disk(before, self.elections.slow_disk_latency(), &self.metrics);
        }
    }

    /// Reviews the next replicas of the current round: recomputes their ISR and gauges, and whether their members have
    /// to change. See [`Review`] for which replicas a round covers.
    fn review_replicas(&mut self) {
        for group in self.review.next_groups() {
            self.replicas.mark_reviewed(group);
            self.producer_accounts
                .review(group, &mut self.replicas, self.log.is_disk_full());
            self.broadcaster
                .review(group, &self.replicas, &self.damaged);
            self.unsettled.remove(&group);
            if let Some(replica) = self.replicas.get(group) {
                gauges::publish_replica(replica, &self.replicas, self.log.index());
                self.tiering
                    .review(replica, &self.replicas, self.log.index());
                if membership::is_unsettled(replica, &self.replicas, &self.is_alive()) {
                    self.unsettled.insert(group);
                }
            }
        }
    }

    /// Moves every group that this node leads one step towards its target membership.
    fn reconcile_members(&mut self) {
        // A replica that a recovery from a lost majority has chosen may not have been able to take over yet.
        let mut recovered = Vec::new();
        if let Some(catalog) = self.replicas.catalog() {
            recovered.extend(catalog.recoveries.recovered_groups());
        }
        for group in recovered {
            self.force_leadership_if_chosen(group);
        }

        membership::propose_proofs(&self.unsettled, &mut self.replicas);
        if self.replicas.is_single_node() {
            return;
        }

        self.catch_up.apply_catalog(&mut self.replicas);
        let index = self.log.index();
        let steps = membership::plan_changes(
            &self.unsettled,
            &self.replicas,
            index,
            &self.is_alive(),
            |replica| self.tiering.handover_wait(replica).is_some(),
        );
        for (group, PlannedStep { step, handover }) in steps {
            let Some(replica) = self.replicas.get(group) else {
                continue;
            };
            if self.tiering.poll_handover(replica, handover).is_pending() {
                continue;
            }

            match step {
                Step::Propose(changes) => {
                    membership::propose_changes(group, &changes, &mut self.replicas)
                }
                Step::TransferLeadership => self.step_group_election(group, GroupEvent::Leaving),
            }
        }
    }

    /// Transfers leadership away from this node where it cannot do the job.
    ///
    /// A node that cannot write gives up every group that another node could lead. Otherwise its clients would be
    /// rejected for as long as the condition lasts, and its heartbeats would keep the other nodes from suspecting it. A
    /// frozen thread counts as well: the WAL and checkpoints soon wait for it. A node with a slow disk gives up only the
    /// groups that have a voter with a better one. A node also gives up the groups whose log it cannot read, and retries the
    /// transfers of a shutdown.
    fn shed_leadership(&mut self) {
        let is_frozen = self.threads.frozen_thread().is_some();
        if is_frozen || self.log.is_disk_full() {
            self.step_elections(election::Event::StorageUnwritable);
        } else if !self.log.sync_watch().is_ok() || self.log.write_queue().is_overloaded() {
            self.step_elections(election::Event::DiskBehind);
        }
        if self.replicas.is_cut_off() {
            self.step_elections(election::Event::CutOff);
        }
        for group in self.damaged.local_groups() {
            if let Some(index) = self.damaged.last_damaged_index(group) {
                self.step_group_election(group, GroupEvent::Damaged { index });
            }
        }

        if self.elections.is_shutting_down() {
            self.step_elections(election::Event::ShuttingDown);
            self.complete_handoff_if_done();
        }
    }

    /// Tells the other nodes of changed leaders and ISRs. Every few rounds it also repeats the node's other
    /// announcements.
    fn broadcast_updates(&mut self) {
        let is_ready = self.health.readiness().is_ready();
        let round = self.broadcaster.run_round(&self.replicas, is_ready);
        self.metadata
            .finish_reassignments(round.reassigned, &mut self.replicas);

        if self.tiering.incomplete_mut().take_change() {
            self.announce_impaired();
        }
        if round.is_full {
            self.announce_eligibility();
            let offsets = self
                .compactor
                .take_clean_offsets(&self.replicas, self.log.index());
            if !offsets.is_empty() {
                self.broadcaster.send(NodeUpdate::CleanOffsets(offsets));
            }
        }
    }

    /// Announces to the other nodes whether they may transfer leadership to this node.
    fn announce_eligibility(&self) {
        let is_disk_full = self.log.is_disk_full();
        let is_ineligible =
            is_disk_full || self.elections.is_shutting_down() || self.replicas.is_cut_off();
        if self.replicas.shard().is_first() {
            self.broadcaster.send(NodeUpdate::LeaderIneligible {
                is_ineligible,
                is_disk_full,
            });
        }
        self.announce_impaired();
    }

    /// Announces to the other nodes which single replicas should not lead.
    fn announce_impaired(&self) {
        let impaired = Impaired {
            damaged: self.damaged.local_groups(),
            incomplete: self.tiering.incomplete().local_groups().collect(),
        };
        self.broadcaster
            .announce_impaired(self.replicas.shard(), impaired);
    }

    /// Publishes the catalog and the unreachable nodes to the rest of this node. Only the first shard has a view to
    /// publish.
    fn publish_view(&self) {
        let liveness = self.elections.liveness();
        self.metadata.publish_view(
            &self.replicas,
            liveness.unreachable(),
            liveness.failover_pending(),
        );
    }

    fn publish_health(&mut self) {
        if let Some(me) = self.metadata.identity() {
            let liveness = self.elections.liveness();
            let index = self.log.index();
            self.health.publish(
                me,
                &mut self.replicas,
                &self.log,
                &self.peers,
                liveness,
                |replica, replicas| {
                    self.tiering
                        .backfill_state(replica, replicas, index)
                        .is_incomplete
                },
            );
        }
    }

    /// Passes an event to the election policy, and executes what that decides.
    fn step_elections(&mut self, event: election::Event) {
        let is_disk_full = self.log.is_disk_full();
        self.elections.step(
            event,
            &mut self.replicas,
            &self.damaged,
            self.tiering.incomplete(),
            is_disk_full,
        );
    }

    fn step_group_election(&mut self, group: GroupUid, event: GroupEvent) {
        self.step_elections(election::Event::Group(group, event));
    }

    fn complete_handoff_if_done(&mut self) {
        let is_disk_full = self.log.is_disk_full();
        self.elections.complete_handoff_if_done(
            &self.replicas,
            &self.damaged,
            self.tiering.incomplete(),
            is_disk_full,
        );
    }

    /// Returns a test for whether a node is alive, which this node always is.
    fn is_alive(&self) -> impl Fn(NodeId) -> bool {
        |node| node == self.settings.node || self.elections.liveness().is_alive(node)
    }
}

fn thread_name(shard: usize) -> String {
    format!("shard-{shard}")
}
