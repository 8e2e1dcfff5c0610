//! References to cold files. Like a segment, a file is deleted only once it has left the log and no plan holds it.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::cold::{ColdDirectory, ColdError, ColdFile, ColdReader, DamagedRange};
use crate::error::{Damage, FileId, ReadError};
use crate::maintenance::jobs::Jobs;
use crate::options::{CutEntry, Options, StageHook};
use crate::read::open_files::OpenFiles;
use crate::record::{GroupUid, Trim};
use crate::stats::Counters;

/// What all threads that work with the cold files of one log share.
#[derive(Debug)]
pub(crate) struct ColdContext {
    pub(crate) directory: Arc<ColdDirectory>,
    pub(crate) jobs: Jobs,
    pub(crate) counters: Arc<Counters>,
    /// Above the generation of every file on disk, once the mover has looked for unknown files.
    pub(crate) next_generation: AtomicU64,
    pub(crate) direct: bool,
    pub(crate) cut_entry: CutEntry,
    pub(crate) on_stage: StageHook,
}

impl ColdContext {
    pub(crate) fn new(options: &Options, direct: bool, files: Arc<OpenFiles>, jobs: Jobs) -> Self {
        let directory = ColdDirectory::new(&options.dir, files, direct);
        Self {
            directory: Arc::new(directory),
            jobs,
            counters: Arc::default(),
            next_generation: AtomicU64::new(1),
            direct,
            cut_entry: options.cut_entry,
            on_stage: options.on_stage.clone(),
        }
    }

    /// Makes sure that no new file gets this generation.
    pub(crate) fn reserve_generation(&self, generation: u64) {
        let next = generation.saturating_add(1);
        self.next_generation.fetch_max(next, Ordering::Relaxed);
    }
}

/// A cold file as of one descriptor, and a reference that keeps it from being unlinked.
#[derive(Debug, Clone)]
pub(crate) struct HeldFile {
    pub(crate) file: ColdFile,
    hold: Arc<Hold>,
}

/// Shared by all descriptors of a file that grows.
#[derive(Debug)]
struct Hold {
    context: Arc<ColdContext>,
    group: GroupUid,
    /// Any descriptor of the file; only its name is used.
    file: ColdFile,
    /// Whether the manifest, or the checkpoint on disk, lists the file.
    is_listed: AtomicBool,
}

impl Drop for Hold {
    fn drop(&mut self) {
        if !*self.is_listed.get_mut() {
            // If the maintenance thread is gone, the next start finds an unknown file.
            self.context.jobs.unlink(self.group, self.file);
        }
    }
}

impl HeldFile {
    /// The file is unlinked with its last reference, unless it is listed by then.
    pub(crate) fn new(context: &Arc<ColdContext>, group: GroupUid, file: ColdFile) -> Self {
        let hold = Arc::new(Hold {
            context: Arc::clone(context),
            group,
            file,
            is_listed: AtomicBool::new(false),
        });
        Self { file, hold }
    }

    pub(crate) fn set_listed(&self, is_listed: bool) {
        self.hold.is_listed.store(is_listed, Ordering::Release);
    }

    /// Whether both describe the same file, perhaps at different lengths.
    pub(crate) fn is_same_file(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.hold, &other.hold)
    }

    /// Its last entry.
    pub(crate) fn end(&self) -> Trim {
        Trim {
            index: self.file.last_index,
            term: self.file.last_term,
            offset: self.file.next_offset,
        }
    }

    pub(crate) fn id(&self) -> FileId {
        FileId::Cold {
            group: self.hold.group,
            first_index: self.file.first_index,
            generation: self.file.generation,
        }
    }

    pub(crate) fn path(&self) -> PathBuf {
        let directory = &self.hold.context.directory;
        directory.path(self.hold.group, &self.file)
    }

    pub(crate) fn reader(&self) -> ColdReader<'_> {
        let directory = &self.hold.context.directory;
        directory.reader(self.hold.group, self.file)
    }

    pub(crate) fn read_error(&self, error: ColdError) -> ReadError {
        match error {
            ColdError::Io { path, source } => ReadError::Io { path, source },
            ColdError::Damaged(range) => ReadError::Damaged(self.damage(range)),
        }
    }

    pub(crate) fn damage(&self, range: DamagedRange) -> Damage {
        Damage {
            index: range.indexes.start,
            last_index: range.indexes.end.saturating_sub(1),
            first_offset: range.offsets.start,
            next_offset: range.offsets.end,
            file: self.id(),
            path: range.path,
            position: range.position,
            reason: range.reason,
        }
    }
}
