//! Zones: observers behind a slow link, leaders in a preferred zone, and the promotion of a zone.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use chronik_client::{Connection, requests, text};
use chronik_local::{Listeners, wait};
use kafka_protocol::messages::fetch_response::PartitionData;

use super::{ALL, CHANGE_BOUND, Three};
use crate::support::batches::values;
use crate::support::ctl::await_finding;
use crate::support::records::await_expected_records;
use crate::support::recovery::{
    apply, assert_continues, await_output, await_refusals, create, produce, read, recover,
    recover_in,
};
use crate::support::topics::describe_configs;
use crate::support::wire::Wire;
use crate::support::{counter, test_dir, tolerant_options};

const TOPIC: &str = "orders";
const DISTANCE: Duration = Duration::from_millis(70);
const NOT_LEADER: i16 = 6;

#[test]
fn commits_need_no_observer_and_an_observer_serves_its_zone_also_when_cut_off() {
    let (mut zones, link) = start_with_observers(1);
    create(&zones, TOPIC, 1, 3);
    produce(&zones, TOPIC, 0, "first");
    await_records(&zones, 4, 0, &read(&zones, TOPIC, 0));
    await_redirect(&zones, 4);
    let described = zones.data(&["topic", "describe", TOPIC, "-o", "json"]);
    let partition = &described["partitions"][0];
    assert_eq!(partition["observers"].to_string(), "[4]", "{partition}");
    assert_eq!(partition["replicas"].as_array().unwrap().len(), 3);
    assert!(sum(&zones, &ALL, "chronik_observer_sent_bytes_total") > 0);
    // The topic only inherits the zone configs, which MirrorMaker must not copy to Kafka.
    let listed = zones.run(&["config", "get", "--topic", TOPIC, "observer.zones"]);
    assert!(listed.stdout.contains("west:1"), "{listed:?}");
    let mut wire = Wire::connect_to(zones.cluster.node(1).kafka_address());
    assert!(!describe_configs(&mut wire, TOPIC).contains_key("observer.zones"));

    // The observer gets no entry, so no response of it can count, not even with a voter down.
    link.set_cut(true);
    zones.cluster.node_mut(3).kill().unwrap();
    let before = read(&zones, TOPIC, 0).len();
    for number in 0..10 {
        produce(&zones, TOPIC, 0, &number.to_string());
    }
    assert_eq!(
        records_on(&zones, 4, 0).map_or(before, |it| it.len()),
        before
    );
    await_redirect(&zones, -1);
    wait::until("a lagging observer", CHANGE_BOUND, || {
        (sum(&zones, &[1, 2], "chronik_lagging_observers") == 1).then_some(())
    })
    .unwrap();

    link.set_cut(false);
    let all = read(&zones, TOPIC, 0);
    await_records(&zones, 4, 0, &all);
    await_redirect(&zones, 4);

    // Without any voter it serves what it has, also after a restart, and never calls a later offset out of range.
    for id in [1, 2] {
        zones.cluster.node_mut(id).kill().unwrap();
    }
    await_records(&zones, 4, 0, &all);
    zones.cluster.node_mut(4).stop().unwrap();
    zones.cluster.spawn(&[4]).unwrap();
    let served = wait::until("a response", CHANGE_BOUND, || records_on(&zones, 4, 0)).unwrap();
    assert_records!(all.starts_with(&served), "{served:?}");
    let beyond = fetch(&zones, 4, 0, 1000).unwrap();
    assert_eq!(beyond.error_code, NOT_LEADER);
}

#[test]
fn leaders_settle_in_the_preferred_zone_and_its_loss_loses_nothing() {
    const PARTITIONS: usize = 4;
    let dir = test_dir();
    let options = tolerant_options(&dir).with_numbered("node.rack", "zone-");
    let mut zones = Three::of(options.cluster(ALL.len()).unwrap(), dir);
    create(&zones, TOPIC, PARTITIONS, 3);
    set(&zones, &["--topic", TOPIC, "leader.zones=zone-2,zone-3"]);
    let await_leaders = |zones: &Three, node: i32| {
        let settled = zones
            .cluster
            .await_metadata(1, "leaders in one zone", |metadata| {
                let led = metadata
                    .partitions(TOPIC)
                    .iter()
                    .filter(|it| it.leader == Some(node));
                led.count() == PARTITIONS
            });
        settled.unwrap();
    };
    await_leaders(&zones, 2);
    let write = |partition| {
        produce(&zones, TOPIC, partition, "before");
        read(&zones, TOPIC, partition)
    };
    let held: Vec<_> = (0..PARTITIONS).map(write).collect();
    assert_eq!(
        sum(&zones, &ALL, "chronik_leaders_outside_preferred_zone"),
        0
    );

    zones.cluster.node_mut(2).kill().unwrap();
    for (partition, held) in held.iter().enumerate() {
        assert_continues(&zones, TOPIC, partition, held);
    }
    let outside = sum(&zones, &[1, 3], "chronik_leaders_outside_preferred_zone");
    assert_eq!(outside, PARTITIONS as u64);
    zones.cluster.node_mut(2).start().unwrap();
    await_leaders(&zones, 2);

    zones.cluster.node_mut(3).stop().unwrap();
    zones.cluster.node_mut(3).set("node.rack", "zone-2");
    zones.cluster.node_mut(3).start().unwrap();
    await_output(&zones, &["doctor"], "ZONE_LOSS_NOT_TOLERATED");
    zones.finish();
}

#[test]
#[ignore = "full: six nodes"]
fn a_promoted_zone_continues_with_what_it_had_and_bars_the_old_majority() {
    const WEST: [usize; 3] = [4, 5, 6];
    let (mut zones, link) = start_with_observers(WEST.len());
    create(&zones, TOPIC, 1, 3);
    produce(&zones, TOPIC, 0, "copied");
    let copied = read(&zones, TOPIC, 0);
    wait::until("the observer's copy", CHANGE_BOUND, || {
        WEST.into_iter()
            .find(|id| records_on(&zones, *id, 0).as_ref() == Some(&copied))
    })
    .unwrap();
    link.set_cut(true);
    produce(&zones, TOPIC, 0, "lost");
    for id in ALL.into_iter().chain(WEST) {
        zones.cluster.node_mut(id).kill().unwrap();
    }
    link.set_cut(false);

    let plan = zones.dir.path().join("plan");
    let arguments = ["plan", plan.to_str().unwrap(), "--promote-zone", "west"];
    let begun = recover_in(&zones, zones.cluster.node(4).data_dir(), &arguments);
    assert_eq!(begun.code, 0, "{begun:?}");
    let [_, planned] = [5, 6].map(|id| recover(&zones, id, "plan", &plan));
    let loss = format!("records from offset {} on are lost", copied.len());
    for expected in ["zone west is promoted", "on nodes 4, 5, 6", loss.as_str()] {
        assert!(planned.stdout.contains(expected), "{planned:?}");
    }
    for id in WEST {
        let applied = apply(&zones, id, &plan, "1,2,3");
        assert_eq!(applied.code, 0, "{applied:?}");
    }
    zones.cluster.spawn(&WEST).unwrap();
    zones.cluster.await_ready(&WEST).unwrap();
    assert_continues(&zones, TOPIC, 0, &copied);
    let held = read(&zones, TOPIC, 0);

    // They return together, with a longer log of the old term.
    zones.cluster.spawn(&ALL).unwrap();
    await_refusals(&mut zones, &ALL, 1);
    let replicated = zones
        .cluster
        .await_metadata(4, "three voters in the west", |metadata| {
            let partitions = metadata.partitions(TOPIC);
            partitions
                .first()
                .is_some_and(|it| it.in_sync.len() == WEST.len())
        });
    replicated.unwrap();
    let leader = zones.cluster.await_leader(4, TOPIC, 0, &WEST).unwrap();
    zones.cluster.node_mut(leader).kill().unwrap();
    assert_continues(&zones, TOPIC, 0, &held);
}

#[test]
#[ignore = "full: two zones, and a promotion"]
fn the_old_zone_joins_the_promoted_one_when_its_nodes_start_empty_together() {
    let (mut zones, _link) = start_with_observers(1);
    let copied = promote_node_4(&mut zones);
    zones.cluster.node_mut(4).start().unwrap();

    // Their `cluster.peers` names no node of the promoted zone.
    zones.cluster.spawn(&ALL).unwrap();
    zones.cluster.await_ready(&ALL).unwrap();
    let cluster_of =
        |id| zones.run_on(&[id], &["status", "-o", "json"]).data()["cluster_id"].take();
    for id in ALL {
        assert_eq!(cluster_of(id), cluster_of(4), "node {id}");
    }
    assert_continues(&zones, TOPIC, 0, &copied);
}

#[test]
#[ignore = "full: two zones, and a promotion"]
fn both_zones_are_unhealthy_if_the_old_one_forms_a_cluster_while_the_promoted_one_is_down() {
    let (mut zones, _link) = start_with_observers(1);
    let copied = promote_node_4(&mut zones);
    zones.cluster.spawn(&ALL).unwrap();
    zones.cluster.await_ready(&ALL).unwrap();

    zones.cluster.node_mut(4).start().unwrap();
    for queried in [1, 4] {
        await_finding(&zones, &[queried], "OTHER_CLUSTER");
    }

    for id in ALL {
        zones.cluster.node_mut(id).kill().unwrap();
        zones.cluster.node_mut(id).wipe().unwrap();
    }
    zones.cluster.spawn(&ALL).unwrap();
    zones.cluster.await_ready(&ALL).unwrap();
    wait::until("the end of the finding", CHANGE_BOUND, || {
        let health = zones.run_on(&[4], &["health"]);
        (!health.stdout.contains("OTHER_CLUSTER")).then_some(())
    })
    .unwrap();
    assert_continues(&zones, TOPIC, 0, &copied);
}

/// Stops all nodes, promotes the only observer, and wipes the old zone. Returns the records that the observer has.
fn promote_node_4(zones: &mut Three) -> Vec<String> {
    create(zones, TOPIC, 1, 3);
    produce(zones, TOPIC, 0, "copied");
    let copied = read(zones, TOPIC, 0);
    await_records(zones, 4, 0, &copied);
    for id in zones.cluster.ids() {
        zones.cluster.node_mut(id).kill().unwrap();
    }

    let plan = zones.dir.path().join("plan");
    let arguments = ["plan", plan.to_str().unwrap(), "--promote-zone", "west"];
    let planned = recover_in(zones, zones.cluster.node(4).data_dir(), &arguments);
    assert_eq!(planned.code, 0, "{planned:?}");
    let applied = apply(zones, 4, &plan, "1,2,3");
    assert_eq!(applied.code, 0, "{applied:?}");

    for id in ALL {
        zones.cluster.node_mut(id).wipe().unwrap();
    }
    copied
}

/// Starts three voters in zone east, and then nodes in the observer zone west, which get everything over the link.
fn start_with_observers(remote: usize) -> (Three, Link) {
    let dir = test_dir();
    let link = Link::default();
    let ids = 1..=ALL.len() + remote;
    let listeners = Vec::from_iter(ids.clone().map(|_| Listeners::free().unwrap()));
    let entries = Vec::from_iter(ids.zip(&listeners).map(|(id, listeners)| {
        if ALL.contains(&id) {
            format!("{id}@{}", listeners.peer)
        } else {
            format!("{id}@{}", link.lead_to(listeners.peer))
        }
    }));

    let settings_of = |id: usize| {
        let east = entries[..ALL.len()].join(",");
        let (zone, peers) = if ALL.contains(&id) {
            ("east", east)
        } else {
            ("west", format!("{east},{}", entries[id - 1]))
        };
        let (_, own) = entries[id - 1].split_once('@').unwrap();
        vec![
            ("node.rack", zone.to_owned()),
            ("peer.advertised", own.to_owned()),
            ("cluster.peers", peers),
        ]
    };
    let cluster = tolerant_options(&dir).cluster_with_settings(&listeners, settings_of);
    let mut zones = Three::of(cluster.unwrap(), dir);
    set(
        &zones,
        &[
            "--cluster",
            "observer.zones=west:1",
            "observer.max.lag.ms=1000",
        ],
    );
    for id in ALL.len() + 1..=listeners.len() {
        zones.cluster.node_mut(id).start().unwrap();
    }

    (zones, link)
}

fn set(zones: &Three, arguments: &[&str]) {
    let changed = zones.run(&[&["config", "set", "--yes"][..], arguments].concat());
    assert_eq!(changed.code, 0, "{changed:?}");
}

fn sum(zones: &Three, nodes: &[usize], series: &str) -> u64 {
    nodes
        .iter()
        .map(|id| counter(zones.cluster.node(*id), series))
        .sum()
}

/// Fetches as a consumer in zone west.
fn fetch(zones: &Three, id: usize, partition: i32, offset: i64) -> Option<PartitionData> {
    let request = requests::fetch(TOPIC, [(partition, offset)], 1 << 20)
        .with_max_bytes(1 << 20)
        .with_rack_id(text("west"));
    let address = zones.cluster.node(id).kafka_address();
    let mut connection = Connection::open(address, "zones", CHANGE_BOUND).ok()?;
    let mut response = connection.call(11, &request, CHANGE_BOUND).ok()?;
    response.responses.pop()?.partitions.pop()
}

/// The committed records on a node; none if it does not serve them itself.
fn records_on(zones: &Three, id: usize, partition: i32) -> Option<Vec<String>> {
    let mut records = Vec::new();
    loop {
        let found = fetch(zones, id, partition, records.len() as i64)?;
        if found.error_code != 0 || found.preferred_read_replica.0 >= 0 {
            return None;
        }
        records.extend(values(found.records.as_deref().unwrap_or_default()));
        if records.len() as i64 >= found.high_watermark {
            return Some(records);
        }
    }
}

fn await_records(zones: &Three, id: usize, partition: i32, expected: &[String]) {
    await_expected_records("the records on the observer", CHANGE_BOUND, || {
        Some(records_on(zones, id, partition)? == expected)
    });
}

/// Waits until the leader sends consumers in zone west to this node, or to none with -1.
fn await_redirect(zones: &Three, node: i32) {
    wait::until("the read replica", CHANGE_BOUND, || {
        let metadata = zones.cluster.metadata(1, Some(&[TOPIC]))?;
        let leader = metadata.partitions(TOPIC).first()?.leader?;
        let found = fetch(zones, leader as usize, 0, 0)?;
        (found.error_code == 0 && found.preferred_read_replica.0 == node).then_some(())
    })
    .unwrap();
}

/// TCP proxies that delay all bytes towards their nodes. While the link is cut, they pass nothing and close connections.
#[derive(Default)]
struct Link {
    is_cut: Arc<AtomicBool>,
}

impl Link {
    fn set_cut(&self, is_cut: bool) {
        self.is_cut.store(is_cut, Ordering::SeqCst);
    }

    /// Returns the address of a new proxy, whose listener lasts until the process ends.
    fn lead_to(&self, node: SocketAddr) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let is_cut = self.is_cut.clone();
        let connect = move |near: TcpStream| -> io::Result<()> {
            let far = TcpStream::connect(node)?;
            forward(
                near.try_clone()?,
                far.try_clone()?,
                DISTANCE,
                is_cut.clone(),
            );
            forward(far, near, Duration::ZERO, is_cut.clone());
            Ok(())
        };

        thread::spawn(move || {
            listener
                .incoming()
                .flatten()
                .for_each(|near| _ = connect(near))
        });
        address
    }
}

fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration, is_cut: Arc<AtomicBool>) {
    let (sender, in_flight) = mpsc::sync_channel::<(Instant, Vec<u8>)>(1024);
    thread::spawn(move || {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            let piece = (Instant::now() + delay, buffer[..count].to_vec());
            if sender.send(piece).is_err() {
                break;
            }
        }
    });

    thread::spawn(move || {
        _ = to.set_nodelay(true);
        for (arrival, bytes) in in_flight {
            thread::sleep(arrival.saturating_duration_since(Instant::now()));
            if is_cut.load(Ordering::SeqCst) || to.write_all(&bytes).is_err() {
                break;
            }
        }
        _ = to.shutdown(Shutdown::Both);
    });
}
