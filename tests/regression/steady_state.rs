//! Three nodes in steady state: clients that stay with the right leaders, and a replica whose network link is
//! throttled.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use chronik_local::probe::{self, Partition};
use chronik_local::{ChronikOptions, Cluster, Listeners, Process, free_port, wait};

use crate::support::batches::batch;
use crate::support::idempotent_load::Load;
use crate::support::partitions::append;
use crate::support::topics::try_create;
use crate::support::wire::Wire;
use crate::support::{counter, server, test_dir, tolerant_options};

const TOPIC: &str = "steady";
const ALL: [usize; 3] = [1, 2, 3];
const BOUND: Duration = Duration::from_secs(60);
const NOT_ENOUGH_REPLICAS: i16 = 19;
const FROM_LEADER: i16 = 1;
const FROM_ALL: i16 = -1;

#[test]
#[ignore = "full: slow"]
fn clients_of_three_libraries_rarely_get_not_leader_errors() {
    const BATCHES: u64 = 3_000;
    const NOT_LEADER: &str = r#"chronik_kafka_errors_total{error="NOT_LEADER_OR_FOLLOWER"}"#;

    let dir = test_dir();
    let mut cluster = ChronikOptions::new(server(), dir.path())
        .cluster(ALL.len())
        .unwrap();
    cluster.start().unwrap();

    let mut wire = Wire::connect_to(cluster.node(1).kafka_address());
    assert_eq!(try_create(&mut wire, TOPIC, ALL.len()), 0);
    let loads = Load::of_all(&cluster, TOPIC, 3);
    let accepted = || count(&cluster, "chronik_produce_batches_total");
    let accepted_before = accepted();
    let refused_before = count(&cluster, NOT_LEADER);
    let accepted = wait::until("thousands of batches", BOUND, || {
        let now = accepted() - accepted_before;
        (now >= BATCHES).then_some(now)
    })
    .unwrap();
    let refused = count(&cluster, NOT_LEADER) - refused_before;
    println!("{accepted} batches accepted, {refused} sent to another leader");
    assert!(refused * 100 < accepted);
    loads.into_iter().for_each(|load| _ = load.stop());
    cluster.stop().unwrap();
}

#[test]
fn a_lagging_replica_rejoins_the_isr_only_after_staying_caught_up() {
    /// Half the maximum lag time. A replica has to keep up for all of that time, but nodes measure it in coarse steps.
    const SOON: Duration = Duration::from_millis(500);
    let dir = test_dir();
    let options = tolerant_options(&dir)
        .with("replica.lag_max_time", "1s")
        .with("cluster.min_insync_replicas", "3");
    let (nodes, listeners, links) = start_with_proxies(&options);
    let mut any = Wire::connect_to(listeners[0].kafka);
    assert_eq!(try_create(&mut any, TOPIC, ALL.len()), 0);
    let leads = |node: &usize| {
        let known = seen_from(&listeners[*node]).and_then(|seen| seen.leader);
        known.is_some_and(|leader| usize::try_from(leader) == Ok(ALL[*node]))
    };
    let leader = wait::until("a leader", BOUND, || (0..ALL.len()).find(leads)).unwrap();
    let follower = (leader + 1) % ALL.len();
    let mut wire = Wire::connect_to(listeners[leader].kafka);
    assert_eq!(produce(&mut wire, FROM_ALL, 10), (0, 0));

    links[follower].store(true, Relaxed);
    for offset in 1..=8 {
        assert_eq!(produce(&mut wire, FROM_LEADER, 900_000), (0, offset));
    }
    await_in_sync(&listeners[leader], 2);
    assert_eq!(produce(&mut wire, FROM_ALL, 10).0, NOT_ENOUGH_REPLICAS);

    let mended = Instant::now();
    links[follower].store(false, Relaxed);
    await_in_sync(&listeners[leader], ALL.len());
    let taken = mended.elapsed();
    println!("in sync again {taken:?} after its link was mended");
    assert!(taken > SOON);
    // The rejected records are not in the log.
    assert_eq!(produce(&mut wire, FROM_ALL, 10), (0, 9));
    drop(nodes);
}

/// Whether the link to a node is throttled.
type Link = Arc<AtomicBool>;

/// Starts three nodes that reach each other through links that can be throttled individually.
fn start_with_proxies(options: &ChronikOptions) -> (Vec<Process>, [Listeners; 3], [Link; 3]) {
    let listeners = ALL.map(|_| Listeners::free().unwrap());
    let mut launches = options.launches(&listeners).unwrap();
    let links = std::array::from_fn(|node| {
        let end = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port().unwrap()));
        let advertised_address = listeners[node].peer.to_string();
        let launch = &mut launches[node];
        for arg in launch
            .args
            .iter_mut()
            .filter(|arg| **arg == *advertised_address)
        {
            *arg = end.to_string().into();
        }
        let advertised = ("CHRONIK_PEER_ADVERTISED".to_owned(), advertised_address);
        launch.environment.push(advertised);
        start_proxy(listeners[node].peer, end)
    });

    let nodes = launches
        .iter()
        .map(|launch| launch.spawn().unwrap())
        .collect();

    for listeners in &listeners {
        wait::until("a node that is ready", BOUND, || {
            probe::http_ok(listeners.admin, "/readyz")
        })
        .unwrap();
    }
    (nodes, listeners, links)
}

/// The proxy runs until the test process exits.
fn start_proxy(begin: SocketAddr, end: SocketAddr) -> Link {
    let is_throttled = Link::default();
    let listener = TcpListener::bind(begin).unwrap();
    let link = Arc::clone(&is_throttled);
    thread::spawn(move || {
        for caller in listener.incoming().map_while(Result::ok) {
            proxy_connection(caller, end, &link);
        }
    });
    is_throttled
}

fn proxy_connection(caller: TcpStream, to: SocketAddr, is_throttled: &Link) {
    let Ok(node) = TcpStream::connect(to) else {
        return;
    };

    let mut back = (node.try_clone().unwrap(), caller.try_clone().unwrap());
    thread::spawn(move || {
        let _ = std::io::copy(&mut back.0, &mut back.1);
        let _ = back.1.shutdown(Shutdown::Both);
    });

    let is_throttled = Arc::clone(is_throttled);
    thread::spawn(move || {
        let _ = copy_throttled(&caller, &node, &is_throttled);
        let _ = node.shutdown(Shutdown::Both);
    });
}

/// Forwards bytes, at 64 KiB a second while the link is throttled.
fn copy_throttled(
    mut from: &TcpStream,
    mut to: &TcpStream,
    is_throttled: &AtomicBool,
) -> std::io::Result<()> {
    const PAUSE: Duration = Duration::from_millis(62);

    let mut bytes = [0; 4096];
    loop {
        let count = from.read(&mut bytes)?;
        if count == 0 {
            return Ok(());
        }
        to.write_all(&bytes[..count])?;
        if is_throttled.load(Relaxed) {
            thread::sleep(PAUSE * u32::try_from(count).unwrap() / 4096);
        }
    }
}

/// Returns the Kafka error code and the record's offset.
fn produce(wire: &mut Wire, acks: i16, len: usize) -> (i16, i64) {
    append(wire, TOPIC, 0, batch(&vec![0; len]).into(), acks)
}

fn await_in_sync(leader: &Listeners, count: usize) {
    wait::until("another view of who is in sync", BOUND, || {
        (seen_from(leader)?.in_sync.len() == count).then_some(())
    })
    .unwrap();
}

/// Returns the partition's metadata according to a node.
fn seen_from(node: &Listeners) -> Option<Partition> {
    let found = probe::metadata(node.kafka, Some(&[TOPIC])).ok()?;
    found.partitions(TOPIC).first().cloned()
}

/// The sum of a counter over all nodes.
fn count(cluster: &Cluster, series: &str) -> u64 {
    let nodes = ALL.into_iter().map(|id| cluster.node(id));
    nodes.map(|node| counter(node, series)).sum()
}
