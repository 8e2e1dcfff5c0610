//! The dashboard, on its own terminal that `tmux` provides and captures.

use std::process::{Command, Output};

use chronik_local::{KafkaOptions, foreign, wait};

use super::{CHANGE_BOUND, Three};
use crate::support::home::Home;
use crate::support::{Broker, TestDir, test_dir};

/// A terminal that runs the view; closed when the test ends.
struct Screen {
    socket: String,
}

impl Screen {
    fn open(three: &Three, arguments: &[&str]) -> Screen {
        let admin: Vec<String> = super::ALL.iter().map(|id| three.admin(*id)).collect();
        let cluster = [
            "--admin",
            &admin.join(","),
            "-b",
            &three.cluster.bootstrap(),
        ];
        Screen::start(&three.dir, &[&cluster[..], arguments].concat())
    }

    fn start(dir: &TestDir, arguments: &[&str]) -> Screen {
        let socket = dir.path().join("tmux").display().to_string();
        let screen = Screen { socket };
        let program = crate::support::chronikctl().display().to_string();
        let home = format!("HOME={}", dir.path().display());
        let mut line = vec![
            "new-session",
            "-d",
            "-x",
            "120",
            "-y",
            "40",
            "env",
            &home,
            &program,
            "tui",
        ];
        line.extend(arguments);
        foreign::require("tmux", "apt-get install -y tmux")
            .unwrap_or_else(|missing| panic!("{missing}"));

        let opened = screen.tmux(&line);
        assert!(opened.status.success(), "{opened:?}");
        screen
    }

    fn keys(&self, keys: &[&str]) {
        for key in keys {
            let sent = self.tmux(&["send-keys", key]);
            assert!(sent.status.success(), "{sent:?}");
        }
    }

    /// Waits until the screen contains a text; returns the screen.
    fn await_shown(&self, wanted: &'static str) -> String {
        self.await_text(wanted, |text| text.contains(wanted))
    }

    /// Confirms the plan that the keys lead to, which must show this command.
    fn act(&self, keys: &[&str], command: &str) {
        self.keys(keys);
        let plan = self.await_shown("y confirms");
        let words = plan.split(|sign: char| sign.is_whitespace() || sign == '│');
        let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
        assert!(
            command.split(' ').all(|word| words.contains(&word)),
            "{plan}"
        );

        self.keys(&["y"]);
        self.await_text("the end of the action", |text| {
            let status = text.lines().last().unwrap_or_default();
            !text.contains("y confirms") && !status.ends_with('…')
        });
    }

    fn text(&self) -> String {
        let shown = self.tmux(&["capture-pane", "-p"]);
        String::from_utf8(shown.stdout).expect("text")
    }

    /// Waits until the screen shows what is wanted; returns the screen.
    fn await_text(&self, what: &'static str, is_there: impl Fn(&str) -> bool) -> String {
        let shown = wait::until(what, CHANGE_BOUND, || {
            let text = self.text();
            is_there(&text).then_some(text)
        });
        shown.unwrap_or_else(|late| panic!("{late}; the screen shows\n{}", self.text()))
    }

    /// Waits until the view has ended, and its terminal with it.
    fn await_exit(&self) {
        let ended = || (!self.tmux(&["has-session"]).status.success()).then_some(());
        wait::until("the end of the view", CHANGE_BOUND, ended)
            .unwrap_or_else(|late| panic!("{late}"));
    }

    fn tmux(&self, arguments: &[&str]) -> Output {
        let mut tmux = Command::new("tmux");
        tmux.args(["-f", "/dev/null", "-S", &self.socket]);
        tmux.args(arguments).output().expect("tmux is installed")
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        _ = self.tmux(&["kill-server"]);
    }
}

#[test]
fn the_dashboard_filters_shows_a_failover_and_transfers_leadership() {
    let mut three = Three::with_topic("orders");
    let recording = three.dir.path().join("seen.jsonl");
    let recording = recording.to_str().unwrap().to_owned();
    let screen = Screen::open(&three, &["--record", &recording]);
    screen.await_text("the overview", |text| text.contains("nodes 3/3"));

    screen.keys(&["6", "/", "orders", "Enter"]);
    screen.await_text("the filter", |text| text.contains("filter: orders"));
    screen.keys(&["Enter"]);
    let group = screen.await_text("the partition", |text| {
        text.contains("Partition orders/0") && leader_in(text).is_some()
    });
    let leader = leader_in(&group).expect("a row with the leader");

    three.cluster.node_mut(leader).kill().unwrap();
    screen.await_text("another leader and a dead row", |text| {
        let dead = format!("{leader}UNREACHABLE");
        text.replace(' ', "").contains(&dead) && leader_in(text).is_some_and(|now| now != leader)
    });
    screen.keys(&["f"]);
    screen.await_text("a frozen screen", |text| text.contains("FROZEN"));
    three.cluster.node_mut(leader).start().unwrap();
    screen.keys(&["f"]);
    // The returning node has not observed its own outage.
    screen.await_text("a healthy cluster and the failover event", |text| {
        let is_whole = text.contains("nodes 3/3") && !text.contains("UNREACHABLE");
        let shown = format!("(previously node {leader})");
        is_whole && !text.contains("FROZEN") && text.contains(&shown)
    });

    // Request the plan repeatedly until the returned node has caught up.
    let moved = wait::until("a leader that stepped down", CHANGE_BOUND, || {
        screen.keys(&["A"]);
        screen.await_text("actions", |text| {
            text.contains("▸orders/0: make the leader step down")
        });
        screen.keys(&["Enter"]);

        let plan = screen.await_text("a plan", |text| {
            text.contains("y confirms") || text.contains("Rejected")
        });
        if plan.contains("Rejected") {
            screen.keys(&["Escape"]);
            // A terminal would read a key that follows immediately as part of an escape sequence.
            screen.await_text("a closed plan", |text| !text.contains("Rejected"));
            return None;
        }
        screen.keys(&["y"]);
        Some(())
    });
    moved.unwrap();
    screen.await_text("the new leader, and that it is new", |text| {
        leader_in(text).is_some_and(|now| text.contains(&format!("node {now} is leader in term")))
    });
    // The plan names both nodes too, so only the status line shows that the dashboard accepts the next action.
    let ended = screen.await_text("the end of the action", |text| {
        let status = text.lines().last().unwrap_or_default();
        status.contains("leader node ") && status.contains(" -> node ")
    });
    let came = ended.split_once(" -> node ").unwrap().1;
    let mut came = came.split(|letter: char| !letter.is_ascii_digit());
    let came: usize = came.next().unwrap().parse().unwrap();
    screen.await_text("its leader in the row", |text| {
        leader_in(text) == Some(came)
    });
    // With three nodes for three replicas, no node can be drained; the command would report the same.
    screen.keys(&[":", "drain 1", "Enter"]);
    screen.await_text("a rejection", |text| {
        text.contains("Rejected: drain node 1") && text.contains("NOT_ENOUGH_NODES")
    });
    screen.keys(&["Escape"]);
    screen.await_text("a closed plan", |text| !text.contains("Rejected"));
    screen.keys(&["9"]);
    screen.await_text("the metrics screen", |text| {
        text.contains("Records in: cluster")
    });
    screen.keys(&["q"]);
    screen.await_exit();
    replays(&three, &recording);

    let line = [
        "tui",
        "--snapshot",
        "--replay",
        &recording,
        "--view",
        "events",
    ];
    let shown = three.run(&line);
    assert_eq!(shown.code, 0, "{shown:?}");
    assert!(
        shown.stdout.contains("LEADER_CHANGED") && shown.stdout.contains("REPLAY"),
        "{shown:?}"
    );
    let journal = three.data(&["journal", "-o", "json"]);
    assert!(journal.to_string().contains("step-down"), "{journal}");
    three.finish();
}

/// Pauses a replay, steps back one frame at a time, and jumps to its end.
fn replays(three: &Three, recording: &str) {
    let screen = Screen::open(three, &["--replay", recording, "--view", "raft"]);
    screen.await_text("the beginning", |text| text.contains("[REPLAY"));
    screen.keys(&["p", "E"]);
    let end = screen.await_text("the end", |text| {
        text.contains("PAUSED") && text.contains("end of the recording")
    });
    let time = |text: &str| {
        let rest = text.split_once("[REPLAY ")?.1;
        rest.get(.."00:00:00".len()).map(str::to_owned)
    };
    screen.keys(&["<"]);
    screen.await_text("an earlier time", |text| {
        time(text).is_some() && time(text) != time(&end)
    });
    screen.keys(&["A"]);
    screen.await_text("a rejection", |text| {
        text.contains("actions are disabled during a replay")
    });
    screen.keys(&["Escape"]);
    screen.await_text("closed actions", |text| {
        !text.contains("actions are disabled during a replay")
    });
    screen.keys(&["q"]);
    screen.await_exit();
}

#[test]
fn the_browser_shows_any_record_safely_and_a_dead_cluster_is_not_healthy() {
    let mut three = Three::start();
    for name in ["first", "other"] {
        let add = ["context", "add", name, "--admin", "127.0.0.1:1"];
        let added = super::run(three.command().args(add), &three.dir);
        assert_eq!(added.code, 0, "{added:?}");
    }
    let screen = Screen::open(&three, &[]);
    screen.await_shown("No topics yet");
    let form = [
        ":",
        "create topic",
        "Enter",
        "odd",
        "Tab",
        "1",
        "Tab",
        "Tab",
        "max.message.bytes=16MiB",
        "Enter",
    ];
    screen.act(&form, "topic create odd --partitions 1");

    let huge = format!(r#"{{"huge":"{}needle"}}"#, "x".repeat(10 << 20));
    let records: [(&str, &[u8]); 4] = [
        ("huge", huge.as_bytes()),
        ("binary", b"\x00\xff\xfeAB"),
        ("escape", b"\x1b]2;hijacked\x07\x1b[2Jcleared"),
        ("json", br#"{"item":"tea"}"#),
    ];
    let produce = |(key, value): (&str, &[u8])| {
        let file = three.dir.path().join(key);
        std::fs::write(&file, value).unwrap();
        let mut kcat = Command::new("kcat");
        kcat.args([
            "-P",
            "-b",
            &three.cluster.bootstrap(),
            "-t",
            "odd",
            "-k",
            key,
        ]);
        kcat.args(["-H", "origin=kcat", "-X", "message.max.bytes=16000000"]);
        let produced = super::run(kcat.arg(file), &three.dir);
        assert_eq!(produced.code, 0, "{produced:?}");
    };
    records[..3].iter().copied().for_each(produce);
    screen.keys(&["2"]);
    screen.await_shown("▸odd");
    screen.keys(&["m"]);
    screen.await_shown(r"\u001b]2;hijacked\u0007\u001b[2Jcleared");
    let title = screen.tmux(&["display-message", "-p", "#{pane_title}"]);
    assert!(!String::from_utf8_lossy(&title.stdout).contains("hijacked"));
    produce(records[3]);
    assert!(
        screen
            .await_shown(r#""item": "tea""#)
            .contains("origin = kcat")
    );
    screen.keys(&["o", "1", "Enter"]);
    screen.await_shown("00 ff fe 41 42");
    // The filter sees the part of a record that the browser does not keep.
    screen.keys(&["g", "/", "needle", "Enter"]);
    screen.await_text("only the huge record", |text| {
        text.contains("JSON, 10.0 MiB; the first 64.0 KiB") && text.contains("searched 4 records")
    });

    let consumed = three.run(&["consume", "odd", "--group", "billing", "--from", "2"]);
    assert_eq!(consumed.code, 0, "{consumed:?}");
    screen.keys(&["3"]);
    screen.await_shown("▸billing");
    screen.act(
        &["a", "Enter", "start", "Enter"],
        "group seek billing --to start",
    );
    screen.keys(&["Enter"]);
    screen.await_text("the new offset", |text| {
        // The row ends with the committed offset and the end offset.
        let row = text
            .lines()
            .find(|line| line.contains('▸') && line.contains("odd/0"));
        row.is_some_and(|row| {
            row.trim_matches('│')
                .split_whitespace()
                .rev()
                .take(2)
                .eq(["4", "0"])
        })
    });
    screen.act(&["a", "j", "Enter"], "group delete billing");
    screen.keys(&["3"]);
    screen.await_shown("No consumer groups");

    for id in super::ALL {
        three.cluster.node_mut(id).kill().unwrap();
    }
    screen.keys(&["1"]);
    // A frame arrives from the top down, so the header can be newer than the node table.
    screen.await_text("a stale overview", |text| {
        text.starts_with(" UNREACHABLE ")
            && text.contains("nodes ?/3")
            && text.contains("Nodes")
            && !text.contains("ready")
    });
    screen.keys(&["c", "j", "Enter"]);
    screen.await_text("nothing of the previous cluster", |text| {
        text.starts_with(" UNREACHABLE  other") && !text.contains("odd")
    });
    screen.keys(&["q"]);
    screen.await_exit();
}

#[test]
#[ignore = "full: starts three brokers of Apache Kafka"]
fn the_dashboard_changes_apache_kafka_and_outlives_its_bootstrap_broker() {
    let dir = test_dir();
    let options = KafkaOptions::new(dir.path()).with("offsets.topic.num.partitions", "3");
    let mut cluster = options.cluster(3).unwrap();
    cluster.start().unwrap();
    let bootstrap = cluster.node(3).bootstrap();

    let screen = Screen::start(&dir, &["-b", &bootstrap, "--timeout", "1m"]);
    screen.await_text("a healthy Kafka", |text| {
        text.starts_with(" HEALTHY ") && text.contains("Kafka │ nodes 3/3")
    });
    let form = [
        ":",
        "create topic",
        "Enter",
        "orders",
        "Tab",
        "3",
        "Tab",
        "3",
        "Tab",
        "retention.ms=1d",
        "Enter",
    ];
    screen.act(&form, "topic create orders --partitions 3");

    // kcat writes a record and reads it in a group.
    let file = dir.path().join("record");
    std::fs::write(&file, "green tea").unwrap();
    let produce = [
        "-P",
        "-t",
        "orders",
        "-X",
        "enable.idempotence=true",
        file.to_str().unwrap(),
    ];
    let consume = [
        "-G",
        "billing",
        "-c1",
        "-X",
        "auto.offset.reset=earliest",
        "orders",
    ];
    for arguments in [produce, consume] {
        let ended = super::run(
            Command::new("kcat")
                .args(["-b", &bootstrap])
                .args(arguments),
            &dir,
        );
        assert_eq!(ended.code, 0, "{ended:?}");
    }

    screen.keys(&["2"]);
    screen.await_shown("▸orders");
    screen.keys(&["Enter"]);
    screen.await_text(
        "the topic with its override, its group and its producer",
        |text| {
            ["orders/2", "retention.ms", "billing", "LAST WRITE"]
                .iter()
                .all(|part| text.contains(part))
        },
    );
    screen.keys(&["m"]);
    screen.await_shown("green tea");
    screen.keys(&["8"]);
    screen.await_shown("ACLs are not shown");
    screen.keys(&["5", "Enter"]);
    screen.await_shown("Restart    SAFE");

    cluster.node_mut(3).kill().unwrap();
    screen.await_shown("Restart    NOT SAFE");
    screen.keys(&["1"]);
    screen.await_text("a dead broker and its partitions", |text| {
        text.starts_with(" UNHEALTHY ")
            && ["nodes 2/3", "DOWN", "▲▲▲", "▴"]
                .iter()
                .all(|part| text.contains(part))
    });
    screen.keys(&["7"]);
    screen.await_text("the events", |text| {
        [
            "NODE_UNREACHABLE",
            "LEADER_CHANGED",
            "confirmed here: create a topic",
        ]
        .iter()
        .all(|part| text.contains(part))
    });
    screen.keys(&["q"]);
    screen.await_exit();
}

#[test]
fn the_browser_decodes_records_and_filters_them_with_jq() {
    let broker = Broker::start();
    let bootstrap = broker.bootstrap();
    let home = Home::new();
    let schema = r#"{"type":"record","name":"Order","fields":[{"name":"total","type":"long"}]}"#;
    std::fs::write(home.path("order.avsc"), schema).unwrap();
    std::fs::write(home.path("orders"), "{\"total\":5}\n{\"total\":200}\n").unwrap();
    home.succeed(&format!(
        "context add shop -b {bootstrap} --value-as orders=avro:order.avsc"
    ));
    home.succeed("topic create orders -p 1 -r 1 --yes");
    home.succeed("produce orders --file orders");
    home.succeed("produce orders --file input --value-as text");

    let screen = Screen::start(&home.dir, &["--view", "topics"]);
    screen.await_shown("▸orders");
    screen.keys(&["m"]);
    screen.await_shown(r#"{"total":5}"#);
    screen.await_shown("4 bytes are left over");

    screen.keys(&["/", ".value.total > 100", "Enter"]);
    screen.await_text("only the large order", |text| {
        text.contains("1 unreadable")
            && text.contains("Avro, 2 B")
            && !text.contains(r#"{"total":5}"#)
    });
}

#[test]
fn frames_are_printed_without_a_terminal() {
    let three = Three::with_topic("orders");
    let one = three.data(&["partition", "describe", "orders/0", "-o", "json"]);
    assert_eq!(one["group"]["views"].as_array().map(Vec::len), Some(3));
    assert_eq!(
        (one["start"].as_i64(), one["end"].as_i64()),
        (Some(0), Some(0))
    );

    let missing = three.run(&["partition", "describe", "orders/9", "-o", "json"]);
    assert_eq!(missing.error_code(), (1, "NOT_FOUND".to_owned()));
    for view in [
        "overview",
        "raft",
        "partitions",
        "topics",
        "groups",
        "reassign",
        "events",
        "metrics",
        "clients",
        "nodes",
        "access",
        "transactions",
    ] {
        let frame = three.run(&["tui", "--snapshot", "--size", "100x30", "--view", view]);
        assert_eq!(frame.code, 0, "{frame:?}");
        assert_eq!(frame.stdout.lines().count(), 30, "{frame:?}");
        assert!(!frame.stdout.contains('\x1b'), "{frame:?}");
        println!("{}", frame.stdout);
    }

    // Any node relays the history of another. It has a sample from the start, and one from now.
    let history = three.run_on(&[1], &["api", "get", "node/samples", "node_id=2"]);
    assert!(
        history.stdout.matches("\"uptime_ms\"").count() >= 2,
        "{history:?}"
    );

    let nowhere = three.run(&["tui"]);
    assert_eq!(nowhere.code, 4, "{nowhere:?}");
    three.finish();
}

/// Returns the node in the row marked as leader.
fn leader_in(text: &str) -> Option<usize> {
    let row = text
        .lines()
        .find(|line| line.split_whitespace().any(|word| word == "leader"))?;
    row.trim_start_matches(['│', '▸'])
        .split_whitespace()
        .next()?
        .parse()
        .ok()
}
