//! The scrubber reads every sealed segment and cold file once per interval, to find damage before a consumer does.
//!
//! [`state`] decides what is read when, and is kept in `<data_dir>/scrub.json`; [`worker`] is the thread that owns it.
//! [`Scrubber`] is the handle of the shard and of the admin API.

mod state;
mod worker;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use chronik_wal::{ColdStore, FileId};
use tokio::sync::{oneshot, watch};

use super::inboxes::Inboxes;
use crate::telemetry::metrics::Metrics;
use worker::Worker;

pub(crate) use state::{Pass, PassState, Scope, Status};

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) data_dir: PathBuf,
    pub(crate) interval: Duration,
    pub(crate) bytes_per_second: u64,
}

#[derive(Clone)]
pub(crate) struct Scrubber {
    commands: SyncSender<Command>,
    status: watch::Receiver<Status>,
}

/// A reply is sent once the status shows the command's effect.
enum Command {
    Request(Option<Scope>, oneshot::Sender<()>),
    Cancel(oneshot::Sender<()>),
    RememberDamage(FileId),
    Stop(oneshot::Sender<()>),
}

impl Scrubber {
    pub(super) fn start(
        settings: Settings,
        store: ColdStore,
        inboxes: Inboxes,
        metrics: Arc<Metrics>,
    ) -> io::Result<Scrubber> {
        let (commands, inbox) = sync_channel(state::MAX_DAMAGED_FILES);
        let (worker, status) = Worker::new(settings, store, inbox, inboxes, metrics);
        let thread = std::thread::Builder::new().name("scrubber".to_owned());
        thread.spawn(move || worker.run())?;
        Ok(Scrubber { commands, status })
    }

    pub(crate) fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Starts a pass now, in place of an earlier requested one. `None` if the scrubber is stopping or overloaded.
    pub(crate) async fn request_pass(&self, scope: Option<Scope>) -> Option<()> {
        self.call(|reply| Command::Request(scope, reply)).await
    }

    pub(crate) async fn cancel_passes(&self) -> Option<()> {
        self.call(Command::Cancel).await
    }

    /// Has a damaged file verified first after a restart. The shard keeps its list of damage only in memory, so this is
    /// how it learns of the damage again.
    pub(super) fn remember_damage(&self, file: FileId) {
        // A file that is dropped here is still part of the next pass.
        _ = self.commands.try_send(Command::RememberDamage(file));
    }

    /// Returns once the scrubber has stored its position and holds no file.
    pub(crate) async fn stop(&self) {
        let (reply, stopped) = oneshot::channel();
        let commands = self.commands.clone();
        _ = tokio::task::spawn_blocking(move || commands.send(Command::Stop(reply)).is_ok()).await;
        _ = stopped.await;
    }

    async fn call(&self, command: impl FnOnce(oneshot::Sender<()>) -> Command) -> Option<()> {
        let (reply, done) = oneshot::channel();
        self.commands.try_send(command(reply)).ok()?;
        done.await.ok()
    }
}
