//! Reads the files that `export` and `group export` write.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::exit::Failure;
use crate::output::bytes;

/// An export of 10,000 topics has about 2 MiB.
const MAX_BYTES: u64 = 16 << 20;
/// An error quotes its line, which can be as long as the file.
const MAX_ERROR_LINE_CHARS: usize = 300;

/// What `-o json` puts around the data.
#[derive(Deserialize)]
struct Envelope<T> {
    data: T,
}

/// Reads a file, or standard input for `-`.
pub(crate) fn read<T: DeserializeOwned>(path: &Path) -> Result<T, Failure> {
    let text = read_text(path).map_err(|error| invalid(path, &error.to_string()))?;
    parse(&text).map_err(|cause| invalid(path, &cause))
}

pub(crate) fn invalid(path: &Path, cause: &str) -> Failure {
    let lines: Vec<String> = cause
        .lines()
        .map(|line| line.chars().take(MAX_ERROR_LINE_CHARS).collect())
        .collect();
    Failure::usage(format!("{}: {}", path.display(), lines.join("\n")))
}

/// Parses TOML, or the same export in JSON.
pub(crate) fn parse<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    if text.starts_with('{') {
        let envelope: Envelope<T> =
            serde_json::from_str(text).map_err(|error| error.to_string())?;
        return Ok(envelope.data);
    }
    toml::from_str(text).map_err(|error| error.to_string())
}

fn read_text(path: &Path) -> io::Result<String> {
    let source: Box<dyn Read> = if path == Path::new("-") {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(path)?)
    };

    let mut text = String::new();
    source.take(MAX_BYTES + 1).read_to_string(&mut text)?;
    if text.len() as u64 > MAX_BYTES {
        return Err(io::Error::other(format!(
            "the file is larger than {}",
            bytes(MAX_BYTES)
        )));
    }
    Ok(text)
}
