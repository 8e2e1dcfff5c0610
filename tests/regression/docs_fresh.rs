//! The generated reference documents match the code.

use std::fs;
use std::process::Command;

use chronik_local::foreign::run;
use chronik_local::workspace_dir;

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
