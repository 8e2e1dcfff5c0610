//! Snapshot files: each is written under a temporary name, fsynced, and only then renamed.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use super::format::{FormatError, Header, SnapshotReader, SnapshotWriter};
use crate::config::SnapshotCompression;
use crate::storage::data_dir::SNAPSHOTS_DIR;

/// The snapshots of a node, in a directory of its data directory.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotDir {
    path: PathBuf,
}

/// A snapshot that is being written. If dropped before it is finished, it leaves no file.
pub(crate) struct PartialSnapshot {
    path: PathBuf,
    partial_path: PathBuf,
    writer: Option<SnapshotWriter<BufWriter<File>>>,
}

const EXTENSION: &str = "snap";

impl SnapshotDir {
    pub(crate) fn of(data_dir: &Path) -> SnapshotDir {
        SnapshotDir {
            path: data_dir.join(SNAPSHOTS_DIR),
        }
    }

    /// Returns the ids of all snapshots, oldest first, and removes unfinished files left by a shutdown.
    pub(crate) fn list(&self) -> io::Result<Vec<u64>> {
        self.list_with(|unfinished| fs::remove_file(unfinished))
    }

    /// The same, but leaves unfinished files alone.
    pub(crate) fn list_read_only(&self) -> io::Result<Vec<u64>> {
        self.list_with(|_| Ok(()))
    }

    fn list_with(&self, on_unfinished: fn(&Path) -> io::Result<()>) -> io::Result<Vec<u64>> {
        let entries = match fs::read_dir(&self.path) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(error),
        };
        let mut ids = Vec::new();
        for entry in entries {
            let path = entry?.path();
            match path.extension().and_then(|extension| extension.to_str()) {
                Some(EXTENSION) => ids.extend(number_of(&path)),
                Some("part") => on_unfinished(&path)?,
                _ => {}
            }
        }

        ids.sort_unstable();
        Ok(ids)
    }

    pub(crate) fn file(&self, id: u64) -> PathBuf {
        self.path.join(format!("{id}.{EXTENSION}"))
    }

    pub(crate) fn begin(
        &self,
        id: u64,
        codec: SnapshotCompression,
        header: &Header,
    ) -> Result<PartialSnapshot, FormatError> {
        fs::create_dir_all(&self.path)
            .and_then(|()| sync_directory(&parent_of(&self.path)))
            .map_err(FormatError::Io)?;
        PartialSnapshot::begin(&self.file(id), codec, header)
    }

    /// Returns the number of bytes freed.
    pub(crate) fn remove(&self, id: u64) -> io::Result<u64> {
        let file = self.file(id);
        let bytes = fs::metadata(&file)?.len();
        fs::remove_file(&file)?;
        sync_directory(&self.path)?;
        Ok(bytes)
    }

    /// Reads `max_bytes` bytes from an offset, or fewer at the end of the file.
    pub(crate) fn chunk(&self, id: u64, offset: u64, max_bytes: usize) -> io::Result<Vec<u8>> {
        let mut file = File::open(self.file(id))?;
        file.seek(SeekFrom::Start(offset))?;
        let mut bytes = Vec::new();
        file.take(max_bytes as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

impl PartialSnapshot {
    pub(crate) fn begin(
        path: &Path,
        codec: SnapshotCompression,
        header: &Header,
    ) -> Result<PartialSnapshot, FormatError> {
        let partial_path = path.with_added_extension("part");
        let file = File::create(&partial_path).map_err(FormatError::Io)?;
        let mut partial = PartialSnapshot {
            path: path.to_owned(),
            partial_path,
            writer: None,
        };
        let writer = SnapshotWriter::begin(BufWriter::new(file), codec, header)?;
        partial.writer = Some(writer);
        Ok(partial)
    }

    pub(crate) fn writer(&mut self) -> &mut SnapshotWriter<BufWriter<File>> {
        self.writer.as_mut().expect("it is taken at the end only")
    }

    /// Reads the file back, then makes it durable under its final name. Returns its length and its SHA-256.
    pub(crate) fn end(mut self) -> Result<(u64, [u8; 32]), FormatError> {
        let writer = self.writer.take().expect("it is taken here only");
        let (file, bytes, sha256) = writer.end()?;
        let file = file.into_inner().map_err(|error| error.into_error());
        let file = file.map_err(FormatError::Io)?;
        let mut reader = open(&self.partial_path)?;
        while reader.section()?.is_some() {}
        file.sync_all().map_err(FormatError::Io)?;
        fs::rename(&self.partial_path, &self.path)
            .and_then(|()| sync_directory(&parent_of(&self.path)))
            .map_err(FormatError::Io)?;
        Ok((bytes, sha256))
    }
}

impl Drop for PartialSnapshot {
    fn drop(&mut self) {
        // After the rename the temporary file no longer exists. If it cannot be removed now, the next start removes it.
        _ = fs::remove_file(&self.partial_path);
    }
}

/// Opens a snapshot at any path.
pub(crate) fn open(path: &Path) -> Result<SnapshotReader<BufReader<File>>, FormatError> {
    let file = File::open(path).map_err(FormatError::Io)?;
    SnapshotReader::open(BufReader::new(file))
}

fn number_of(path: &Path) -> Option<u64> {
    path.file_stem()?.to_str()?.parse().ok()
}

fn parent_of(path: &Path) -> PathBuf {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent.to_owned(),
        _ => PathBuf::from("."),
    }
}

fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}
