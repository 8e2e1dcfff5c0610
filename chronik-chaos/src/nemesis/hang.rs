//! A hung disk: writes neither fail nor complete. The one thread that writes a node's log is suspended while all others
//! keep running, which is how a hung disk would appear to them.

use std::fs;
use std::io;
use std::path::PathBuf;

use super::{Active, FaultState, NemesisError, Proof, World};
use crate::tracer::Tracer;

const WAL_THREAD: &str = "chronik-wal";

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
fn suspend_wal_thread(pid: u32) -> io::Result<(PathBuf, Tracer)> {
    for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
        let dir = thread?.path();
        // Other threads come and go.
        let is_wal_writer =
            fs::read_to_string(dir.join("comm")).is_ok_and(|name| name.trim_end() == WAL_THREAD);
        let id = dir
            .file_name()
            .and_then(|name| name.to_str()?.parse::<u32>().ok());
        if is_wal_writer && let Some(id) = id {
            return Ok((dir, Tracer::hold(move || vec![id])?));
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
