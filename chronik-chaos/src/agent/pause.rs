//! Pauses a broker by tracing all its threads, which the kernel resumes when the agent exits.

use std::fs::File;

use super::broker::Broker;
use super::host::cannot;
use super::process::{Stat, list_pids, list_threads, read_proc_file};
use crate::tracer::Tracer;

/// The broker continues when this is dropped.
pub(super) struct Pause {
    _tracer: Tracer,
    pub(super) evidence: String,
}

pub(super) fn check(broker: &Broker) -> Result<(), String> {
    // Opening this file takes the same permission as tracing.
    if let Err(error) = File::open(format!("/proc/{}/mem", broker.pid())) {
        return Err(format!(
            "the agent may not trace the broker: {error}; check `sudo` in the inventory, and kernel.yama.ptrace_scope"
        ));
    }
    if !read_proc_file(broker.pid(), "status").contains("TracerPid:\t0\n") {
        return Err("another process traces the broker".into());
    }
    Ok(())
}

/// With `whole`, the broker's children are held too. They come first, so that Chronik's watchdog has no time to act.
pub(super) fn start(broker: &Broker, whole: bool) -> Result<Pause, String> {
    let mut pids = Vec::new();
    if whole {
        pids = list_pids();
        pids.retain(|pid| Stat::read(*pid).is_some_and(|stat| stat.parent == broker.pid()));
    }
    pids.push(broker.pid());

    let traced = pids.clone();
    let tracer =
        Tracer::hold(move || list_live_threads(&traced)).map_err(cannot("trace the broker"))?;

    let threads = list_live_threads(&pids);
    let are_stopped = threads
        .iter()
        .all(|thread| Stat::read(*thread).is_some_and(|stat| stat.state == 't'));
    if threads.is_empty() || !are_stopped {
        return Err("the broker's threads did not stop".into());
    }

    let children = if pids.len() > 1 {
        " and its children"
    } else {
        ""
    };
    Ok(Pause {
        _tracer: tracer,
        evidence: format!(
            "all {} threads of process {}{children} were stopped",
            threads.len(),
            broker.pid()
        ),
    })
}

fn list_live_threads(pids: &[u32]) -> Vec<u32> {
    pids.iter()
        .flat_map(|pid| list_threads(*pid))
        .filter(|thread| Stat::read(*thread).is_some_and(|stat| !matches!(stat.state, 'Z' | 'X')))
        .collect()
}
