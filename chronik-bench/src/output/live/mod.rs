//! The live view (`--tui`): a dedicated thread draws the load's per-second updates and reads keys. The load never
//! blocks on it, and it shows the same numbers that are written to disk.

mod state;
mod view;

use std::io::{self, IsTerminal};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use chronik_tui::Palette;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyEventKind, KeyModifiers};

use self::state::State;
use crate::collect::Row;
use crate::config;
use crate::sampling::HostRow;
use crate::signals::Signals;

/// Channel capacity; a view that falls behind skips a second, which the files still contain.
const UPDATES_MAX: usize = 256;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// An update from the load generator.
pub(super) enum Update {
    Phase(String),
    Remark(String),
    Row(Box<Row>),
    Host(Box<HostRow>),
}

/// The load generator's handle to the view; dropping it restores the terminal.
pub(super) struct Live {
    update: Option<SyncSender<Update>>,
    screen: Option<JoinHandle<()>>,
}

impl Live {
    /// Switches the terminal to full-screen mode and starts the drawing thread.
    pub(super) fn open(
        title: &str,
        expected: Option<Duration>,
        signals: &Signals,
    ) -> io::Result<Self> {
        if !io::stdout().is_terminal() || !io::stdin().is_terminal() {
            return Err(io::Error::other("not running in a terminal"));
        }

        let mut terminal = ratatui::try_init()?;
        let (update, updates) = sync_channel(UPDATES_MAX);
        let mut state = State::new(title, expected);
        let palette = Palette {
            is_coloured: config::wants_colour(),
        };
        let signals = signals.clone();
        let screen = thread::spawn(move || {
            while apply_updates(&updates, &mut state) {
                handle_keys(&signals);
                // Ignore draw errors: a closed terminal must not stop the benchmark.
                let _ = terminal.draw(|frame| view::draw(frame.buffer_mut(), &state, palette));
            }
            ratatui::restore();
        });

        Ok(Self {
            update: Some(update),
            screen: Some(screen),
        })
    }

    pub(super) fn send(&self, update: Update) {
        if let Some(channel) = &self.update {
            let _ = channel.try_send(update);
        }
    }
}

impl Drop for Live {
    fn drop(&mut self) {
        self.update = None;
        if let Some(screen) = self.screen.take() {
            let _ = screen.join();
        }
    }
}

/// Waits briefly for updates and applies all of them; returns false when the load is over.
fn apply_updates(updates: &Receiver<Update>, state: &mut State) -> bool {
    match updates.recv_timeout(POLL_INTERVAL) {
        Ok(update) => state.apply(update),
        Err(RecvTimeoutError::Timeout) => return true,
        Err(RecvTimeoutError::Disconnected) => return false,
    }
    while let Ok(update) = updates.try_recv() {
        state.apply(update);
    }
    true
}

/// A terminal in raw mode sends no signals, so keys trigger the same actions.
fn handle_keys(signals: &Signals) {
    while event::poll(Duration::ZERO).unwrap_or(false) {
        let Ok(Event::Key(key)) = event::read() else {
            continue;
        };
        match key {
            KeyEvent {
                kind: KeyEventKind::Release,
                ..
            } => {}
            KeyEvent {
                code: KeyCode::Char('q') | KeyCode::Esc,
                ..
            } => signals.interrupt(),
            KeyEvent {
                code: KeyCode::Char('c'),
                modifiers: KeyModifiers::CONTROL,
                ..
            } => signals.interrupt(),
            KeyEvent {
                code: KeyCode::Char('s'),
                ..
            } => signals.request_snapshot(),
            _ => {}
        }
    }
}
