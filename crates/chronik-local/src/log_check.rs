//! Fails a test whose node logged an unexpected error or panic.

use std::fs;
use std::path::Path;

use crate::error::LocalError;

/// Begins the line that is added to the log of a process which a signal such as SIGSEGV has ended.
pub(crate) const CRASHED: &str = "the process has crashed";

/// Returns the error and panic lines that contain none of the `expected` substrings.
pub fn unexpected(log: &Path, expected: &[&str]) -> Result<Vec<String>, LocalError> {
    let bytes = fs::read(log).map_err(LocalError::file("read", log))?;
    Ok(errors(&String::from_utf8_lossy(&bytes), expected))
}

/// Returns the lines that report a panic or another crash.
pub fn panics(log: &Path) -> Result<Vec<String>, LocalError> {
    let bytes = fs::read(log).map_err(LocalError::file("read", log))?;
    let text = String::from_utf8_lossy(&bytes);
    let lines = text
        .lines()
        .filter(|line| is_panic(line) || line.starts_with(CRASHED));
    Ok(lines.map(str::to_owned).collect())
}

fn errors(text: &str, expected: &[&str]) -> Vec<String> {
    text.lines()
        .filter(|line| is_error(line))
        .filter(|line| !expected.iter().any(|fragment| line.contains(fragment)))
        .map(str::to_owned)
        .collect()
}

fn is_error(line: &str) -> bool {
    const MARKS: [&str; 2] = ["\"level\":\"ERROR\"", " ERROR "];
    line.starts_with("ERROR ") || MARKS.iter().any(|mark| line.contains(mark)) || is_panic(line)
}

fn is_panic(line: &str) -> bool {
    // The server logs a panic itself. The other marks come from the standard library.
    const MARKS: [&str; 4] = [
        "panic: ",
        "panicked at",
        "stack overflow",
        "memory allocation of",
    ];
    MARKS.iter().any(|mark| line.contains(mark))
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
    fn the_servers_own_report_of_a_panic_is_found_among_other_errors() {
        let logged = r#"{"level":"ERROR","fields":{"message":"panic: index out of bounds","thread":"shard-0"}}"#;
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        fs::write(&log, format!("{LOG}\n{logged}")).unwrap();

        assert_eq!(
            panics(&log).unwrap(),
            ["thread 'main' panicked at src/main.rs:1:1:", logged]
        );
    }

    #[test]
    fn expected_errors_are_ignored() {
        assert_eq!(
            errors(LOG, &["disk full"]),
            ["thread 'main' panicked at src/main.rs:1:1:"]
        );
    }
}
