//! The history of a proxy run: a header, and then one JSON line for each thing that the driver did or the proxy saw.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::ops::Range;
use std::path::Path;

use chronik_proxy::{Observation, Rule, RuleId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::scenario::Scenario;

pub(crate) const FILE: &str = "history.jsonl";
/// A proxy may serve for days, and must not fill the disk. The run's own verdict does not depend on the file.
const FILE_BYTES_MAX: usize = 1 << 30;
const LINE_BYTES_MAX: u64 = 256 << 20;

/// The first line. It leaves out the application's arguments, which may contain credentials.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) scenario: Scenario,
    pub(crate) target: String,
    pub(crate) seed: u64,
}

/// Times are microseconds since the proxy started, and `step` is an index into the scenario's steps.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Entry {
    Seen(Observation),
    FaultStarted {
        at_us: u64,
        step: usize,
        id: RuleId,
        rule: Rule,
    },
    FaultEnded {
        at_us: u64,
        step: usize,
    },
    Healed {
        at_us: u64,
    },
    /// The application has reported these records as processed.
    Processed(Processed),
    /// This line of the application's reports is invalid or unreadable.
    InvalidReport {
        line: usize,
    },
    /// All processes of the application were killed, and it is started again.
    Restarted {
        at_us: u64,
    },
    /// The application is judged up to here. What it sends while it shuts down follows.
    Ended {
        at_us: u64,
        ending: Ending,
    },
    /// The last line of a complete history.
    Closed,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Ending {
    /// The run came to its planned end.
    Stopped,
    Interrupted,
    /// The application was to exit by itself, but was still running after `--run-max`.
    TimedOut,
    /// The application exited by itself with code 0.
    Finished,
    /// The application exited by itself with this status.
    Crashed(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Processed {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    pub(crate) offsets: Range<i64>,
}

pub(super) struct Writer {
    file: BufWriter<File>,
    written_bytes: usize,
}

impl Writer {
    pub(super) fn create(run_dir: &Path, header: &Header) -> io::Result<Writer> {
        let mut writer = Writer {
            file: BufWriter::new(File::create(run_dir.join(FILE))?),
            written_bytes: 0,
        };
        writer.append(header)?;
        Ok(writer)
    }

    pub(super) fn append(&mut self, entry: &impl Serialize) -> io::Result<()> {
        if self.written_bytes >= FILE_BYTES_MAX {
            return Ok(());
        }

        let mut line = serde_json::to_vec(entry)?;
        line.push(b'\n');
        self.written_bytes += line.len();
        self.file.write_all(&line)
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

pub(crate) struct Reader(BufReader<File>);

impl Reader {
    /// Returns `None` unless the directory has the history of a proxy run.
    pub(crate) fn open(run_dir: &Path) -> Option<(Header, Reader)> {
        let file = File::open(run_dir.join(FILE)).ok()?;
        let mut reader = Reader(BufReader::new(file));
        let header = reader.read_line().ok()??;
        Some((header, reader))
    }

    /// Returns `None` at the end of the file, and at the partial line that a killed run leaves.
    pub(crate) fn read_line<T: DeserializeOwned>(&mut self) -> io::Result<Option<T>> {
        let mut line = Vec::new();
        self.0
            .by_ref()
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut line)?;
        if !line.ends_with(b"\n") {
            return Ok(None);
        }
        Ok(Some(serde_json::from_slice(&line)?))
    }
}
