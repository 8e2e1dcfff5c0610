//! The event loop that owns all partitions: it handles requests, append results, loads, catalog changes and timers.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::time::Duration;

use chronik_core::catalog::topic_config::LogConfig;
use chronik_core::catalog::{Catalog, Topic};
use chronik_core::coordinator::{Expiry, FairQueue, StateMachine};
use chronik_core::deletion::MAX_CLOCK_OFFSET_MS;
use chronik_core::ids::GroupUid;
use chronik_core::pool::Tenant;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use imbl::ordmap::DiffItem;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::RuntimeOptions;
use super::driver::{Call, Driver};
use super::handle::{Message, Route, RuntimeError, RuntimeHandle};
use super::load::{self, LoadError, Loaded};
use super::partition::{InFlightBatch, Partition, PendingRequest, StaleImage};
use super::topic::{self, InternalTopic};
use crate::broker::{AppendError, Appended, Appends, Broker};
use crate::telemetry::metrics::Queue;

/// How long requests are served before their records are submitted to the log, and other events are handled.
const SLICE: Duration = Duration::from_millis(2);
/// Interval of a full rescan, regardless of notifications; it retries failed loads.
const RESCAN_INTERVAL: Duration = Duration::from_secs(1);

/// The task that serves the requests to one kind of state machine until the node stops.
pub struct CoordinatorRuntime<M: StateMachine> {
    broker: Broker,
    topic: InternalTopic,
    config: M::Config,
    options: RuntimeOptions,
    inbox: mpsc::Receiver<Message<M>>,
    /// The requests that were taken from the inbox, and wait for their turn.
    queue: FairQueue<Tenant, Message<M>>,
    partitions: BTreeMap<GroupUid, Partition<M>>,
    loads: JoinSet<Load<M>>,
    in_flight: FuturesUnordered<Pin<Box<dyn Future<Output = AppendResult> + Send>>>,
    /// The number of unfinished loads and appends, by partition and epoch. A new load waits for them: it would miss
    /// their records, and their results would be taken for its own.
    unfinished: BTreeMap<(GroupUid, i32), usize>,
    driver: Option<Box<dyn Driver<M>>>,
    calls: FuturesUnordered<Call<(GroupUid, M::Request)>>,
    clock: Clock,
    /// The catalog as of the last scan; topics missing since then were deleted.
    seen: Catalog,
}

struct Load<M: StateMachine> {
    group: GroupUid,
    epoch: i32,
    result: Result<Loaded<M>, LoadError>,
}

struct AppendResult {
    group: GroupUid,
    epoch: i32,
    batch: u64,
    outcome: Result<Appended, AppendError>,
}

/// The time of the state machines. It advances with the monotonic clock, so it never runs backwards, and a jump of the
/// wall clock ends no session. See [`CoordinatorRuntime::follow_cluster_time`] for how it is set.
struct Clock {
    started_ms: u64,
    started: Instant,
    /// It has replaced a clock that showed another time.
    was_set: bool,
}

impl<M: StateMachine> CoordinatorRuntime<M> {
    pub(crate) fn new(
        broker: Broker,
        topic: InternalTopic,
        config: M::Config,
        options: RuntimeOptions,
    ) -> (RuntimeHandle<M>, Self) {
        let (sender, inbox) = mpsc::channel(options.inbox);
        let handle = RuntimeHandle::new(broker.clone(), topic, sender);
        let started_ms = broker.deletion_guard().cluster_time_ms();
        let seen = broker.view().catalog.clone();
        let runtime = CoordinatorRuntime {
            broker,
            topic,
            config,
            queue: FairQueue::new(options.inbox),
            options,
            inbox,
            partitions: BTreeMap::new(),
            loads: JoinSet::new(),
            in_flight: FuturesUnordered::new(),
            unfinished: BTreeMap::new(),
            driver: None,
            calls: FuturesUnordered::new(),
            clock: Clock {
                started_ms,
                started: Instant::now(),
                was_set: false,
            },
            seen,
        };
        (handle, runtime)
    }

    pub(crate) fn with_driver(mut self, driver: impl Driver<M> + 'static) -> Self {
        self.driver = Some(Box::new(driver));
        self
    }

    /// Serves until `stopping` is set, then redirects all waiting clients to another coordinator.
    pub async fn run(mut self, mut stopping: watch::Receiver<bool>) {
        let mut changes = self.broker.view_changes();
        let mut leaders = self.broker.leader_changes();
        let mut rescans = tokio::time::interval(RESCAN_INTERVAL);
        loop {
            let deadline = self.next_deadline();
            tokio::select! {
                biased;
                () = stopped(&mut stopping) => break,
                Some(result) = self.in_flight.next(), if !self.in_flight.is_empty() => self.on_append_result(result),
                Some((group, request)) = self.calls.next(), if !self.calls.is_empty() => self.finish_call(group, request),
                Some(load) = self.loads.join_next() => self.finish_load(load.expect("loading does not panic")),
                // These come before requests, so that a busy coordinator still sees them. Each comes with a slice of
                // requests, so that they cannot crowd those out either.
                _ = rescans.tick() => self.reconcile_and_serve(),
                () = tokio::time::sleep_until(deadline) => {
                    self.serve_requests();
                    self.tick();
                }
                Ok(()) = changes.changed() => self.reconcile_and_serve(),
                Ok(()) = leaders.changed() => self.reconcile_and_serve(),
                () = tokio::task::yield_now(), if !self.queue.is_empty() => self.serve_requests(),
                message = self.inbox.recv(), if self.queue.is_empty() => {
                    let Some(message) = message else { break };
                    self.enqueue(message);
                    self.serve_requests();
                }
            }
            self.submit_writes();
            self.start_calls();
        }

        for partition in std::mem::take(&mut self.partitions).into_values() {
            partition.unload(RuntimeError::NotCoordinator);
        }
    }

    fn reconcile_and_serve(&mut self) {
        self.reconcile();
        self.serve_requests();
    }

    fn enqueue(&mut self, message: Message<M>) {
        if let Some(excess) = self.queue.push(message.tenant.clone(), message) {
            let rejected = &self.broker.metrics().queue.rejected;
            rejected.at(Queue::Coordinator).increment();
            excess.request.reject(RuntimeError::Unavailable);
        }
    }

    /// Empties the inbox, and serves the tenants in turn for one slice of time.
    fn serve_requests(&mut self) {
        for _ in 0..self.inbox.len() {
            if let Ok(message) = self.inbox.try_recv() {
                self.enqueue(message);
            }
        }
        let metrics = &self.broker.metrics().queue;
        metrics.record_depth(Queue::Coordinator, self.queue.len() as u64);

        let mut used = Duration::ZERO;
        while used < SLICE
            && let Some((tenant, message)) = self.queue.pop()
        {
            let started = Instant::now();
            self.route_request(message.route, message.request);

            let took = started.elapsed();
            self.queue.charge(tenant, took);
            used += took;
        }
    }

    fn route_request(&mut self, route: Route, request: PendingRequest<M>) {
        let topic = self.topic.get(&self.broker);
        let mut required = None;
        let partition = match route {
            Route::Leadership(leadership) => required.insert(leadership).partition,
            Route::Key(key) => {
                let count = topic.as_ref().map_or(0, |topic| topic.partitions.len());
                topic::partition_index(&key, count)
            }
            Route::Partition(partition) => partition,
        };

        let Some(group) = topic
            .as_ref()
            .and_then(|topic| topic.partitions.get(partition))
            .map(|found| found.group)
        else {
            return request.reject(RuntimeError::NotCoordinator);
        };

        if let Some(required) = required
            && let Some(partition) = self.partitions.get(&group)
            && partition.is_behind(required.high_watermark)
        {
            self.unload(group);
        }

        self.reconcile_partition(group);
        let now_ms = self.clock.now_ms();
        let partition = self.partitions.get_mut(&group);
        match partition
            .filter(|partition| required.is_none_or(|required| required.epoch == partition.epoch()))
        {
            Some(partition) => {
                if let Some(serving) = partition.serving() {
                    serving.refresh_catalog(now_ms, &self.broker);
                }
                partition.submit(now_ms, request);
            }
            None => request.reject(RuntimeError::NotCoordinator),
        }
    }

    /// Reconciles with the catalog and leadership: loads partitions that this node now leads and unloads those it lost.
    fn reconcile(&mut self) {
        self.follow_cluster_time();

        let topic = self.topic.get(&self.broker);
        let groups: Vec<GroupUid> = topic
            .iter()
            .flat_map(|topic| &topic.partitions)
            .map(|found| found.group)
            .collect();
        let removed: Vec<GroupUid> = self
            .partitions
            .keys()
            .copied()
            .filter(|group| !groups.contains(group))
            .collect();

        for group in removed {
            self.unload(group);
        }
        groups
            .into_iter()
            .for_each(|group| self.reconcile_partition(group));

        let timeout_ms = self.options.load_timeout.as_millis() as u64;
        let before_ms = self.clock.now_ms().saturating_sub(timeout_ms);
        for partition in self.partitions.values_mut() {
            partition.reject_waiting(before_ms);
        }

        self.report_catalog();
        self.report_key_count();
    }

    /// Sets the clock if it is far from the cluster time, for example because the node started before NTP had corrected
    /// its wall clock. Otherwise its timestamps would make no sense to the next coordinator, nor those in the log to it.
    ///
    /// The timers of the state machines refer to the old clock. So all partitions are unloaded, and then loaded again
    /// as after a failover: members keep their generation and get a new session timeout.
    fn follow_cluster_time(&mut self) {
        let cluster_ms = self.broker.deletion_guard().cluster_time_ms();
        let own_ms = self.clock.now_ms();
        if cluster_ms.abs_diff(own_ms) <= MAX_CLOCK_OFFSET_MS.unsigned_abs() {
            return;
        }

        tracing::info!(
            topic = self.topic.name,
            step_ms = cluster_ms.wrapping_sub(own_ms).cast_signed(),
            "the time has changed; setting the coordinator's clock and loading its partitions again"
        );
        for partition in std::mem::take(&mut self.partitions).into_values() {
            partition.unload(RuntimeError::NotCoordinator);
        }
        self.clock = Clock {
            started_ms: cluster_ms,
            started: Instant::now(),
            was_set: true,
        };
    }

    fn report_key_count(&mut self) {
        let serving = self.partitions.values_mut();
        let serving = serving.filter_map(Partition::serving);
        let keys = serving.map(|serving| serving.key_count()).sum();
        (self.topic.report_key_count)(self.broker.metrics(), keys);
        if let Some(driver) = &self.driver {
            let serving = self.partitions.values_mut().filter_map(Partition::serving);
            let machines: Vec<&M> = serving.map(|serving| &*serving.machine_mut()).collect();
            driver.report(self.clock.now_ms(), &machines);
        }
    }

    fn start_calls(&mut self) {
        let Some(driver) = &self.driver else { return };
        for (&group, partition) in &mut self.partitions {
            let epoch = partition.epoch();
            if let Some(serving) = partition.serving() {
                for call in driver.drive(group, epoch, serving.machine_mut()) {
                    self.calls
                        .push(Box::pin(async move { (group, call.await) }));
                }
            }
        }
    }

    fn finish_call(&mut self, group: GroupUid, request: M::Request) {
        if let Some(partition) = self.partitions.get_mut(&group) {
            let (reply, _) = oneshot::channel();
            let pending = PendingRequest {
                request,
                reply,
                _memory: None,
            };
            partition.submit(self.clock.now_ms(), pending);
        }
    }

    fn reconcile_partition(&mut self, group: GroupUid) {
        let view = self.broker.view();
        let leader = view.leader(group);
        let leads = leader.node == Some(self.broker.settings().node) && !view.is_cut_off;
        if self
            .partitions
            .get(&group)
            .is_some_and(|partition| !leads || partition.epoch() != leader.epoch)
        {
            self.unload(group);
        }

        if leads
            && !self.partitions.contains_key(&group)
            && let Entry::Vacant(unfinished) = self.unfinished.entry((group, leader.epoch))
        {
            unfinished.insert(1);
            self.partitions
                .insert(group, Partition::loading(group, leader.epoch));
            let broker = self.broker.clone();
            let timeout = self.options.load_timeout;
            let epoch = leader.epoch;
            let topic = self.topic.name;
            self.loads.spawn(async move {
                let result = load::load(&broker, topic, group, epoch, timeout).await;
                Load {
                    group,
                    epoch,
                    result,
                }
            });
        }
    }

    fn unload(&mut self, group: GroupUid) {
        if let Some(partition) = self.partitions.remove(&group) {
            partition.unload(RuntimeError::NotCoordinator);
        }
    }

    fn count_finished(&mut self, group: GroupUid, epoch: i32) {
        if let Entry::Occupied(mut unfinished) = self.unfinished.entry((group, epoch)) {
            *unfinished.get_mut() -= 1;
            if *unfinished.get() == 0 {
                unfinished.remove();
            }
        }
    }

    fn finish_load(&mut self, load: Load<M>) {
        self.count_finished(load.group, load.epoch);
        let now_ms = self.clock.now_ms();
        let topic = self.topic.get(&self.broker);
        let config = topic.map(|topic| LogConfig::of(&topic));
        let Some(partition) = self
            .partitions
            .get_mut(&load.group)
            .filter(|partition| partition.epoch() == load.epoch)
        else {
            return;
        };

        match (load.result, config) {
            (Ok(loaded), Some(config)) => {
                let catalog = &self.broker.view().catalog;
                partition.activate(now_ms, self.config.clone(), config, catalog, loaded);
            }
            (Ok(_), None) => self.unload(load.group),
            (Err(error), _) => {
                // The next scan retries; until then clients get a load-in-progress error.
                let partition = topic::partition_name(&self.broker, self.topic.name, load.group);
                tracing::warn!(partition, %error, "cannot load the coordinator state; retrying");
                if let Some(partition) = self.partitions.remove(&load.group) {
                    partition.unload(RuntimeError::Loading);
                }
            }
        }
    }

    fn on_append_result(&mut self, result: AppendResult) {
        self.count_finished(result.group, result.epoch);
        let now_ms = self.clock.now_ms();
        let partition = self
            .partitions
            .get_mut(&result.group)
            .filter(|partition| partition.epoch() == result.epoch);
        let Some(partition) = partition else {
            return;
        };

        if let Err(StaleImage) = partition.on_append_result(now_ms, result.batch, result.outcome) {
            // The next request or leader change loads it again.
            self.unload(result.group);
        }
    }

    fn tick(&mut self) {
        let now_ms = self.clock.now_ms();

        // The permit vouches for the wall clock. This clock may not have followed it yet.
        let may_expire = self.broker.deletion_guard().permit().is_ok_and(|permit| {
            permit.now_ms.abs_diff(now_ms.cast_signed()) <= MAX_CLOCK_OFFSET_MS.unsigned_abs()
        });
        let expiry = Expiry {
            is_paused: !may_expire,
            clock_set_at_ms: self.clock.set_at_ms(),
        };

        for serving in self.partitions.values_mut().filter_map(Partition::serving) {
            serving.tick_if_due(now_ms, expiry);
        }
    }

    /// Runs after every event: submits all writes requested by the state machines to the log at once.
    fn submit_writes(&mut self) {
        let now_ms = self.clock.now_ms();
        let mut appends = Appends::default();
        let mut in_flight = Vec::new();
        for serving in self.partitions.values_mut().filter_map(Partition::serving) {
            serving.flush(
                now_ms,
                self.options.snapshot_after_bytes,
                &mut appends,
                &mut in_flight,
            );
            if let Some((group, epoch, offset, state)) = serving.take_snapshot(now_ms) {
                let offsets = self.broker.offsets();
                offsets.save_snapshot(group, epoch, offset, state);
            }
        }

        self.broker.append(appends);
        for append in &in_flight {
            *self
                .unfinished
                .entry((append.group, append.epoch))
                .or_default() += 1;
        }

        self.in_flight.extend(
            in_flight
                .into_iter()
                .map(|append| Box::pin(await_append(append)) as _),
        );
    }

    fn report_catalog(&mut self) {
        let view = self.broker.view();
        let is_same = |old: &Topic, new: &Topic| old.id == new.id;
        let removed: BTreeSet<String> = self
            .seen
            .topics
            .diff(&view.catalog.topics)
            .filter_map(|change| match change {
                DiffItem::Remove(name, _) => Some(name.to_string()),
                // Deleted and recreated since the last scan.
                DiffItem::Update {
                    old: (name, old),
                    new: (_, new),
                } if !is_same(old, new) => Some(name.to_string()),
                DiffItem::Update { .. } | DiffItem::Add(..) => None,
            })
            .collect();

        self.seen = view.catalog.clone();

        let now_ms = self.clock.now_ms();
        for serving in self.partitions.values_mut().filter_map(Partition::serving) {
            serving.refresh_catalog(now_ms, &self.broker);
            if !removed.is_empty() {
                serving.on_topics_deleted(now_ms, removed.clone());
            }
        }
    }

    fn next_deadline(&mut self) -> Instant {
        let deadlines = self
            .partitions
            .values_mut()
            .filter_map(Partition::serving)
            .map(|serving| serving.next_deadline_ms());
        self.clock.instant(deadlines.min())
    }
}

impl Clock {
    fn now_ms(&self) -> u64 {
        self.started_ms + self.started.elapsed().as_millis() as u64
    }

    fn set_at_ms(&self) -> u64 {
        if self.was_set { self.started_ms } else { 0 }
    }

    /// Returns the instant at which this clock reaches `at_ms`, or a distant one if there is no deadline.
    fn instant(&self, at_ms: Option<u64>) -> Instant {
        const NO_DEADLINE: Duration = Duration::from_secs(3_600);
        let from_start =
            at_ms.map(|at_ms| Duration::from_millis(at_ms.saturating_sub(self.started_ms)));
        from_start.map_or_else(
            || Instant::now() + NO_DEADLINE,
            |from_start| self.started + from_start,
        )
    }
}

async fn await_append(append: InFlightBatch) -> AppendResult {
    let InFlightBatch {
        group,
        epoch,
        batch,
        pending,
    } = append;

    let outcome = pending.wait().await;
    AppendResult {
        group,
        epoch,
        batch,
        outcome,
    }
}

/// Returns once the node stops or the sender is dropped.
async fn stopped(stopping: &mut watch::Receiver<bool>) {
    _ = stopping.wait_for(|stopping| *stopping).await;
}
