//! A hung disk: writes neither fail nor complete. The one thread that writes a node's log is suspended while all others
//! keep running, which is how a hung disk would appear to them.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use super::{Active, FaultState, NemesisError, Proof, World};
use crate::sys;

const WAL_THREAD: &str = "chronik-wal";
/// Poll interval: a thread that is killed while suspended exits only once it has been polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Keeps a thread suspended until dropped, or until this process exits.
#[derive(Debug)]
pub(super) struct SuspendedThread {
    release: Option<SyncSender<()>>,
    tracer: Option<JoinHandle<()>>,
}

impl SuspendedThread {
    fn suspend(thread: u32) -> io::Result<SuspendedThread> {
        let (release, released) = sync_channel::<()>(1);
        let (report, reported) = sync_channel(1);
        // Only the thread that stopped it may poll it.
        let trace = move || {
            let stopped = sys::stop_thread(thread);
            let is_suspended = stopped.is_ok();
            let _ = report.send(stopped);
            while is_suspended
                && sys::is_still_stopped(thread)
                && released.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout)
            {
            }
        };

        let tracer = std::thread::Builder::new()
            .name("tracer".to_owned())
            .spawn(trace)?;
        reported.recv().map_err(io::Error::other)??;
        Ok(SuspendedThread {
            release: Some(release),
            tracer: Some(tracer),
        })
    }
}

impl Drop for SuspendedThread {
    fn drop(&mut self) {
        self.release = None;
        if let Some(tracer) = self.tracer.take() {
            let _ = tracer.join();
        }
    }
}

pub(super) fn start(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    if world.target.kind.name() != "chronik" {
        return Err(NemesisError::Needs {
            fault: active.fault,
            what: "a broker with a single WAL thread",
        });
    }

    let mut threads = Vec::new();
    let mut proofs = Vec::new();
    for number in &active.victims.nodes {
        let pid = world.target.node(*number).pid();
        let suspended = pid
            .ok_or_else(|| io::ErrorKind::NotFound.into())
            .and_then(suspend_wal_thread);
        let (thread, suspended) =
            suspended.map_err(Active::node_error("suspend the WAL thread", *number))?;
        proofs.push(match state_of(&thread) {
            Ok('t') => Ok(format!("n{number}: its WAL thread is suspended")),
            state => Err(format!("n{number}: its WAL thread is in state {state:?}")),
        });
        threads.push(suspended);
    }

    active.state = FaultState::Threads(threads);
    let proofs: Result<Vec<String>, String> = proofs.into_iter().collect();
    active.proof = Some(proofs.map(|proofs| proofs.join(", ")));
    Ok(())
}

pub(super) fn end(active: Active) -> Option<Proof> {
    if let FaultState::Threads(threads) = active.state {
        drop(threads);
    }
    None
}

/// Suspends the WAL thread; returns its procfs directory and the guard.
fn suspend_wal_thread(pid: u32) -> io::Result<(PathBuf, SuspendedThread)> {
    for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
        let dir = thread?.path();
        // Other threads come and go.
        let is_wal_writer =
            fs::read_to_string(dir.join("comm")).is_ok_and(|name| name.trim_end() == WAL_THREAD);
        let id = dir.file_name().and_then(|name| name.to_str()?.parse().ok());
        if is_wal_writer && let Some(id) = id {
            return Ok((dir, SuspendedThread::suspend(id)?));
        }
    }
    Err(io::ErrorKind::NotFound.into())
}

/// The letter after the name in parentheses.
fn state_of(thread: &std::path::Path) -> io::Result<char> {
    let text = fs::read_to_string(thread.join("stat"))?;
    let state = text
        .rsplit(") ")
        .next()
        .and_then(|rest| rest.chars().next());
    state.ok_or_else(|| io::ErrorKind::InvalidData.into())
}
