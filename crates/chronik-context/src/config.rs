//! What this crate reads from its process: two directories, the variables that hold secrets, and the time.

use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

/// The file in which this user's contexts are stored.
pub fn contexts_path() -> PathBuf {
    let directory = match read_variable("XDG_CONFIG_HOME") {
        Some(directory) => PathBuf::from(directory),
        None => {
            let home = read_variable("HOME").unwrap_or_else(|| ".".to_owned());
            PathBuf::from(home).join(".config")
        }
    };
    directory.join("chronik/config.toml")
}

#[expect(
    clippy::disallowed_methods,
    reason = "this is the one reader of the environment"
)]
pub(crate) fn read_variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

#[expect(clippy::disallowed_methods, reason = "a token expires at a wall time")]
pub(crate) fn wall_ms() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
    since_epoch.unwrap_or_default().as_millis() as u64
}
