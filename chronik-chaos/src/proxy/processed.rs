//! Follows the file in which the application reports its work, with a line `TOPIC PARTITION OFFSET` for each record.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{self, Path, PathBuf};

use super::history::{Entry, Processed};

const FILE: &str = "processed.txt";
/// This also limits the length of a line.
const CHUNK_BYTES: u64 = 64 << 10;
const TOPIC_BYTES_MAX: usize = 249;

pub(super) struct ProcessedFile {
    path: PathBuf,
    /// The start of the first line that was not read yet.
    position: u64,
    lines_read: usize,
    is_invalid: bool,
}

impl ProcessedFile {
    pub(super) fn create(run_dir: &Path) -> io::Result<Self> {
        // The application may change its working directory.
        let path = path::absolute(run_dir.join(FILE))?;
        File::create(&path)?;
        Ok(Self {
            path,
            position: 0,
            lines_read: 0,
            is_invalid: false,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn length(&self) -> u64 {
        fs::metadata(&self.path).map_or(0, |metadata| metadata.len())
    }

    /// Reads some of the complete lines within this length of the file. Returns `None` when there are no more.
    pub(super) fn read_until(&mut self, length: u64) -> Option<Vec<Entry>> {
        if length < self.position {
            // The application has truncated the file, as it may when it starts again.
            self.position = 0;
            self.lines_read = 0;
        }
        if self.is_invalid || length == self.position {
            return None;
        }

        match self.read_chunk(length) {
            Ok(lines) if lines.is_empty() => return None,
            Ok(lines) => {
                if let Some(reports) = parse_lines(&lines) {
                    self.lines_read += lines.lines().count();
                    return Some(reports.into_iter().map(Entry::Processed).collect());
                }
                self.lines_read += lines.lines().map_while(parse_lines).count();
            }
            Err(_) => {}
        }
        self.is_invalid = true;
        Some(vec![Entry::InvalidReport {
            line: self.lines_read + 1,
        }])
    }

    fn read_chunk(&mut self, length: u64) -> io::Result<String> {
        let mut bytes = vec![0; CHUNK_BYTES.min(length - self.position) as usize];
        let read = File::open(&self.path)?.read_at(&mut bytes, self.position)?;
        let complete = match bytes[..read].iter().rposition(|byte| *byte == b'\n') {
            Some(newline) => newline + 1,
            None if read as u64 == CHUNK_BYTES => return Err(io::ErrorKind::InvalidData.into()),
            None => 0,
        };

        self.position += complete as u64;
        Ok(String::from_utf8_lossy(&bytes[..complete]).into_owned())
    }
}

/// Joins consecutive offsets into one report. Returns `None` if a line is invalid.
fn parse_lines(text: &str) -> Option<Vec<Processed>> {
    let mut reports: Vec<Processed> = Vec::new();
    for line in text.lines() {
        let mut words = line.split_whitespace();
        let Some(topic) = words.next() else { continue };
        let partition: i32 = words.next()?.parse().ok()?;
        let offset: i64 = words.next()?.parse().ok()?;
        let end = offset.checked_add(1)?;
        if topic.len() > TOPIC_BYTES_MAX || partition < 0 || offset < 0 || words.next().is_some() {
            return None;
        }

        match reports.last_mut() {
            Some(last)
                if last.topic == topic
                    && last.partition == partition
                    && last.offsets.end == offset =>
            {
                last.offsets.end = end
            }
            _ => reports.push(Processed {
                topic: topic.to_owned(),
                partition,
                offsets: offset..end,
            }),
        }
    }
    Some(reports)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_complete_lines_are_read_and_a_truncated_file_is_read_again() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = ProcessedFile::create(dir.path()).unwrap();
        for (text, expected) in [
            ("t 0 8\r\n\nt 0 9\nt 0 1", 8..10),
            ("t 0 8\r\n\nt 0 9\nt 0 10\n", 10..11),
            ("t 0 3\n", 3..4),
        ] {
            fs::write(file.path(), text).unwrap();
            let entries = file.read_until(file.length()).unwrap();
            assert!(
                matches!(&entries[..], [Entry::Processed(report)] if report.offsets == expected)
            );
            assert!(file.read_until(file.length()).is_none());
        }
    }

    #[test]
    fn an_invalid_line_is_reported_once() {
        let dir = tempfile::tempdir().unwrap();
        let endless = "x".repeat(100_000);
        for text in [
            "t 0\n",
            "t 0 -1\n",
            "t 0 1 2\n",
            "t 0 9223372036854775807\n",
            &endless,
        ] {
            let mut file = ProcessedFile::create(dir.path()).unwrap();
            fs::write(file.path(), text).unwrap();
            let entries = file.read_until(file.length()).unwrap();
            assert!(matches!(entries[..], [Entry::InvalidReport { line: 1 }]));
            assert!(file.read_until(file.length()).is_none());
        }
    }

    proptest! {
        #[test]
        fn every_accepted_line_is_one_record(text in "([ab] [01] [0-3]\n){0,9}(.{0,3} -?[0-9]{1,11} [0-9]{1,20}\n)?") {
            if let Some(reports) = parse_lines(&text) {
                let records: usize = reports.into_iter().map(|report| report.offsets.count()).sum();
                prop_assert_eq!(records, text.lines().count());
            }
        }
    }
}
