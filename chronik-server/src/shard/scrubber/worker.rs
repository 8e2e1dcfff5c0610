//! The scrubber's low-priority thread: reads one file at a time, a step at a time, and reports damage to the shard.
//!
//! The thread alternates between one step of work and a pause, which keeps it to the configured rate. It spends the
//! pause waiting for commands, so it responds to them at once.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use chronik_wal::{ColdStore, FileId, ReadError, ReplaceError, Scrub};
use tokio::sync::watch;
use tracing::{info, warn};

use super::state::{Action, State, Status};
use super::{Command, Settings};
use crate::clock;
use crate::shard::inboxes::Inboxes;
use crate::storage::data_dir::{SCRUB_FILE, replace_file};
use crate::telemetry::metrics::Metrics;

/// Enough for the scope of a topic with a million partitions.
const MAX_STATE_BYTES: u64 = 16 << 20;
/// The most progress that a crash loses, besides the file being read.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// The schedule follows the wall clock, which may jump during a pause.
const MAX_PAUSE: Duration = Duration::from_secs(3600);
/// A small read costs the disk about as much as one of this size.
const MIN_STEP_BYTES: u64 = 64 << 10;
const NICE: i32 = 10;

pub(super) struct Worker {
    settings: Settings,
    store: ColdStore,
    commands: Receiver<Command>,
    inboxes: Inboxes,
    status: watch::Sender<Status>,
    metrics: Arc<Metrics>,
    state: State,
    is_saved: bool,
    saved_at: Instant,
    /// Files that were damaged before the restart; they come before any pass.
    suspects: Vec<FileId>,
    /// The file that is partly verified.
    reading: Option<Reading>,
}

struct Reading {
    file: FileId,
    scrub: Scrub,
    has_damaged_entries: bool,
    /// A part of the file that holds no entries is damaged: a header, an index directory or a footer.
    has_damaged_structure: bool,
}

#[derive(Debug, thiserror::Error)]
enum ScrubError {
    #[error(transparent)]
    Store(#[from] ReplaceError),
    #[error(transparent)]
    Read(#[from] ReadError),
}

impl Worker {
    pub(super) fn new(
        settings: Settings,
        store: ColdStore,
        commands: Receiver<Command>,
        inboxes: Inboxes,
        metrics: Arc<Metrics>,
    ) -> (Worker, watch::Receiver<Status>) {
        let state = load_state(&settings.data_dir.join(SCRUB_FILE));
        let (status, receiver) = watch::channel(Status::default());
        let worker = Worker {
            settings,
            store,
            commands,
            inboxes,
            status,
            metrics,
            suspects: state.damaged_files(),
            state,
            is_saved: true,
            saved_at: Instant::now(),
            reading: None,
        };
        worker.publish();
        (worker, receiver)
    }

    pub(super) fn run(mut self) {
        // On Linux this applies to the calling thread alone.
        _ = rustix::process::setpriority_process(None, NICE);
        let mut resume_at = Instant::now();
        loop {
            let pause = resume_at.saturating_duration_since(Instant::now());
            if self.saved_at.elapsed() + pause >= SAVE_INTERVAL {
                self.save();
            }

            let reply = match self.commands.recv_timeout(pause) {
                Ok(Command::Request(scope, reply)) => {
                    self.state.request_pass(scope, now_ms());
                    reply
                }
                Ok(Command::Cancel(reply)) => {
                    self.state.cancel_passes(now_ms());
                    reply
                }
                Ok(Command::RememberDamage(file)) => {
                    if self.state.remember_damage(file) {
                        self.is_saved = false;
                        self.save();
                    }
                    continue;
                }
                Ok(Command::Stop(reply)) => {
                    self.save();
                    drop(self);
                    _ = reply.send(());
                    return;
                }
                Err(RecvTimeoutError::Disconnected) => return,
                Err(RecvTimeoutError::Timeout) => {
                    let began = Instant::now();
                    resume_at = match self.do_next_step() {
                        Ok(pause) => began + pause,
                        Err(ScrubError::Store(ReplaceError::Stopped)) => return,
                        Err(error) => {
                            warn!(%error, "cannot scrub; trying again in {RETRY_DELAY:?}");
                            began + RETRY_DELAY
                        }
                    };
                    continue;
                }
            };

            // An operator has requested or cancelled a pass, so the current file is abandoned. The files are listed before
            // the response, so that the status already shows the size of a new pass. If that fails, the next step lists them.
            self.reading = None;
            if let Ok(files) = self.store.list_files() {
                self.state.set_files(&files);
            }

            self.note_change();
            _ = reply.send(());
            self.save();
            resume_at = Instant::now();
        }
    }

    /// Does one step, and returns the time from its start to that of the next.
    fn do_next_step(&mut self) -> Result<Duration, ScrubError> {
        if let Some(reading) = self.reading.take() {
            return self.read_step(reading);
        }

        let action = match self.suspects.last() {
            Some(file) => Action::Verify(*file),
            None => self.state.next_action(now_ms(), self.interval_ms()),
        };
        match action {
            Action::Wait { ms } => return Ok(Duration::from_millis(ms).min(MAX_PAUSE)),
            Action::ListFiles => {
                self.state.set_files(&self.store.list_files()?);
                self.note_change();
            }
            Action::Verify(file) => match self.store.scrub(file)? {
                Some(scrub) => {
                    self.reading = Some(Reading {
                        file,
                        scrub,
                        has_damaged_entries: false,
                        has_damaged_structure: false,
                    });
                }
                None => self.finish_file(file, false),
            },
            Action::Complete => {
                if let Some(pass) = self.state.complete_pass(now_ms()) {
                    info!(
                        scope = pass.scope.map(|scope| scope.name),
                        bytes = pass.done_bytes,
                        damaged_files = pass.damaged_files,
                        "scrub complete"
                    );
                }
                self.note_change();
            }
        }

        Ok(Duration::ZERO)
    }

    /// Verifies the next piece of a file, and returns the time until the next step. After an error the file is read
    /// again from its start.
    fn read_step(&mut self, mut reading: Reading) -> Result<Duration, ScrubError> {
        let Some(step) = reading.scrub.step()? else {
            drop(reading.scrub);
            // If entries are damaged too, their repair rewrites the whole file anyway.
            if reading.has_damaged_structure && !reading.has_damaged_entries {
                self.rewrite_cold_file(reading.file);
            }
            let is_damaged = reading.has_damaged_entries || reading.has_damaged_structure;
            self.finish_file(reading.file, is_damaged);
            return Ok(Duration::ZERO);
        };

        self.metrics.scrub.bytes.add(step.bytes);
        for (group, damage) in step.damage {
            reading.has_damaged_entries = true;
            self.inboxes.report_damage(group, damage);
        }

        if let Some(damage) = step.file_damage {
            reading.has_damaged_structure = true;
            warn!(
                file = %damage.path.display(),
                position = damage.position,
                reason = damage.reason,
                "a file is damaged outside its records; nothing is lost, but check the disk"
            );
        }

        self.reading = Some(reading);
        let bytes = step.bytes.max(MIN_STEP_BYTES) as f64;
        let seconds = bytes / self.settings.bytes_per_second as f64;
        Ok(Duration::from_secs_f64(seconds))
    }

    /// Gives a cold file a new footer. A segment is left to the WAL, which moves its entries out.
    fn rewrite_cold_file(&self, file: FileId) {
        let FileId::Cold {
            group, first_index, ..
        } = file
        else {
            return;
        };

        let replacement = self.store.replace(group, first_index..=first_index);
        match replacement.and_then(|replacement| replacement.commit(None)) {
            Ok(()) | Err(ReplaceError::Gone | ReplaceError::Stopped) => {}
            Err(error) => {
                warn!(%error, ?file, "cannot rewrite a cold file with a damaged footer; the next scrub tries again");
            }
        }
    }

    fn finish_file(&mut self, file: FileId, is_damaged: bool) {
        if is_damaged {
            self.metrics.scrub.damaged_files.increment();
        } else {
            self.state.forget_damage(file);
        }
        if self.suspects.pop().is_none() {
            self.state.advance(is_damaged);
        }
        self.note_change();
    }

    fn note_change(&mut self) {
        self.is_saved = false;
        self.publish();
    }

    fn publish(&self) {
        let gauges = &self.metrics.scrub;
        let state = &self.state;
        gauges.remaining.set_unsigned(state.remaining_bytes());
        gauges.completed.set_unsigned(state.verified_at_ms() / 1000);
        gauges.interval.set_unsigned(self.interval_ms() / 1000);
        self.status.send_replace(state.status(self.interval_ms()));
    }

    /// Stores the state if it has changed. A failure, as on a full disk, costs only progress, and the next change tries
    /// again.
    fn save(&mut self) {
        if self.is_saved {
            return;
        }

        self.is_saved = true;
        self.saved_at = Instant::now();
        let text = serde_json::to_string(&self.state).expect("the state has no maps");
        if let Err(error) = replace_file(&self.settings.data_dir, SCRUB_FILE, &text) {
            warn!(%error, "cannot store the position of the scrub; after a restart it repeats some files");
        }
    }

    fn interval_ms(&self) -> u64 {
        self.settings.interval.as_millis() as u64
    }
}

/// Reads the stored state. Without a usable file it returns a new state, in which a pass is due at once.
fn load_state(path: &Path) -> State {
    let read = || -> io::Result<State> {
        let file = BufReader::new(File::open(path)?.take(MAX_STATE_BYTES));
        Ok(serde_json::from_reader(file)?)
    };
    read().unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            warn!(%error, file = %path.display(), "cannot read the position of the scrub; starting a new pass");
        }
        State::new(now_ms())
    })
}

fn now_ms() -> u64 {
    clock::wall_ms().unsigned_abs()
}
