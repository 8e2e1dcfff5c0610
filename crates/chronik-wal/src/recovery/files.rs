//! Lists a log's files and reads their headers.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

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

pub(super) fn list_segments(layout: &Layout, options: &Options) -> Result<SegmentFiles, OpenError> {
    let log = list_directory(&layout.log, options)?;
    let sorted = list_directory(&layout.sorted, options)?;
    for found in &log {
        if found.path != layout.segment(found.header.number) {
            return Err(corrupt(
                &found.path,
                0,
                "the segment number does not match the file name",
            ));
        }
    }
    for found in &sorted {
        if found.path != layout.segment(found.header.number) || found.directory.is_none() {
            return Err(corrupt(
                &found.path,
                0,
                "the sorted segment has no valid index file",
            ));
        }
    }
    Ok(SegmentFiles { log, sorted })
}

fn list_directory(directory: &Path, options: &Options) -> Result<Vec<SegmentFile>, OpenError> {
    let failed = |source| io_error("read", directory, source);
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        match path.extension().and_then(|extension| extension.to_str()) {
            Some("seg") => found.push(read_segment_file(path, options)?),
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

fn read_segment_file(path: PathBuf, options: &Options) -> Result<SegmentFile, OpenError> {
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
    let header = SegmentHeader::read(&page, &path)?;
    if header.node_uuid != options.node_uuid {
        return Err(OpenError::ForeignNode { path });
    }
    if header.number & SORTED_BIT == 0
        && file.metadata().map_err(failed)?.len() != header.segment_bytes
    {
        return Err(corrupt(
            &path,
            0,
            "the file does not have the length of a segment",
        ));
    }
    let directory = match open_read(&rows_path(&path), false) {
        Ok(rows) => Directory::read(&rows).map_err(failed)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(source) => return Err(io_error("open", &rows_path(&path), source)),
    };
    let directory =
        directory.filter(|found| found.number == header.number && found.salt == header.salt);
    Ok(SegmentFile {
        path,
        header,
        directory,
    })
}
