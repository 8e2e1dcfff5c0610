//! The metadata leader's queue of backups to create, with the progress of each and the outcome of the last few.
//!
//! None of this is stored. After a change of leader the requester asks again, and no upload is repeated.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use chronik_admin::v1::BackupRun;
use chronik_admin::{AdminError, Code};
use chronik_core::tier::backup::TopicSelection;
use tokio::sync::Notify;

pub(super) const RUNNING: &str = "running";
const COMPLETE: &str = "complete";
const PARTIAL: &str = "partial";
const FAILED: &str = "failed";

const MAX_QUEUED: usize = 8;
const MAX_ENDED: usize = 32;

#[derive(Default)]
pub(super) struct Runs {
    state: Mutex<State>,
    submitted: Notify,
}

#[derive(Default)]
struct State {
    /// The first one is being created.
    queue: VecDeque<Run>,
    ended: VecDeque<BackupRun>,
}

#[derive(Clone)]
pub(super) struct Run {
    pub(super) status: BackupRun,
    pub(super) selection: TopicSelection,
    pub(super) deadline: Instant,
}

impl Runs {
    /// Queues a backup, unless its request is known. It cannot join a running one, which lacks the newest records.
    pub(super) fn submit(
        &self,
        status: BackupRun,
        selection: TopicSelection,
        within: Duration,
    ) -> Result<BackupRun, AdminError> {
        let mut state = self.lock();
        if let Some(known) = state.find(&status.request_id) {
            return Ok(known);
        }
        if state.queue.len() >= MAX_QUEUED {
            let message = format!("{MAX_QUEUED} backups are waiting already");
            return Err(AdminError::new(Code::Overloaded, message).hint("chronikctl backup status"));
        }

        state.queue.push_back(Run {
            status: status.clone(),
            selection,
            deadline: Instant::now() + within,
        });
        self.submitted.notify_one();
        Ok(status)
    }

    pub(super) fn find(&self, request_id: &str) -> Option<BackupRun> {
        self.lock().find(request_id)
    }

    pub(super) fn current(&self) -> Option<Run> {
        self.lock().queue.front().cloned()
    }

    /// Returns the running backup, or else the one that ended last.
    pub(super) fn latest(&self) -> Option<BackupRun> {
        let state = self.lock();
        let running = state.queue.front().map(|run| &run.status);
        running.or(state.ended.back()).cloned()
    }

    pub(super) fn has_last_failed(&self) -> bool {
        self.lock()
            .ended
            .back()
            .is_some_and(|run| run.state == FAILED)
    }

    pub(super) async fn await_next(&self) -> Run {
        loop {
            if let Some(run) = self.current() {
                return run;
            }
            self.submitted.notified().await;
        }
    }

    pub(super) fn update_current(&self, change: impl FnOnce(&mut BackupRun)) {
        if let Some(run) = self.lock().queue.front_mut() {
            change(&mut run.status);
        }
    }

    pub(super) fn end_current(&self, result: Result<(), String>) {
        let mut state = self.lock();
        if let Some(run) = state.queue.pop_front() {
            state.record_outcome(run.status, result);
        }
    }

    /// Forgets all unfinished backups, so that their requesters ask the new metadata leader.
    pub(super) fn clear_queue(&self) {
        self.lock().queue.clear();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn find(&mut self, request_id: &str) -> Option<BackupRun> {
        self.update_waiting();
        let mut all = self.queue.iter().map(|run| &run.status).chain(&self.ended);
        all.find(|run| run.request_id == request_id).cloned()
    }

    /// Tells the waiting backups what holds up the running one, and fails those whose time is over.
    fn update_waiting(&mut self) {
        let Some(running) = self.queue.front().map(|run| run.status.clone()) else {
            return;
        };
        for mut waiting in self.queue.split_off(1) {
            waiting.status.problems.clone_from(&running.problems);
            if Instant::now() < waiting.deadline {
                self.queue.push_back(waiting);
            } else {
                let error = "an earlier backup is still running; see `chronikctl backup status`";
                self.record_outcome(waiting.status, Err(error.to_owned()));
            }
        }
    }

    fn record_outcome(&mut self, mut status: BackupRun, result: Result<(), String>) {
        let coverage = status.coverage.as_ref();
        let is_partial = coverage.is_some_and(|coverage| coverage.missing_partitions > 0);
        match result {
            Ok(()) if is_partial => status.state = PARTIAL.to_owned(),
            Ok(()) => status.state = COMPLETE.to_owned(),
            Err(error) => {
                status.state = FAILED.to_owned();
                status.error = Some(error);
            }
        }

        if self.ended.len() == MAX_ENDED {
            self.ended.pop_front();
        }
        self.ended.push_back(status);
    }
}
