//! Runs `chronik-server`, which owns the formats of snapshot files and data directories.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use chronik_admin::v1::Restoration;
use chronik_admin::{AdminError, Code};
use serde::de::DeserializeOwned;

use super::name::{self, Name};
use crate::config::server_program;
use crate::exit::Failure;
use crate::session::Session;

/// Selects the server binary.
#[derive(Debug, clap::Args)]
pub(crate) struct Program {
    /// Path of the server binary, instead of the one next to this program or on the PATH
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

/// A snapshot on a node, in a file on this machine, or in a bucket.
#[derive(Debug, clap::Args)]
pub(crate) struct SnapshotArgs {
    /// NODE/ID as in `snapshot list`, a file, or a bucket address like s3://BUCKET/CLUSTERID/HISTORYID/snapshots/NODE/ID.snap
    #[arg(value_parser = name::parse)]
    pub(super) snapshot: Name,
    /// A node's configuration, whose `[object_store]` has the endpoint and the credentials for a bucket address
    #[arg(long = "node-config", value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    program: Program,
}

impl SnapshotArgs {
    /// Runs `chronik-server snapshot VERB` on a file or a bucket address.
    pub(super) async fn examine<T: DeserializeOwned>(
        &self,
        session: &Session,
        verb: &str,
        file: &Path,
    ) -> Result<T, Failure> {
        let mut line: Vec<OsString> = vec!["snapshot".into(), verb.into(), file.into()];
        if let Some(config) = &self.config {
            line.extend([OsString::from("--config"), config.into()]);
        }
        self.program.run(session, line).await
    }
}

impl Program {
    pub(super) async fn restore(
        &self,
        session: &Session,
        arguments: Vec<OsString>,
    ) -> Result<Restoration, Failure> {
        self.run(session, arguments).await
    }

    /// Runs the server binary and parses its output as a result or an error; any other output is passed on to the
    /// operator.
    async fn run<T: DeserializeOwned>(
        &self,
        session: &Session,
        arguments: impl IntoIterator<Item = OsString>,
    ) -> Result<T, Failure> {
        let program = server_program(&session.settings.paths, self.program.as_deref())?;
        let mut command = Command::new(&program);
        command.args(arguments).stdin(Stdio::null());
        let ran = tokio::task::spawn_blocking(move || command.output()).await;
        let output = ran
            .expect("the waiting thread does not panic")
            .map_err(|error| {
                let message = format!("cannot run {}: {error}", program.display());
                Failure::new(Code::Internal, message)
            })?;

        if let Ok(error) = serde_json::from_slice::<AdminError>(&output.stdout) {
            return Err(error.into());
        }

        serde_json::from_slice(&output.stdout).map_err(|_| {
            let why = String::from_utf8_lossy(&output.stderr);
            let message = format!("{} failed: {}", program.display(), why.trim());
            // The command line or the configuration was invalid.
            Failure::new(Code::InvalidArgument, message)
        })
    }
}
