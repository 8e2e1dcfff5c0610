//! The mover: a thread that copies committed entries from sealed segments to cold files, a round at a time.
//!
//! The WAL thread plans a round. The mover reads each segment once, writes all files, syncs them, and reports. The WAL
//! thread then changes the manifest and asks for a checkpoint, and only that frees the segments. Compaction, repair and
//! scrubbing use the same parts on the callers' threads. Between two rounds, the mover also cuts deleted records out of
//! cold files.

pub(crate) mod cut;
pub(crate) mod held;
pub(crate) mod live;
pub(crate) mod output;
mod pace;
pub(crate) mod prepend;
pub(crate) mod replacement;
pub(crate) mod scrub;
pub(crate) mod store;
mod sweep;

use std::cmp::Reverse;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use rustc_hash::FxHashMap;

use crate::cold::{ColdFile, WritePool};
use crate::error::{Damage, ReplaceError, WalError};
use crate::io::is_disk_full;
use crate::limits::{
    MOVE_BUFFER_BYTES, MOVE_BYTES_PER_S, MOVE_IDLE_BYTES_PER_S, MOVE_SYNC_COST_BYTES,
    MOVE_WRITES_IN_FLIGHT,
};
use crate::maintenance::{Job, Report, failed, lower_priority};
use crate::options::Stage;
use crate::record::{GroupUid, MovePolicy, Row};
use crate::stats::Counters;
use crate::write::appender::AbortOnPanic;

use self::cut::{Cut, cut_files};
use self::held::{ColdContext, HeldFile};
use self::live::{LiveEntries, Source};
use self::output::{Output, Written, sync_root};
use self::pace::Pace;
use self::store::ColdStore;

/// A mover that has had no round for this long gives up its buffers and its writing threads.
const POOL_IDLE_AFTER: Duration = Duration::from_secs(30);

/// A job for the mover, which has one at a time.
#[derive(Debug)]
pub(crate) enum MoverJob {
    Round(Round),
    Cut(Cut),
}

/// What one round moves.
#[derive(Debug, Default)]
pub(crate) struct Round {
    pub(crate) targets: FxHashMap<GroupUid, Target>,
    /// In this order every group's spans follow each other. A source has at most one span of a group.
    pub(crate) sources: Vec<Source>,
    /// Upper bound of the space that it takes.
    pub(crate) disk_bytes: u64,
    /// The ballast file, if the round needs its space.
    pub(crate) ballast: Option<PathBuf>,
    /// Whether other work waits for the round, which then runs faster.
    pub(crate) is_awaited: bool,
}

/// Where a group's entries go.
#[derive(Debug)]
pub(crate) struct Target {
    /// Tells this log of the group from one that a snapshot or a new creation begins during the round.
    pub(crate) install_lsn: u64,
    pub(crate) policy: MovePolicy,
    pub(crate) resumed: Option<HeldFile>,
}

/// The result of a round. A group that could not be written does not hold back the others.
#[derive(Debug, Default)]
pub(crate) struct Moved {
    pub(crate) groups: Vec<MovedGroup>,
    pub(crate) error: Option<WalError>,
    /// How fast it would have been without pacing.
    pub(crate) bytes_per_s: u64,
}

/// Durable files with a group's entries up to the first damaged one.
#[derive(Debug)]
pub(crate) struct MovedGroup {
    pub(crate) group: GroupUid,
    pub(crate) install_lsn: u64,
    /// `None` if they could not be written.
    pub(crate) written: Option<Written>,
    pub(crate) damage: Option<Damage>,
}

/// The mover's thread. `known` are the files of the checkpoint that the log started from.
pub(crate) fn run(store: &ColdStore, known: Vec<(GroupUid, ColdFile)>, jobs: &Receiver<MoverJob>) {
    let _abort = AbortOnPanic;
    let ColdStore { context, reporter } = store;
    run_in_background(&context.counters, || sweep::discard_unknown(context, known));
    reporter.send(Report::Swept);

    while let Ok(first) = jobs.recv() {
        let pool = Arc::new(WritePool::with_threads(MOVE_WRITES_IN_FLIGHT));
        let mut next = Some(first);
        while let Some(job) = next {
            reporter.send(match job {
                MoverJob::Round(round) => Report::Moved(move_round(context, &pool, round)),
                MoverJob::Cut(cut) => run_cut(store, &cut),
            });
            next = jobs.recv_timeout(POOL_IDLE_AFTER).ok();
        }
    }
}

fn run_cut(store: &ColdStore, cut: &Cut) -> Report {
    let mut result = Err(ReplaceError::Stopped);
    run_in_background(&store.context.counters, || result = cut_files(store, cut));
    Report::Cut {
        group: cut.group,
        result,
    }
}

fn move_round(context: &Arc<ColdContext>, pool: &Arc<WritePool>, round: Round) -> Moved {
    if let Some(ballast) = &round.ballast {
        context.counters.lend_ballast(true);
        // It may be gone already.
        let _ = std::fs::remove_file(ballast);
        context.counters.set_disk_full(true);
        // The maintenance thread ends that state.
        context.jobs.try_send(Job::Recycle);
    }

    let outputs = round.targets.iter().map(|(group, target)| {
        let output = Output::new(context, pool, *group, target.policy, target.resumed.clone());
        (*group, output)
    });
    let base_bytes_per_s = if round.is_awaited {
        MOVE_BYTES_PER_S
    } else {
        MOVE_IDLE_BYTES_PER_S
    };
    let mut copy = RoundCopy {
        context,
        outputs: outputs.collect(),
        damage: FxHashMap::default(),
        buffered_bytes: 0,
        flush_at_bytes: MOVE_BUFFER_BYTES,
        error: None,
        pace: Pace::new(&context.counters, base_bytes_per_s),
    };
    let mut written = copy.run(round.sources).unwrap_or_default();
    // A round that stopped early still has writes in flight. They must complete before their files are cut back.
    copy.outputs.clear();

    let is_abandoned = copy.is_abandoned();
    let mut groups = Vec::new();

    for (group, target) in round.targets {
        let written = written.remove(&group);
        if let (None, Some(resumed)) = (&written, &target.resumed) {
            sweep::discard_tail(&resumed.path(), &resumed.file);
        }
        if !is_abandoned {
            groups.push(MovedGroup {
                group,
                install_lsn: target.install_lsn,
                written,
                damage: copy.damage.remove(&group),
            });
        }
    }

    context.counters.lend_ballast(false);
    Moved {
        groups,
        bytes_per_s: copy.pace.unpaced_bytes_per_s(),
        error: copy.error,
    }
}

/// A round in progress.
struct RoundCopy<'a> {
    context: &'a ColdContext,
    /// The groups that could be written so far.
    outputs: FxHashMap<GroupUid, Output>,
    damage: FxHashMap<GroupUid, Damage>,
    buffered_bytes: usize,
    flush_at_bytes: usize,
    error: Option<WalError>,
    pace: Pace<'a>,
}

impl RoundCopy<'_> {
    /// Returns the durable files of each group; `None` if there are none at all.
    fn run(&mut self, sources: Vec<Source>) -> Option<FxHashMap<GroupUid, Written>> {
        let context = self.context;
        for source in sources {
            let mut copied = None;
            run_in_background(&context.counters, || copied = self.copy_source(source));
            copied?;
        }

        let mut finishing = Vec::new();
        for (group, mut output) in std::mem::take(&mut self.outputs) {
            match output.start_finish() {
                Ok(()) => finishing.push((group, output)),
                Err(error) => self.fail(group, error),
            }
            self.account(0)?;
        }

        let mut written = Vec::new();
        for (group, output) in finishing {
            match output.finish(false) {
                Ok(files) => written.push((group, files)),
                Err(error) => self.fail(group, error),
            }
            self.account(0)?;
        }

        self.context.on_stage.reach(Stage::Written);
        // With all files written first, one commit of the file system's journal serves all the fsyncs.
        if written.iter().any(|(_, files)| !files.files.is_empty())
            && let Err(error) = sync_root(self.context)
        {
            self.error = Some(error);
            return None;
        }

        let mut synced = FxHashMap::default();
        for (group, files) in written {
            match files.sync() {
                Ok(()) => _ = synced.insert(group, files),
                Err(error) => self.fail(group, error),
            }
            self.account(MOVE_SYNC_COST_BYTES)?;
        }

        self.context.on_stage.reach(Stage::Synced);
        Some(synced)
    }

    fn copy_source(&mut self, mut source: Source) -> Option<()> {
        source.spans.retain(|(group, _)| {
            self.outputs.contains_key(group) && !self.damage.contains_key(group)
        });
        let path = source.segment.path().to_owned();
        let mut entries = LiveEntries::new(source, self.context.direct);
        loop {
            let mut bytes = 0;
            let stepped = entries.step(|group, row, stored| {
                bytes = stored.len() as u64;
                self.push(group, row, stored);
            });
            match stepped {
                Ok(true) => self.account(bytes)?,
                Ok(false) => break,
                Err(error) => {
                    self.error = Some(failed("read", &path, io::Error::other(error)));
                    return None;
                }
            }
        }

        self.damage.extend(entries.take_damage());
        Some(())
    }

    fn push(&mut self, group: GroupUid, row: &Row, stored: &[u8]) {
        let Some(output) = self.outputs.get_mut(&group) else {
            return;
        };

        self.buffered_bytes = self.buffered_bytes.saturating_sub(output.buffered_bytes());
        match output.push(row, stored) {
            Ok(()) => self.buffered_bytes += output.buffered_bytes(),
            Err(error) => self.fail(group, error),
        }

        if self.buffered_bytes > self.flush_at_bytes {
            self.flush_fullest();
        }
    }

    /// Writes the fullest buffers until a quarter of the budget is free.
    fn flush_fullest(&mut self) {
        let outputs = self.outputs.iter();
        let sizes = outputs.map(|(group, output)| (Reverse(output.buffered_bytes()), *group));
        let mut sizes = Vec::from_iter(sizes);
        sizes.sort_unstable();
        self.buffered_bytes = sizes.iter().map(|(Reverse(bytes), _)| bytes).sum();

        for (Reverse(bytes), group) in sizes {
            if self.buffered_bytes <= MOVE_BUFFER_BYTES / 4 * 3 {
                break;
            }
            let output = self.outputs.get_mut(&group).expect("it was just listed");
            self.buffered_bytes -= bytes;
            match output.flush() {
                Ok(()) => self.buffered_bytes += output.buffered_bytes(),
                Err(error) => self.fail(group, error),
            }
        }

        // Each group keeps a partial sector, which very many groups cannot fit into the budget.
        self.flush_at_bytes = MOVE_BUFFER_BYTES.max(self.buffered_bytes + MOVE_BUFFER_BYTES / 4);
    }

    fn fail(&mut self, group: GroupUid, error: WalError) {
        self.outputs.remove(&group);
        if !self.is_abandoned() {
            self.error = Some(error);
        }
    }

    /// A part of a round frees no segment, so on a full disk all of it is discarded.
    fn is_abandoned(&self) -> bool {
        matches!(&self.error, Some(WalError::Io { source, .. }) if is_disk_full(source))
            || self.context.counters.is_closing()
    }

    /// Keeps to the pace; returns `None` if the round is abandoned.
    fn account(&mut self, bytes: u64) -> Option<()> {
        self.pace.wait_after(bytes);
        if self.is_abandoned() { None } else { Some(()) }
    }
}

/// Runs `work` at a low priority, unless the mover is behind. A thread without privileges cannot get its priority back
/// once it has lowered it, so this takes a thread of its own.
fn run_in_background(counters: &Counters, work: impl FnOnce() + Send) {
    let mut work = Some(work);
    if !counters.is_move_urgent() {
        std::thread::scope(|scope| {
            let builder = std::thread::Builder::new().name("wal-mover".to_owned());
            // If no thread can be started, the work is still there afterwards.
            let _ = builder.spawn_scoped(scope, || {
                lower_priority();
                if let Some(work) = work.take() {
                    work();
                }
            });
        });
    }

    if let Some(work) = work {
        work();
    }
}
