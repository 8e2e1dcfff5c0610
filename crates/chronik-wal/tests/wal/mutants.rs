//! Runs other tests of this program with an injected bug, which must make them fail.

use std::process::Command;

use chronik_fault::Fault;

const VARIABLE: &str = "CHRONIK_CHAOS_MUTANT";

/// Injects the bug that the parent process has named, if any. It must reach the log's own threads too.
pub(crate) fn inject_from_environment() {
    if let Ok(name) = std::env::var(VARIABLE) {
        chronik_fault::inject_in_process(name.parse().expect("the name of a mutant"));
    }
}

#[test]
fn the_planted_log_faults_are_detected() {
    for (fault, test) in [
        (
            Fault::UncommittedMoved,
            "cold::an_uncommitted_entry_pins_its_segment_until_it_is_committed",
        ),
        (
            Fault::ColdSurvivesInstall,
            "cold::a_round_leaves_nothing_to_a_log_that_begins_meanwhile",
        ),
        (
            Fault::DamagedTailTruncated,
            "damage::a_flipped_bit_is_truncated_or_rejected_at_every_position",
        ),
    ] {
        let mut this = Command::new(std::env::current_exe().expect("the test program"));
        this.args(["--exact", test]).env(VARIABLE, fault.name());
        let output = this.output().expect("the test program starts");
        assert!(!output.status.success(), "{test} passes with {fault:?}");
    }
}
