//! The proxy asks before it can do harm, and leaves no process of the application behind.

use std::fs;
use std::process::Command;

use chronik_local::{process_exists, wait};
use rustix::process::{Pid, Signal, kill_process};

use super::harness::{BOUND, Brokers};
use crate::support::chaos;
use crate::support::program::Program;

/// Starts a daemon that leaves its session and its parent and ignores SIGTERM. The daemon writes its pid to `$0`.
const STUBBORN_APPLICATION: &str =
    r#"(setsid sh -c 'trap "" TERM; echo $$ > "$0"; exec sleep 600' "$0" &); exec sleep 600"#;

#[test]
fn no_process_of_the_application_survives_an_interrupted_or_killed_run() {
    let brokers = Brokers::chronik(1);
    let dir = brokers.dir.path();

    for (name, signal, code) in [
        ("interrupted", Signal::INT, Some(130)),
        ("killed", Signal::KILL, None),
    ] {
        let pid_file = dir.join(format!("{name}.pid"));
        let mut command = Command::new(chaos());
        command.args([
            "proxy",
            "-b",
            &brokers.cluster.bootstrap(),
            "--stop-max",
            "100ms",
        ]);
        command
            .args(["--", "sh", "-c", STUBBORN_APPLICATION])
            .arg(&pid_file);
        let mut proxy = Program::start(name, &command, dir);
        let daemon: u32 = wait::until("the daemon's pid", BOUND, || {
            fs::read_to_string(&pid_file)
                .ok()?
                .strip_suffix('\n')?
                .parse()
                .ok()
        })
        .unwrap();

        kill_process(Pid::from_raw(proxy.pid().cast_signed()).unwrap(), signal).unwrap();

        assert_eq!(
            proxy.await_exit(BOUND).unwrap().code(),
            code,
            "{}",
            proxy.output()
        );
        wait::until("the daemon's end", BOUND, || {
            (!process_exists(daemon)).then_some(())
        })
        .unwrap();
    }
}

#[test]
fn a_run_needs_consent_and_an_application_that_connects() {
    let brokers = Brokers::chronik(1);
    let dir = brokers.dir.path();
    let bootstrap = brokers.cluster.bootstrap();
    let mut contexts = String::new();
    for (name, setting) in [
        ("open", ""),
        ("guarded", "protect = true"),
        ("frozen", "read_only = true"),
    ] {
        contexts += &format!("[contexts.{name}]\nbootstrap = [\"{bootstrap}\"]\n{setting}\n");
    }
    fs::create_dir_all(dir.join("chronik")).unwrap();
    fs::write(dir.join("chronik/config.toml"), contexts).unwrap();

    for (arguments, code, expected) in [
        ("proxy -c open --fault duplicate -- true", 2, "--yes"),
        (
            "proxy -c open --scenario lost-acks --dry-run -- false",
            0,
            "! lose_response",
        ),
        ("proxy -c open --scenario restarts --yes", 2, "after `--`"),
        (
            "proxy -c open --allow resent --fail-on resent -- true",
            2,
            "choose one",
        ),
        ("proxy -c frozen --yes -- true", 2, "READ_ONLY"),
        ("proxy -c guarded --yes -- true", 2, "--confirm guarded"),
        (
            "proxy -c guarded --confirm guarded --seed 7 -- true",
            4,
            "no request reached the proxy",
        ),
        (
            "check .chronik/chaos/proxy-no-faults-7",
            4,
            "no request reached the proxy",
        ),
        (
            "proxy -c open --wait-for-exit --run-max 1ms --stop-max 100ms -- sleep 600",
            4,
            "had not exited after --run-max",
        ),
        ("proxy -c open -- false", 3, "before its first request"),
        ("proxy -c open -- cat absent.py", 3, "| cat: absent.py"),
        ("proxy -c open -- echo usage", 4, "| usage"),
        (
            "proxy -c open --start-max 100ms --stop-max 100ms -- sleep 600",
            4,
            "no request yet: the application must connect",
        ),
        ("proxy -c open -- ./missing", 3, "cannot start ./missing"),
    ] {
        let mut command = Command::new(chaos());
        command
            .args(arguments.split(' '))
            .env("XDG_CONFIG_HOME", dir)
            .current_dir(dir);
        let output = command.output().unwrap();

        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{arguments}: {text}");
        assert!(text.contains(expected), "{arguments}: {text}");
    }
}
