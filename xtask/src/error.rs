//! The errors of a command.

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;

#[derive(Debug, thiserror::Error)]
pub enum XtaskError {
    #[error("{step} failed ({status})")]
    Step { step: String, status: ExitStatus },
    #[error("{0}")]
    Refused(String),
    #[error("cannot {action} {path}")]
    File {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("cannot run {program}")]
    Spawn {
        program: String,
        #[source]
        source: io::Error,
    },
    #[error("unexpected output of {tool}: {text}")]
    Unreadable { tool: &'static str, text: String },
}

impl XtaskError {
    /// Wraps an I/O error with the path it happened on, for use with `map_err`.
    pub fn file(action: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::File {
            action,
            path: path.into(),
            source,
        }
    }
}
