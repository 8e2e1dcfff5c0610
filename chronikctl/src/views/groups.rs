//! How the lag of a consumer group and the verdict on it are shown.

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
    match row.status() {
        Status::Ok => Tone::Good,
        Status::Watching => Tone::Dim,
        _ if row.is_problem() => Tone::Bad,
        _ => Tone::Warn,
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

/// Returns the footer that explains `WATCHING`, if one of these groups has that status.
pub(crate) fn explain_watching<'a>(
    rows: impl IntoIterator<Item = &'a GroupLag>,
) -> Option<(Tone, String)> {
    let watched = rows
        .into_iter()
        .filter(|row| row.status() == Status::Watching);
    let largest = watched.max_by_key(|row| row.lag)?;
    let line = format!(
        "WATCHING means that there is no verdict yet on whether a group keeps up; see chronikctl explain group {}",
        operand(&largest.group)
    );
    Some((Tone::Dim, line))
}
