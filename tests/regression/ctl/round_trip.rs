//! `produce` and `consume` against Chronik and against Apache Kafka, with kcat as the independent client.

use std::fs;
use std::process::Command;

use chronik_local::{KafkaOptions, Launch, Node, wait};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::{CHANGE_BOUND, Ended, run};
use crate::support::{TestDir, chronikctl, test_dir, tolerant_options};

#[test]
fn records_round_trip_through_chronik() {
    let dir = test_dir();
    let options = tolerant_options(&dir).with("group.initial_rebalance_delay", "0ms");
    check_broker(options.start().expect("a broker"), &dir);
}

#[test]
#[ignore = "full: Apache Kafka is slow to start"]
fn records_round_trip_through_apache_kafka() {
    let dir = test_dir();
    let options = KafkaOptions::new(dir.path())
        .with("group.initial.rebalance.delay.ms", "0")
        .with("offsets.topic.num.partitions", "1");
    check_broker(options.start().expect("a broker"), &dir);
}

fn check_broker(mut node: Node, dir: &TestDir) {
    let shell = Shell {
        broker: node.bootstrap(),
        dir,
    };
    shell.succeed(
        "ctl topic create orders copy keyed events -p 2 -r 1 --config retention.ms=-1 --yes",
    );
    check_json_lines(&shell);
    check_selection(&shell);
    check_refusals(&shell);
    check_group(&shell);
    node.stop().expect("a graceful shutdown");
}

fn check_json_lines(shell: &Shell<'_>) {
    let records = [
        json!({"partition": 1, "timestamp_ms": 1000, "key": {"hex": "ff00"}, "value": {"hex": "c3281b"},
               "headers": [["a", {"hex": "fe"}], ["a", "2"], ["b", null]]}),
        json!({"partition": 1, "timestamp_ms": 2000, "key": "gone", "value": null, "headers": []}),
        json!({"partition": 1, "timestamp_ms": 3000, "key": null, "value": "0xff\u{1b}[2J", "headers": []}),
    ];
    let lines = records.each_ref().map(|record| format!("{record}\n"));
    fs::write(shell.dir.path().join("input"), lines.concat()).unwrap();

    let printed = shell.succeed(
        r"for codec in none gzip snappy lz4 zstd; do ctl produce orders --json -z $codec --file input >&2; done
        ctl consume orders -o jsonl | ctl produce copy --json >&2
        for topic in orders copy; do
            kcat -b $BROKER -C -t $topic -p 1 -e -q -X check.crcs=true -f '%T %K %k %S %s\n' > $topic.kcat
        done
        ctl consume orders --format '%T %K %k %V %v\n' | cmp - orders.kcat
        ctl consume copy -o jsonl",
    );
    assert_records_eq!(printed.lines().count(), 15);

    for (line, expected) in printed.lines().zip(records.iter().cycle()) {
        let record: Value = serde_json::from_str(line).unwrap();
        for (name, field) in expected.as_object().unwrap() {
            assert_records_eq!(&record[name], field, "{line}");
        }
    }

    let expected = b"1000 2 \xff\0 3 \xc3\x28\x1b\n2000 4 gone -1 \n3000 -1  8 0xff\x1b[2J\n";
    for file in ["orders.kcat", "copy.kcat"] {
        let read = fs::read(shell.dir.path().join(file)).unwrap();
        assert_records_eq!(read, expected.repeat(5), "{file}");
    }

    assert_eq!(
        shell.succeed("ctl consume copy --last 1"),
        "0xff\\u001b[2J\n"
    );

    // Only the record that is produced now is younger than a day.
    let recent = "echo now | ctl produce copy --partition 1 >&2; ctl consume copy --from 1d";
    assert_eq!(shell.succeed(recent), "now\n");
    let bounded = r"ctl consume copy --partition 1 --from 1 --until @3000 --format '%o\n'";
    assert_eq!(shell.succeed(bounded), "1\n");
}

fn check_selection(shell: &Shell<'_>) {
    shell.succeed(
        r"printf 'a:1\nb:2\nc:3\nd:4\na:\n' | ctl produce keyed -K : -Z -H from=ctl
        printf 'a:5\nb:6\nc:7\nd:8\n' | kcat -b $BROKER -P -t keyed -K : -H from=kcat -X partitioner=murmur2",
    );
    for (script, expected) in [
        ("ctl consume keyed --key a", "1\n-\n5\n"),
        // Both clients choose the same partition for a key.
        (
            r"ctl consume keyed --format '%k %p\n' | sort -u | wc -l",
            "4\n",
        ),
        ("ctl consume keyed --grep from=kcat | sort", "5\n6\n7\n8\n"),
        (
            r"kcat -b $BROKER -C -t keyed -e -q -f '%k %S %h\n' | grep -e -1",
            "a -1 from=ctl\n",
        ),
    ] {
        assert_eq!(shell.succeed(script), expected, "{script}");
    }
}

fn check_refusals(shell: &Shell<'_>) {
    // The first context becomes the current one.
    shell.succeed(
        "ctl context add open
        ctl context add guarded --protect
        ctl context add frozen --read-only",
    );
    for (script, code, message) in [
        ("echo x | ctl produce ordres", 1, "did you mean orders?"),
        ("ctl topic describe ordres", 1, "unknown topic"),
        ("ctl consume keyed --key z", 10, "no match in 9 records"),
        (
            "ctl consume orders --partition 1 --from 16",
            2,
            "past the end",
        ),
        (
            "echo x | $CTL -c guarded produce events",
            4,
            "--confirm guarded",
        ),
        ("echo x | $CTL -c frozen produce events", 11, "READ_ONLY"),
        ("$CTL -c frozen consume events -g billing", 11, "READ_ONLY"),
        ("$CTL -c guarded produce events --confirm guarded", 0, ""),
    ] {
        let ended = shell.run(script);
        assert!(
            ended.code == code && ended.stderr.contains(message),
            "{script}: {ended:?}"
        );
    }
}

fn check_group(shell: &Shell<'_>) {
    let produce = |round: &str| {
        shell.succeed(&format!(
            "for p in 0 1; do echo {round}-$p | ctl produce events --partition $p; done"
        ))
    };
    produce("first");
    let one = shell.succeed("ctl consume events -g billing -n 1");
    let rest = shell.succeed("ctl consume events -g billing");
    let mut read = [one, rest];
    read.sort();
    assert_records_eq!(read, ["first-0\n", "first-1\n"]);

    let ours = shell.launch(
        "ours",
        "$CTL -s $BROKER --timeout 60s consume events -g billing -f",
    );
    let theirs = shell.launch("theirs", "kcat -b $BROKER -G billing -u -q events");
    let await_lines = |launch: &Launch, text: &str, count: usize| {
        let is_there = || (launch.log_tail().matches(text).count() >= count).then_some(());
        let waited = wait::until("a consumer's output", CHANGE_BOUND, is_there);
        waited.unwrap_or_else(|_| panic!("no {text}: {}", launch.log_tail()));
    };
    let mut member = ours.spawn().unwrap();
    await_lines(&ours, "assigned events/0,1", 1);
    let mut kcat = theirs.spawn().unwrap();
    await_lines(&ours, "assigned events/", 2);
    produce("second");
    await_lines(&ours, "second-", 1);
    await_lines(&theirs, "second-", 1);
    kcat.stop(CHANGE_BOUND).unwrap();
    await_lines(&ours, "assigned events/0,1", 2);
    produce("third");
    await_lines(&ours, "third-", 2);
    let pid = Pid::from_raw(member.pid().try_into().unwrap()).unwrap();
    kill_process(pid, Signal::INT).unwrap();
    assert!(
        member.await_exit(CHANGE_BOUND).unwrap().success(),
        "{}",
        ours.log_tail()
    );

    let both = ours.log_tail() + &theirs.log_tail();
    let counts =
        ["first-", "second-0", "second-1", "third-"].map(|text| both.matches(text).count());
    assert_eq!(counts, [0, 1, 1, 2], "{both}");
    let group = shell.run("ctl group describe billing -o json").data();
    assert_eq!(
        (&group["members"], &group["total_lag"]),
        (&json!([]), &json!(0)),
        "{group}"
    );
}

/// Runs scripts in which `ctl` and `$BROKER` address one broker.
struct Shell<'a> {
    broker: String,
    dir: &'a TestDir,
}

impl Shell<'_> {
    fn environment(&self) -> Vec<(String, String)> {
        let home = self.dir.path().display().to_string();
        let variables = [
            ("XDG_CONFIG_HOME", format!("{home}/config")),
            ("XDG_STATE_HOME", format!("{home}/state")),
            ("HOME", home),
            ("CTL", chronikctl().display().to_string()),
            ("BROKER", self.broker.clone()),
        ];
        variables
            .map(|(name, value)| (name.to_owned(), value))
            .into()
    }

    fn run(&self, script: &str) -> Ended {
        let prelude = r#"exec < /dev/null; ctl() { "$CTL" -s $BROKER --timeout 60s "$@"; }"#;
        let mut command = Command::new("sh");
        command.args(["-ec", &format!("{prelude}\n{script}")]);
        command.current_dir(self.dir.path());
        run(command.envs(self.environment()), self.dir)
    }

    fn succeed(&self, script: &str) -> String {
        let ended = self.run(script);
        assert_eq!(ended.code, 0, "{script}: {ended:?}");
        ended.stdout
    }

    fn launch(&self, name: &str, command: &str) -> Launch {
        Launch {
            name: name.to_owned(),
            program: "sh".into(),
            args: vec!["-c".into(), format!("exec {command}").into()],
            environment: self.environment(),
            working_dir: self.dir.path().to_owned(),
            log: self.dir.path().join(format!("{name}.out")),
        }
    }
}
