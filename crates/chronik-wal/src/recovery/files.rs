//! Lists the segments of a log, and reads their headers and those of their index files.
//!
//! A flaw of a file is only noted here. Whether the log can do without it depends on the checkpoint, and `replay` decides.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::salvage::Salvage;
use super::{corrupt, io_error};
use crate::error::OpenError;
use crate::format::checkpoint_copies::COPY_NAME;
use crate::format::index_file::{Directory, RowRange};
use crate::format::segment::{Layout, SegmentHeader, rows_path};
use crate::io::{is_unreadable, open_read};
use crate::limits::{BLOCK_BYTES, SEGMENT_MAX_BYTES};
use crate::maintenance::remove_if_exists;
use crate::options::Options;

/// The first LSN of a segment whose header is damaged and could not be replaced. Real LSNs begin at 1.
pub(super) const UNKNOWN_LSN: u64 = 0;

/// A segment file as found on disk.
pub(super) struct SegmentFile {
    pub(super) path: PathBuf,
    pub(super) header: SegmentHeader,
    /// The table of contents of its index file; `None` if that is missing or damaged.
    pub(super) index_file: Option<Directory>,
    pub(super) flaw: Option<Flaw>,
}

/// What is wrong with a segment file as a whole.
#[derive(Debug)]
pub(super) enum Flaw {
    /// The header is taken from the index file. Without one, it still lacks the salt and the first lsn.
    Header(OpenError),
    /// The file is longer or shorter than its header says.
    Length,
    /// Only its index file is there.
    Missing,
}

/// Returns the segment files in the order of their numbers.
///
/// The ranges for which `is_dead` holds are left out as each index file is read. Old segments may list many more of those
/// than the index has memory for. To the replay this is the same as if they had been in a segment that was recycled.
pub(super) fn list_segments(
    layout: &Layout,
    options: &Options,
    salvage: &mut Salvage,
    is_dead: impl Fn(&RowRange) -> bool,
) -> Result<Vec<SegmentFile>, OpenError> {
    let directory = &layout.log;
    let failed = |source| io_error("read", directory, source);
    let mut found = Vec::new();
    let entries = match std::fs::read_dir(directory) {
        // Only an offline check finds no directory, because a start creates it.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Ok(found);
        }
        entries => entries.map_err(failed)?,
    };

    for entry in entries {
        let path = entry.map_err(failed)?.path();
        let segment = path.with_extension("seg");
        let is_segment = match path.extension().and_then(|extension| extension.to_str()) {
            Some("seg") => true,
            // An index file without its segment still tells which entries are lost.
            Some("idx") => !segment.exists(),
            // Unfinished files left by the previous process.
            Some("tmp" | "part") if !salvage.is_read_only() && !path.ends_with(COPY_NAME) => {
                remove_if_exists(&path).map_err(failed)?;
                false
            }
            _ => false,
        };

        if is_segment {
            match read_segment_file(segment, options, salvage) {
                Ok(Some(mut file)) => {
                    if let Some(index_file) = &mut file.index_file {
                        index_file.ranges.retain(|range| !is_dead(range));
                        index_file.ranges.shrink_to_fit();
                    }
                    found.push(file);
                }
                Ok(None) => {}
                Err(error) => salvage.fail_unless_read_only(error)?,
            }
        }
    }

    found.sort_by_key(|found| found.header.number);
    Ok(found)
}

/// Returns `None` if there is neither a segment nor an intact index file.
fn read_segment_file(
    path: PathBuf,
    options: &Options,
    salvage: &mut Salvage,
) -> Result<Option<SegmentFile>, OpenError> {
    let Some(number) = parse_segment_number(&path) else {
        return Err(corrupt(&path, 0, "the file name is not a segment number"));
    };
    let index_path = rows_path(&path);
    let directory = read_directory(&index_path)?.filter(|directory| directory.number == number);

    // The index file repeats the salt and the first LSN, so it can stand in for a missing or damaged header.
    let file_bytes = read_file_len(&path)?;
    let whole_block_bytes = file_bytes.map_or(0, |bytes| bytes - bytes % BLOCK_BYTES as u64);
    let mut header = SegmentHeader {
        node_uuid: options.node_uuid,
        number,
        salt: directory.as_ref().map_or(0, |directory| directory.salt),
        first_lsn: directory
            .as_ref()
            .map_or(UNKNOWN_LSN, |directory| directory.first_lsn),
        segment_bytes: whole_block_bytes.min(SEGMENT_MAX_BYTES),
    };

    let mut flaw = None;
    if let Some(file_bytes) = file_bytes {
        match read_header(&path, number) {
            Ok(stored) if stored.node_uuid != options.node_uuid => {
                return Err(OpenError::ForeignNode { path });
            }
            Ok(stored) => {
                header = stored;
                if file_bytes != stored.segment_bytes {
                    header.segment_bytes = stored.segment_bytes.min(whole_block_bytes);
                    flaw = Some(Flaw::Length);
                }
            }
            Err(error) if error.is_damage() => flaw = Some(Flaw::Header(error)),
            Err(error) => return Err(error),
        }
    } else if directory.is_some() {
        flaw = Some(Flaw::Missing);
    } else {
        return Ok(None);
    }

    // An index file with another salt does not describe this segment.
    let directory = directory.filter(|directory| directory.salt == header.salt);
    if directory.is_none() && index_path.exists() {
        let reason = "the index header is invalid";
        salvage.healed.push(corrupt(&index_path, 0, reason));
    }

    Ok(Some(SegmentFile {
        path,
        header,
        index_file: directory,
        flaw,
    }))
}

fn parse_segment_number(path: &Path) -> Option<u32> {
    let stem = path.file_stem()?.to_str()?;
    stem.parse()
        .ok()
        .filter(|number| (1..u32::MAX).contains(number))
}

/// Returns `None` if the file does not exist.
fn read_file_len(path: &Path) -> Result<Option<u64>, OpenError> {
    match std::fs::metadata(path) {
        Ok(metadata) => Ok(Some(metadata.len())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(io_error("read", path, source)),
    }
}

fn read_header(path: &Path, number: u32) -> Result<SegmentHeader, OpenError> {
    let mut page = vec![0; BLOCK_BYTES];
    match open_read(path, false).and_then(|file| file.read_exact_at(&mut page, 0)) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            return Err(corrupt(
                path,
                0,
                "the file is shorter than a segment header",
            ));
        }
        read => read.map_err(|source| io_error("read", path, source))?,
    }

    let header = SegmentHeader::read(&page, path)?;
    if header.number != number {
        return Err(corrupt(
            path,
            0,
            "the segment number does not match the file name",
        ));
    }

    Ok(header)
}

/// `None` if the index file is missing or damaged.
fn read_directory(path: &Path) -> Result<Option<Directory>, OpenError> {
    match open_read(path, false).and_then(|rows| Directory::read(&rows)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound || is_unreadable(&error) => Ok(None),
        read => read.map_err(|source| io_error("read", path, source)),
    }
}
