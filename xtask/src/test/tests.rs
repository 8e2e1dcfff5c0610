//! Runs shell scripts in place of test binaries, and chooses among made-up tests.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use tempfile::TempDir;
use xtask::{test_log, workspace_dir};

use super::attempt::Failure;
use super::build::TestBinary;
use super::results::Verdict;
use super::*;

const PASS: &str = "echo 'test result: ok. 1 passed; 0 failed;'";

/// The binary is `sh`, and the name of a test is the file with its script.
struct Scripts {
    dir: TempDir,
    limit: Duration,
    target: &'static str,
}

impl Scripts {
    fn new() -> Self {
        Self {
            dir: TempDir::new().unwrap(),
            limit: SHORT_TEST_LIMIT,
            target: "regression",
        }
    }

    fn run(&self, script: &str) -> TestResult {
        let dir = self.dir.path();
        fs::write(dir.join("script"), format!("echo >> attempts\n{script}")).unwrap();
        fs::write(dir.join("attempts"), "").unwrap();
        let binary = TestBinary {
            package_dir: dir.to_owned(),
            target: self.target.to_owned(),
            executable: "sh".into(),
        };
        let runner = Runner {
            log_dir: dir.join("logs"),
            short_test_limit: self.limit,
            environment: Vec::new(),
        };

        let tests = [&Test::new(&binary, "script", false)];
        let mut results = runner.run_all(&tests, 2).unwrap();
        runner.rerun_failed(&tests, &mut results).unwrap();
        results.remove(0)
    }

    /// The script prints `text` and fails, but would pass at a second attempt.
    fn fail_once(&self, text: &str) -> TestResult {
        fs::write(self.dir.path().join("text"), text).unwrap();
        self.run(&format!(
            "if [ $(wc -l < attempts) = 1 ]; then cat text; exit 101; fi; {PASS}"
        ))
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.dir.path().join(file)).unwrap()
    }
}

fn format_panic(message: &str) -> String {
    format!("thread 'script' (7) panicked at script.rs:1:1:\n{message}\n")
}

#[test]
fn a_test_that_passes_its_rerun_is_flaky_and_fails_only_the_full_run() {
    let results = [Scripts::new().fail_once(&format_panic("the leader was lost\n0 records lost"))];

    assert_eq!(results[0].verdict(), Verdict::Flaky);
    assert!(results::conclude(&results, 0, FlakyTests::Tolerated).is_ok());
    assert!(results::conclude(&results, 0, FlakyTests::Refused).is_err());
}

#[test]
fn a_test_gets_only_one_rerun() {
    let scripts = Scripts::new();
    let results = [scripts.run("exit 101")];

    assert_eq!(results[0].verdict(), Verdict::Failed(Failure::Other));
    assert_eq!(scripts.read("attempts"), "\n\n");
    assert!(results::conclude(&results, 0, FlakyTests::Tolerated).is_err());
}

#[test]
fn wrong_records_and_the_panic_of_a_node_get_no_rerun() {
    for (printed, failure) in [
        (
            format!("the driver failed:\n{}", test_log::WRONG_RECORDS),
            Failure::WrongRecords,
        ),
        (
            format_panic("3 acknowledged records were lost"),
            Failure::WrongRecords,
        ),
        (
            format_panic("record 7 was read twice"),
            Failure::WrongRecords,
        ),
        (
            format!("{}: node-1/log", test_log::NODE_PANICKED),
            Failure::NodePanicked,
        ),
    ] {
        let verdict = Scripts::new().fail_once(&printed).verdict();
        assert_eq!(verdict, Verdict::Failed(failure), "{printed}");
    }
}

#[test]
fn a_unit_test_gets_no_rerun() {
    let scripts = Scripts {
        target: "wal",
        ..Scripts::new()
    };
    assert_eq!(
        scripts.fail_once("").verdict(),
        Verdict::Failed(Failure::Other)
    );
}

#[test]
fn a_test_that_exits_early_has_not_passed() {
    assert_eq!(
        Scripts::new().run("exit 0").verdict(),
        Verdict::Failed(Failure::Other)
    );
    assert_eq!(Scripts::new().run(PASS).verdict(), Verdict::Passed);
}

#[test]
fn a_test_that_the_machine_does_not_allow_is_neither_passed_nor_failed() {
    let results = [Scripts::new().run(&format!("echo '{}root'; {PASS}", test_log::SKIPPED))];

    assert_eq!(results[0].verdict(), Verdict::Skipped);
    assert!(results[0].to_string().contains("NOT TESTED: it needs root"));
    assert!(results::conclude(&results, 0, FlakyTests::Refused).is_ok());
}

#[test]
fn a_hanging_test_fails_by_name_without_a_rerun_and_leaves_no_process() {
    let limit = Duration::from_secs(5);
    let scripts = Scripts {
        limit,
        ..Scripts::new()
    };
    let result = scripts.run("sleep 600 & echo $! > pids; echo $$ >> pids; kill -STOP $$");

    assert_eq!(result.verdict(), Verdict::Failed(Failure::Hang { limit }));
    assert!(
        result
            .to_string()
            .contains("script ... FAILED: it did not end within")
    );
    assert_eq!(scripts.read("attempts"), "\n");
    for pid in scripts.read("pids").lines() {
        assert!(!Path::new("/proc").join(pid).exists(), "{pid}");
    }
}

#[test]
fn a_test_can_state_a_longer_limit() {
    let scripts = Scripts {
        limit: Duration::from_secs(5),
        ..Scripts::new()
    };
    let result = scripts.run(&format!(
        "echo '{}600'; sleep 6; {PASS}",
        test_log::TIME_LIMIT
    ));
    assert_eq!(result.verdict(), Verdict::Passed);
}

fn create_tests() -> Vec<Test> {
    let binary = |package: &str, target: &str| TestBinary {
        package_dir: workspace_dir().join(package),
        target: target.to_owned(),
        executable: PathBuf::new(),
    };
    let integration = binary("tests/regression", "regression");
    vec![
        Test::new(&binary("chronikctl", "chronikctl"), "parses", false),
        Test::new(&binary("crates/chronik-wal", "wal"), "replays", false),
        Test::new(&binary("crates/chronik-tui", "chronik_tui"), "long", true),
        Test::new(&integration, "tidy::rule", false),
        Test::new(&integration, "restart::default", false),
        Test::new(&integration, "ctl::raft::short", false),
        Test::new(&integration, "ctl::raft::long", true),
        Test::new(&integration, "ctl::zones::short", false),
        Test::new(&integration, "applications::flink", true),
        Test::new(&integration, "object_stores::azurite", true),
    ]
}

fn choose(selection: &Selection) -> String {
    let tests = create_tests();
    let default = DefaultTests::parse("# Restarts\n\nrestart::default\n", &tests).unwrap();
    let chosen = selection.choose(&tests, &default).unwrap();
    Vec::from_iter(chosen.iter().map(|test| test.name())).join(" ")
}

#[test]
fn the_full_run_leaves_out_only_the_tests_that_are_separate_steps() {
    assert_eq!(
        choose(&Selection::Full),
        "parses replays long tidy::rule restart::default ctl::raft::short ctl::raft::long ctl::zones::short"
    );
}

#[test]
fn a_change_selects_its_package_and_its_area() {
    for (file, expected) in [
        (
            "chronikctl/src/commands/raft/status.rs",
            "parses tidy::rule ctl::raft::short",
        ),
        (
            "tests/regression/ctl/zones.rs",
            "tidy::rule ctl::zones::short",
        ),
        (
            "tests/regression/ctl/mod.rs",
            "tidy::rule ctl::raft::short ctl::zones::short",
        ),
        (
            "tests/regression/clients/c/faults.c",
            "tidy::rule restart::default ctl::raft::short ctl::zones::short",
        ),
        ("crates/chronik-tui/src/lib.rs", "parses tidy::rule"),
        ("Cargo.lock", "parses replays tidy::rule restart::default"),
    ] {
        assert_eq!(
            choose(&Selection::Changed(vec![file.into()])),
            expected,
            "{file}"
        );
    }
}

#[test]
fn a_name_that_matches_no_test_is_refused() {
    let tests = create_tests();
    assert!(DefaultTests::parse("restart::renamed", &tests).is_err());
    assert!(DefaultTests::parse("ctl::raft::long", &tests).is_err());

    let default = DefaultTests::parse("", &tests).unwrap();
    let patterns = Selection::Matching(vec!["ctl::".to_owned(), "misspelt".to_owned()]);
    assert!(patterns.choose(&tests, &default).is_err());
}
