//! Cuts consecutive entries of one group into cold files, for a round or a replacement.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_fault::injected;

use crate::cold::{ColdFile, ColdWriter, Gap, WritePool};
use crate::error::WalError;
use crate::io::{open_write, sync_directory};
use crate::limits::{COLD_FILE_MIN_BYTES, COLD_FILES_BY_TIME};
use crate::maintenance::failed;
use crate::mover::held::{ColdContext, HeldFile};
use crate::record::{GroupUid, MovePolicy, Row};

/// Dropping it deletes the files that it created.
#[derive(Debug)]
pub(crate) struct Output {
    context: Arc<ColdContext>,
    pool: Arc<WritePool>,
    group: GroupUid,
    policy: MovePolicy,
    open: Option<(ColdWriter, HeldFile)>,
    written: Written,
    is_empty: bool,
    /// How many files it has ended for their timestamps.
    time_cuts: usize,
}

/// Complete files, in the order of the log.
#[derive(Debug, Default)]
pub(crate) struct Written {
    /// The first file as it was before, if it has grown.
    pub(crate) resumed: Option<HeldFile>,
    pub(crate) files: Vec<HeldFile>,
}

impl Output {
    /// Entries go to the end of the open file `resumed`, or to a new file.
    pub(crate) fn new(
        context: &Arc<ColdContext>,
        pool: &Arc<WritePool>,
        group: GroupUid,
        policy: MovePolicy,
        resumed: Option<HeldFile>,
    ) -> Self {
        let open = resumed.clone().map(|held| {
            let writer = ColdWriter::resume(&context.directory, pool, group, held.file);
            (writer, held)
        });
        Self {
            context: Arc::clone(context),
            pool: Arc::clone(pool),
            group,
            policy,
            open,
            written: Written {
                resumed,
                files: Vec::new(),
            },
            is_empty: true,
            time_cuts: 0,
        }
    }

    pub(crate) fn push(&mut self, row: &Row, stored: &[u8]) -> Result<(), WalError> {
        let writer = self.writer_for(row.index, row.max_ts);
        let pushed = writer.and_then(|writer| writer.push(row, stored));
        pushed.map_err(|source| self.write_error(source))
    }

    pub(crate) fn push_gap(&mut self, gap: Gap) -> Result<(), WalError> {
        let writer = self.writer_for(gap.first_index, i64::MIN);
        let pushed = writer.and_then(|writer| writer.push_gap(gap));
        pushed.map_err(|source| self.write_error(source))
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        let open = self.open.as_ref();
        open.map_or(0, |(writer, _)| writer.buffered_bytes())
    }

    pub(crate) fn flush(&mut self) -> Result<(), WalError> {
        let flushed = self.open.as_mut().map(|(writer, _)| writer.flush());
        let flushed = flushed.unwrap_or(Ok(()));
        flushed.map_err(|source| self.write_error(source))
    }

    /// Starts to write the rest, without waiting for it. Only `finish(false)` may follow.
    pub(crate) fn start_finish(&mut self) -> Result<(), WalError> {
        if !self.is_empty
            && let Some((writer, _)) = &mut self.open
        {
            let started = writer.start_finish();
            return started.map_err(|source| self.write_error(source));
        }
        Ok(())
    }

    /// Writes the rest, without an fsync. The last file stays open unless `close`.
    pub(crate) fn finish(mut self, close: bool) -> Result<Written, WalError> {
        if self.is_empty {
            return Ok(Written::default());
        }
        let ended = self.end_file(close);
        ended.map_err(|source| self.write_error(source))?;
        Ok(self.written)
    }

    fn writer_for(&mut self, index: u64, max_ts: i64) -> io::Result<&mut ColdWriter> {
        self.is_empty = false;
        if let Some((writer, _)) = &self.open {
            let file = writer.file();
            let is_old = self.time_cuts < COLD_FILES_BY_TIME && is_old(&file, max_ts, self.policy);
            if is_old || writer.is_full() || is_large(&file, self.policy) {
                self.time_cuts += usize::from(is_old);
                self.end_file(true)?;
            }
        }

        if self.open.is_none() {
            let generation = self.context.next_generation.fetch_add(1, Ordering::Relaxed);
            let writer = ColdWriter::create(
                &self.context.directory,
                &self.pool,
                self.group,
                index,
                generation,
            )?;
            let held = HeldFile::new(&self.context, self.group, writer.file());
            self.open = Some((writer, held));
        }

        Ok(&mut self.open.as_mut().expect("it was just opened").0)
    }

    fn end_file(&mut self, close: bool) -> io::Result<()> {
        if let Some((writer, mut held)) = self.open.take() {
            held.file = writer.finish(close)?;
            self.written.files.push(held);
        }
        Ok(())
    }

    fn write_error(&self, source: io::Error) -> WalError {
        let directory = self.context.directory.directory(self.group);
        failed("write a file in", &directory, source)
    }
}

/// Whether the policy puts an entry with this timestamp into the next file.
fn is_old(file: &ColdFile, max_ts: i64, policy: MovePolicy) -> bool {
    policy.file_span_ms.is_some_and(|span| {
        file.first_ts >= 0 && max_ts > file.first_ts.saturating_add_unsigned(span)
    })
}

fn is_large(file: &ColdFile, policy: MovePolicy) -> bool {
    policy
        .file_bytes
        .is_some_and(|bytes| file.bytes >= bytes.max(COLD_FILE_MIN_BYTES))
}

impl Written {
    /// What the files have gained on disk.
    pub(crate) fn bytes(&self) -> u64 {
        let len = |held: &HeldFile| held.file.len;
        self.files.iter().map(len).sum::<u64>() - self.resumed.as_ref().map_or(0, len)
    }

    /// Makes the files and their names durable, once [`sync_root`] has done so for the group's directory.
    pub(crate) fn sync(&self) -> Result<(), WalError> {
        if injected!(ColdRecordedBeforeSync) {
            return Ok(());
        }

        for path in self.files.iter().map(HeldFile::path) {
            let synced = open_write(&path, false).and_then(|file| file.sync_data());
            synced.map_err(|source| failed("sync", &path, source))?;
        }

        if self.files.len() > usize::from(self.resumed.is_some()) {
            let mut directory = self.files[0].path();
            directory.pop();
            sync_directory(&directory).map_err(|source| failed("sync", &directory, source))?;
        }
        Ok(())
    }
}

/// Makes the directories of all groups durable.
pub(crate) fn sync_root(context: &ColdContext) -> Result<(), WalError> {
    let synced = context.directory.sync_root();
    synced.map_err(|source| failed("sync", context.directory.root(), source))
}
