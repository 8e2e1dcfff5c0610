//! Produces and consumes with kcat.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use chronik_local::Node;
use chronik_local::foreign::run;

pub(crate) fn kcat_produce(bootstrap: &str, topic: &str, codec: &str, input: &str) {
    let mut kcat = Command::new("kcat")
        .args([
            "-b", bootstrap, "-P", "-t", topic, "-p", "0", "-K:", "-z", codec,
        ])
        .stdin(Stdio::piped())
        .spawn()
        .expect("kcat starts");
    let mut stdin = kcat.stdin.take().expect("a pipe to kcat");
    stdin.write_all(input.as_bytes()).expect("kcat reads");
    drop(stdin);
    assert!(kcat.wait().expect("kcat ends").success(), "produce {codec}");
}

pub(crate) fn kcat_consume(bootstrap: &str, topic: &str) -> String {
    let mut kcat = Command::new("kcat");
    kcat.args([
        "-b",
        bootstrap,
        "-C",
        "-t",
        topic,
        "-p",
        "0",
        "-K:",
        "-o",
        "beginning",
    ])
    .args(["-e", "-q", "-X", "check.crcs=true"]);
    chronik_local::foreign::run("kcat -C", &mut kcat).unwrap_or_else(|failed| {
        assert_records!(!failed.to_string().contains("CRC"), "{failed}");
        panic!("{failed}")
    })
}

pub(crate) fn kcat(node: &Node, arguments: &[&str]) -> String {
    let mut kcat = Command::new("kcat");
    run("kcat", kcat.args(["-b", &node.bootstrap()]).args(arguments)).unwrap()
}

/// Produces records of 1 KiB with kcat; all are acknowledged, or it is an error.
pub(crate) fn load_into(
    bootstrap: &str,
    dir: &Path,
    topic: &str,
    records: usize,
    timeout_ms: u32,
) -> Result<usize, String> {
    let input = dir.join(format!("{topic}.txt"));
    fs::write(&input, format!("{}\n", "x".repeat(1023)).repeat(records)).expect("an input file");
    let output = Command::new("kcat")
        .args(["-b", bootstrap, "-P", "-t", topic, "-l"])
        .arg(&input)
        .args([
            "-X",
            &format!("message.timeout.ms={timeout_ms}"),
            "-X",
            "acks=all",
            "-X",
            "enable.idempotence=true",
        ])
        .output()
        .expect("kcat runs");

    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }
    Ok(records)
}
