//! Formats the mutant matrix for the terminal and as a documentation page.

use std::fmt::Write as _;

use super::MutantCase;
use crate::commands::campaign::RunResult;
use crate::verdict::{Outcome, Verdict};

/// The results for one mutant.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) case: &'static MutantCase,
    /// All runs with the mutant; the last one detected it, if any did.
    pub(super) runs: Vec<RunResult>,
}

/// The results of a scenario with no bug planted.
#[derive(Debug)]
pub(super) struct Clean {
    pub(super) scenario: String,
    pub(super) runs: Vec<RunResult>,
}

impl Row {
    pub(super) fn is_caught(&self) -> bool {
        self.caught().is_some()
    }

    /// The scenario that caught it.
    pub(super) fn scenario(&self) -> Option<&str> {
        self.caught().map(|ended| ended.verdict.scenario.as_str())
    }

    pub(super) fn summary(&self) -> String {
        let mark = if self.is_caught() { "ok " } else { "BAD" };
        let by = match self.caught() {
            Some(ended) => format!(
                "{} in run {}: {}",
                ended.verdict.scenario,
                self.runs.len(),
                findings(&ended.verdict)
            ),
            None => format!("not detected in {} runs", self.runs.len()),
        };

        format!(
            "{mark} {:<4} {:<26} caught by {by}",
            self.case.number, self.case.mutant
        )
    }

    fn caught(&self) -> Option<&RunResult> {
        let last = self.runs.last();
        last.filter(|ended| self.case.is_detected(&ended.verdict))
    }
}

impl Clean {
    /// Nothing was planted, so nothing may be found. An inconclusive run does not count as a failure.
    pub(super) fn is_good(&self) -> bool {
        self.runs
            .iter()
            .all(|ended| !ended.verdict.outcome.is_failure())
    }

    pub(super) fn summary(&self) -> String {
        let mark = if self.is_good() { "ok " } else { "BAD" };
        format!(
            "{mark} control, no mutant          {}: {} of {} passed",
            self.scenario,
            self.passed(),
            self.runs.len()
        )
    }

    fn passed(&self) -> usize {
        self.runs
            .iter()
            .filter(|ended| ended.verdict.outcome == Outcome::Pass)
            .count()
    }
}

/// Returns the anomaly classes that were found, or the liveness failures if no guarantee was violated.
fn findings(verdict: &Verdict) -> String {
    let errors = verdict
        .violations
        .iter()
        .filter(|violation| violation.severity == "error");
    let mut classes: Vec<&str> = errors.map(|violation| violation.anomaly.as_str()).collect();
    classes.sort_unstable();
    classes.dedup();
    if classes.is_empty() {
        verdict.liveness_failures.join("; ")
    } else {
        classes.join(", ")
    }
}

/// The end of the page.
const NIGHTLY_STEPS: &str = r#"
## Mutants that other tests detect

No scenario reliably brings about the state in which these bugs matter. The nightly step `storage-mutants` plants each and checks that it is detected:

```sh
cargo test --locked -p chronik-core -p chronik-wal --features chronik-core/plant,chronik-wal/plant the_planted_
```

| mutant | detected by |
|---|---|
| `uncommitted-moved` | chronik-wal, `cold::an_uncommitted_entry_pins_its_segment_until_it_is_committed` |
| `cold-survives-install` | chronik-wal, `cold::a_round_leaves_nothing_to_a_log_that_begins_meanwhile` |
| `damaged-tail-truncated` | chronik-wal, `damage::a_flipped_bit_is_truncated_or_rejected_at_every_position` |
| `session-wake-up-lost`, `session-not-rotated` | chronik-core, `fetch_session::tests::the_planted_session_faults_are_detected` |
| `checkpoint-by-fastest-shard`, `destroy-before-catalog` | chronik-core, `shard::tests::the_planted_shard_faults_are_detected` |
| `assigned-before-revoked`, `epoch-answered-early`, `old-epoch-commits`, `lost-response-fences` | chronik-core, the simulator's `consumer_groups::the_planted_group_faults_are_detected` |
| `hibernates-through-suspicion`, `hibernates-while-behind`, `digest-ignores-term` | chronik-core, the simulator's `hibernation::the_planted_hibernation_faults_are_detected` |
| `repair-takes-uncommitted`, `repair-takes-other-term` | chronik-core, `repair::tests::the_planted_repair_faults_are_detected` |
| `trim-before-manifest`, `upload-above-commit`, `manifest-gap-accepted`, `sweep-before-own-commit` | chronik-core, the simulator's `tiering::the_planted_tiering_faults_are_detected` |

The nightly step `test-full` plants these in a server whose bucket has an outage (`s3::faults::the_mutants_of_an_outage_are_caught`):

| mutant | detected by |
|---|---|
| `manifest-before-put` | the last tiered offset grows although no upload has succeeded |
| `outage-is-out-of-range` | a fetch gets an error other than `KAFKA_STORAGE_ERROR` |

It also plants `aborted-left-out`, with which librdkafka returns an aborted record from the bucket (`read_committed::the_mutant_that_leaves_out_aborted_transactions_is_caught`).

## A mutant under an ordinary run

Nodes inherit the environment, and a server with the feature `chaos` reads its mutant from `CHRONIK_CHAOS_MUTANT`. Any other server ignores the variable; `chronik-chaos run --mutant NAME` also checks that the bug is there. Each of M21 to M23 fails a short step of the nightly tier:

```sh
cargo build --profile chaos -p chronik-server --features chronik-server/chaos
nightly="tests/regression/run_all.sh --tier nightly --server target/chaos/chronik-server"
CHRONIK_CHAOS_MUTANT=listen-after-election $nightly --only cold-start
CHRONIK_CHAOS_MUTANT=shard-waits-for-disk $nightly --only slow-disk
CHRONIK_CHAOS_MUTANT=creation-not-resent $nightly --only topic-creation
```
"#;

/// `docs/chaos-mutants.md`.
pub(super) fn page(commit: &str, rows: &[Row], clean: &[Clean]) -> String {
    let mut page = format!(
        "# Bugs that chronik-chaos detects\n\n\
         Written by `chronik-chaos selftest --mutants all --clean {} --server target/chaos/chronik-server --write docs/chaos-mutants.md` at {commit}. A server \
         that was built with the feature `chaos` has one planted bug (a mutant); `run` is the attempt in which the scenario \
         detected it. Release builds contain no mutants.\n\n\
         | | mutant | bug | detected by | run | found | expected |\n|---|---|---|---|---|---|---|\n",
        clean
            .iter()
            .map(|clean| clean.runs.len())
            .max()
            .unwrap_or(0)
    );

    for row in rows {
        let (scenario, found) = match row.caught() {
            Some(ended) => (
                format!("`{}`", ended.verdict.scenario),
                findings(&ended.verdict),
            ),
            None => ("**not detected**".to_owned(), "-".to_owned()),
        };
        let _ = writeln!(
            page,
            "| {} | `{}` | {} | {scenario} | {} | {found} | {} |",
            row.case.number,
            row.case.mutant,
            row.case.mutant.description(),
            row.runs.len(),
            row.case.predicted,
        );
    }

    if !clean.is_empty() {
        page.push_str("\n## Control runs\n\nThe same build and scenarios without a mutant:\n\n| scenario | passed |\n|---|---|\n");
        for clean in clean {
            let _ = writeln!(
                page,
                "| `{}` | {} of {} |",
                clean.scenario,
                clean.passed(),
                clean.runs.len()
            );
        }
    }

    page + NIGHTLY_STEPS
}
