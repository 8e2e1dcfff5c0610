//! Fails a test whose node logged an unexpected error or panic.

use std::fs;
use std::path::Path;

use crate::error::LocalError;

/// Returns the error and panic lines that contain none of the `expected` substrings.
pub fn unexpected(log: &Path, expected: &[&str]) -> Result<Vec<String>, LocalError> {
    let bytes = fs::read(log).map_err(LocalError::file("read", log))?;
    Ok(errors(&String::from_utf8_lossy(&bytes), expected))
}

fn errors(text: &str, expected: &[&str]) -> Vec<String> {
    text.lines()
        .filter(|line| is_error(line))
        .filter(|line| !expected.iter().any(|fragment| line.contains(fragment)))
        .map(str::to_owned)
        .collect()
}

fn is_error(line: &str) -> bool {
    const MARKS: [&str; 5] = [
        "\"level\":\"ERROR\"",
        " ERROR ",
        "panicked at",
        "stack overflow",
        "memory allocation of",
    ];
    line.starts_with("ERROR ") || MARKS.iter().any(|mark| line.contains(mark))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: &str = "\
2026-01-01T00:00:00Z  INFO chronik_server: ready
{\"timestamp\":\"x\",\"level\":\"ERROR\",\"fields\":{\"message\":\"disk full\"}}
thread 'main' panicked at src/main.rs:1:1:
2026-01-01T00:00:00Z ERROR chronik_server: disk full
{\"level\":\"INFO\",\"fields\":{\"message\":\"an error a client caused\"}}";

    #[test]
    fn errors_and_panics_are_found() {
        assert_eq!(errors(LOG, &[]).len(), 3);
    }

    #[test]
    fn expected_errors_are_ignored() {
        assert_eq!(
            errors(LOG, &["disk full"]),
            ["thread 'main' panicked at src/main.rs:1:1:"]
        );
    }
}
