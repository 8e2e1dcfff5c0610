//! How long the fault phase lasts: for a fixed time, or until standard input ends it.

use std::io::{self, BufRead};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;
use std::time::Duration;

const HOLD: u8 = 0;
const HEAL: u8 = 1;
const END: u8 = 2;

/// The condition that ends the fault phase.
#[derive(Debug)]
pub(super) enum Until {
    Time(Duration),
    /// The state that standard input has reached so far, and its other commands before `heal`.
    Stdin(Arc<AtomicU8>, Receiver<String>),
}

impl Until {
    pub(super) fn time(duration: Duration) -> Until {
        Until::Time(duration)
    }

    /// Listens to standard input: `heal` ends the faults, the end of the input ends the run.
    pub(super) fn from_stdin() -> io::Result<Until> {
        let phase = Arc::new(AtomicU8::new(HOLD));
        let listener = Arc::clone(&phase);

        // Without a buffer, `heal` cannot overtake an earlier command.
        let (sender, commands) = sync_channel(0);
        thread::Builder::new()
            .name("listener".into())
            .spawn(move || {
                let lines = io::stdin().lock().lines().map_while(Result::ok);
                if lines
                    .into_iter()
                    .any(|line| line.trim() == "heal" || sender.send(line).is_err())
                {
                    listener.store(HEAL, Ordering::Relaxed);
                    // Ignore further input and wait for EOF.
                    io::stdin()
                        .lock()
                        .lines()
                        .map_while(Result::ok)
                        .for_each(drop);
                }
                listener.store(END, Ordering::Relaxed);
            })?;
        Ok(Until::Stdin(phase, commands))
    }

    pub(super) fn is_held(&self) -> bool {
        matches!(self, Until::Stdin(..))
    }

    pub(super) fn next_command(&self) -> Option<String> {
        match self {
            Until::Time(_) => None,
            Until::Stdin(_, commands) => commands.try_recv().ok(),
        }
    }

    pub(super) fn is_over(&self, elapsed: Duration) -> bool {
        match self {
            Until::Time(duration) => elapsed >= *duration,
            Until::Stdin(phase, _) => phase.load(Ordering::Relaxed) != HOLD,
        }
    }

    /// Whether the external caller no longer needs the cluster.
    pub(super) fn is_ended(&self) -> bool {
        match self {
            Until::Time(_) => true,
            Until::Stdin(phase, _) => phase.load(Ordering::Relaxed) == END,
        }
    }
}
