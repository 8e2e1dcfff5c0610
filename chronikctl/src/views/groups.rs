//! How the lag of a consumer group and the verdict on it are shown.

use std::cmp::Reverse;

use chronik_admin::lag::Status;
use chronik_admin::v1::GroupLag;

use crate::output::{Cell, Tone, operand};

/// A partition without a commit makes the lag an upper bound, and one without a leader makes it a lower bound.
pub(crate) fn lag_text(row: &GroupLag) -> String {
    let Some(lag) = row.known_lag() else {
        return "?".to_owned();
    };
    let mark = match (row.uncommitted, row.unknown) {
        (0, 0) => "",
        (_, 0) => "≤",
        (0, _) => "≥",
        _ => "~",
    };
    format!("{mark}{lag}")
}

pub(crate) fn status_text(row: &GroupLag) -> String {
    row.status().name().to_owned()
}

pub(crate) fn status_tone(row: &GroupLag) -> Tone {
    tone_of(row.status())
}

/// The tone of a group's status, or of that of one of its partitions.
pub(crate) fn tone_of(status: Status) -> Tone {
    if status.is_problem() {
        Tone::Bad
    } else if status.needs_attention() {
        Tone::Warn
    } else if status == Status::Ok {
        Tone::Good
    } else {
        Tone::Dim
    }
}

pub(crate) fn lag_cell(row: &GroupLag) -> Cell {
    if row.known_lag().is_none() {
        return Cell::none();
    }
    lag_text(row).into()
}

pub(crate) fn status_cell(row: &GroupLag) -> Cell {
    Cell::toned(status_tone(row), status_text(row))
}

/// Returns the footer that leads to the reason for the worst status, unless that is `OK`.
pub(crate) fn suggest_explanation(rows: &[&GroupLag]) -> Option<(Tone, String)> {
    let worst = rows
        .iter()
        .min_by_key(|row| (row.status(), Reverse(row.lag)))?;
    let lead = match worst.status() {
        Status::Ok => return None,
        Status::Watching => {
            "WATCHING means that there is no verdict yet on whether a group keeps up; see"
        }
        _ => "for the reason, see",
    };
    let line = format!("{lead} chronikctl explain group {}", operand(&worst.group));
    Some((Tone::Dim, line))
}
