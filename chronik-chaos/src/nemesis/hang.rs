//! A hung disk: writes neither fail nor complete. The one thread that writes a node's log is suspended while all others
//! keep running, which is how a hung disk would appear to them.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use super::{Active, Hold, NemesisFault, Proof, World};
use crate::sys;

const LOG_THREAD: &str = "chronik-wal";
/// Poll interval: a thread that is killed while suspended exits only once it has been polled.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Keeps a thread suspended until dropped, or until this process exits.
#[derive(Debug)]
pub(super) struct HeldThread {
    release: Option<SyncSender<()>>,
    holder: Option<JoinHandle<()>>,
}

impl HeldThread {
    fn hold(thread: u32) -> io::Result<HeldThread> {
        let (release, released) = sync_channel::<()>(1);
        let (tell, told) = sync_channel(1);
        // Only the thread that stopped it may poll it.
        let hold = move || {
            let stopped = sys::stop_thread(thread);
            let is_held = stopped.is_ok();
            let _ = tell.send(stopped);
            while is_held
                && sys::is_still_stopped(thread)
                && released.recv_timeout(LOOK_EVERY) == Err(RecvTimeoutError::Timeout)
            {}
        };
        let holder = std::thread::Builder::new()
            .name("holder".to_owned())
            .spawn(hold)?;
        told.recv().map_err(io::Error::other)??;
        Ok(HeldThread {
            release: Some(release),
            holder: Some(holder),
        })
    }
}

impl Drop for HeldThread {
    fn drop(&mut self) {
        self.release = None;
        if let Some(holder) = self.holder.take() {
            let _ = holder.join();
        }
    }
}

pub(super) fn begin(world: &mut World, active: &mut Active) -> Result<(), NemesisFault> {
    if world.target.kind.name() != "chronik" {
        return Err(NemesisFault::Needs {
            fault: active.fault,
            what: "a broker with one thread that writes",
        });
    }
    let mut threads = Vec::new();
    let mut proofs = Vec::new();
    for number in &active.victims.nodes {
        let pid = world.target.node(*number).pid();
        let held = pid
            .ok_or_else(|| io::ErrorKind::NotFound.into())
            .and_then(hold_log);
        let (thread, held) = held.map_err(Active::node_fault("a hold on the log", *number))?;
        proofs.push(match state_of(&thread) {
            Ok('t') => Ok(format!("n{number}: the thread of its log stands still")),
            state => Err(format!(
                "n{number}: the thread of its log is in state {state:?}"
            )),
        });
        threads.push(held);
    }
    active.hold = Hold::Threads(threads);
    let proofs: Result<Vec<String>, String> = proofs.into_iter().collect();
    active.proof = Some(proofs.map(|proofs| proofs.join(", ")));
    Ok(())
}

pub(super) fn end(active: Active) -> Option<Proof> {
    if let Hold::Threads(threads) = active.hold {
        drop(threads);
    }
    None
}

/// Suspends the WAL thread; returns its procfs directory and the guard.
fn hold_log(pid: u32) -> io::Result<(PathBuf, HeldThread)> {
    for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
        let dir = thread?.path();
        // Other threads come and go.
        let is_log =
            fs::read_to_string(dir.join("comm")).is_ok_and(|name| name.trim_end() == LOG_THREAD);
        let id = dir.file_name().and_then(|name| name.to_str()?.parse().ok());
        if let Some(id) = id.filter(|_| is_log) {
            return Ok((dir, HeldThread::hold(id)?));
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
