//! Key bindings, in one table that also serves as the help.

use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use super::replay::Steer;

/// The command bound to a key.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Wish {
    Screen(usize),
    Down,
    Up,
    PageDown,
    PageUp,
    First,
    Last,
    In,
    Out,
    Filter,
    Sort,
    Invert,
    OnlyProblems,
    Freeze,
    NextProblem,
    PreviousProblem,
    Prompt,
    Explain,
    Json,
    Actions,
    Faster,
    Slower,
    /// Pauses or resumes a replay or an operation.
    Pause,
    /// Prompts for the reassignment throttle.
    Throttle,
    Cancel,
    /// Seeks within a recording.
    Steer(Steer),
    Help,
    Suspend,
    Quit,
}

/// Keys and their descriptions.
pub(crate) const KEYS: &[(&str, &str)] = &[
    ("1 .. 8", "switch screens"),
    (
        "j k, arrows",
        "down, up; PgDn and PgUp by page, g and G first and last",
    ),
    ("enter, esc", "open the selected row, go back"),
    (":", "palette: screens, problems, rows and actions by name"),
    ("/", "filter: text  !text  field>n  field<n  field=text"),
    ("S, I", "sort by the next column, reverse the order"),
    ("z", "only rows with a problem"),
    ("n, N", "go to the next problem, the previous problem"),
    ("f", "freeze the display; polling continues"),
    ("X, y", "explain why the row is red; the row as JSON"),
    ("A", "actions for the selected row"),
    (
        "T, p, C",
        "on Reassign: throttle, pause or resume, cancel an operation",
    ),
    ("+ -", "poll more often, less often"),
    ("p", "in a replay: pause or resume; + - change the speed"),
    (", .", "in a replay: step back, step forward"),
    (
        "< > { }",
        "in a replay: seek by a minute, by ten minutes; E to the end",
    ),
    ("? ctrl-z q", "this help, suspend, quit"),
];

const MINUTE_MS: i64 = 60_000;

/// Maps a key to its command when no text is being entered.
pub(crate) fn wish(key: KeyEvent) -> Option<Wish> {
    let is_control = key.modifiers.contains(KeyModifiers::CONTROL);
    Some(match key.code {
        KeyCode::Char('c') if is_control => Wish::Quit,
        KeyCode::Char('z') if is_control => Wish::Suspend,
        _ if is_control => return None,
        KeyCode::Char(digit @ '1'..='8') => Wish::Screen(digit as usize - '1' as usize),
        KeyCode::Char('j') | KeyCode::Down => Wish::Down,
        KeyCode::Char('k') | KeyCode::Up => Wish::Up,
        KeyCode::PageDown | KeyCode::Char(' ') => Wish::PageDown,
        KeyCode::PageUp => Wish::PageUp,
        KeyCode::Char('g') | KeyCode::Home => Wish::First,
        KeyCode::Char('G') | KeyCode::End => Wish::Last,
        KeyCode::Enter | KeyCode::Right => Wish::In,
        KeyCode::Esc | KeyCode::Left | KeyCode::Backspace => Wish::Out,
        KeyCode::Char('/') => Wish::Filter,
        KeyCode::Char('S') => Wish::Sort,
        KeyCode::Char('I') => Wish::Invert,
        KeyCode::Char('z') => Wish::OnlyProblems,
        KeyCode::Char('f') => Wish::Freeze,
        KeyCode::Char('n') => Wish::NextProblem,
        KeyCode::Char('N') => Wish::PreviousProblem,
        KeyCode::Char(':') => Wish::Prompt,
        KeyCode::Char('p') => Wish::Pause,
        KeyCode::Char('T') => Wish::Throttle,
        KeyCode::Char('C') => Wish::Cancel,
        KeyCode::Char(',') => Wish::Steer(Steer::Back),
        KeyCode::Char('.') => Wish::Steer(Steer::Step),
        KeyCode::Char('<') => Wish::Steer(Steer::By(-MINUTE_MS)),
        KeyCode::Char('>') => Wish::Steer(Steer::By(MINUTE_MS)),
        KeyCode::Char('{') => Wish::Steer(Steer::By(-10 * MINUTE_MS)),
        KeyCode::Char('}') => Wish::Steer(Steer::By(10 * MINUTE_MS)),
        KeyCode::Char('E') => Wish::Steer(Steer::End),
        KeyCode::Char('X') => Wish::Explain,
        KeyCode::Char('y') => Wish::Json,
        KeyCode::Char('A') => Wish::Actions,
        KeyCode::Char('+') => Wish::Faster,
        KeyCode::Char('-') => Wish::Slower,
        KeyCode::Char('?') => Wish::Help,
        KeyCode::Char('q') => Wish::Quit,
        _ => return None,
    })
}
