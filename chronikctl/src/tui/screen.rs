//! The terminal: taken over at startup, and always restored.

use std::io::{IsTerminal, stdin, stdout};
use std::time::Duration;

use ratatui::crossterm::event::{self, KeyEventKind};
use ratatui::{DefaultTerminal, Frame};
use rustix::process::{Signal, getpid, kill_process};
use tokio::sync::mpsc::Sender;

use super::state::Event;
use crate::clock;
use crate::exit::Failure;
use crate::output::mute_notes;

pub(super) struct Terminal {
    inner: DefaultTerminal,
}

/// Interval at which the key reader checks whether the view is still open.
const KEY_POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Terminal {
    /// Takes over the terminal; a panic restores it first.
    pub(super) fn open() -> Result<Terminal, Failure> {
        if !stdout().is_terminal() || !stdin().is_terminal() {
            return Err(Failure::declined("the dashboard needs a terminal")
                .hint("chronikctl tui --snapshot prints one frame"));
        }
        let inner = ratatui::try_init().map_err(|error| terminal_error(&error))?;
        mute_notes(true);
        Ok(Terminal { inner })
    }

    pub(super) fn draw(&mut self, draw: impl FnOnce(&mut Frame<'_>)) -> Result<(), Failure> {
        self.inner
            .draw(draw)
            .map_err(|error| terminal_error(&error))?;
        Ok(())
    }

    /// Restores the terminal and suspends until the program is brought to the foreground again.
    pub(super) fn suspend(&mut self) -> Result<(), Failure> {
        ratatui::restore();
        kill_process(getpid(), Signal::TSTP).map_err(|error| terminal_error(&error.into()))?;
        self.inner = ratatui::try_init().map_err(|error| terminal_error(&error))?;
        self.inner.clear().map_err(|error| terminal_error(&error))
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        ratatui::restore();
        mute_notes(false);
    }
}

/// Reads keys on a thread of its own, which ends soon after the view.
pub(super) fn read_keys(out: Sender<Event>) {
    std::thread::spawn(move || {
        while !out.is_closed() {
            let event = match event::poll(KEY_POLL_INTERVAL) {
                Ok(true) => event::read(),
                Ok(false) => continue,
                Err(_) => return,
            };
            let event = match event {
                Ok(event::Event::Key(key)) if key.kind != KeyEventKind::Release => Event::Key(key),
                // The next frame is drawn at the new size.
                Ok(event::Event::Resize(..)) => Event::Tick(clock::wall_ms()),
                Ok(_) => continue,
                Err(_) => return,
            };
            if out.blocking_send(event).is_err() {
                return;
            }
        }
    });
}

fn terminal_error(error: &std::io::Error) -> Failure {
    Failure::new(
        chronik_admin::Code::Internal,
        format!("terminal error: {error}"),
    )
}
