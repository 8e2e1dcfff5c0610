//! Which fault is injected: the one that this thread has selected, or else the one of the process.

use std::cell::Cell;
use std::marker::PhantomData;
use std::sync::OnceLock;

use crate::Fault;

static PROCESS_FAULT: OnceLock<Fault> = OnceLock::new();

thread_local! {
    static THREAD_SELECTION: Cell<Selection> = const { Cell::new(Selection::FollowProcess) };
}

#[derive(Clone, Copy, Debug)]
enum Selection {
    FollowProcess,
    Inject(Fault),
    NoFaults,
}

/// Restores the thread's previous selection when it is dropped. Nested guards must be dropped in reverse order.
#[derive(Debug)]
#[must_use = "the fault ends when the guard is dropped"]
pub struct FaultGuard {
    previous: Selection,
    /// The guard must be dropped on the thread that created it.
    _not_send: PhantomData<*const ()>,
}

impl FaultGuard {
    fn select(selection: Selection) -> FaultGuard {
        FaultGuard {
            previous: THREAD_SELECTION.replace(selection),
            _not_send: PhantomData,
        }
    }
}

impl Drop for FaultGuard {
    fn drop(&mut self) {
        THREAD_SELECTION.set(self.previous);
    }
}

/// Injects a fault on this thread until the guard is dropped, so that tests with different faults can run in parallel.
/// Threads that this one spawns do not inherit the fault.
pub fn inject(fault: Fault) -> FaultGuard {
    FaultGuard::select(Selection::Inject(fault))
}

/// Injects a fault on all threads for the rest of the process's life. Only the first call has an effect.
pub fn inject_in_process(fault: Fault) {
    PROCESS_FAULT.get_or_init(|| fault);
}

/// Runs `work` with all faults suspended on this thread. This is for callers that share code with the place of a bug
/// but must behave correctly, such as a check that is supposed to detect it.
pub fn without_faults<T>(work: impl FnOnce() -> T) -> T {
    let _guard = FaultGuard::select(Selection::NoFaults);
    work()
}

/// The function behind [`injected!`](crate::injected).
pub fn is_injected(fault: Fault) -> bool {
    match THREAD_SELECTION.get() {
        Selection::FollowProcess => PROCESS_FAULT.get() == Some(&fault),
        Selection::Inject(selected) => selected == fault,
        Selection::NoFaults => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::injected;

    #[test]
    fn a_guard_injects_one_fault_on_one_thread_until_it_is_dropped() {
        let guard = inject(Fault::NoDedup);
        assert!(injected!(NoDedup));
        assert!(!injected!(SyncSkipped));

        let other_thread = std::thread::spawn(|| injected!(NoDedup));
        assert!(!other_thread.join().unwrap());

        drop(guard);
        assert!(!injected!(NoDedup));
    }

    #[test]
    fn a_suspended_fault_returns_afterwards() {
        let _guard = inject(Fault::NoDedup);
        assert!(!without_faults(|| injected!(NoDedup)));
        assert!(injected!(NoDedup));
    }
}
