//! The generated references and the quoted messages match the code, and all links and configurations are valid.

use std::fs;
use std::process::Command;

use chronik_local::foreign::run;
use xtask::workspace_dir;

use crate::support::checkout::files_below;
use crate::support::{bench, chaos, chronikctl, server};

#[test]
fn the_configuration_reference_is_fresh() {
    assert_fresh("config", "docs/config.md");
}

#[test]
fn the_metrics_reference_is_fresh() {
    assert_fresh("metrics", "docs/metrics.md");
}

#[test]
fn the_compatibility_page_is_fresh() {
    assert_fresh("compatibility", "docs/compatibility.md");
}

#[test]
fn the_command_line_references_are_fresh() {
    for program in [server(), chronikctl(), bench(), chaos()] {
        let file = format!(
            "docs/reference/{}.md",
            program.file_name().unwrap().display()
        );
        assert_prints(Command::new(program).arg("reference"), &file);
    }
}

#[test]
fn links_and_configurations_are_valid() {
    let mut script = Command::new("python3");
    script.arg(workspace_dir().join("tests/regression/deploy/site.py"));
    script.args(["--only", "sources", "--bin"]);
    script.arg(server().parent().expect("a directory"));
    run("site.py", &mut script).unwrap_or_else(|failed| panic!("{failed}"));
}

#[test]
fn the_troubleshooting_page_quotes_messages_that_exist() {
    let root = workspace_dir();
    let sources: Vec<String> = ["chronik-server/src", "crates"]
        .iter()
        .flat_map(|dir| files_below(&root.join(dir), ".rs"))
        .filter(|path| {
            let relative = path.strip_prefix(&root).expect("a file below the root");
            !relative.to_string_lossy().contains("tests")
        })
        .map(|path| join_continued_lines(&fs::read_to_string(path).expect("a source file")))
        .collect();

    let page = fs::read_to_string(root.join("docs/troubleshooting.md")).expect("the page");
    let (ours, _) = page
        .split_once("## Messages of client libraries")
        .expect("the section that ends our own messages");
    let mut messages: Vec<&str> = ours
        .lines()
        .filter_map(|row| row.strip_prefix("| `")?.split(" | ").next())
        .map(|cell| cell.trim_matches(['`', ' ']))
        .collect();
    assert!(!messages.is_empty(), "no message was found");

    // `..` stands for a part that varies; the other parts must be in one file.
    messages.retain(|message| {
        !sources
            .iter()
            .any(|source| message.split("..").all(|part| source.contains(part.trim())))
    });
    assert!(
        messages.is_empty(),
        "docs/troubleshooting.md quotes messages that the code no longer has: {messages:#?}"
    );
}

/// Joins the lines of string literals that are continued with a backslash.
fn join_continued_lines(source: &str) -> String {
    source.split("\\\n").map(str::trim_start).collect()
}

fn assert_fresh(noun: &str, file: &str) {
    assert_prints(Command::new(server()).args([noun, "docs"]), file);
}

fn assert_prints(command: &mut Command, file: &str) {
    let made = run(file, command).expect("a reference");
    let kept = fs::read_to_string(workspace_dir().join(file)).expect("a kept reference");
    assert!(
        kept == made,
        "{file} is stale; write it again with: cargo xtask docs"
    );
}
