//! Creates the file of the next segment, from a preallocated spare if possible.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::format::segment::{Layout, SegmentHeader};
use crate::io::{
    AlignedBuffer, create_reserved, is_disk_full, open_write, random_salt, sync_directory,
};
use crate::limits::BLOCK_BYTES;
use crate::maintenance::remove_if_exists;
use crate::options::Options;

/// A file in the pool that is ready to become a segment.
#[derive(Debug)]
pub(crate) struct Spare {
    pub(crate) path: PathBuf,
    /// The segment whose bytes it still has; `None` if it is filled with zeros.
    pub(crate) previous_segment: Option<u32>,
}

/// Stands for the earlier use of a file that another process has left. It counts as older than any segment.
pub(crate) const UNKNOWN_SEGMENT: u32 = 0;

/// The description of a segment that is about to be created.
pub(crate) struct NextSegment<'a> {
    pub(crate) layout: &'a Layout,
    pub(crate) options: &'a Options,
    pub(crate) direct: bool,
    pub(crate) number: u32,
    pub(crate) first_lsn: u64,
    pub(crate) segment_bytes: u64,
}

/// A file in the log's directory that has a durable header and no frames.
pub(crate) struct NewSegmentFile {
    pub(crate) file: File,
    pub(crate) salt: u32,
    pub(crate) was_spare: bool,
    /// See [`Spare::previous_segment`].
    pub(crate) previous_segment: Option<u32>,
}

impl NextSegment<'_> {
    /// Takes the oldest spare, or creates a new file. The last spare is a reserve: it leaves room for the records that
    /// trim the log once the disk is full, so it is taken only when no new file can be created.
    pub(super) fn take_file(&self, spares: &mut VecDeque<Spare>) -> io::Result<NewSegmentFile> {
        if spares.len() > 1 {
            return self.take_spare(spares);
        }
        match self.activate_file(None) {
            Err(error) if is_disk_full(&error) => self.take_spare(spares),
            result => result,
        }
    }

    fn take_spare(&self, spares: &mut VecDeque<Spare>) -> io::Result<NewSegmentFile> {
        let are_spares_too_short = self.segment_bytes > self.options.segment_bytes;
        if are_spares_too_short {
            return self.activate_file(None);
        }

        let spare = spares.front().ok_or(io::ErrorKind::StorageFull)?;
        let activated = self.activate_file(Some(spare))?;
        spares.pop_front();
        Ok(activated)
    }

    /// Turns a spare file, or a new one, into this segment. The header is synced before the file is renamed, so that
    /// every file in the log's directory has a valid header whenever the process stops.
    pub(crate) fn activate_file(&self, spare: Option<&Spare>) -> io::Result<NewSegmentFile> {
        let path = match spare {
            Some(spare) => spare.path.clone(),
            None => self.create_file()?,
        };

        let salt = random_salt()?;
        let file = match self.write_header(&path, salt) {
            Ok(file) => file,
            // Nothing was acknowledged in a spare, so a bad one is used up and replaced by a new file.
            Err(error) if spare.is_some() && !is_disk_full(&error) => {
                remove_if_exists(&path)?;
                return Ok(NewSegmentFile {
                    was_spare: true,
                    ..self.activate_file(None)?
                });
            }
            Err(error) => return Err(error),
        };

        std::fs::rename(&path, self.layout.segment(self.number))?;
        sync_directory(&self.layout.log)?;
        sync_directory(&self.layout.pool)?;
        Ok(NewSegmentFile {
            file,
            salt,
            was_spare: spare.is_some(),
            previous_segment: spare.and_then(|spare| spare.previous_segment),
        })
    }

    fn create_file(&self) -> io::Result<PathBuf> {
        let path = self.layout.pool.join("next.part");
        if let Err(error) = create_reserved(&path, self.segment_bytes) {
            remove_if_exists(&path)?;
            return Err(error);
        }
        Ok(path)
    }

    fn write_header(&self, path: &Path, salt: u32) -> io::Result<File> {
        let header = SegmentHeader {
            node_uuid: self.options.node_uuid,
            number: self.number,
            salt,
            first_lsn: self.first_lsn,
            segment_bytes: self.segment_bytes,
        };
        let mut page = AlignedBuffer::new(BLOCK_BYTES);
        header.write(page.bytes_mut());

        let file = open_write(path, self.direct)?;
        file.write_all_at(page.bytes(), 0)?;
        file.sync_all()?;
        Ok(file)
    }
}
