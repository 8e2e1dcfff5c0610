//! Starts the three threads of a recovered log: the WAL thread, which appends, and the maintenance thread and the mover,
//! which take jobs from it and report back.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use chronik_inbox::{Sender, inbox};

use super::{Recovered, io_error};
use crate::cold::ColdFile;
use crate::error::OpenError;
use crate::event::WalEvent;
use crate::format::index_file::SealEvent;
use crate::format::segment::{Layout, Segment};
use crate::io::open_write;
use crate::limits::{BLOCK_BYTES, QUEUE_COMMANDS, QUEUE_REPORTS};
use crate::maintenance::jobs::{JobReceiver, Jobs};
use crate::maintenance::pool::Pool;
use crate::maintenance::{Job, Maintenance, Report, SealJob};
use crate::mover;
use crate::mover::held::ColdContext;
use crate::mover::store::{ColdStore, Reporter};
use crate::options::Options;
use crate::read::index::Index;
use crate::read::open_files::OpenFiles;
use crate::read::reader::Reader;
use crate::record::GroupUid;
use crate::stats::Counters;
use crate::write::appender::{
    Active, Appender, Command, LoopState, Moves, NextSegment, Spare, UNKNOWN_SEGMENT,
};
use crate::write::manifest::LogManifest;
use crate::write::manifest::rules::Rules;
use crate::write::writer::Writer;

impl Recovered {
    /// Returns the index of entry locations.
    pub fn index(&self) -> &Index {
        &self.index
    }

    /// Starts the threads. `sink` is called on the WAL thread and must not block.
    pub fn start<T, S>(self, sink: S) -> Result<(Writer<T>, Reader, Index), OpenError>
    where
        T: Send + std::fmt::Debug + 'static,
        S: FnMut(WalEvent<T>) + Send + 'static,
    {
        let Self {
            mut index,
            mut parts,
            durable_lsn,
            direct_io,
            ..
        } = self;

        // Writing continues in the newest segment, after its last valid frame. A new log has none yet.
        let next_lsn = durable_lsn + 1;
        let newest_number = parts.next_number - 1;
        let newest = parts
            .unsealed
            .pop_if(|newest| newest.segment.short_number() == newest_number);
        let active = match newest {
            Some(newest) => reopen_as_active(newest, direct_io)?,
            None => parts.create_active(&mut index, next_lsn, direct_io)?,
        };

        let (commands, command_receiver) = inbox(QUEUE_COMMANDS);
        let (reports, report_receiver) = sync_channel::<Report>(QUEUE_REPORTS);
        let counters = Arc::clone(&parts.context.counters);

        // The previous process may have stopped before it had freed everything.
        counters.set_wants_checkpoint(true);

        Counters::set(
            &counters.keep_bytes,
            Rules::new(&parts.options).keep_bytes(),
        );
        Counters::set(&counters.index_budget_bytes, parts.options.index_bytes);
        let erase_within_ms = parts.manifest.deletions().deadline_ms().unsigned_abs();
        Counters::set(&counters.erase_within_ms, erase_within_ms);
        Counters::set(&counters.durable_lsn, durable_lsn);
        Counters::set(&counters.checkpoint_lsn, self.checkpoint_lsn);

        let to_wake: Sender<Command<T>> = commands.clone();
        let reader = Reader::new(direct_io, &parts.options);
        let reporter = Reporter {
            reports,
            // A full queue wakes the WAL thread as well.
            wake: Arc::new(move || drop(to_wake.try_send(Command::Wake))),
        };
        let maintenance = Maintenance::new(
            parts.layout.clone(),
            parts.pool,
            &parts.context,
            parts.job_receiver,
            reporter.clone(),
        )
        .with_cache(reader.cache());
        let maintenance = spawn("wal-maintenance", &parts.layout.log, move || {
            maintenance.run()
        })?;

        let cold_store = ColdStore {
            context: parts.context,
            reporter,
        };
        let (mover_jobs, mover_receiver) = sync_channel(1);
        let store = cold_store.clone();
        let known = parts.known_cold;
        let mover = spawn("wal-mover", &parts.layout.log, move || {
            mover::run(&store, known, &mover_receiver)
        })?;

        // The other replayed segments are full, and get their index files in the background.
        let has_deletions = parts.manifest.deletions().oldest().is_some();
        let backlog: VecDeque<Job> = parts
            .unsealed
            .into_iter()
            .map(|full| Job::Seal(full.into_seal_job(has_deletions)))
            .collect();
        let log = parts.layout.log.clone();
        let moves = Moves::new(mover_jobs, mover, &parts.options, parts.spares.len());
        let mut appender = Appender {
            state: LoopState::new(parts.options.frame_max, backlog),
            options: parts.options,
            layout: parts.layout,
            direct: direct_io,
            manifest: parts.manifest,
            active,
            next_lsn,
            spares: parts.spares.into_iter().map(inherit_spare).collect(),
            counters: Arc::clone(&counters),
            commands: command_receiver,
            reports: report_receiver,
            files: parts.files,
            jobs: parts.jobs,
            maintenance,
            moves,
            sink,
        };
        appender.count_segments();
        appender.date_deletions();

        let thread = spawn("chronik-wal", &log, move || appender.run())?;
        let writer = Writer {
            commands,
            counters,
            thread: Some(thread),
            direct_io,
            cold_store,
        };
        Ok((writer, reader, index))
    }
}

/// Internal state that only [`Recovered::start`] needs.
#[derive(Debug)]
pub(super) struct Parts {
    pub(super) options: Options,
    pub(super) layout: Layout,
    pub(super) manifest: LogManifest,
    pub(super) pool: Pool,
    pub(super) spares: Vec<PathBuf>,
    /// Segments without an index file, in order; the newest may become the active one again.
    pub(super) unsealed: Vec<Unsealed>,
    pub(super) next_number: u32,
    pub(super) context: Arc<ColdContext>,
    pub(super) known_cold: Vec<(GroupUid, ColdFile)>,
    pub(super) files: Arc<OpenFiles>,
    pub(super) jobs: Jobs,
    pub(super) job_receiver: JobReceiver,
}

impl Parts {
    fn create_active(
        &mut self,
        index: &mut Index,
        first_lsn: u64,
        direct: bool,
    ) -> Result<Active, OpenError> {
        let spare = self.spares.pop().map(inherit_spare);
        if spare.is_some() {
            self.pool.taken();
        }

        let number = self.next_number;
        let path = self.layout.segment(number);
        let next_segment = NextSegment {
            layout: &self.layout,
            options: &self.options,
            direct,
            number,
            first_lsn,
            segment_bytes: self.options.segment_bytes,
        };
        let new_file = next_segment
            .activate_file(spare.as_ref())
            .map_err(|source| io_error("create", &path, source))?;

        let segment = Arc::new(Segment::new(
            number,
            new_file.salt,
            path,
            Arc::clone(&self.files),
            self.jobs.clone(),
        ));
        index.add_segment(Arc::clone(&segment));
        self.manifest.add_segment(
            Arc::clone(&segment),
            u64::MAX,
            false,
            self.options.segment_bytes,
        );

        Ok(Active {
            segment,
            file: new_file.file,
            position: BLOCK_BYTES as u64,
            segment_bytes: self.options.segment_bytes,
            first_lsn,
            events: Vec::new(),
            erased_entries: 0,
            previous_segment: new_file.previous_segment,
        })
    }
}

fn inherit_spare(path: PathBuf) -> Spare {
    Spare {
        path,
        previous_segment: Some(UNKNOWN_SEGMENT),
    }
}

/// A segment that was read frame by frame.
#[derive(Debug)]
pub(super) struct Unsealed {
    pub(super) segment: Arc<Segment>,
    pub(super) first_lsn: u64,
    pub(super) last_lsn: u64,
    /// Where its valid frames end.
    pub(super) position: u64,
    pub(super) segment_bytes: u64,
    pub(super) events: Vec<(GroupUid, SealEvent)>,
}

impl Unsealed {
    /// `has_deletions` says whether the checkpoint lists any. Those that were replayed cover this segment as a whole.
    fn into_seal_job(self, has_deletions: bool) -> SealJob {
        let Self {
            segment,
            first_lsn,
            last_lsn,
            position,
            events,
            ..
        } = self;
        SealJob {
            segment,
            first_lsn,
            last_lsn,
            events,
            stale_from: if has_deletions { Some(position) } else { None },
        }
    }
}

fn reopen_as_active(newest: Unsealed, direct: bool) -> Result<Active, OpenError> {
    let Unsealed {
        segment,
        first_lsn,
        position,
        segment_bytes,
        events,
        ..
    } = newest;

    let file = open_write(segment.path(), direct)
        .map_err(|source| io_error("open", segment.path(), source))?;

    // The segment is active again, so the bytes after this position are no longer final.
    segment.set_written(position);
    Ok(Active {
        segment,
        file,
        position,
        segment_bytes,
        first_lsn,
        erased_entries: events
            .iter()
            .map(|(_, event)| event.omitted_entries())
            .sum(),
        events,
        previous_segment: Some(UNKNOWN_SEGMENT),
    })
}

fn spawn(
    name: &str,
    log: &Path,
    run: impl FnOnce() + Send + 'static,
) -> Result<std::thread::JoinHandle<()>, OpenError> {
    let spawned = std::thread::Builder::new().name(name.to_owned()).spawn(run);
    spawned.map_err(|source| io_error("start a thread for", log, source))
}
