//! Inspects and verifies a snapshot in one pass, one section at a time.

use std::io::Read;
use std::path::Path;

use chronik_core::catalog::Catalog;
use chronik_core::consumer_group::{Image, RestoreError};
use chronik_core::ids::GroupUid;
use chronik_core::partition::Log;
use chronik_core::wire::WireError;

use super::format::{FormatError, Header, SnapshotReader, Summary, VERSION};
use super::part::Part;

use super::{files, hex};

/// The full description of a valid snapshot.
#[derive(Debug)]
pub(crate) struct Content {
    pub(crate) header: Header,
    pub(crate) info: FileInfo,
    /// `None` for a snapshot of a single group other than the metadata group.
    pub(crate) catalog: Option<Catalog>,
    pub(crate) groups: Vec<GroupSummary>,
}

/// The summary of a completed snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FileInfo {
    pub(crate) bytes: u64,
    pub(crate) sha256: String,
    pub(crate) groups: usize,
    /// The entry that the snapshot is as of, in its group or in the metadata group.
    pub(crate) index: u64,
    pub(crate) term: u64,
}

/// One group in a snapshot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupSummary {
    pub(crate) group: GroupUid,
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) start_offset: i64,
    pub(crate) end_offset: i64,
    pub(crate) producers: usize,
    pub(crate) consumer_groups: usize,
    /// Approximate size before compression.
    pub(crate) bytes: usize,
}

/// The result of reading a snapshot to its end or to the first error.
#[derive(Debug)]
pub(crate) struct Verified {
    pub(crate) checks: Vec<Check>,
    outcome: Result<Content, FormatError>,
}

/// One verification check and its result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Check {
    pub(crate) name: &'static str,
    pub(crate) passed: bool,
    pub(crate) message: String,
}

/// The checksums match but the content is invalid: it was written by another version or by a buggy program.
#[derive(Debug, thiserror::Error)]
enum InvalidContent {
    #[error("{0}")]
    Wire(#[from] WireError),
    #[error("{0}")]
    ConsumerGroups(#[from] RestoreError),
    #[error("the trailer declares {declared} Raft groups, but there are none")]
    Empty { declared: u32 },
}

/// Reads the whole snapshot; the error is the first problem found.
pub(crate) fn inspect(path: &Path) -> Result<Content, FormatError> {
    verify(path).outcome
}

/// Reads the whole snapshot and reports each check performed.
pub(crate) fn verify(path: &Path) -> Verified {
    Verified::of(files::open(path))
}

/// Verifies a snapshot given as bytes from any source.
pub fn is_valid(bytes: &[u8]) -> bool {
    Verified::of(SnapshotReader::open(bytes)).is_valid()
}

/// Returns the parts of a snapshot, if it is valid.
pub(crate) fn read_parts(path: &Path) -> Result<(Content, Vec<Part>), FormatError> {
    let content = inspect(path)?;
    Ok((content, collect_parts(files::open(path)?)?))
}

fn collect_parts<R: Read>(mut reader: SnapshotReader<R>) -> Result<Vec<Part>, FormatError> {
    let mut parts = Vec::new();
    while let Some(section) = reader.section()? {
        parts.extend(section);
    }
    Ok(parts)
}

impl Verified {
    fn of<R: Read>(opened: Result<SnapshotReader<R>, FormatError>) -> Verified {
        let mut checks = Vec::new();
        let outcome = run_checks(opened, &mut checks);
        Verified { checks, outcome }
    }

    pub(crate) fn is_valid(&self) -> bool {
        self.outcome.is_ok()
    }

    pub(crate) fn content(&self) -> Option<&Content> {
        self.outcome.as_ref().ok()
    }

    pub(crate) fn into_result(self) -> Result<Content, FormatError> {
        self.outcome
    }

    /// Returns the error, unless the snapshot is valid.
    pub(crate) fn error(&self) -> Option<&FormatError> {
        self.outcome.as_ref().err()
    }
}

fn run_checks<R: Read>(
    opened: Result<SnapshotReader<R>, FormatError>,
    checks: &mut Vec<Check>,
) -> Result<Content, FormatError> {
    let mut reader = record_check(checks, "FORMAT", opened, |reader| {
        let header = reader.header();
        format!(
            "format {VERSION}, created by node {} of cluster {}",
            header.node, header.cluster_id
        )
    })?;

    let mut content = Content {
        header: reader.header().clone(),
        info: FileInfo::default(),
        catalog: None,
        groups: Vec::new(),
    };

    let mut validity = Ok(());
    let read = loop {
        match reader.section() {
            Ok(Some(parts)) => {
                // Corruption is reported in preference to invalid content.
                validity =
                    validity.and_then(|()| parts.iter().try_for_each(|part| content.add(part)));
            }
            Ok(None) => break Ok(reader.summary()),
            Err(error) => break Err(error),
        }
    };

    let summary = record_check(checks, "CHECKSUMS", read, |summary| {
        format!("{} sections and the trailer", summary.sections)
    })?;
    let (bytes, sha256) = reader.digest();
    content.info.bytes = bytes;
    content.info.sha256 = hex(&sha256);
    content.info.groups = content.groups.len();

    let validity = validity.and_then(|()| content.check_not_empty(summary));
    let validity = validity.map_err(|error| FormatError::Damaged {
        at: bytes,
        what: error.to_string(),
    });
    record_check(checks, "CONTENT", validity, |()| {
        format!("{} Raft groups are readable", content.groups.len())
    })?;
    Ok(content)
}

/// Records the result of one check.
fn record_check<T>(
    checks: &mut Vec<Check>,
    name: &'static str,
    outcome: Result<T, FormatError>,
    describe: impl FnOnce(&T) -> String,
) -> Result<T, FormatError> {
    let (passed, message) = match &outcome {
        Ok(value) => (true, describe(value)),
        Err(FormatError::Io(error)) => (false, error.to_string()),
        Err(error) => (false, error.to_string()),
    };
    checks.push(Check {
        name,
        passed,
        message,
    });
    outcome
}

impl Content {
    fn add(&mut self, part: &Part) -> Result<(), InvalidContent> {
        let state = &part.install.state;
        let producers = match part.group {
            GroupUid::META => {
                self.catalog = Some(Catalog::decode(state)?);
                0
            }
            _ => Log::installed(state)?.producers().len(),
        };

        let image = part.consumer_groups.as_deref().map(Image::restore);
        let image = image.transpose()?;

        // The metadata group comes last in a node snapshot, and a group snapshot has only one part.
        (self.info.index, self.info.term) = (part.committed, part.committed_term);
        self.groups.push(GroupSummary {
            group: part.group,
            index: part.committed,
            term: part.committed_term,
            start_offset: part.start_offset,
            end_offset: part.high_watermark,
            producers,
            consumer_groups: image.map_or(0, |image| image.groups().count()),
            bytes: part.weight_bytes(),
        });
        Ok(())
    }

    fn check_not_empty(&self, summary: Summary) -> Result<(), InvalidContent> {
        if self.groups.is_empty() {
            return Err(InvalidContent::Empty {
                declared: summary.groups,
            });
        }
        Ok(())
    }
}
