//! Keeps the latest time of each phase and of each test in a file of the build directory.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use xtask::{XtaskError, target_dir};

use crate::Outcome;

/// Each line of the file has a number of seconds, a tab, and a name. The slowest come first.
pub(crate) struct Times(BTreeMap<String, Duration>);

impl Times {
    pub(crate) fn path() -> PathBuf {
        target_dir().join("test-times.tsv")
    }

    pub(crate) fn read() -> Self {
        let text = fs::read_to_string(Self::path()).unwrap_or_default();
        Self(text.lines().filter_map(parse_line).collect())
    }

    pub(crate) fn get(&self, name: &str) -> Option<Duration> {
        self.0.get(name).copied()
    }

    pub(crate) fn set(&mut self, name: String, elapsed: Duration) {
        self.0.insert(name, elapsed);
    }

    pub(crate) fn write(&self) -> Outcome {
        let mut rows = Vec::from_iter(&self.0);
        rows.sort_by_key(|&(_, elapsed)| std::cmp::Reverse(elapsed));

        let mut text = String::new();
        for (name, elapsed) in rows {
            _ = writeln!(text, "{:.2}\t{name}", elapsed.as_secs_f64());
        }
        fs::write(Self::path(), text).map_err(XtaskError::file("write", Self::path()))
    }
}

fn parse_line(line: &str) -> Option<(String, Duration)> {
    let (seconds, name) = line.split_once('\t')?;
    let elapsed = Duration::try_from_secs_f64(seconds.parse().ok()?).ok()?;
    Some((name.to_owned(), elapsed))
}
