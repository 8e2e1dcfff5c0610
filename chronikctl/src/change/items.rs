//! The outcome of a change that has several items, each of which is done, rejected or not verified.

use schemars::JsonSchema;
use serde::Serialize;

use crate::exit::{Failure, Verdict};
use crate::output::{Cell, Column, Report, Rows, Table, Tone};

/// The outcome of each of several items.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct ItemList {
    pub(crate) items: Vec<Item>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct Item {
    pub(super) name: String,
    /// Whether every reachable node confirms the change.
    done: bool,
    /// The reason, if not done.
    pub(super) error: Option<String>,
    #[serde(skip)]
    pub(crate) verdict: Verdict,
}

impl Item {
    pub(crate) fn of(name: &str, outcome: Result<(), Failure>) -> Item {
        let error = outcome.err().map(|failure| failure.error.message);
        Item::new(name, error)
    }

    /// An item that was rejected if a reason is given, and is done otherwise.
    pub(crate) fn new(name: &str, why: Option<String>) -> Item {
        Item {
            name: name.to_owned(),
            done: why.is_none(),
            verdict: match why {
                Some(_) => Verdict::SomeFailed,
                None => Verdict::Yes,
            },
            error: why,
        }
    }

    /// An accepted item, which is unverified if a node reports a different state.
    pub(crate) fn accepted(name: &str, mismatch: Option<String>) -> Item {
        match mismatch {
            None => Item::new(name, None),
            pending => Item {
                verdict: Verdict::No,
                ..Item::new(name, pending)
            },
        }
    }

    /// Renders the outcome; `done` is the word for success.
    pub(crate) fn cell(&self, done: &str) -> Cell {
        outcome_cell(self.verdict, done, self.error.as_ref())
    }
}

/// Renders one row per item. A single failed item fails the command, and one that has not propagated leaves it
/// unverified.
pub(crate) fn items(cluster_id: &str, noun: &'static str, done: &str, items: Vec<Item>) -> Report {
    let mut table = Table::new(&[Column::text(noun), Column::text("outcome")]);
    for item in &items {
        table.row(vec![item.name.as_str().into(), item.cell(done)]);
    }

    let verdict = worst(items.iter().map(|item| item.verdict));
    let mut report = Report::of("ItemList", cluster_id, &ItemList { items });
    report.rows = Rows::Field("items");
    report.tables.push(table);
    report.verdict = verdict;
    report
}

/// Renders the outcome of one item as a cell.
pub(crate) fn outcome_cell(verdict: Verdict, done: &str, error: Option<&String>) -> Cell {
    match (verdict, error) {
        (_, None) => Cell::toned(Tone::Good, done),
        (Verdict::No, Some(pending)) => Cell::toned(Tone::Bad, format!("NOT VERIFIED: {pending}")),
        (_, Some(error)) => Cell::toned(Tone::Bad, format!("FAILED: {error}")),
    }
}

/// Combines verdicts: a failed item takes precedence over unverified ones.
pub(crate) fn worst(verdicts: impl Iterator<Item = Verdict> + Clone) -> Verdict {
    let has = |verdict: Verdict| verdicts.clone().any(|other| other == verdict);
    match (has(Verdict::SomeFailed), has(Verdict::No)) {
        (true, _) => Verdict::SomeFailed,
        (false, true) => Verdict::No,
        (false, false) => Verdict::Yes,
    }
}
