//! Errors from starting and controlling processes on this machine.

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

/// Every failure names the thing that failed and, where there is one, the next step.
#[derive(Debug, thiserror::Error)]
pub enum LocalError {
    #[error("cannot {action} {path}")]
    File {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("cannot start {program}")]
    Spawn {
        program: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{program} not found; build it first: {next_step}")]
    NotBuilt {
        program: PathBuf,
        next_step: &'static str,
    },
    #[error(
        "chronik-server was not found next to this program or on the PATH; pass its path with --server"
    )]
    NoServer,
    #[error("there is no home directory for downloads; name a directory in CHRONIK_CACHE_DIR")]
    NoCacheDir,
    #[error("{tool} is missing; install it: {next_step}")]
    MissingTool {
        tool: &'static str,
        next_step: &'static str,
    },
    #[error("{what} failed with {status}:\n{output}")]
    Command {
        what: String,
        status: ExitStatus,
        output: String,
    },
    #[error(
        "waited {timeout:?} for {condition} (/readyz returned {readiness:?}); end of {log}:\n{tail}"
    )]
    NotReady {
        condition: &'static str,
        timeout: Duration,
        /// The node's own reason for not being ready; empty if it does not respond.
        readiness: String,
        log: PathBuf,
        tail: String,
    },
    #[error("{name} exited with {status} before {condition}; end of {log}:\n{tail}")]
    Died {
        name: String,
        condition: &'static str,
        status: ExitStatus,
        log: PathBuf,
        tail: String,
    },
    #[error(transparent)]
    TimedOut(#[from] crate::wait::TimedOut),
    #[error(transparent)]
    Tls(#[from] chronik_security::tls::TlsError),
    #[error("no free port between {first} and {last}")]
    NoFreePort { first: u16, last: u16 },
    #[error("cannot parse the stored result {path}; remove it, or run without --resume")]
    Unreadable {
        path: PathBuf,
        #[source]
        source: serde_json::Error,
    },
    #[error("cannot inspect process {pid}")]
    Inspect {
        pid: u32,
        #[source]
        source: io::Error,
    },
    #[error("cannot signal process {pid}")]
    Signal {
        pid: u32,
        #[source]
        source: io::Error,
    },
}

impl LocalError {
    /// Wraps an I/O error with the path it happened on, for use with `map_err`.
    pub fn file(action: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::File {
            action,
            path: path.into(),
            source,
        }
    }
}
