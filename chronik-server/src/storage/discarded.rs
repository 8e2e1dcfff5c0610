//! The files in which a node keeps the records of replicas that a recovery from a lost majority has discarded.
//!
//! A file is `discarded/TOPIC/PARTITION-TIME.log` in the data directory. It holds the replica's record batches, one
//! after the other, like a segment of Kafka. Only an operator deletes it.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use chronik_records::batch::{HEADER_LEN, LENGTH_PREFIX};

use crate::clock;

pub(super) const DIRECTORY: &str = "discarded";
const EXTENSION: &str = "log";

/// The file of one replica while it is being written.
#[derive(Clone, Debug)]
pub(crate) struct DiscardedFile {
    topic_dir: PathBuf,
    partition: usize,
}

impl DiscardedFile {
    pub(crate) fn new(data_dir: &Path, topic: &str, partition: usize) -> DiscardedFile {
        DiscardedFile {
            topic_dir: data_dir.join(DIRECTORY).join(topic),
            partition,
        }
    }

    /// Begins an empty file in place of what an interrupted attempt has left. Fails unless the disk has room for these
    /// bytes twice, so that the copy does not take the last space from the WAL.
    pub(crate) fn create(&self, bytes: u64) -> io::Result<File> {
        fs::create_dir_all(&self.topic_dir)?;
        let file = File::create(self.unfinished_path())?;

        let disk = rustix::fs::statvfs(&self.topic_dir)?;
        let needed = bytes.saturating_mul(2);
        if disk.f_bavail.saturating_mul(disk.f_frsize) < needed {
            return Err(io::Error::other(format!(
                "the disk has less than {needed} free bytes"
            )));
        }
        Ok(file)
    }

    pub(crate) fn open_to_append(&self) -> io::Result<File> {
        OpenOptions::new().append(true).open(self.unfinished_path())
    }

    /// Makes the file durable under its final name, which is returned.
    pub(crate) fn finish(&self, file: &File) -> io::Result<PathBuf> {
        file.sync_all()?;
        let name = format!("{}-{}.{EXTENSION}", self.partition, clock::wall_ms());
        let path = self.topic_dir.join(name);
        fs::rename(self.unfinished_path(), &path)?;

        // The topic's directory and its parent may be new too.
        for directory in self.topic_dir.ancestors().take(3) {
            File::open(directory)?.sync_all()?;
        }
        Ok(path)
    }

    /// Frees the space of an attempt that has failed.
    pub(crate) fn abandon(&self) {
        // The next attempt replaces a file that stays.
        _ = fs::remove_file(self.unfinished_path());
    }

    fn unfinished_path(&self) -> PathBuf {
        self.topic_dir.join(format!("{}.tmp", self.partition))
    }
}

/// Returns up to `limit` of the finished files of a data directory.
pub(crate) fn list_files(data_dir: &Path, limit: usize) -> Vec<PathBuf> {
    let paths_in = |directory: PathBuf| {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        entries.map(|entry| entry.path())
    };
    paths_in(data_dir.join(DIRECTORY))
        .flat_map(paths_in)
        .filter(|path| is_discarded_file(path))
        .take(limit)
        .collect()
}

pub(crate) fn is_discarded_file(path: &Path) -> bool {
    path.extension()
        .is_some_and(|extension| extension == EXTENSION)
        && path.is_file()
}

/// Returns the topic and the partition number that the path of a file names, unless the file was renamed.
pub(crate) fn parse_path(path: &Path) -> Option<(&str, usize)> {
    let topic = path.parent()?.file_name()?.to_str()?;
    let (number, _) = path.file_name()?.to_str()?.split_once('-')?;
    Some((topic, number.parse().ok()?))
}

/// Reads the next batch of a file, without checking it. Returns `None` at the end of the file.
pub(crate) fn read_batch(file: &mut impl Read) -> io::Result<Option<Vec<u8>>> {
    let mut batch = Vec::with_capacity(HEADER_LEN);
    file.take(LENGTH_PREFIX as u64).read_to_end(&mut batch)?;
    if batch.is_empty() {
        return Ok(None);
    }

    // The prefix ends with the length of the rest. If the file ends early, the caller's check of the batch fails.
    if let Some(length) = batch.last_chunk() {
        let length = u32::from_be_bytes(*length);
        file.take(length.into()).read_to_end(&mut batch)?;
    }
    Ok(Some(batch))
}
