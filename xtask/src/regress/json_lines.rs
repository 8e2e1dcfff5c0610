//! Append-only files with one JSON value per line. A last line without a newline is a torn write and does not count.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;
use xtask::XtaskError;

/// A missing file has no values.
pub(super) fn read<T: DeserializeOwned>(path: &Path) -> Result<Vec<T>, XtaskError> {
    let values = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        other => other.and_then(|bytes| {
            let lines = serde_json::Deserializer::from_slice(complete_lines(&bytes));
            Ok(lines.into_iter().collect::<Result<_, _>>()?)
        }),
    };
    values.map_err(XtaskError::file("read", path))
}

/// Returns once the value is fsynced.
pub(super) fn append(path: &Path, value: &impl Serialize) -> Result<(), XtaskError> {
    let append = || {
        let mut line = serde_json::to_vec(value)?;
        line.push(b'\n');
        let mut file = File::options()
            .read(true)
            .append(true)
            .create(true)
            .open(path)?;

        // Runs of different tiers share the history.
        file.lock()?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        file.set_len(complete_lines(&bytes).len() as u64)?;
        file.write_all(&line)?;
        file.sync_all()?;

        // The file and its directory may both be new.
        let mut dirs = path.ancestors().skip(1).take(2);
        dirs.try_for_each(|dir| File::open(dir)?.sync_all())
    };
    append().map_err(XtaskError::file("append to", path))
}

fn complete_lines(bytes: &[u8]) -> &[u8] {
    let newline = bytes.iter().rposition(|&byte| byte == b'\n');
    &bytes[..newline.map_or(0, |index| index + 1)]
}
