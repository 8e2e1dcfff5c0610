//! The supervisor of tests and steps, as a real process.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

#[test]
fn a_process_in_a_session_of_its_own_is_killed_when_the_input_ends() {
    let mut supervisor = Command::new(env!("CARGO_BIN_EXE_xtask"))
        .args(["supervise", "--", "sh", "-c"])
        .arg("setsid env -i sh -c 'echo $$; exec sleep 600' & exit 3")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut report = BufReader::new(supervisor.stdout.take().unwrap()).lines();
    let mut printed = BufReader::new(supervisor.stderr.take().unwrap()).lines();

    assert_eq!(report.next().unwrap().unwrap(), "started");
    let exit_code_3 = 3 << 8;
    assert_eq!(report.next().unwrap().unwrap(), exit_code_3.to_string());
    let orphan = Path::new("/proc").join(printed.next().unwrap().unwrap());
    assert!(orphan.exists());

    kill_process(Pid::from_child(&supervisor), Signal::TERM).unwrap();
    assert!(supervisor.wait().unwrap().success());
    assert!(!orphan.exists());
}
