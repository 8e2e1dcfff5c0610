//! Where audit events are written: rotated files, or the node's log.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use serde::Serialize;
use tracing::{error, info};

use super::{Class, Event, Record};
use crate::config;
use crate::telemetry::logging::AUDIT_TARGET;
use crate::telemetry::metrics::Metrics;

const FILE_MODE: u32 = 0o600;

pub(super) struct Sink {
    /// Empty if the events go to the node's log.
    files: Vec<RotatedFile>,
    is_failing: bool,
    metrics: Arc<Metrics>,
}

struct RotatedFile {
    path: PathBuf,
    /// The class of which it has a copy; none for `audit.file` itself, which has all events.
    class: Option<Class>,
    max_bytes: u64,
    keep_files: u32,
}

#[derive(Serialize)]
struct Line<'a> {
    timestamp: String,
    #[serde(flatten)]
    event: &'a Event,
    class: &'static str,
    outcome: &'static str,
    count: u64,
}

impl Sink {
    pub(super) fn open(settings: &config::Audit, metrics: Arc<Metrics>) -> io::Result<Sink> {
        let mut files = Vec::new();
        if let Some(path) = &settings.file {
            for class in [None, Some(Class::Security), Some(Class::Access)] {
                files.push(RotatedFile::create(path, class, settings)?);
            }
        }

        Ok(Sink {
            files,
            is_failing: false,
            metrics,
        })
    }

    /// What the file does not take goes to the node's log: a full disk must not block the change that frees it.
    pub(super) fn write(&mut self, records: &[Record]) {
        if records.is_empty() {
            return;
        }

        let mut failure = None;
        for file in &self.files {
            if let Err(error) = file.append(records) {
                failure = Some(format!("{}: {error}", file.path.display()));
            }
        }

        if let Some(error) = &failure {
            self.metrics.audit.write_failures.increment();
            if !self.is_failing {
                error!(%error, "cannot write `audit.file`; audit events go to this log until it works again");
            }
        }
        self.is_failing = failure.is_some();

        if self.is_failing || self.files.is_empty() {
            records.iter().for_each(log);
        }
        self.metrics.audit.written.add(records.len() as u64);
    }
}

impl RotatedFile {
    fn create(base: &Path, class: Option<Class>, settings: &config::Audit) -> io::Result<Self> {
        let mut path = base.to_owned();
        if let Some(class) = class {
            path.as_mut_os_string().push(format!(".{}", class.name()));
        }
        open(&path)?.set_permissions(Permissions::from_mode(FILE_MODE))?;

        Ok(RotatedFile {
            path,
            class,
            max_bytes: settings.max_file_size.bytes(),
            keep_files: settings.keep_files,
        })
    }

    /// The file is opened for each batch, so it is created again if an operator has moved it away.
    fn append(&self, records: &[Record]) -> io::Result<()> {
        let mut records = records
            .iter()
            .filter(|record| self.class.is_none_or(|class| class == record.class()))
            .peekable();
        if records.peek().is_none() {
            return Ok(());
        }

        let mut file = open(&self.path)?;
        let mut size = file.metadata()?.len();
        for record in records {
            let line = to_json_line(record)?;
            if size > 0 && size + line.len() as u64 > self.max_bytes {
                file.sync_data()?;
                self.rotate()?;
                (file, size) = (open(&self.path)?, 0);
            }
            // Half a line would spoil the next one too.
            file.write_all(&line)
                .inspect_err(|_| _ = file.set_len(size))?;
            size += line.len() as u64;
        }

        file.sync_data()
    }

    fn rotate(&self) -> io::Result<()> {
        let numbered = |number: u32| {
            let mut name = self.path.clone().into_os_string();
            name.push(format!(".{number}"));
            name
        };
        for number in (1..self.keep_files).rev() {
            match fs::rename(numbered(number), numbered(number + 1)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }

        fs::rename(&self.path, numbered(1))
    }
}

fn open(path: &Path) -> io::Result<File> {
    // Rotation would rename a device or a link like /dev/stdout.
    if fs::symlink_metadata(path).is_ok_and(|metadata| !metadata.is_file()) {
        return Err(io::Error::other("it is not a regular file"));
    }
    OpenOptions::new()
        .append(true)
        .create(true)
        .mode(FILE_MODE)
        .open(path)
}

fn to_json_line(record: &Record) -> io::Result<Vec<u8>> {
    let at = UNIX_EPOCH + Duration::from_millis(record.at_ms.unsigned_abs());
    let mut line = serde_json::to_vec(&Line {
        timestamp: humantime::format_rfc3339_millis(at).to_string(),
        event: &record.event,
        class: record.class().name(),
        outcome: record.outcome.name(),
        count: record.count,
    })?;
    line.push(b'\n');
    Ok(line)
}

/// At the level INFO, which the digest of warnings ignores. Texts are fields, which both formats escape.
fn log(record: &Record) {
    fn present(text: &str) -> Option<&str> {
        if text.is_empty() { None } else { Some(text) }
    }

    let event = &record.event;
    info!(
        target: AUDIT_TARGET,
        principal = present(&event.principal),
        mechanism = present(event.mechanism),
        address = event.address.map(|address| address.to_string()),
        listener = present(&event.listener),
        action = event.action.as_str(),
        resource = present(&event.resource),
        request_id = present(&event.request_id),
        detail = present(&event.detail),
        class = record.class().name(),
        outcome = record.outcome.name(),
        count = record.count,
        "audit event"
    );
}
