//! Runs tables of tiny steps.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::Stdio;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;
use tempfile::TempDir;

use super::steps::Step;
use super::*;

const CHECKOUT: &str = "abc";
/// Set for the copy of the test program that acts as the runner to be killed.
const RUNNER_ROOT: &str = "REGRESS_TEST_ROOT";
const FLAKY: &str = "test -e {out}/../flaked || { touch {out}/../flaked; exit 1; }";

/// The name needs quoting in a shell.
fn create_root() -> TempDir {
    TempDir::with_prefix("it's regress ").unwrap()
}

fn step(name: &'static str, command: &'static str) -> Step {
    Step::new(name, 2, command)
}

fn create_runner<'a>(root: &Path, table: &'a [Step]) -> Runner<'a> {
    Runner {
        table,
        target_dir: root.to_owned(),
        history: root.join("history.jsonl"),
        notify: Some(r#"cp "$REGRESS_DIR/summary.md" "$REGRESS_DIR/notified""#.to_owned()),
        debugger: "echo debugged",
    }
}

fn create_test_plan(id: &str) -> Plan {
    Plan {
        id: id.to_owned(),
        tier: Tier::Nightly,
        only: None,
        scale: 1.0,
        server: None,
        checkout: CHECKOUT.to_owned(),
        machine: "test".to_owned(),
    }
}

fn create_state(root: &Path, id: &str) -> State {
    State::create(&root.join(id), create_test_plan(id)).unwrap()
}

fn run_table(root: &Path, id: &str, table: &[Step]) -> Outcome {
    create_runner(root, table).run(create_state(root, id))
}

fn resume_table(root: &Path, table: &[Step]) -> Outcome {
    create_runner(root, table).run(State::resume(&root.join("run"), CHECKOUT)?)
}

fn read(root: &Path, file: &str) -> String {
    fs::read_to_string(root.join(file)).unwrap_or_default()
}

/// Returns `outcome/attempts` of each step.
fn read_outcomes(root: &Path) -> String {
    let result: Value = serde_json::from_str(&read(root, "run/result.json")).unwrap();
    let steps = result["steps"].as_array().unwrap().iter().map(|step| {
        let attempts = step["attempts"].as_array().unwrap().len();
        format!("{}/{attempts}", step["outcome"].as_str().unwrap())
    });
    steps.collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "`{part}` is not in:\n{text}");
}

fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed().as_secs() < 60, "timed out: {what}");
        thread::sleep(Duration::from_millis(10));
    }
}

fn wait_for_exit(pid: &str) {
    let pid: u32 = pid.trim().parse().unwrap();
    wait_until("the process exits", || {
        let stat = read(Path::new("/proc"), &format!("{pid}/stat"));
        stat.is_empty() || stat.contains(") Z ")
    });
}

/// Both `cargo test` and `cargo xtask test` set `CARGO_MANIFEST_DIR` for this program, as `cargo xtask` does for the runner.
#[test]
fn a_step_does_not_inherit_the_variables_that_cause_a_rebuild() {
    let root = create_root();
    let table = [step(
        "build",
        r#"test -z "$CARGO_MANIFEST_DIR$CARGO_PKG_NAME""#,
    )];

    run_table(root.path(), "run", &table).unwrap();
}

#[test]
fn every_outcome_is_reported_and_a_failure_stops_nothing() {
    let root = create_root();
    let root = root.path();
    let table = [
        step("fails", r"printf '<b>&\033\n'; exit 1"),
        step("violates", "printf 'SAFETY seed %s\\n' 7; seq 100; exit 5"),
        step("flakes", FLAKY),
        step("noisy", "exit 4"),
        step("blocked", "true").needing(&["fails"]),
        step("passes", "sleep 120 & echo $! > {target}/pid").needing(&["flakes"]),
    ];
    let error = run_table(root, "run", &table).unwrap_err().to_string();
    assert_eq!(
        error,
        "nightly: 1 passed, 2 failed, 1 flaky, 1 inconclusive, 1 not run"
    );
    assert_eq!(
        read_outcomes(root),
        "failed/2 failed/1 flaky/2 inconclusive/1 not_run/0 passed/1"
    );

    wait_for_exit(&read(root, "pid"));
    assert_contains(&read(root, "run/notified"), "SAFETY seed 7");
    let junit = read(root, "run/junit.xml");
    assert_contains(&junit, r#"tests="6" failures="4" errors="0" skipped="1""#);
    assert_contains(&junit, "\n&lt;b&gt;&amp;\n");
    assert_contains(&read(root, "run/report.html"), "\n&lt;b&gt;&amp;\n");
}

#[test]
fn a_hung_step_is_diagnosed_and_killed() {
    let root = create_root();
    let root = root.path();
    let table = [
        Step::new("hangs", 0, "exec sleep 120"),
        step("next", "true"),
    ];
    run_table(root, "run", &table).unwrap_err();
    assert_eq!(read_outcomes(root), "failed/1 passed/1");

    let stacks = read(root, "run/steps/hangs.1/hang.txt");
    assert_contains(&stacks, "waits in");
    wait_for_exit(stacks.rsplit_once("debugged ").unwrap().1);
}

#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "the test starts a copy of itself"
)]
fn a_killed_runner_leaves_no_process_and_resumes_to_one_report() {
    let table = [
        step("first", "echo ran >> {target}/first"),
        step(
            "second",
            "test -e {out}/pid || { sleep 120 & echo $! > {out}/pid; wait; }",
        ),
        step("third", "true"),
    ];

    if let Some(root) = env::var_os(RUNNER_ROOT) {
        // A parent that ignores SIGINT passes that on, so Ctrl-C is tested with SIGTERM; neither has a handler.
        return run_table(Path::new(&root), "run", &table).unwrap();
    }

    for signal in [Signal::KILL, Signal::TERM] {
        let root = create_root();
        let root = root.path();
        let mut runner = Command::new(env::current_exe().unwrap())
            .arg("a_killed_runner_leaves_no_process")
            .env(RUNNER_ROOT, root)
            .stdout(Stdio::null())
            .process_group(0)
            .spawn()
            .unwrap();
        let read_pid = || read(root, "run/steps/second.1/pid");
        wait_until("the second step runs", || read_pid().ends_with('\n'));
        let while_running = resume_table(root, &table);
        kill_process_group(Pid::from_child(&runner), signal).unwrap();
        wait_until("the runner exits", || runner.try_wait().unwrap().is_some());
        assert_contains(&while_running.unwrap_err().to_string(), "cannot lock");
        wait_for_exit(&read_pid());
        assert_eq!(read_outcomes(root), "passed/1 not_run/0 not_run/0");

        let state = fs::File::options()
            .append(true)
            .open(root.join("run/state.jsonl"));
        state.unwrap().write_all(br#"{"attempt":{"torn"#).unwrap();
        for _ in 0..2 {
            resume_table(root, &table).unwrap();
            assert_eq!(read_outcomes(root), "passed/1 passed/1 passed/1");
            assert_eq!(read(root, "first"), "ran\n");
            assert_eq!(read(root, "history.jsonl").lines().count(), 1);
        }
        assert!(!root.join("run/notified").exists());
    }
}

#[test]
fn resuming_with_other_binaries_or_sources_is_refused() {
    let root = create_root();
    let root = root.path();
    let table = [step("build", "echo old > {target}/server").building(&["server"])];
    run_table(root, "run", &table).unwrap();
    resume_table(root, &table).unwrap();
    let error = State::resume(&root.join("run"), "def").err().unwrap();
    assert_contains(&error.to_string(), "the checkout is at def");
    fs::write(root.join("server"), "new\n").unwrap();
    let error = resume_table(root, &table).unwrap_err();
    assert_contains(&error.to_string(), "server has changed");
}

#[test]
fn the_history_shows_new_failures_and_flaky_steps() {
    let root = create_root();
    let root = root.path();
    run_table(root, "one", &[step("a", "true"), step("b", FLAKY)]).unwrap_err();
    run_table(root, "two", &[step("a", "false"), step("b", "true")]).unwrap_err();
    let summary = read(root, "two/summary.md");
    assert_contains(&summary, "new failure; median");
    assert_contains(&summary, "flaky in 1 of 1 earlier runs");
}

#[test]
fn figures_are_shown_next_to_those_of_earlier_runs() {
    let root = create_root();
    let root = root.path();
    for (id, command) in [
        ("one", r#"echo '{"p99": 1.5}' > {out}/figures.json"#),
        ("torn", r#"echo '{"p99' > {out}/figures.json"#),
        (
            "two",
            r#"echo '{"p99": 2, "unknown": null}' > {out}/figures.json"#,
        ),
    ] {
        run_table(root, id, &[step("a", command)]).unwrap();
    }

    assert_contains(&read(root, "two/summary.md"), "| a | p99 | 2 | 1.5 | 1.5 |");
}

#[test]
fn steps_have_unique_names_and_follow_the_builds_that_they_use() {
    for tier in [Tier::Pr, Tier::Nightly, Tier::Weekly, Tier::Soak] {
        let mut earlier = Vec::new();
        for step in steps::select(STEPS, tier, None).unwrap() {
            let name = step.name;
            assert!(!earlier.contains(&name), "{name}");
            assert!(
                step.needs.iter().all(|need| earlier.contains(need)),
                "{name}"
            );
            assert_eq!(
                step.command.contains("{bin}") || step.command.contains("{server}"),
                step.needs.contains(&"build"),
                "{name}"
            );
            assert_eq!(step.command.contains("{n}"), step.amount > 0, "{name}");
            earlier.push(name);
        }
    }
}

#[test]
fn only_selects_a_step_with_its_builds_and_scale_shortens_it() {
    let steps = steps::select(STEPS, Tier::Soak, Some("soak")).unwrap();
    assert_eq!(
        Vec::from_iter(steps.iter().map(|step| step.name)),
        ["build", "soak"]
    );

    let plan = Plan {
        scale: 0.5,
        ..create_test_plan("run")
    };
    let command = steps[1].command_line(&plan, Path::new("t"), Path::new("o"));
    assert_contains(&command, "t/dist/chronik-chaos ");
    assert_contains(&command, " --duration 43200s ");
    assert_eq!(format_duration(steps[1].time_limit(0.5)), "13h 30m");
    assert!(steps::select(STEPS, Tier::Pr, Some("soak")).is_err());
    assert!(
        ["0", "-1", "NaN", "inf", "x"]
            .iter()
            .all(|text| parse_scale(text).is_err())
    );
}
