//! Key bindings, in one table that also serves as the help.

use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use super::replay::ReplayControl;

/// The command bound to a key.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum KeyCommand {
    Screen(usize),
    NextScreen(isize),
    Down,
    Up,
    PageDown,
    PageUp,
    First,
    Last,
    Open,
    Back,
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
    Contexts,
    Messages,
    /// Opens a topic's settings, or a node's properties.
    Config,
    /// Prompts for the message browser's position.
    Jump,
    /// Marks or unmarks a message for a resend.
    MarkMessage,
    /// Switches to the other view of a tab, of the map or of a message's value.
    View,
    PreviousMark,
    NextMark,
    /// Changes the time that the charts show.
    ChartSpan,
    Faster,
    Slower,
    /// Pauses or resumes a replay or an operation.
    Pause,
    /// Prompts for the reassignment throttle.
    Throttle,
    Cancel,
    /// Seeks within a recording.
    ReplayControl(ReplayControl),
    Help,
    Suspend,
    Quit,
}

/// Keys and their descriptions.
pub(crate) const KEYS: &[(&str, &str)] = &[
    ("1 .. 9, tab", "switch screens"),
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
    (
        "[ ] w",
        "charts: the previous mark, the next mark; their time span",
    ),
    ("f", "freeze the display; polling continues"),
    ("X, y", "explain why the row is red; the row as JSON"),
    (
        "a",
        "actions for the selected row; each shows its plan first",
    ),
    ("c", "switch to another context"),
    (
        "m, e",
        "a topic's messages; a topic's settings, a node's properties",
    ),
    (
        "o, g, G, x",
        "in messages: jump, the start, live; mark for a resend with a",
    ),
    (
        "v",
        "other view: Raft, reassignments, members, map by leader, hex",
    ),
    (
        "T, p, C",
        "on Events: throttle, pause or resume, cancel an operation",
    ),
    ("+ -", "poll more often, less often"),
    ("p", "in a replay: pause or resume; + - change the speed"),
    (", .", "in a replay: step back, step forward"),
    (
        "< > { }",
        "in a replay: seek by a minute, by ten minutes; E to the end",
    ),
    (
        "mouse",
        "the wheel scrolls; a click selects, a second click opens",
    ),
    ("? ctrl-z q", "this help, suspend, quit"),
];

/// Symbols and their meanings.
pub(crate) const SYMBOLS: &[(&str, &str)] = &[
    ("▸", "the selected row"),
    (
        "▮ ▲ ✖",
        "map: in sync (ok), under-replicated (isr), offline (off)",
    ),
    (
        "◆ ◇ ?",
        "map: new leader in the last 10 s, reassigning, unknown",
    ),
    ("1 2 3", "map by leader: the last digit of its node ID"),
    ("L f l c?", "Raft: leader, follower, learner, candidate"),
    ("f-12 f!", "Raft: 12 entries behind, not in sync"),
    (
        "x . -",
        "Raft: unreachable, no replica, replica not started",
    ),
    ("↑ ↓", "the sort order; in a chart, a spike that is cut off"),
    ("~ ≥ ≤", "an estimate; at least; at most"),
    ("▴", "on a time axis: a leader, node or config changed"),
    ("×4", "map: each cell shows the worst of four partitions"),
    ("━━──", "a gauge from 0 to 100 %, or up to the largest row"),
    (
        "▁▃▆ ⣀⣤⣿",
        "values over time, newest at the right; a gap is unknown",
    ),
    ("- …", "unknown or not applicable; text that was cut"),
    ("! ●", "a problem; following new messages"),
];

const MINUTE_MS: i64 = 60_000;

/// Maps a key to its command when no text is being entered.
pub(crate) fn key_command(key: KeyEvent) -> Option<KeyCommand> {
    let is_control = key.modifiers.contains(KeyModifiers::CONTROL);
    Some(match key.code {
        KeyCode::Char('c') if is_control => KeyCommand::Quit,
        KeyCode::Char('z') if is_control => KeyCommand::Suspend,
        _ if is_control => return None,
        KeyCode::Char(digit @ '1'..='9') => KeyCommand::Screen(digit as usize - '1' as usize),
        KeyCode::Tab => KeyCommand::NextScreen(1),
        KeyCode::BackTab => KeyCommand::NextScreen(-1),
        KeyCode::Char('j') | KeyCode::Down => KeyCommand::Down,
        KeyCode::Char('k') | KeyCode::Up => KeyCommand::Up,
        KeyCode::PageDown | KeyCode::Char(' ') => KeyCommand::PageDown,
        KeyCode::PageUp => KeyCommand::PageUp,
        KeyCode::Char('g') | KeyCode::Home => KeyCommand::First,
        KeyCode::Char('G') | KeyCode::End => KeyCommand::Last,
        KeyCode::Enter | KeyCode::Right => KeyCommand::Open,
        KeyCode::Esc | KeyCode::Left | KeyCode::Backspace => KeyCommand::Back,
        KeyCode::Char('/') => KeyCommand::Filter,
        KeyCode::Char('S') => KeyCommand::Sort,
        KeyCode::Char('I') => KeyCommand::Invert,
        KeyCode::Char('z') => KeyCommand::OnlyProblems,
        KeyCode::Char('f') => KeyCommand::Freeze,
        KeyCode::Char('n') => KeyCommand::NextProblem,
        KeyCode::Char('N') => KeyCommand::PreviousProblem,
        KeyCode::Char(':') => KeyCommand::Prompt,
        KeyCode::Char('p') => KeyCommand::Pause,
        KeyCode::Char('T') => KeyCommand::Throttle,
        KeyCode::Char('C') => KeyCommand::Cancel,
        KeyCode::Char(',') => KeyCommand::ReplayControl(ReplayControl::Back),
        KeyCode::Char('.') => KeyCommand::ReplayControl(ReplayControl::Step),
        KeyCode::Char('<') => KeyCommand::ReplayControl(ReplayControl::By(-MINUTE_MS)),
        KeyCode::Char('>') => KeyCommand::ReplayControl(ReplayControl::By(MINUTE_MS)),
        KeyCode::Char('{') => KeyCommand::ReplayControl(ReplayControl::By(-10 * MINUTE_MS)),
        KeyCode::Char('}') => KeyCommand::ReplayControl(ReplayControl::By(10 * MINUTE_MS)),
        KeyCode::Char('E') => KeyCommand::ReplayControl(ReplayControl::End),
        KeyCode::Char('X') => KeyCommand::Explain,
        KeyCode::Char('y') => KeyCommand::Json,
        KeyCode::Char('a' | 'A') => KeyCommand::Actions,
        KeyCode::Char('c') => KeyCommand::Contexts,
        KeyCode::Char('m') => KeyCommand::Messages,
        KeyCode::Char('e') => KeyCommand::Config,
        KeyCode::Char('o') => KeyCommand::Jump,
        KeyCode::Char('x') => KeyCommand::MarkMessage,
        KeyCode::Char('v') => KeyCommand::View,
        KeyCode::Char('[') => KeyCommand::PreviousMark,
        KeyCode::Char(']') => KeyCommand::NextMark,
        KeyCode::Char('w') => KeyCommand::ChartSpan,
        KeyCode::Char('+') => KeyCommand::Faster,
        KeyCode::Char('-') => KeyCommand::Slower,
        KeyCode::Char('?') => KeyCommand::Help,
        KeyCode::Char('q') => KeyCommand::Quit,
        _ => return None,
    })
}
