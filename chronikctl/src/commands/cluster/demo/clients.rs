//! The producers and consumers of the sample traffic. After any failure they connect again and continue.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use chronik_admin::Code;
use chronik_admin::client::Timeouts;
use chronik_context::Login;
use chronik_records::{BatchBuilder, Header};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until};

use super::shop::{Stream, Subscriber, draw_number};
use crate::clock;
use crate::cluster::kafka::lookup::{EARLIEST, Offsets, find, leaders, require_offsets};
use crate::commands::cluster::LocalCluster;
use crate::exit::Failure;
use crate::kafka::{Kafka, decode_records, partition_for_key};
use crate::output::note;
use crate::records::{Fetch, Isolation, Member, Produced, Producer};
use crate::session::Session;

/// The interval between batches, and the shortest between two rounds of fetches.
const TICK: Duration = Duration::from_millis(250);
const RECONNECT_DELAY: Duration = Duration::from_millis(500);
/// Per partition: a few batches, so that a slow consumer commits often.
const FETCH_BYTES: i32 = 8 << 10;

/// The cluster that gets the traffic.
pub(super) struct Target {
    bootstrap: Vec<String>,
    /// Another broker may take the port of a stopped node.
    cluster_id: String,
    timeouts: Timeouts,
    login: Login,
    started: Instant,
}

impl Target {
    pub(super) fn new(session: &Session, cluster: &LocalCluster) -> Result<Target, Failure> {
        Ok(Target {
            cluster_id: cluster.read_id()?,
            bootstrap: cluster.bootstrap.split(',').map(str::to_owned).collect(),
            timeouts: session.settings.timeouts,
            login: Login::new(cluster.access()),
            started: Instant::now(),
        })
    }

    pub(super) async fn connect(&self, client_id: &str) -> Result<Kafka, Failure> {
        Kafka::connect_to_cluster(
            &self.bootstrap,
            &self.cluster_id,
            client_id,
            self.timeouts,
            &self.login,
        )
        .await
    }

    fn elapsed_seconds(&self) -> f64 {
        self.started.elapsed().as_secs_f64()
    }
}

/// Never returns.
pub(super) async fn run_producer(target: &Target, stream: &Stream) {
    // Order numbers keep rising from one run to the next.
    let mut sequence = clock::wall_ms() / 10 % 1_000_000_000;
    let mut last_error = String::new();
    loop {
        let Err(failure) = produce(target, stream, &mut sequence).await;
        back_off(stream.source, failure, &mut last_error).await;
    }
}

/// Never returns.
pub(super) async fn run_consumer(
    target: &Target,
    subscriber: &Subscriber,
    client_id: &str,
    member: &mut Member<'_>,
) {
    let mut last_error = String::new();
    loop {
        let Err(failure) = Box::pin(consume(target, subscriber, client_id, member)).await;
        back_off(client_id, failure, &mut last_error).await;
    }
}

/// Logs a failure unless it repeats the last one, so that a long outage does not fill the log.
async fn back_off(client: &str, failure: Failure, last_error: &mut String) {
    let error = failure.error.message;
    if error != *last_error {
        note(&format!("{} {client}: {error}; retrying", clock::now()));
        *last_error = error;
    }
    sleep(RECONNECT_DELAY).await;
}

async fn produce(
    target: &Target,
    stream: &Stream,
    sequence: &mut u64,
) -> Result<Infallible, Failure> {
    let mut kafka = target.connect(stream.source).await?;
    let mut producer = Producer::start(&mut kafka).await;
    let mut ticks = interval(TICK);
    // No burst follows an outage.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);

    let mut due = 0.0_f64;
    loop {
        ticks.tick().await;
        due = due.fract() + stream.rate_at(target.elapsed_seconds()) * TICK.as_secs_f64();
        let now = clock::wall_ms().cast_signed();
        let mut batches: BTreeMap<i32, (u64, BatchBuilder)> = BTreeMap::new();
        for _ in 0..due as u64 {
            *sequence += 1;
            let (key, value) = (stream.record)(*sequence);
            let trace_id = format!("{:016x}", draw_number(*sequence, stream.topic, u64::MAX));
            let headers: [Header<'_>; 2] = [
                (b"source", Some(stream.source.as_bytes())),
                (b"trace-id", Some(trace_id.as_bytes())),
            ];
            let key = key.as_bytes();
            let value = value.to_string();
            let (records, batch) = batches
                .entry(partition_for_key(key, stream.partitions))
                .or_default();
            batch.push(now, Some(key), Some(value.as_bytes()), &headers);
            *records += 1;
        }

        let batches = batches.into_iter();
        let batches = batches
            .map(|(partition, (records, batch))| (partition, (records, batch.build().into())));
        let mut unsent = batches.collect();
        producer
            .send(&mut kafka, &mut unsent, &mut Produced::new(stream.topic))
            .await?;
    }
}

async fn consume(
    target: &Target,
    subscriber: &Subscriber,
    client_id: &str,
    member: &mut Member<'_>,
) -> Result<Infallible, Failure> {
    let mut kafka = target.connect(client_id).await?;
    let topic = subscriber.stream.topic;
    loop {
        let (partitions, committed) = member.join(&mut kafka).await?;
        let mut positions = require_offsets(&mut kafka, topic, &partitions, EARLIEST).await?;
        for (partition, position) in &mut positions {
            *position = committed.get(partition).copied().unwrap_or(*position);
        }
        while member.heartbeat(&mut kafka, &positions).await? {
            let started = Instant::now();
            let records = fetch_round(&mut kafka, topic, &mut positions).await?;
            let capacity = subscriber.capacity_at(target.elapsed_seconds());
            let processing = capacity.map_or(0.0, |capacity| records as f64 / capacity);
            sleep_until(started + TICK.max(Duration::from_secs_f64(processing))).await;
        }
    }
}

/// Fetches once from each leader, advances the positions, and returns the number of records. A partition whose leader
/// is changing is fetched in a later round.
async fn fetch_round(
    kafka: &mut Kafka,
    topic: &str,
    positions: &mut Offsets,
) -> Result<usize, Failure> {
    let mut by_leader: BTreeMap<i32, Offsets> = BTreeMap::new();
    for (partition, leader) in leaders(&find(kafka, topic).await?) {
        if let Some(position) = positions.get(&partition) {
            by_leader
                .entry(leader)
                .or_default()
                .insert(partition, *position);
        }
    }

    let mut count = 0;
    for (leader, wanted) in by_leader {
        let fetch = Fetch {
            topic,
            offsets: wanted.clone(),
            wait: Duration::ZERO,
            partition_bytes: FETCH_BYTES,
            isolation: Isolation::ReadUncommitted,
        };
        let Ok(fetched) = fetch.send(kafka, leader).await else {
            continue;
        };

        for data in fetched {
            let partition = data.partition;
            if data.is_out_of_range() {
                positions.extend(require_offsets(kafka, topic, &[partition], EARLIEST).await?);
            } else if let (0, Some(from)) = (data.error_code, wanted.get(&partition)) {
                let (records, next) = decode_records(data.batches, *from)
                    .map_err(|error| Failure::new(Code::Internal, error.to_string()))?;
                count += records.len();
                positions.insert(partition, next);
            }
        }
    }

    Ok(count)
}
