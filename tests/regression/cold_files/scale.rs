//! Counts what a node's memory, start, reads, writes and disk cost while the stored bytes double.
//!
//! `CHRONIK_TEST_STORED_MIB` scales the bytes, the partitions and the window, and `CHRONIK_TEST_SERVER` names another
//! server program, such as a release build.

mod steady_state;

use std::fs;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use chronik_client::{requests, topic_name, verified_batches};
use chronik_local::{ChronikOptions, Node, wait};
use kafka_protocol::messages::ProduceRequest;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use rustix::fs::inotify;

use super::{BOUND, MIB, allocated_bytes};
use crate::support::batches::{batch_at, now_ms};
use crate::support::cold_files::{
    SEGMENT_BYTES, await_leaders, create_unreplicated_topic, with_window,
};
use crate::support::disks::SmallDisk;
use crate::support::topics::delete_topic;
use crate::support::wire::Wire;
use crate::support::{Broker, choice, counter, server, test_dir};

const GIB: f64 = (1 << 30) as f64;
/// The node may keep a quarter of these open for reads, which is far fewer than it has files.
const DESCRIPTOR_LIMIT: u64 = 1024;
/// This disk is in memory. On a smaller one, the reserve and the spare segment would decide the result.
const FULL_DISK_BYTES: u64 = 512 * MIB;
const STORAGE_ERROR: i16 = 56;

#[test]
#[ignore = "full: stores 4 GiB"]
fn costs_stay_flat_while_the_stored_bytes_double() {
    let mib = choice("CHRONIK_TEST_STORED_MIB").map_or(4096, |text| text.parse().unwrap());
    let program = server_program();
    let mut figures = Figures::default();
    count_full_disk(&program, FULL_DISK_BYTES, 500, &mut figures, |node| {
        delete_topic(node, "doomed");
    });
    count_growth(&program, mib * MIB, &mut figures);
    assert!(figures.exceeded.is_empty(), "{:?}", figures.exceeded);
}

fn server_program() -> PathBuf {
    choice("CHRONIK_TEST_SERVER").map_or_else(server, PathBuf::from)
}

fn count_growth(program: &Path, total: u64, figures: &mut Figures) {
    let dir = test_dir();
    let window = total / 16;
    let options = ChronikOptions::new(with_few_descriptors(program, dir.path()), dir.path());
    // Each batch takes an entry of the index here, and the budget is for about a quarter of them.
    let options = options.with("wal.index_bytes", &format!("{}B", total / 512));
    let mut broker = Broker::of(with_window(options, window).start().unwrap(), dir);
    let [mut kept, mut doomed] =
        create_shared_topics(&broker, (total / MIB * 1000 / 1024) as usize);
    let mut small = Topic::create(&broker, "small", kept.batches.len() / 5, 1 << 10);
    while small.stored_bytes() < total / 32 {
        assert!(small.write_round(&broker));
    }
    let mut stored = 0;
    let mut written = 0;
    let [half, all] = [total / 2, total].map(|target| {
        while stored < target {
            assert!(kept.write_round(&broker) && doomed.write_round(&broker));
            stored = small.stored_bytes() + kept.stored_bytes() + doomed.stored_bytes();
        }
        await_idle_mover(&broker);
        written += count_written_bytes(&broker);
        restart(&mut broker, stored)
    });

    // Below a gigabyte, the allocator's noise would decide.
    let gib = ((all.stored - half.stored) as f64 / GIB).max(1.0);
    let growth = |of: fn(&Start) -> u64| of(&all) as f64 - of(&half) as f64;
    figures.check(
        "heap growth, MB per GiB",
        growth(|it| it.heap) / 1e6 / gib,
        5.0,
    );
    figures.check("cold files opened at start", all.cold_opens as f64, 0.0);
    let most = 3 * (allocated_bytes(&broker.data_dir().join("wal")) / SEGMENT_BYTES) + 32;
    figures.check(
        "WAL files opened at start",
        all.wal_opens as f64,
        most as f64,
    );
    // The open segment is read whole, and may be of any length. Of the others, a start reads the tables of contents.
    let most = (SEGMENT_BYTES + 2 * MIB + total / 512) as f64;
    figures.check(
        "growth of the bytes read at start",
        growth(|it| it.read),
        most,
    );
    figures.check(
        "bytes written per byte stored",
        written as f64 / stored as f64,
        2.5,
    );

    await_idle_mover(&broker);
    for topic in [&kept, &small] {
        let mut served = 0;
        let read = count_read_bytes(&broker, || {
            served = topic.replay(&mut Wire::connect(&broker), topic.batches.len() / 2);
        });
        let name = format!(
            "bytes read per byte served, batches of {} B",
            topic.batch.len()
        );
        figures.check_ratio(&name, read, served, 1.5);
    }
    kept.replay_all(&broker);
    let open_files = broker.sample().unwrap().open_files;
    let most = DESCRIPTOR_LIMIT / 4 + 64;
    figures.check(
        "descriptors after reading everything",
        open_files as f64,
        most as f64,
    );

    let live = small.stored_bytes() + kept.stored_bytes();
    delete_topic(&broker, "doomed");
    count_space(&broker, live, window, "after a deletion", figures);
    small.replay_all(&broker);
    broker.finish();
}

/// Fills a disk with two topics, and counts its use after `remove_doomed` has taken the records of one off it.
fn count_full_disk(
    program: &Path,
    disk_bytes: u64,
    partitions: usize,
    figures: &mut Figures,
    remove_doomed: impl FnOnce(&Node),
) {
    let dir = test_dir();
    let window = disk_bytes / 16;
    let options = with_window(ChronikOptions::new(program, dir.path()), window)
        .with(
            "object_store.url",
            &format!("file://{}/bucket", dir.path().display()),
        )
        .with("tier.check_interval", "200ms")
        .with("tier.upload_after", "200ms");
    let mut cluster = options.cluster(1).unwrap();
    let _disk = SmallDisk::mount(cluster.node(1).data_dir(), disk_bytes / MIB);
    cluster.start().unwrap();
    let node = cluster.node(1);
    let [mut kept, mut doomed] = create_shared_topics(node, partitions);
    let is_full = || counter(node, "chronik_wal_disk_full") == 1;
    loop {
        let accepted = [kept.write_round(node), doomed.write_round(node)];
        if accepted.contains(&false) && is_full() {
            break;
        }
    }
    let stored = kept.stored_bytes() + doomed.stored_bytes();
    println!(
        "a disk of {} MiB is full with {} MiB",
        disk_bytes / MIB,
        stored / MIB
    );

    remove_doomed(node);
    count_space(
        node,
        kept.stored_bytes(),
        window,
        "on a disk that was full",
        figures,
    );
    wait::until("writes to be accepted", BOUND, || {
        kept.write_round(node).then_some(())
    })
    .unwrap();
    kept.replay_all(node);
    crate::support::cluster::finish(cluster, &[]);
}

/// Counts the space that the node uses once the mover is idle, without spare segments and the reserve.
fn count_space(node: &Node, live: u64, window: u64, when: &str, figures: &mut Figures) {
    let beyond_window = || {
        let pool = allocated_bytes(&node.data_dir().join("wal/pool"));
        allocated_bytes(node.data_dir()).saturating_sub(pool + window)
    };

    // The mover is also idle until a checkpoint has seen a deletion. The check below reports a timeout.
    let mut used = 0;
    _ = wait::until("free space", BOUND, || {
        await_idle_mover(node);
        used = beyond_window();
        (used <= live / 10 * 14).then_some(())
    });
    let name = format!("space beyond the window per live byte, {when}");
    figures.check_ratio(&name, used, live, 1.4);
}

/// The metrics lag behind the WAL, so it looks at them until they show no backlog and the segments that are on disk.
fn await_idle_mover(node: &Node) {
    wait::until("an idle mover", BOUND, || {
        let files = fs::read_dir(node.data_dir().join("wal")).ok()?.flatten();
        let segments = files.filter(|file| {
            file.path()
                .extension()
                .is_some_and(|extension| extension == "seg")
        });
        let is_current =
            segments.count() as u64 * SEGMENT_BYTES == counter(node, "chronik_wal_size_bytes");
        (is_current && counter(node, "chronik_wal_backlog_bytes") == 0).then_some(())
    })
    .unwrap();
}

/// Two topics of 16 KiB batches. The second gets 40 % of the partitions, and so of the bytes.
fn create_shared_topics(node: &Node, partitions: usize) -> [Topic; 2] {
    [("kept", 6), ("doomed", 4)]
        .map(|(name, tenths)| Topic::create(node, name, partitions * tenths / 10, 16 << 10))
}

fn with_few_descriptors(program: &Path, dir: &Path) -> PathBuf {
    let script = dir.join("server");
    let program = program.display();
    let text = format!("#!/bin/sh\nulimit -n {DESCRIPTOR_LIMIT} && exec '{program}' \"$@\"\n");
    fs::write(&script, text).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    script
}

/// Every figure is printed before any fails the test.
#[derive(Default)]
struct Figures {
    exceeded: Vec<String>,
}

impl Figures {
    fn check_ratio(&mut self, name: &str, part: u64, whole: u64, most: f64) {
        self.check(name, part as f64 / whole as f64, most);
    }

    fn check(&mut self, name: &str, value: f64, most: f64) {
        let line = format!("{name}: {value:.2}, at most {most:.2}");
        println!("{line}");
        self.exceeded.extend((value > most).then_some(line));
    }
}

/// What a start cost. All but the counts of files are bytes.
#[derive(Debug)]
struct Start {
    stored: u64,
    /// Anonymous resident memory: the live heap, and what the allocator has not returned.
    heap: u64,
    read: u64,
    wal_opens: u64,
    cold_opens: u64,
}

fn restart(broker: &mut Broker, stored: u64) -> Start {
    broker.stop().unwrap();
    let cold = fs::read_dir(broker.data_dir().join("cold")).unwrap();
    let cold = watch_opens(cold.map(|entry| entry.unwrap().path()));
    let wal = watch_opens([broker.data_dir().join("wal")]);
    broker.start().unwrap();
    await_leaders(broker);

    let start = Start {
        stored,
        heap: process_figure(broker, "status", "RssAnon:") << 10,
        read: process_figure(broker, "io", "rchar:"),
        wal_opens: count_opens(&wal),
        cold_opens: count_opens(&cold),
    };
    println!("{start:?}");
    start
}

fn watch_opens(directories: impl IntoIterator<Item = PathBuf>) -> OwnedFd {
    let flags = inotify::CreateFlags::NONBLOCK | inotify::CreateFlags::CLOEXEC;
    let watch = inotify::init(flags).unwrap();
    for directory in directories {
        inotify::add_watch(&watch, directory, inotify::WatchFlags::OPEN).unwrap();
    }
    watch
}

fn count_opens(watch: &OwnedFd) -> u64 {
    let mut buffer = [MaybeUninit::uninit(); 4096];
    let mut events = inotify::Reader::new(watch, &mut buffer);
    let mut count = 0;
    while let Ok(event) = events.next() {
        count += u64::from(event.events() == inotify::ReadFlags::OPEN);
    }
    count
}

fn count_written_bytes(node: &Node) -> u64 {
    let [asked, on_disk] = count_io(node, ["wchar:", "write_bytes:"]);
    asked.max(on_disk)
}

/// The bytes that the node reads during `work`.
fn count_read_bytes(node: &Node, work: impl FnOnce()) -> u64 {
    let before = count_io(node, ["rchar:", "read_bytes:"]);
    work();
    let after = count_io(node, ["rchar:", "read_bytes:"]);
    (after[0] - before[0]).max(after[1] - before[1])
}

/// Two counters of bytes: what the process asked for, and what reached the disk.
fn count_io(node: &Node, names: [&str; 2]) -> [u64; 2] {
    names.map(|name| process_figure(node, "io", name))
}

fn process_figure(node: &Node, file: &str, name: &str) -> u64 {
    let text = fs::read_to_string(format!("/proc/{}/{file}", node.pid().unwrap())).unwrap();
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix(name))
        .unwrap();
    line.split_whitespace().next().unwrap().parse().unwrap()
}

/// A topic whose partitions get the same batch of one record, in turn.
struct Topic {
    name: &'static str,
    batch: Bytes,
    /// The acknowledged batches of each partition.
    batches: Vec<u64>,
}

impl Topic {
    fn create(node: &Node, name: &'static str, partitions: usize, batch_bytes: usize) -> Topic {
        const FRAMING_BYTES: usize = 70;
        create_unreplicated_topic(node, name, partitions as i32);
        Topic {
            name,
            batch: batch_at(&vec![b'x'; batch_bytes - FRAMING_BYTES], now_ms()),
            batches: vec![0; partitions],
        }
    }

    fn stored_bytes(&self) -> u64 {
        self.batches.iter().sum::<u64>() * self.batch.len() as u64
    }

    /// Writes one batch to every partition, a MiB per request. Returns false if a full disk rejected any.
    fn write_round(&mut self, node: &Node) -> bool {
        let mut wire = Wire::connect_to(node.kafka_address());
        let partitions: Vec<i32> = (0..self.batches.len() as i32).collect();
        let mut is_complete = true;
        for chunk in partitions.chunks(MIB as usize / self.batch.len()) {
            let data = chunk.iter().map(|index| {
                PartitionProduceData::default()
                    .with_index(*index)
                    .with_records(Some(self.batch.clone()))
            });
            let topic = TopicProduceData::default()
                .with_name(topic_name(self.name))
                .with_partition_data(data.collect());
            let request = ProduceRequest::default()
                .with_acks(-1)
                .with_timeout_ms(30_000)
                .with_topic_data(vec![topic]);

            for result in &wire.call(9, &request).responses[0].partition_responses {
                assert!(
                    [0, STORAGE_ERROR].contains(&result.error_code),
                    "{result:?}"
                );
                is_complete &= result.error_code == 0;
                self.batches[result.index as usize] += u64::from(result.error_code == 0);
            }
        }

        is_complete
    }

    fn replay_all(&self, node: &Node) {
        let mut wire = Wire::connect_to(node.kafka_address());
        for partition in 0..self.batches.len() {
            self.replay(&mut wire, partition);
        }
    }

    /// Reads and verifies every acknowledged batch of a partition. Returns the bytes served.
    fn replay(&self, wire: &mut Wire, partition: usize) -> u64 {
        let mut offset = 0;
        let mut served = 0;
        while offset < self.batches[partition] as i64 {
            let request = requests::fetch(self.name, [(partition as i32, offset)], 1 << 20)
                .with_max_bytes(1 << 20);
            let found = wire.fetch(4, &request);
            let records = found.records.as_deref().unwrap_or_default();
            assert!(found.error_code == 0 && !records.is_empty(), "{found:?}");

            for batch in verified_batches(records) {
                assert_records_eq!(batch.unwrap().0.base_offset, offset);
                offset += 1;
            }
            served += records.len() as u64;
        }

        served
    }
}
