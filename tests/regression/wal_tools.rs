//! `chronik-server wal verify | dump` on the directories of stopped nodes, judged by what kcat wrote and reads.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::FileExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use chronik_local::{Node, wait};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::support::batches::{batch, batch_of};
use crate::support::ctl::{self, Ended};
use crate::support::wire::Wire;
use crate::support::{TestDir, chronikctl, server, test_dir, tolerant_options};

const BOUND: Duration = Duration::from_secs(60);
const ALL: [usize; 3] = [1, 2, 3];
const BLOCK: usize = 4096;

/// Three records with each codec: one of text, one of bytes that are not, and a tombstone.
const PRODUCE_WITH_ALL_CODECS: &str = r"
    for codec in none gzip snappy lz4 zstd; do
        printf 'k:%0300d|\377\000:\n\376%0300d|gone:|' 1 2 |
            kcat -b $BROKER -P -t orders -p 1 -z $codec -Z -K : -D '|' -H a=1 -H b -H a=$(printf '\377')
    done";

/// Exit code 0 lets the kubelet start the node, so a held pod must not end with it.
#[test]
fn the_init_container_of_a_stopped_pod_never_lets_the_node_start() {
    let dir = test_dir();
    let marker = dir.path().join("chronik-2");
    let mut hold = Command::new(server());
    hold.arg("hold").arg(&marker);
    assert!(hold.status().unwrap().success());

    fs::write(&marker, "").unwrap();
    let mut held = hold.stdout(Stdio::piped()).spawn().unwrap();
    let mut output = BufReader::new(held.stdout.take().unwrap());
    let mut notice = String::new();
    output.read_line(&mut notice).unwrap();

    kill_process(Pid::from_child(&held), Signal::TERM).unwrap();
    assert_eq!(held.wait().unwrap().code(), Some(1));
    assert!(notice.contains("kept stopped"), "{notice}");
}

#[test]
fn an_export_of_a_killed_node_is_loaded_again_with_every_field() {
    let dir = test_dir();
    let mut node = start_small(&dir);
    succeed(
        &dir,
        &node,
        "ctl topic create orders -p 2 -r 1 --config retention.ms=-1 --yes; ctl topic create copy -p 2 -r 1 --yes",
    );
    succeed(&dir, &node, PRODUCE_WITH_ALL_CODECS);
    seal_first_segment(&dir, &node);
    succeed(&dir, &node, PRODUCE_WITH_ALL_CODECS);
    succeed(
        &dir,
        &node,
        "ctl topic trim orders --partition 1 --before 1 --yes",
    );
    for verb in ["verify", "dump"] {
        let refused = wal(&dir, node.data_dir(), &[verb]);
        assert!(
            refused.code == 2 && refused.stderr.contains("a node is running"),
            "{refused:?}"
        );
        let refused = wal(&dir, dir.path(), &[verb]);
        assert!(
            refused.code == 2 && refused.stderr.contains("not the data directory"),
            "{refused:?}"
        );
    }
    produce(&node, 0, batch(b"the last whole frame"));
    produce(&node, 0, batch(b"the torn frame"));
    node.kill().unwrap();
    let data = node.data_dir().to_owned();
    // Only a start may delete these.
    fs::write(data.join("wal/checkpoint.tmp"), "unfinished").unwrap();
    fs::create_dir_all(data.join("snapshots")).unwrap();
    fs::write(data.join("snapshots/9.snap.part"), "unfinished").unwrap();

    let verified = wal(&dir, &data, &["verify"]);
    assert!(
        verified.code == 0 && verified.stdout.starts_with("no damage"),
        "{verified:?}"
    );
    let listed = wal(&dir, &data, &["dump"]).stdout;
    let rows: Vec<Vec<&str>> = listed
        .lines()
        .map(|row| row.split_whitespace().collect())
        .collect();
    assert!(
        rows.iter()
            .any(|row| row[..4] == ["orders/1", "1", "30", "30"]),
        "{listed}"
    );
    assert_eq!(wal(&dir, &data, &["dump", "--partition=orders/2"]).code, 2);
    let exported = wal(&dir, &data, &["dump", "--partition=orders/1"]);
    assert_eq!(exported.code, 0, "{exported:?}");
    assert_records_eq!(column(&exported, "offset"), Vec::from_iter(1..30));
    assert_records_eq!(column(&exported, "key")[0], json!({"hex": "ff00"}));
    let export_group = |uid| {
        wal(
            &dir,
            &data,
            &["dump", &format!("--partition=unknown:{uid}")],
        )
    };
    // The node may have created an internal topic first.
    let mut groups = (1024..1024 + rows.len()).map(export_group);
    assert!(groups.any(|group| group.stdout == exported.stdout));
    fs::write(dir.path().join("export"), &exported.stdout).unwrap();
    let closed =
        "{ server wal dump $DATA --partition filler/0; echo $? > code; } | head -c 1; cat code";
    assert_eq!(succeed(&dir, &node, closed), "{0\n");

    tear_tail(&data, b"the torn frame");
    let verified = wal(&dir, &data, &["verify"]);
    assert!(
        verified.code == 0 && verified.stderr.contains("the last frame"),
        "{verified:?}"
    );
    let exported = wal(&dir, &data, &["dump", "--partition=orders/0"]);
    assert_records_eq!(
        (exported.code, column(&exported, "value")),
        (0, vec![json!("the last whole frame")])
    );

    node.start().unwrap();
    let compare = "ctl produce copy --from-dump all --file export
        for topic in orders copy; do
            kcat -b $BROKER -C -t $topic -p 1 -e -q -f '%T %K %k %S %s %h\n' > $topic.txt
        done
        [ -s orders.txt ]; cmp orders.txt copy.txt";
    succeed(&dir, &node, compare);
    node.stop().unwrap();
}

#[test]
fn damage_is_named_and_the_other_records_are_exported() {
    let dir = test_dir();
    let mut node = start_small(&dir);
    succeed(
        &dir,
        &node,
        "ctl topic create orders -p 1 -r 1 --config retention.ms=-1 --yes",
    );

    let value = |offset: usize| format!("record {offset} of orders");
    for offset in 0..6 {
        if offset == 3 {
            seal_first_segment(&dir, &node);
        }
        produce(&node, 0, batch(value(offset).as_bytes()));
    }

    succeed(&dir, &node, "ctl snapshot create --yes");
    node.stop().unwrap();
    let data = node.data_dir();
    let expect_damage = |named: &str, offsets: &[usize]| {
        let verified = wal(&dir, data, &["verify"]);
        assert!(
            verified.code == 1 && verified.stdout.contains(named),
            "{verified:?}"
        );
        let exported = wal(&dir, data, &["dump", "--partition=orders/0"]);
        let values = offsets.iter().map(|offset| value(*offset));
        assert_records_eq!(
            column(&exported, "value"),
            Vec::from_iter(values),
            "{exported:?}"
        );
        assert!(offsets.len() == 6 || exported.code == 1, "{exported:?}");
    };

    // In a sealed segment, and in the active one.
    for (offset, others) in [(1, [0, 2, 3, 4, 5]), (4, [0, 1, 2, 3, 5])] {
        let (file, position) = find_in_log(data, value(offset).as_bytes());
        flip(&file, position);
        expect_damage(&format!("DAMAGED orders/0, offset {offset}:"), &others);
        flip(&file, position);
    }

    let snapshot = fingerprint(data)
        .into_keys()
        .find(|path| path.extension().is_some_and(|end| end == "snap"))
        .unwrap();
    for file in [
        snapshot,
        data.join("wal/0000000001.idx"),
        data.join("wal/checkpoint"),
    ] {
        flip(&file, 44);
        expect_damage(&format!("DAMAGED {}", file.display()), &[0, 1, 2, 3, 4, 5]);
        flip(&file, 44);
    }

    fs::remove_file(data.join("wal/0000000001.seg")).unwrap();
    expect_damage("DAMAGED orders/0, offsets 0 to 2:", &[3, 4, 5]);
    for verb in ["verify", "dump", "dump --partition orders/0"] {
        let closed = format!(
            "echo 0 > code; {{ server wal {verb} $DATA || echo $? > code; }} | true; cat code"
        );
        assert_eq!(succeed(&dir, &node, &closed), "1\n", "{verb}");
    }
}

#[test]
fn cold_files_are_verified_exported_and_surveyed_for_a_recovery() {
    let dir = test_dir();
    let options = tolerant_options(&dir).with("wal.segment_size", "8MiB");
    let mut node = options.with("wal.index_bytes", "0B").start().unwrap();
    let fill = "ctl topic create orders -p 1 -r 1 --config retention.ms=-1 --yes
        echo the oldest record | kcat -b $BROKER -P -t orders
        ctl topic create filler -p 1 -r 1 --yes
        for line in $(seq 60); do printf '%0900000d\n' 0; done | kcat -b $BROKER -P -t filler
        echo the newest record | kcat -b $BROKER -P -t orders";
    succeed(&dir, &node, fill);
    let data = node.data_dir().to_owned();
    let is_moved = || (!data.join("wal/0000000001.seg").exists()).then_some(());
    wait::until("the first segment to be recycled", BOUND, is_moved).unwrap();
    node.stop().unwrap();
    let export = || wal(&dir, &data, &["dump", "--partition=orders/0"]);
    assert_eq!(wal(&dir, &data, &["verify"]).code, 0);
    assert_records_eq!(
        column(&export(), "value"),
        ["the oldest record", "the newest record"]
    );
    // It says so only after it has read every entry.
    succeed(
        &dir,
        &node,
        "CHRONIK_NODE_DATA_DIR=$DATA server recover plan plan 2>&1 | grep 'needs no offline recovery'",
    );

    let text = b"the oldest record";
    let mut files = fingerprint(&data.join("cold")).into_keys();
    let found = files.find_map(|path| {
        let bytes = fs::read(&path).ok()?;
        let position = bytes
            .windows(text.len())
            .take(BLOCK)
            .position(|at| at == text)?;
        Some((path, position))
    });
    let (file, position) = found.expect("the record is in a cold file");
    flip(&file, position);
    let verified = wal(&dir, &data, &["verify"]);
    let named = format!("DAMAGED orders/0, offset 0: {}", file.display());
    assert!(
        verified.code == 1 && verified.stdout.contains(&named),
        "{verified:?}"
    );
    assert_records_eq!(column(&export(), "value"), ["the newest record"]);
}

#[test]
#[ignore = "full: three nodes and a restart of all"]
fn entries_that_a_later_leader_replaced_are_not_exported() {
    let dir = test_dir();
    let mut cluster = tolerant_options(&dir).cluster(ALL.len()).unwrap();
    cluster.start().unwrap();
    succeed(
        &dir,
        cluster.node(1),
        "ctl topic create orders -p 1 -r 3 --config retention.ms=-1 --yes",
    );
    cluster.await_preferred_leaders(&ALL, "orders").unwrap();
    let old = cluster.await_leader(1, "orders", 0, &ALL).unwrap();
    let others: Vec<usize> = ALL.into_iter().filter(|id| *id != old).collect();
    produce(cluster.node(old), 0, batch(b"first"));
    others
        .iter()
        .for_each(|id| cluster.node(*id).pause().unwrap());
    assert_eq!(try_produce(cluster.node(old), 0, 1, batch(b"replaced")), 0);
    ALL.iter()
        .for_each(|id| cluster.node_mut(*id).kill().unwrap());
    let data = cluster.node(old).data_dir().to_owned();
    let export = || wal(&dir, &data, &["dump", "--partition=orders/0"]);
    let before = export();
    assert_records_eq!(column(&before, "value"), ["first", "replaced"]);
    assert_eq!(column(&before, "committed")[1], false);

    cluster.spawn(&others).unwrap();
    cluster.await_ready(&others).unwrap();
    wait::until("the new leader to append", BOUND, || {
        let mut nodes = others.iter().map(|id| cluster.node(*id));
        nodes
            .find(|node| try_produce(node, 0, -1, batch_of(7, b"second")) == 0)
            .map(drop)
    })
    .unwrap();
    cluster.node_mut(old).start().unwrap();
    cluster.await_preferred_leaders(&ALL, "orders").unwrap();
    cluster.stop().unwrap();
    assert_records_eq!(column(&export(), "value"), ["first", "second"]);
    assert_eq!(wal(&dir, &data, &["verify"]).code, 0);
}

fn start_small(dir: &TestDir) -> Node {
    let options = tolerant_options(dir).with("wal.segment_size", "8MiB");
    options
        .with("wal.preallocated_segments", "1")
        .start()
        .unwrap()
}

fn seal_first_segment(dir: &TestDir, node: &Node) {
    let fill = "ctl topic create filler -p 1 -r 1 --yes
        for line in $(seq 10); do printf '%0900000d\n' 0; done | kcat -b $BROKER -P -t filler";
    succeed(dir, node, fill);
    let index = node.data_dir().join("wal/0000000001.idx");
    wait::until("a sealed segment", BOUND, || index.exists().then_some(())).unwrap();
}

/// Runs `chronik-server wal`, and checks that it has changed nothing unless a node is running.
fn wal(dir: &TestDir, data: &Path, arguments: &[&str]) -> Ended {
    let is_refused = |ended: &Ended| ended.code == 2;
    let before = fingerprint(data);
    let mut command = Command::new(server());
    let ended = ctl::run(command.arg("wal").args(arguments).arg(data), dir);
    assert!(
        is_refused(&ended) || fingerprint(data) == before,
        "{arguments:?} changed a file"
    );
    ended
}

/// The checksum and the times of the last modification and status change of everything below `path`.
fn fingerprint(path: &Path) -> BTreeMap<PathBuf, (u32, [i64; 4])> {
    let children = fs::read_dir(path).into_iter().flatten().flatten();
    let mut all: BTreeMap<_, _> = children
        .flat_map(|entry| fingerprint(&entry.path()))
        .collect();
    if let Ok(file) = fs::metadata(path) {
        let checksum = crc32c::crc32c(&fs::read(path).unwrap_or_default());
        let times = [
            file.mtime(),
            file.mtime_nsec(),
            file.ctime(),
            file.ctime_nsec(),
        ];
        all.insert(path.to_owned(), (checksum, times));
    }

    all
}

/// Runs a shell script that must succeed, and returns its output.
fn succeed(dir: &TestDir, node: &Node, script: &str) -> String {
    let prelude =
        r#"ctl() { "$CTL" --admin $ADMIN --server $BROKER "$@"; }; server() { "$SERVER" "$@"; }"#;
    let mut command = Command::new("timeout");
    command
        .args(["100", "sh", "-ec", &format!("{prelude}\n{script}")])
        .current_dir(dir.path())
        .env("HOME", dir.path())
        .env("CTL", chronikctl())
        .env("SERVER", server())
        .env("DATA", node.data_dir())
        .env("BROKER", node.bootstrap())
        .env("ADMIN", node.admin_address().unwrap().to_string());

    let ended = ctl::run(&mut command, dir);
    assert_eq!(ended.code, 0, "{script}: {ended:?}");
    ended.stdout
}

fn column(exported: &Ended, name: &str) -> Vec<Value> {
    let lines = exported.stdout.lines();
    lines
        .map(|line| serde_json::from_str::<Value>(line).unwrap()[name].take())
        .collect()
}

fn produce(node: &Node, partition: i32, batch: Vec<u8>) {
    assert_eq!(try_produce(node, partition, -1, batch), 0);
}

/// Returns Kafka's error code.
fn try_produce(node: &Node, partition: i32, acks: i16, batch: Vec<u8>) -> i16 {
    let mut wire = Wire::connect_to(node.kafka_address());
    wire.produce("orders", partition, batch.into(), acks)
        .error_code
}

fn find_in_log(data: &Path, text: &[u8]) -> (PathBuf, usize) {
    let files = fingerprint(&data.join("wal")).into_keys();
    let mut segments = files.filter(|path| path.extension().is_some_and(|end| end == "seg"));
    let found = segments.find_map(|path| {
        let bytes = fs::read(&path).unwrap();
        // The first bytes of a block are enough: these records begin a frame, or follow a few small ones.
        let in_block = |block: &[u8]| block[..1024].windows(text.len()).position(|at| at == text);
        let mut blocks = bytes.chunks_exact(BLOCK).enumerate();
        let position =
            blocks.find_map(|(number, block)| Some(number * BLOCK + in_block(block)?))?;
        Some((path, position))
    });
    found.expect("the text is in a segment")
}

/// Zeroes a segment from this text on, as if the power had failed while it was written.
fn tear_tail(data: &Path, text: &[u8]) {
    let (path, position) = find_in_log(data, text);
    let file = fs::File::options().write(true).open(path).unwrap();
    let len = file.metadata().unwrap().len();
    file.set_len(position as u64).unwrap();
    file.set_len(len).unwrap();
}

fn flip(path: &Path, position: usize) {
    let file = fs::File::options()
        .read(true)
        .write(true)
        .open(path)
        .unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, position as u64).unwrap();
    file.write_all_at(&[byte[0] ^ 4], position as u64).unwrap();
}
