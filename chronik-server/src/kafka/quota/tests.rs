//! Runs clients that ignore throttle times against the buckets, on a simulated clock.

use std::net::Ipv4Addr;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use chronik_core::catalog::Command;
use chronik_core::feature::FeatureLevel;
use chronik_core::ids::{HistoryId, NodeId};
use chronik_core::security::{Founding, QuotaChange, QuotaEntity, SecurityChange};
use futures_util::FutureExt;
use futures_util::future::{join, join_all};
use tokio::time::timeout;

use super::*;
use crate::kafka::budget::RequestBudget;
use crate::kafka::codec::frame::{FrameLimits, FrameReader};
use crate::traffic::Traffic;

const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));
const RUN: Duration = Duration::from_secs(30);
const RATE: f64 = 10e6;

struct Node {
    views: watch::Sender<Arc<View>>,
    usage: Arc<Usage>,
}

impl Node {
    /// Allows ten metadata changes per second.
    fn with_quota(key: &str, value: f64) -> Node {
        let mut view = View::default();
        view.catalog.apply(Command::Bootstrap {
            cluster_id: "c".to_owned(),
            history_id: HistoryId([7; 16]),
            voters: vec![NodeId(1)],
            seen: Vec::new(),
            feature_level: FeatureLevel::newest(),
            security: Founding::default(),
        });

        let views = watch::Sender::new(Arc::new(view));
        let usage = Arc::new(Usage::new(
            views.subscribe(),
            10,
            ProducerLimit::default(),
            Arc::default(),
        ));
        let node = Node { views, usage };
        node.set_quota(key, Some(value));
        node
    }

    /// Changes the default quota of users, or of addresses.
    fn set_quota(&self, key: &str, value: Option<f64>) {
        let entity_type = match key {
            "connection_creation_rate" => "ip",
            _ => "user",
        };
        let entity = QuotaEntity::new([(entity_type, None)]).unwrap();
        let change = QuotaChange::new(entity, [(key, value)]).unwrap();
        let change = SecurityChange::AlterQuotas(vec![change]);

        self.views.send_modify(|view| {
            let catalog = &mut Arc::make_mut(view).catalog;
            let id = catalog.version;
            catalog.apply(Command::ChangeSecurity { id, change });
        });
    }

    fn connect(&self) -> Gate {
        let mut gate = Gate::new(
            &self.usage,
            Principal::anonymous(),
            Traffic::default().new_meter(Arc::default()),
        );
        gate.set_client_id("app");
        gate
    }
}

/// Waits until the connection would read a request of this API.
async fn await_turn(gate: &mut Gate, key: u8) {
    await_frame(gate, &[0, 0, 0, 8, 0, key]).await;
}

/// Sends a produce request of version 3 without ids, and returns whether it is served.
async fn produce(gate: &mut Gate, request_bytes: usize, acks: u8) -> bool {
    let mut frame = (request_bytes as u32).to_be_bytes().to_vec();
    frame.extend([0, 0, 0, 3, 0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, 0, acks]);
    frame.resize(4 + request_bytes.min(8 << 10), 0);

    await_frame(gate, &frame).await;
    gate.admit_produce(request_bytes).is_ok()
}

async fn await_frame(gate: &mut Gate, bytes: &[u8]) {
    let limits = FrameLimits {
        produce_bytes: 1 << 20,
        other_bytes: 1 << 20,
        arrival_timeout: RUN,
        slowest_bytes_per_s: 1,
    };
    let mut reader = FrameReader::new(bytes, limits, RequestBudget::new(8 << 20, 1 << 20));
    gate.await_turn(&mut reader).await.unwrap();
}

/// Runs four clients that add what they get to their counter. Together they get the rate, and each its share.
async fn assert_rate(rate: f64, client: impl AsyncFn(&AtomicUsize)) {
    let counters: [AtomicUsize; 4] = Default::default();
    let clients = join_all(counters.iter().map(|counter| client(counter)));
    timeout(RUN, clients).await.unwrap_err();
    let shares = counters.map(|counter| counter.into_inner() as f64 / RUN.as_secs_f64() / rate);
    let total: f64 = shares.iter().sum();
    assert!((0.9..=1.1).contains(&total), "{shares:?}");
    assert!(shares.iter().all(|share| *share > 0.2), "{shares:?}");
}

#[tokio::test(start_paused = true)]
async fn producers_share_their_quota_even_with_a_new_connection_for_each_request() {
    for requests_per_connection in [usize::MAX, 1] {
        let node = Node::with_quota("producer_byte_rate", RATE);
        assert_rate(RATE, async |produced| {
            loop {
                let mut gate = node.connect();
                for _ in 0..requests_per_connection {
                    assert!(produce(&mut gate, 1 << 20, 1).await);
                    produced.fetch_add(1 << 20, Relaxed);
                    sleep(Duration::from_millis(2)).await;
                }
            }
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn reconnecting_producers_get_their_quota_and_no_more() {
    const SECONDS: usize = 3600;

    for (clients, acks) in [(1, 1), (16, 1), (16, 0)] {
        for request_bytes in [2000, 15_000, 80_000] {
            let node = Node::with_quota("producer_byte_rate", 1000.0);
            let produced = AtomicUsize::new(0);
            let producers = join_all((0..clients).map(|_| async {
                loop {
                    let mut gate = node.connect();
                    let is_served = produce(&mut gate, request_bytes, acks).await;
                    assert!(is_served || acks != 0);
                    if is_served {
                        produced.fetch_add(request_bytes, Relaxed);
                    }
                }
            }));
            _ = timeout(Duration::from_secs(SECONDS as u64), producers).await;

            let rate = produced.load(Relaxed) / SECONDS;
            assert!(
                (990..=1030).contains(&rate),
                "{clients} x {request_bytes}: {rate}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn running_and_reconnecting_producers_share_one_quota() {
    const SECONDS: usize = 36_000;
    const REQUEST_BYTES: usize = 900_000;

    let node = Node::with_quota("producer_byte_rate", 100_000.0);
    let by_running = AtomicUsize::new(0);
    let by_reconnecting = AtomicUsize::new(0);
    let running = join_all((0..4).map(|_| async {
        let mut gate = node.connect();
        while produce(&mut gate, REQUEST_BYTES, 0).await {
            by_running.fetch_add(REQUEST_BYTES, Relaxed);
        }
    }));
    let reconnecting = async {
        sleep(10 * RUN).await;
        while produce(&mut node.connect(), REQUEST_BYTES, 1).await {
            by_reconnecting.fetch_add(REQUEST_BYTES, Relaxed);
        }
    };
    _ = timeout(
        Duration::from_secs(SECONDS as u64),
        join(running, reconnecting),
    )
    .await;

    for produced in [&by_running, &by_reconnecting] {
        let rate = produced.load(Relaxed) / SECONDS;
        assert!((49_000..=51_000).contains(&rate), "{rate}");
    }
}

#[tokio::test(start_paused = true)]
async fn producers_share_the_rate_that_the_wal_allows() {
    let node = Node::with_quota("consumer_byte_rate", 1.0);
    node.usage.producer_limit.set(Some(RATE as u64));
    assert_rate(RATE, async |produced| {
        let mut gate = node.connect();
        loop {
            await_turn(&mut gate, 0).await;
            gate.throttle().charge_produce(1 << 20);
            produced.fetch_add(1 << 20, Relaxed);
            sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
    node.usage.producer_limit.set(None);

    let gate = node.connect();
    gate.throttle().charge_produce(1 << 30);
    assert_eq!(gate.throttle().settle(), 0);
}

#[tokio::test(start_paused = true)]
async fn consumers_share_their_quota_even_with_large_pipelined_fetches() {
    let node = Node::with_quota("consumer_byte_rate", RATE);
    assert_rate(RATE, async |fetched| {
        let mut gate = node.connect();
        loop {
            await_turn(&mut gate, 1).await;
            for _ in 0..128 {
                let bytes = gate.throttle().admit_fetch().unwrap_or(0).min(50 << 20);
                gate.throttle().charge_fetch(bytes);
                fetched.fetch_add(bytes, Relaxed);
            }
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn metadata_changes_and_new_connections_keep_to_their_rates() {
    let node = Node::with_quota("connection_creation_rate", 10.0);
    let identity = Identity::anonymous("default".into(), ADDRESS);
    assert_rate(10.0, async |changes| {
        loop {
            let gate = node.connect();
            gate.throttle().admit_metadata_change(&identity).await;
            changes.fetch_add(1, Relaxed);
        }
    })
    .await;

    assert_rate(10.0, async |connections| {
        while node.usage.admit_connection(ADDRESS).await {
            connections.fetch_add(1, Relaxed);
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn connections_that_would_wait_more_than_a_second_are_refused() {
    let node = Node::with_quota("connection_creation_rate", 1.0);
    let admitted = join_all((0..5).map(|_| node.usage.admit_connection(ADDRESS))).await;
    assert_eq!(admitted, [true, true, true, false, false]);
    let other = node.usage.admit_connection(Ipv4Addr::LOCALHOST.into());
    assert_eq!(other.now_or_never(), Some(true));
}

#[tokio::test(start_paused = true)]
async fn a_large_batch_is_paid_for_in_short_mutes() {
    let node = Node::with_quota("consumer_byte_rate", 1000.0);
    let mut gate = node.connect();
    let started_at = Instant::now();
    assert_eq!(gate.throttle().admit_fetch(), Some(250));

    gate.throttle().charge_fetch(101_000);
    assert_eq!(node.connect().throttle().admit_fetch(), None);
    while gate.throttle().admit_fetch().is_none() {
        assert!((1..=5000).contains(&gate.throttle().settle()));
        await_turn(&mut gate, 1).await;
    }
    assert_eq!(started_at.elapsed().as_secs(), 100);
}

#[tokio::test(start_paused = true)]
async fn only_a_change_of_its_own_quota_ends_a_mute() {
    let node = Node::with_quota("producer_byte_rate", 1000.0);
    let mut gate = node.connect();
    gate.throttle().charge_produce(101_000);
    assert_eq!(gate.throttle().settle(), 100_000);
    let mut turn = pin!(await_turn(&mut gate, 3));
    node.set_quota("connection_creation_rate", Some(5.0));
    assert!(turn.as_mut().now_or_never().is_none());
    node.set_quota("producer_byte_rate", None);
    assert!(turn.now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn waiting_is_not_processing_time() {
    let node = Node::with_quota("request_percentage", 1.0);
    let gate = node.connect();
    gate.throttle().measure_task(pin!(sleep(RUN))).await;
    assert_eq!(gate.throttle().settle(), 0);
    // The first poll of `advance` moves the clock. 10 ms are the burst, and the other 20 take two seconds.
    let work = || tokio::time::advance(Duration::from_millis(30)).now_or_never();
    gate.throttle().measure_job(work)();
    assert_eq!(gate.throttle().settle(), 2000);
}
