//! Lists a log's files and reads their headers.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::salvage::Salvage;
use super::{corrupt, io_error};
use crate::error::OpenError;
use crate::format::index_file::Directory;
use crate::format::segment::{Layout, SegmentHeader, rows_path};
use crate::io::open_read;
use crate::limits::{BLOCK_BYTES, SORTED_BIT};
use crate::maintenance::remove_if_exists;
use crate::options::Options;

/// A segment file as found on disk.
pub(super) struct SegmentFile {
    pub(super) path: PathBuf,
    pub(super) header: SegmentHeader,
    pub(super) directory: Option<Directory>,
}

/// The files of both namespaces, each by number.
pub(super) struct SegmentFiles {
    pub(super) log: Vec<SegmentFile>,
    pub(super) sorted: Vec<SegmentFile>,
}

pub(super) fn list_segments(
    layout: &Layout,
    options: &Options,
    salvage: &mut Salvage,
) -> Result<SegmentFiles, OpenError> {
    let mut log = list_directory(&layout.log, options, salvage)?;
    let mut sorted = list_directory(&layout.sorted, options, salvage)?;
    let is_misnamed = |found: &mut SegmentFile| found.path != layout.segment(found.header.number);
    for found in log.extract_if(.., is_misnamed) {
        let reason = "the segment number does not match the file name";
        salvage.tolerate(corrupt(&found.path, 0, reason))?;
    }
    for found in sorted.extract_if(.., |found| is_misnamed(found) || found.directory.is_none()) {
        let reason = "the sorted segment has no valid index file";
        salvage.tolerate(corrupt(&found.path, 0, reason))?;
    }
    Ok(SegmentFiles { log, sorted })
}

fn list_directory(
    directory: &Path,
    options: &Options,
    salvage: &mut Salvage,
) -> Result<Vec<SegmentFile>, OpenError> {
    let failed = |source| io_error("read", directory, source);
    let mut found = Vec::new();
    let entries = match std::fs::read_dir(directory) {
        // A copy of a data directory may lack the empty directories.
        Err(error) if error.kind() == io::ErrorKind::NotFound && salvage.is_read_only() => {
            return Ok(found);
        }
        entries => entries.map_err(failed)?,
    };
    for entry in entries {
        let path = entry.map_err(failed)?.path();
        match path.extension().and_then(|extension| extension.to_str()) {
            Some("seg") => match read_segment_file(path, options, salvage) {
                Ok(file) => found.push(file),
                Err(error) => salvage.tolerate(error)?,
            },
            _ if salvage.is_read_only() => {}
            // Unfinished files left by the previous process.
            Some("tmp" | "part") => remove_if_exists(&path).map_err(failed)?,
            Some("idx") if !path.with_extension("seg").exists() => {
                remove_if_exists(&path).map_err(failed)?
            }
            _ => {}
        }
    }
    found.sort_by_key(|found| found.header.number);
    Ok(found)
}

fn read_segment_file(
    path: PathBuf,
    options: &Options,
    salvage: &mut Salvage,
) -> Result<SegmentFile, OpenError> {
    let failed = |source| io_error("read", &path, source);
    let file = open_read(&path, false).map_err(failed)?;
    let mut page = vec![0; BLOCK_BYTES];
    match file.read_exact_at(&mut page, 0) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            return Err(corrupt(
                &path,
                0,
                "the file is shorter than a segment header",
            ));
        }
        read => read.map_err(failed)?,
    }
    let mut header = SegmentHeader::read(&page, &path)?;
    if header.node_uuid != options.node_uuid {
        return Err(OpenError::ForeignNode { path });
    }
    let file_bytes = file.metadata().map_err(failed)?.len();
    if header.number & SORTED_BIT == 0 && file_bytes != header.segment_bytes {
        let reason = "the file does not have the length of a segment";
        salvage.tolerate(corrupt(&path, 0, reason))?;
        let whole_blocks = file_bytes - file_bytes % BLOCK_BYTES as u64;
        header.segment_bytes = header.segment_bytes.min(whole_blocks);
    }
    let directory = match open_read(&rows_path(&path), false) {
        Ok(rows) => Directory::read(&rows).map_err(failed)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(source) => return Err(io_error("open", &rows_path(&path), source)),
    };
    let directory =
        directory.filter(|found| found.number == header.number && found.salt == header.salt);
    if directory.is_none() && salvage.is_read_only() && rows_path(&path).exists() {
        let reason = "the index header is invalid";
        salvage.tolerate(corrupt(&rows_path(&path), 0, reason))?;
    }
    Ok(SegmentFile {
        path,
        header,
        directory,
    })
}
