//! Records what the clients observed in a total order, and feeds it to an online checker.
//!
//! An invocation is queued before its request is sent, a completion after its response was read. So the queue order
//! never claims that one operation came after another unless it did.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use chronik_check::history::{Action, Event, FORMAT, Invariant, RunInfo, write_line};
use chronik_check::{Checker, Contract, Finding};

use crate::report::write_json;
use crate::verdict::{Violation, violation};

/// Maximum number of events queued for the disk; beyond that, clients block.
const QUEUE_EVENTS: usize = 1 << 14;
/// The size of one file of a rotating history: a minute or two of the soak.
const ROTATE_BYTES: u64 = 64 << 20;
/// Offsets of each partition that the checker of a rotating history tracks per record; its runs have many partitions.
const ROTATING_WINDOW_OFFSETS: u64 = 256;
/// The file with the findings in a rotating history; it is written at the first violation, and again at the end.
pub(crate) const VIOLATIONS: &str = "violations.json";

/// Nanoseconds since the start of the run, monotonic.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunClock {
    start: Instant,
}

impl RunClock {
    pub(crate) fn start() -> RunClock {
        RunClock {
            start: Instant::now(),
        }
    }

    pub(crate) fn now_ns(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }
}

/// Handle through which clients and faults record what they do; cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Journal {
    pub(crate) clock: RunClock,
    queue: SyncSender<Event>,
    operations: Arc<AtomicU64>,
    procs: Arc<AtomicU64>,
    has_violation: Arc<AtomicBool>,
}

/// The thread that owns the history's file.
#[derive(Debug)]
pub(crate) struct Recorder {
    thread: JoinHandle<io::Result<()>>,
}

impl Recorder {
    pub(crate) fn start(
        path: &Path,
        run: u64,
        contract: Contract,
    ) -> io::Result<(Recorder, Journal)> {
        let writer = Writer::new(File::create(path)?, Checker::online(contract));
        Recorder::spawn(writer, run, contract)
    }

    /// For a run too long to keep its history: only the latest two files `history-<first line>.jsonl` remain in `dir`,
    /// so the online checker's findings are final, and are written to [`VIOLATIONS`].
    pub(crate) fn start_rotating(
        dir: &Path,
        run: u64,
        contract: Contract,
    ) -> io::Result<(Recorder, Journal)> {
        Recorder::spawn(
            Writer::rotating(dir, contract, ROTATE_BYTES)?,
            run,
            contract,
        )
    }

    fn spawn(writer: Writer, run: u64, contract: Contract) -> io::Result<(Recorder, Journal)> {
        let (queue, events) = sync_channel(QUEUE_EVENTS);
        let has_violation = Arc::clone(&writer.has_violation);
        let thread = thread::Builder::new()
            .name("recorder".into())
            .spawn(move || writer.run(&events))?;
        let journal = Journal {
            clock: RunClock::start(),
            queue,
            operations: Arc::default(),
            procs: Arc::default(),
            has_violation,
        };

        journal.record(
            0,
            Action::Run(RunInfo {
                format: FORMAT,
                run,
                contract,
            }),
        );
        Ok((Recorder { thread }, journal))
    }

    /// Whether it has given up, although journals still exist; [`Self::finish`] says why.
    pub(crate) fn has_failed(&self) -> bool {
        self.thread.is_finished()
    }

    /// Waits until all journals are dropped and everything is written.
    pub(crate) fn finish(self) -> io::Result<()> {
        self.thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

impl Journal {
    pub(crate) fn record(&self, proc: u32, action: Action) {
        let event = Event {
            time_ns: self.clock.now_ns(),
            proc,
            action,
        };
        // The recorder ends early only when it cannot write; the run notices that at its end.
        let _ = self.queue.send(event);
    }

    /// Records a violation that the tool has found itself; it counts at once, before the checker has seen it.
    pub(crate) fn record_violation(&self, violation: Invariant) {
        self.record(0, Action::Invariant(violation));
        self.has_violation.store(true, Ordering::Relaxed);
    }

    /// Records the start or end of a fault, or any other note that no checker rule reads.
    pub(crate) fn note(&self, kind: &str, text: &str) {
        let note = Action::Note {
            kind: kind.to_owned(),
            text: text.to_owned(),
        };
        self.record(0, note);
    }

    pub(crate) fn next_operation(&self) -> u64 {
        self.operations.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// A number for a client task; proc 0 is the run itself.
    pub(crate) fn next_proc(&self) -> u32 {
        let proc = self.procs.fetch_add(1, Ordering::Relaxed) + 1;
        u32::try_from(proc).expect("a run has few clients")
    }

    /// Whether the checker has already found a violation.
    pub(crate) fn has_violation(&self) -> bool {
        self.has_violation.load(Ordering::Relaxed)
    }
}

struct Writer {
    file: BufWriter<File>,
    checker: Option<Checker>,
    has_violation: Arc<AtomicBool>,
    last_time_ns: u64,
    line: u64,
    rotation: Option<Rotation>,
}

/// The files of a rotating history.
struct Rotation {
    dir: PathBuf,
    file_max_bytes: u64,
    file_bytes: u64,
    current: PathBuf,
    previous: Option<PathBuf>,
}

impl Writer {
    fn new(file: File, checker: Checker) -> Writer {
        Writer {
            file: BufWriter::new(file),
            checker: Some(checker),
            has_violation: Arc::default(),
            last_time_ns: 0,
            line: 0,
            rotation: None,
        }
    }

    fn rotating(dir: &Path, contract: Contract, file_max_bytes: u64) -> io::Result<Writer> {
        let current = dir.join("history-1.jsonl");
        let checker = Checker::online_with_window(contract, ROTATING_WINDOW_OFFSETS);
        let mut writer = Writer::new(File::create(&current)?, checker);
        writer.rotation = Some(Rotation {
            dir: dir.to_owned(),
            file_max_bytes,
            file_bytes: 0,
            current,
            previous: None,
        });
        Ok(writer)
    }

    fn run(mut self, events: &Receiver<Event>) -> io::Result<()> {
        let mut bytes = Vec::new();
        for mut event in events {
            self.line += 1;
            event.time_ns = self.in_order(event.time_ns);
            self.check(&event)?;

            bytes.clear();
            write_line(&event, &mut bytes);
            self.file.write_all(&bytes)?;
            // Notes are rare. They tell why a run hangs or has aborted, even if it is killed then.
            if matches!(event.action, Action::Note { .. }) {
                self.file.flush()?;
            }
            self.rotate(bytes.len() as u64)?;
        }

        self.file.flush()?;
        match (self.rotation, self.checker) {
            (Some(rotation), Some(checker)) => {
                write_violations(&rotation.dir, &checker.finish().findings)
            }
            _ => Ok(()),
        }
    }

    /// Counts a line, and begins a new file if the current one is full. After a violation nothing is deleted.
    fn rotate(&mut self, line_bytes: u64) -> io::Result<()> {
        let Some(rotation) = &mut self.rotation else {
            return Ok(());
        };

        rotation.file_bytes += line_bytes;
        if rotation.file_bytes < rotation.file_max_bytes
            || self.has_violation.load(Ordering::Relaxed)
        {
            return Ok(());
        }

        self.file.flush()?;
        let next = rotation
            .dir
            .join(format!("history-{}.jsonl", self.line + 1));
        self.file = BufWriter::new(File::create(&next)?);
        rotation.file_bytes = 0;

        let full = std::mem::replace(&mut rotation.current, next);
        rotation
            .previous
            .replace(full)
            .map_or(Ok(()), fs::remove_file)
    }

    /// Keeps timestamps monotonic: they were taken before the queue ordered the events.
    fn in_order(&mut self, time_ns: u64) -> u64 {
        self.last_time_ns = self.last_time_ns.max(time_ns);
        self.last_time_ns
    }

    fn check(&mut self, event: &Event) -> io::Result<()> {
        let Some(checker) = &mut self.checker else {
            return Ok(());
        };

        match checker.feed(self.line, event) {
            Err(malformed) if self.rotation.is_some() => return Err(io::Error::other(malformed)),
            // A malformed history is checked at the end, where the error can be reported.
            Err(_) => self.checker = None,
            Ok(()) if checker.has_error() => {
                let is_first = !self.has_violation.swap(true, Ordering::Relaxed);
                if is_first && let Some(rotation) = &self.rotation {
                    write_violations(&rotation.dir, checker.findings())?;
                }
            }
            Ok(()) => {}
        }

        Ok(())
    }
}

fn write_violations(dir: &Path, findings: &[Finding]) -> io::Result<()> {
    let violations: Vec<Violation> = findings.iter().map(violation).collect();
    write_json(&dir.join(VIOLATIONS), &violations)
}

#[cfg(test)]
mod tests {
    use chronik_local::wait;

    use super::*;

    #[test]
    fn a_rotating_history_keeps_two_files_and_stores_a_violation_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let writer = Writer::rotating(dir.path(), Contract::Chronik, 1).unwrap();
        let (recorder, journal) = Recorder::spawn(writer, 1, Contract::Chronik).unwrap();
        (0..9).for_each(|_| journal.note("note", "text"));

        let crash = Action::ProcExit {
            node: Some(2),
            expected: false,
        };
        journal.record(0, crash);

        let read = || fs::read_to_string(dir.path().join(VIOLATIONS)).ok();
        let found = wait::until("the violation", Duration::from_secs(60), read).unwrap();
        assert!(found.contains("node 2 exited unexpectedly"), "{found}");
        drop(journal);
        recorder.finish().unwrap();

        let files = fs::read_dir(dir.path()).unwrap();
        let mut names: Vec<_> = files.map(|file| file.unwrap().file_name()).collect();
        names.sort();
        assert_eq!(names, ["history-10.jsonl", "history-11.jsonl", VIOLATIONS]);
    }
}
