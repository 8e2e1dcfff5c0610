//! The worker threads of a load, each with its own clients and recorder, created before the clock starts.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, Barrier};
use std::thread::Scope;
use std::time::Duration;

use rdkafka::producer::{BaseProducer, Producer};

use super::LoadContext;
use super::delivery::{self, Deliveries};
use super::end_offsets::EndOffsetTracker;
use super::in_flight::InFlightLimit;
use super::operations::{Connector, Joiner, TopicWorker};
use super::reader::{self, Reader, ReaderState, ReaderStatus};
use super::round_trip::RoundTripper;
use super::sender::{Sender, TransactionState};
use super::shared::Shared;
use super::start_barrier::StartBarrier;
use super::transaction::transactional_id;
use super::verifier::VerifierEvent;
use crate::cli::{Mode, Verify};
use crate::clock::Clock;
use crate::error::BenchError;
use crate::pacer::Schedule;
use crate::plan::{Drive, Plan};
use crate::recorder::{Recorder, Snapshot};
use crate::topic::{BrokerAddress, Offsets, TopicLayout};
use crate::units::share;
use crate::workload::{KeySpec, Keys, PoolOptions, RecordSource};

const INIT_TRANSACTIONS_TIMEOUT: Duration = Duration::from_secs(60);
/// One consumer group is enough to verify the log.
const VERIFIER_GROUP: u32 = 0;

/// Channels on which the worker threads report.
#[derive(Clone)]
pub(crate) struct Senders {
    pub(crate) snapshots: SyncSender<Snapshot>,
    pub(crate) statistics: SyncSender<Vec<u8>>,
    pub(crate) verifier: Option<SyncSender<VerifierEvent>>,
}

/// Threads that wait for the start.
pub(crate) struct Workers {
    shared: Arc<Shared>,
    in_flight_limits: Vec<Arc<InFlightLimit>>,
    readers: Vec<Arc<ReaderStatus>>,
    drivers_left: Arc<AtomicUsize>,
    threads: Vec<WorkerThread>,
    sources: usize,
}

/// A worker thread that has not been spawned yet.
struct WorkerThread {
    /// Drivers exit by themselves; the other threads run until the load is finished.
    is_driver: bool,
    /// Work that takes time and must be done before the clock starts.
    prepare: Box<dyn FnOnce() -> Box<dyn FnOnce() + Send> + Send>,
}

/// Builder for the worker threads.
struct WorkersBuilder<'a> {
    plan: &'a Plan,
    context: &'a LoadContext<'a>,
    partition_indexes: &'a BTreeMap<String, u32>,
    senders: Senders,
    workers: Workers,
}

impl Workers {
    pub(crate) fn build(
        plan: &Plan,
        context: &LoadContext<'_>,
        partition_indexes: &BTreeMap<String, u32>,
        senders: Senders,
    ) -> Result<Self, BenchError> {
        let mut builder = WorkersBuilder {
            plan,
            context,
            partition_indexes,
            senders,
            workers: Self {
                shared: Arc::new(Shared::new(plan.run)),
                in_flight_limits: Vec::new(),
                readers: Vec::new(),
                drivers_left: Arc::new(AtomicUsize::new(0)),
                threads: Vec::new(),
                sources: 0,
            },
        };

        if plan.has_consumers() {
            builder.add_readers()?;
        }
        if plan.has_producers() {
            for index in 0..plan.producers {
                builder.add_producer(index)?;
            }
        }

        match plan.mode {
            Mode::RoundTrip => builder.add_round_trippers()?,
            Mode::Connect => builder.add_connectors()?,
            Mode::Metadata => builder.add_topic_workers()?,
            _ => {}
        }
        Ok(builder.workers)
    }

    /// Starts all threads, waits until each is ready, and releases them together, in sync with other hosts if there are
    /// any.
    pub(crate) fn start<'scope>(
        &mut self,
        scope: &'scope Scope<'scope, '_>,
        start_barrier: Option<&StartBarrier>,
    ) -> Clock {
        let threads = std::mem::take(&mut self.threads);
        let ready = Arc::new(Barrier::new(threads.len() + 1));
        let go = Arc::new(Barrier::new(threads.len() + 1));
        for worker in threads {
            let ready = Arc::clone(&ready);
            let go = Arc::clone(&go);
            let drivers_left = Arc::clone(&self.drivers_left);
            if worker.is_driver {
                drivers_left.fetch_add(1, Ordering::SeqCst);
            }
            scope.spawn(move || {
                let work = (worker.prepare)();
                ready.wait();
                go.wait();
                work();
                if worker.is_driver {
                    drivers_left.fetch_sub(1, Ordering::SeqCst);
                }
            });
        }

        ready.wait();
        if let Some(start_barrier) = start_barrier {
            start_barrier.wait();
        }

        let clock = self.shared.begin();
        go.wait();
        clock
    }

    pub(crate) fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.shared)
    }

    pub(crate) fn sources(&self) -> usize {
        self.sources
    }

    pub(crate) fn are_drivers_done(&self) -> bool {
        self.drivers_left.load(Ordering::SeqCst) == 0
    }

    pub(crate) fn outstanding(&self) -> u64 {
        self.in_flight_limits
            .iter()
            .map(|in_flight| in_flight.outstanding())
            .sum()
    }

    /// Records of this run that the slowest group has read.
    pub(crate) fn own_read(&self) -> u64 {
        let mut by_group: BTreeMap<u32, u64> = BTreeMap::new();
        for reader in &self.readers {
            *by_group.entry(reader.group).or_default() += reader.own.load(Ordering::Relaxed);
        }
        by_group.values().copied().min().unwrap_or(0)
    }

    pub(crate) fn consumed(&self) -> u64 {
        let readers = self.readers.iter();
        readers
            .map(|reader| reader.consumed.load(Ordering::Relaxed))
            .sum()
    }

    /// Whether all records that existed when the load began have been read.
    pub(crate) fn are_readers_at_end(&self) -> bool {
        let mut readers = self.readers.iter();
        !self.readers.is_empty() && readers.all(|reader| reader.is_at_end.load(Ordering::Relaxed))
    }

    /// Returns the offsets at which the verifying consumers stopped; `None` if one of them is still running.
    pub(crate) fn verifier_stopped_at(&self) -> Option<Offsets> {
        let readers = self.readers.iter();
        let mut stopped_at = Offsets::new();
        for reader in readers.filter(|reader| reader.group == VERIFIER_GROUP) {
            stopped_at.extend(reader.stopped_at.get()?.clone());
        }
        Some(stopped_at)
    }
}

impl WorkersBuilder<'_> {
    fn recorder(&mut self) -> Recorder {
        let source = self.workers.sources;
        self.workers.sources += 1;
        let window = Arc::clone(&self.workers.shared.window);
        Recorder::new(source, window, self.senders.snapshots.clone())
    }

    fn add_driver<Work>(&mut self, prepare: impl FnOnce() -> Work + Send + 'static)
    where
        Work: FnOnce() + Send + 'static,
    {
        self.workers.threads.push(WorkerThread {
            is_driver: true,
            prepare: Box::new(move || Box::new(prepare())),
        });
    }

    fn add_background(&mut self, work: impl FnOnce() + Send + 'static) {
        self.workers.threads.push(WorkerThread {
            is_driver: false,
            prepare: Box::new(move || Box::new(work)),
        });
    }

    fn producer(
        &mut self,
        index: u32,
        limit: u64,
    ) -> Result<(Arc<BaseProducer<Deliveries>>, Arc<InFlightLimit>), BenchError> {
        let plan = self.plan;
        let in_flight = Arc::new(InFlightLimit::new(limit));
        self.workers.in_flight_limits.push(Arc::clone(&in_flight));
        let is_transactional = plan.transaction_messages.is_some();
        let deliveries = Deliveries {
            shared: Arc::clone(&self.workers.shared),
            in_flight: Arc::clone(&in_flight),
            statistics: self.senders.statistics.clone(),
            transaction: if is_transactional {
                Some(Arc::default())
            } else {
                None
            },
        };

        let id = if is_transactional {
            Some(transactional_id(self.workers.shared.run, index))
        } else {
            None
        };
        let producer: Arc<BaseProducer<Deliveries>> = plan
            .client
            .create(&plan.client.producer(index, id), deliveries)?;
        if is_transactional {
            producer
                .init_transactions(INIT_TRANSACTIONS_TIMEOUT)
                .map_err(BenchError::cluster(
                    "preparing transactions",
                    &plan.bootstrap,
                ))?;
        }

        Ok((producer, in_flight))
    }

    /// Returns the number of partitions of each of these topics. A topic that already existed has its own.
    fn partition_counts(&self, topics: &[String]) -> Vec<u32> {
        let mut counts = Vec::new();
        for name in topics {
            let layout = self.context.topics.iter().find(|topic| topic.name == *name);
            counts.push(layout.map_or(self.plan.partitions, |topic| topic.partitions));
        }
        counts
    }

    fn add_poller(&mut self, producer: &Arc<BaseProducer<Deliveries>>) {
        let producer = Arc::clone(producer);
        let recorder = self.recorder();
        let verifier = self.senders.verifier.clone();
        let is_open_loop = self.plan.is_open_loop();
        self.add_background(move || {
            delivery::poll_loop(&producer, recorder, verifier, is_open_loop);
        });
    }

    fn add_producer(&mut self, index: u32) -> Result<(), BenchError> {
        let plan = self.plan;
        let limit = plan.drive.limit_of(index, plan.producers);
        let (producer, in_flight) = self.producer(index, limit)?;
        self.add_poller(&producer);

        let schedule = match &plan.drive {
            Drive::Closed { .. } => None,
            Drive::Open {
                profile, arrival, ..
            } => Some(Schedule::new(
                profile.clone(),
                *arrival,
                index,
                plan.producers,
                plan.seed,
            )),
        };

        let seed = plan
            .seed
            .wrapping_mul(1_000_003)
            .wrapping_add(u64::from(index));
        let pool = PoolOptions {
            size: plan.size.clone(),
            entropy: plan.entropy,
            bytes: plan.pool_bytes,
            seed,
        };

        let open = producer.client().context().transaction.clone();
        let transaction = match (plan.transaction_messages, open) {
            (Some(messages), Some(open)) => Some(TransactionState {
                messages,
                open,
                verifier: self.senders.verifier.clone(),
            }),
            _ => None,
        };

        let recorder = self.recorder();
        let shared = self.workers.shared();
        let topics = if plan.topic_per_producer {
            vec![plan.topics[index as usize % plan.topics.len()].clone()]
        } else {
            plan.topics.clone()
        };
        let payloads = plan.payloads.clone();
        let pacing = plan.pacing;
        let key = plan.key.clone();
        let round_robin = if key == KeySpec::RoundRobin {
            Some(self.partition_counts(&topics))
        } else {
            None
        };
        let messages = plan
            .messages
            .map(|total| share(total, index, plan.producers));
        self.add_driver(move || {
            let sender = Sender {
                producer,
                shared,
                in_flight,
                recorder,
                schedule,
                pacing,
                topics,
                keys: Keys::new(&key, seed),
                round_robin,
                records: RecordSource::new(payloads, &pool),
                producer_id: index,
                messages,
                transaction,
            };
            move || sender.run()
        });
        Ok(())
    }

    fn add_readers(&mut self) -> Result<(), BenchError> {
        let plan = self.plan;
        let from = match plan.mode {
            Mode::E2e | Mode::Fanout => self.context.cluster.end_offsets(self.context.topics)?,
            _ => self.context.cluster.start_offsets(self.context.topics)?,
        };
        let to = if plan.measures_reading() {
            Some(self.context.cluster.end_offsets(self.context.topics)?)
        } else {
            None
        };

        for group in 0..plan.groups {
            for (index, share) in shares(&from, plan.consumers).into_iter().enumerate() {
                let ends = to.as_ref().map(|to| EndOffsetTracker::new(&share, to));
                self.add_reader(group, index, share, ends)?;
            }
        }
        Ok(())
    }

    fn add_reader(
        &mut self,
        group: u32,
        index: usize,
        share: Offsets,
        ends: Option<EndOffsetTracker>,
    ) -> Result<(), BenchError> {
        let plan = self.plan;
        let name = format!("{}-{index}", plan.temporary_name(group));
        let statistics = self.senders.statistics.clone();
        let consumer = reader::assigned(&plan.client, &name, &share, statistics)?;
        let status = Arc::new(ReaderStatus {
            group,
            ..ReaderStatus::default()
        });
        self.workers.readers.push(Arc::clone(&status));

        let is_live = matches!(plan.mode, Mode::E2e | Mode::Fanout);
        let verifies = is_live && group == VERIFIER_GROUP && plan.verify == Verify::Full;
        let verifier = if verifies {
            self.senders.verifier.clone()
        } else {
            None
        };
        let reader = Reader {
            consumer,
            from: share,
            ends,
            state: ReaderState {
                shared: self.workers.shared(),
                recorder: self.recorder(),
                verifier,
                partition_indexes: self.partition_indexes.clone(),
                times: !plan.measures_reading(),
                rate: plan
                    .consume_rate
                    .map(|rate| rate / f64::from(plan.consumers)),
                status,
                batch: Vec::new(),
            },
        };
        self.add_background(move || reader.run());
        Ok(())
    }

    fn add_round_trippers(&mut self) -> Result<(), BenchError> {
        let partitions = all_partitions(self.context.topics);
        for index in 0..self.workers() {
            let (topic, partition) = partitions[index as usize % partitions.len()].clone();
            let (producer, in_flight) = self.producer(index, 1)?;
            self.add_poller(&producer);
            let (_, end) = self.context.cluster.watermarks(&topic, partition)?;
            let from = Offsets::from([((topic.clone(), partition), end)]);
            let group = self.plan.temporary_name(index);
            let statistics = self.senders.statistics.clone();
            let consumer = reader::assigned(&self.plan.client, &group, &from, statistics)?;
            let pool = PoolOptions {
                size: self.plan.size.clone(),
                entropy: self.plan.entropy,
                bytes: 1 << 20,
                seed: self.plan.seed + u64::from(index),
            };

            let recorder = self.recorder();
            let shared = self.workers.shared();
            let messages = self.share_of_messages(index);
            let payloads = self.plan.payloads.clone();
            self.add_driver(move || {
                let tripper = RoundTripper {
                    producer,
                    consumer,
                    shared,
                    in_flight,
                    recorder,
                    topic,
                    partition,
                    records: RecordSource::new(payloads, &pool),
                    worker: index,
                    messages,
                };
                move || tripper.run()
            });
        }

        Ok(())
    }

    fn add_connectors(&mut self) -> Result<(), BenchError> {
        let brokers = self.context.cluster.brokers()?;
        let addresses: Vec<String> = brokers.iter().map(BrokerAddress::endpoint).collect();
        for index in 0..self.workers() {
            let connector = Connector {
                addresses: addresses.clone(),
                client: self.plan.client.clone(),
                security: self.plan.client.connector()?,
                shared: self.workers.shared(),
                recorder: self.recorder(),
                schedule: self.worker_schedule(index),
                pacing: self.plan.pacing,
                operations: self.share_of_messages(index),
                worker: index,
            };
            self.add_driver(move || move || connector.run());
        }

        for group in 0..self.plan.groups {
            let joiner = Joiner {
                client: self.plan.client.clone(),
                group: self.plan.temporary_name(group),
                topics: self.plan.topics.clone(),
                shared: self.workers.shared(),
                recorder: self.recorder(),
            };
            self.add_background(move || joiner.run());
        }

        Ok(())
    }

    fn add_topic_workers(&mut self) -> Result<(), BenchError> {
        for index in 0..self.workers() {
            let cluster = crate::topic::Cluster::new(&self.plan.bootstrap, &self.plan.client)?;
            let worker = TopicWorker {
                cluster,
                shared: self.workers.shared(),
                recorder: self.recorder(),
                partitions: self.plan.partitions,
                replicas: self.plan.replication_factor.unwrap_or_else(|| {
                    self.context
                        .topics
                        .first()
                        .map_or(1, |topic| topic.replication_factor)
                }),
                operations: self.share_of_messages(index),
                prefix: self.plan.temporary_name(index),
            };
            self.add_driver(move || move || worker.run());
        }
        Ok(())
    }

    fn workers(&self) -> u32 {
        match self.plan.drive {
            Drive::Closed { concurrency } => concurrency,
            Drive::Open { .. } => self.plan.producers,
        }
    }

    fn worker_schedule(&self, index: u32) -> Option<Schedule> {
        match &self.plan.drive {
            Drive::Closed { .. } => None,
            Drive::Open {
                profile, arrival, ..
            } => Some(Schedule::new(
                profile.clone(),
                *arrival,
                index,
                self.plan.producers,
                self.plan.seed,
            )),
        }
    }

    fn share_of_messages(&self, index: u32) -> Option<u64> {
        let workers = u64::from(self.workers());
        self.plan
            .messages
            .map(|total| total / workers + u64::from(u64::from(index) < total % workers))
    }
}

fn all_partitions(topics: &[TopicLayout]) -> Vec<(String, i32)> {
    let of_topic = |topic: &TopicLayout| {
        let name = topic.name.clone();
        (0..topic.partitions as i32).map(move |partition| (name.clone(), partition))
    };
    topics.iter().flat_map(of_topic).collect()
}

/// Assigns partitions to consumers round-robin.
fn shares(from: &Offsets, consumers: u32) -> Vec<Offsets> {
    let mut shares = vec![Offsets::new(); consumers as usize];
    for (number, (partition_key, offset)) in from.iter().enumerate() {
        shares[number % consumers as usize].insert(partition_key.clone(), *offset);
    }
    shares.retain(|share| !share.is_empty());
    shares
}
