//! The terminal: taken over at startup, and always restored.

use std::io::{IsTerminal, stdin, stdout};
use std::time::Duration;

use ratatui::crossterm::event::{
    self, DisableMouseCapture, EnableMouseCapture, KeyCode, KeyEventKind, MouseButton,
    MouseEventKind,
};
use ratatui::crossterm::execute;
use ratatui::{DefaultTerminal, Frame};
use rustix::process::{Signal, getpid, kill_process};
use tokio::sync::mpsc::Sender;

use super::state::Event;
use crate::clock;
use crate::exit::Failure;
use crate::output::mute_notes;

pub(super) struct Terminal {
    inner: DefaultTerminal,
    has_mouse: bool,
}

/// Interval at which the key reader checks whether the view is still open.
const KEY_POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Terminal {
    /// Takes over the terminal; a panic restores it first.
    pub(super) fn open(has_mouse: bool) -> Result<Terminal, Failure> {
        if !stdout().is_terminal() || !stdin().is_terminal() {
            return Err(Failure::declined("the dashboard needs a terminal")
                .hint("chronikctl tui --snapshot prints one frame"));
        }
        let inner = take_over(has_mouse)?;
        mute_notes(true);
        Ok(Terminal { inner, has_mouse })
    }

    pub(super) fn draw(&mut self, draw: impl FnOnce(&mut Frame<'_>)) -> Result<(), Failure> {
        self.inner
            .draw(draw)
            .map_err(|error| terminal_error(&error))?;
        Ok(())
    }

    /// Restores the terminal and suspends until the program is brought to the foreground again.
    pub(super) fn suspend(&mut self) -> Result<(), Failure> {
        restore();
        kill_process(getpid(), Signal::TSTP).map_err(|error| terminal_error(&error.into()))?;
        self.inner = take_over(self.has_mouse)?;
        self.inner.clear().map_err(|error| terminal_error(&error))
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        restore();
        mute_notes(false);
    }
}

fn take_over(has_mouse: bool) -> Result<DefaultTerminal, Failure> {
    let terminal = ratatui::try_init().map_err(|error| terminal_error(&error))?;
    if has_mouse {
        // The keys work without it.
        _ = execute!(stdout(), EnableMouseCapture);
    }
    Ok(terminal)
}

fn restore() {
    // The terminal may be gone.
    _ = execute!(stdout(), DisableMouseCapture);
    _ = ratatui::try_restore();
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
                Ok(event::Event::Mouse(mouse)) => match mouse.kind {
                    MouseEventKind::Down(MouseButton::Left) => {
                        Event::Mouse(mouse.column, mouse.row)
                    }
                    MouseEventKind::ScrollDown => Event::Key(KeyCode::Down.into()),
                    MouseEventKind::ScrollUp => Event::Key(KeyCode::Up.into()),
                    _ => continue,
                },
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
