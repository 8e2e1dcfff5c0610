//! Lists a log's files and reads their headers.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::salvage::Salvage;
use super::{corrupt, io_error};
use crate::error::OpenError;
use crate::format::checkpoint_copies::COPY_NAME;
use crate::format::index_file::Directory;
use crate::format::segment::{Layout, SegmentHeader, rows_path};
use crate::io::{is_unreadable, open_read};
use crate::limits::{BLOCK_BYTES, SEGMENT_MAX_BYTES};
use crate::maintenance::remove_if_exists;
use crate::options::Options;

/// A segment file as found on disk.
pub(super) struct SegmentFile {
    pub(super) path: PathBuf,
    pub(super) header: SegmentHeader,
    pub(super) directory: Option<Directory>,
    pub(super) flaw: Option<Flaw>,
}

/// What is wrong with a segment file as a whole.
#[derive(Debug)]
pub(super) enum Flaw {
    /// The header is taken from the index file. Without one, it still lacks the salt and the first lsn.
    Header(OpenError),
    Length,
    /// Only its index file is there.
    Missing,
}

/// Returns the segment files in the order of their numbers.
pub(super) fn list_segments(
    layout: &Layout,
    options: &Options,
    salvage: &mut Salvage,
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
                Ok(file) => found.extend(file),
                Err(error) => salvage.tolerate(error)?,
            }
        }
    }

    found.sort_by_key(|found| found.header.number);
    Ok(found)
}

/// `None` if there is neither a segment nor an intact index file.
fn read_segment_file(
    path: PathBuf,
    options: &Options,
    salvage: &mut Salvage,
) -> Result<Option<SegmentFile>, OpenError> {
    let name = path
        .file_stem()
        .and_then(|stem| stem.to_str()?.parse::<u32>().ok());
    let Some(number) = name.filter(|name| (1..u32::MAX).contains(name)) else {
        return Err(corrupt(&path, 0, "the file name is not a segment number"));
    };

    let directory = read_directory(&rows_path(&path))?.filter(|found| found.number == number);
    let file_bytes = match std::fs::metadata(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        file => Some(
            file.map_err(|source| io_error("read", &path, source))?
                .len(),
        ),
    };
    let whole_blocks = file_bytes.map_or(0, |bytes| bytes - bytes % BLOCK_BYTES as u64);
    let derived = SegmentHeader {
        node_uuid: options.node_uuid,
        number,
        salt: directory.as_ref().map_or(0, |found| found.salt),
        first_lsn: directory.as_ref().map_or(0, |found| found.first_lsn),
        segment_bytes: whole_blocks.min(SEGMENT_MAX_BYTES),
    };

    let (header, flaw) = match file_bytes.map(|_| read_header(&path, number)) {
        None if directory.is_none() => return Ok(None),
        None => (derived, Some(Flaw::Missing)),
        Some(Err(error)) if error.is_damage() => (derived, Some(Flaw::Header(error))),
        Some(Err(error)) => return Err(error),
        Some(Ok(header)) if header.node_uuid != options.node_uuid => {
            return Err(OpenError::ForeignNode { path });
        }
        Some(Ok(header)) if file_bytes != Some(header.segment_bytes) => {
            let segment_bytes = header.segment_bytes.min(whole_blocks);
            (
                SegmentHeader {
                    segment_bytes,
                    ..header
                },
                Some(Flaw::Length),
            )
        }
        Some(Ok(header)) => (header, None),
    };
    let directory = directory.filter(|found| found.salt == header.salt);
    if directory.is_none() && rows_path(&path).exists() {
        let reason = "the index header is invalid";
        salvage.healed.push(corrupt(&rows_path(&path), 0, reason));
    }

    Ok(Some(SegmentFile {
        path,
        header,
        directory,
        flaw,
    }))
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
