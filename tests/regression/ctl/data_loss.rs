//! A change that deletes records as a side effect needs `--accept-data-loss`, whichever verb makes it, on Chronik and on Kafka.

use std::collections::BTreeSet;
use std::fs;

use chronik_local::KafkaOptions;
use serde_json::{Value, json};

use crate::support::batches::now_ms;
use crate::support::checkout::files_below;
use crate::support::home::Home;
use crate::support::tolerant_options;

const HOUR_MS: u64 = 3_600_000;
const TOPICS: &str = r#"topics = [
    { name = "ledger", partitions = 1, replicas = 1 },
    { name = "recent", partitions = 1, replicas = 1 },
    { name = "state", partitions = 1, replicas = 1, config = { cleanup.policy = "compact" } },
]"#;

const LEDGER_EXPIRES: &str =
    "topic ledger: the new retention will permanently delete up to 3 records";
const RECENT_EXPIRES: &str =
    "topic recent: the new retention will permanently delete up to 3 records";
const STATE_EXPIRES: &str =
    "topic state: the new retention will permanently delete up to 3 records";

/// A verb, its arguments, and the loss that its check reports.
#[rustfmt::skip]
const LOSSES: [(&str, &str, &str); 10] = [
    ("apply", "ledger.toml", LEDGER_EXPIRES),
    ("apply", "ledger.toml --checks warn", LEDGER_EXPIRES),
    ("apply", "state.toml", STATE_EXPIRES),
    ("journal undo", "", LEDGER_EXPIRES),
    ("topic alter", "recent --set retention.ms=6m", RECENT_EXPIRES),
    ("topic alter", "recent --set retention.bytes=1", RECENT_EXPIRES),
    ("topic alter", "recent --set cleanup.policy=compact", "topic recent: compaction will permanently delete"),
    ("topic alter", "ledger --reset retention.ms", LEDGER_EXPIRES),
    ("config set", "--topic state cleanup.policy=compact,delete", STATE_EXPIRES),
    ("config set", "--cluster log.retention.ms=1h", RECENT_EXPIRES),
];

/// The verbs that only Chronik has. The first is tested below, and the others in `ctl::backup` and `ctl::recovery`.
const OTHER_VERBS: [&str; 3] = ["api", "backup resume-retention", "partition recover"];

#[test]
fn a_side_effect_deletes_no_record_without_its_own_flag() {
    let home = Home::new();
    let node = tolerant_options(&home.dir).start().unwrap();
    prepare_topics(&home, &node.bootstrap());

    for path in ["configs/alter", "configs/alter#ignored"] {
        let fields = r#"topic=ledger set={"retention.ms":"1000"}"#;
        let line = format!("api post {path} {fields} --yes");
        home.fail(&line, 11, LEDGER_EXPIRES);
    }
    check_losses(&home);
}

#[test]
#[ignore = "full: starts Apache Kafka"]
fn a_side_effect_deletes_no_record_on_kafka() {
    let home = Home::new();
    let node = KafkaOptions::new(home.dir.path()).start().unwrap();
    prepare_topics(&home, &node.bootstrap());

    home.fail(
        "config set --node 1 log.retention.ms=1h --yes",
        11,
        RECENT_EXPIRES,
    );
    check_losses(&home);
}

/// A command whose code can change a topic's settings offers the flag, and a verb that offers it has a case above.
#[test]
fn every_verb_that_can_change_a_retention_is_tested() {
    const WAYS_TO_WRITE: [&str; 5] = [
        "Changes {",
        "Batch::begin",
        "ConfigAlterRequest",
        "ResumeRetentionRequest",
        "\"POST\"",
    ];
    let commands = xtask::workspace_dir().join("chronikctl/src/commands");
    for file in files_below(&commands, ".rs") {
        let code = fs::read_to_string(&file).unwrap();
        if WAYS_TO_WRITE.iter().any(|way| code.contains(way)) {
            assert!(code.contains("Override::AcceptDataLoss"), "{file:?}");
        }
    }

    let document: Value = serde_json::from_str(&Home::new().succeed("help-json")).unwrap();
    let list_verbs_with = |long: &str| -> BTreeSet<String> {
        let mut verbs = BTreeSet::new();
        for command in document["commands"].as_array().unwrap() {
            let flags = command["flags"].as_array().unwrap();
            if flags.iter().any(|flag| flag["long"] == long) {
                verbs.insert(command["path"].as_str().unwrap().to_owned());
            }
        }
        verbs
    };
    let tested = LOSSES.iter().map(|(verb, ..)| *verb).chain(OTHER_VERBS);
    let tested: BTreeSet<String> = tested.map(str::to_owned).collect();
    assert_eq!(list_verbs_with("--accept-data-loss"), tested);

    let can_lose_quorum = list_verbs_with("--force-unsafe");
    assert!(can_lose_quorum.contains("partition reassign"));
    assert!(can_lose_quorum.is_disjoint(&tested) && !can_lose_quorum.contains("topic delete"));
}

/// `ledger` and `state` get records that are older than the default retention. The last change in the journal keeps those
/// of `ledger`.
fn prepare_topics(home: &Home, bootstrap: &str) {
    home.succeed(&format!("context add local -b {bootstrap}"));
    fs::write(home.path("all.toml"), TOPICS).unwrap();
    home.succeed("apply all.toml --yes");
    home.succeed("topic alter ledger --set retention.ms=-1 --yes");

    for (topic, age_hours) in [("ledger", 720), ("recent", 2), ("state", 720)] {
        let timestamp_ms = now_ms() - age_hours * HOUR_MS;
        let lines = ["a", "b", "c"].map(|key| {
            json!({ "key": key, "value": "kept", "timestamp_ms": timestamp_ms }).to_string() + "\n"
        });
        fs::write(home.path("records.jsonl"), lines.concat()).unwrap();
        home.succeed(&format!("produce {topic} --json --file records.jsonl"));

        let without_settings = format!("topics = [{{ name = \"{topic}\", partitions = 1 }}]");
        fs::write(home.path(&format!("{topic}.toml")), without_settings).unwrap();
    }
}

fn check_losses(home: &Home) {
    let settings = home.succeed("export --only topics");
    for (verb, arguments, loss) in LOSSES {
        let line = format!("{verb} {arguments}");
        let line = line.trim_end();
        home.fail(&format!("{line} --yes"), 11, &format!("DATA_LOSS: {loss}"));

        let plan = home.succeed(&format!("{line} --dry-run"));
        assert!(plan.contains(loss), "{line}: {plan}");
    }
    home.fail("diff ledger.toml", 10, LEDGER_EXPIRES);
    home.fail("diff state.toml", 10, STATE_EXPIRES);
    assert_eq!(home.succeed("export --only topics"), settings);

    // A stricter setting that deletes nothing now needs only --yes, and a script's log still gets the plan.
    for line in [
        "config set --cluster log.retention.ms=1d",
        "topic alter recent --set retention.ms=3h",
        "topic alter recent --set retention.bytes=1GiB",
    ] {
        let plan = run_for_plan(home, line);
        assert!(plan.contains("deletes none of the 3 records"), "{plan}");
    }
    home.succeed("topic alter recent --set retention.ms=30d --yes");
    home.succeed("config set --cluster --reset log.retention.ms --yes");
    home.succeed("topic alter recent --reset retention.ms --yes");
    for topic in ["ledger", "recent", "state"] {
        assert_records_eq!(
            home.succeed(&format!("consume {topic}")),
            "kept\n".repeat(3)
        );
    }

    let plan = run_for_plan(home, "apply ledger.toml --accept-data-loss");
    assert!(plan.contains(LEDGER_EXPIRES), "{plan}");
    home.succeed("diff ledger.toml");
}

/// Makes a change, and returns what it has printed on standard error.
fn run_for_plan(home: &Home, line: &str) -> String {
    let ended = home.finish(&mut home.command(&format!("{line} --yes")));
    assert_eq!(ended.code, 0, "{line}: {ended:?}");
    ended.stderr
}
