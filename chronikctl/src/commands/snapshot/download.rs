//! `chronikctl snapshot download`: copies a snapshot from its node or from the bucket to this machine, and verifies it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use chronik_admin::Code;
use chronik_admin::v1::SnapshotDownloadRequest;
use schemars::JsonSchema;
use serde::Serialize;
use sha2::{Digest, Sha256};
use tokio::time::timeout;

use super::name::{self, Name, Stored};
use crate::exit::Failure;
use crate::output::{Report, Tone, bytes};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// NODE/ID as in `snapshot list`
    #[arg(value_parser = name::parse_stored)]
    snapshot: Name,
    /// Output file; by default one named after the snapshot in the current directory
    #[arg(long = "save", value_name = "FILE")]
    to: Option<PathBuf>,
}

/// A copy of a snapshot.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct Downloaded {
    node_id: u64,
    snapshot_id: u64,
    path: PathBuf,
    bytes: u64,
    sha256: String,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let Name::Stored { node, id } = args.snapshot else {
        unreachable!("the argument parser rejects files")
    };

    let stored = name::find(session, node, id).await?;
    let path = args
        .to
        .clone()
        .unwrap_or_else(|| PathBuf::from(format!("chronik-{}-{id}.snap", stored.node)));
    if path.exists() {
        let message = format!("{} already exists", path.display());
        return Err(
            Failure::new(Code::AlreadyExists, message).hint("choose another file with --save")
        );
    }

    let unfinished = path.with_added_extension("part");
    let copied = copy(session, &stored, &unfinished).await;
    let copied = copied.and_then(|copied| {
        publish(&unfinished, &path).map_err(|error| failed(&path, &error))?;
        Ok(copied)
    });
    let (length, sha256) = copied.inspect_err(|_| {
        // Remove the partial download.
        _ = fs::remove_file(&unfinished);
    })?;
    let downloaded = Downloaded {
        node_id: stored.node,
        snapshot_id: id,
        bytes: length,
        sha256,
        path,
    };
    let mut report = Report::of("SnapshotDownloaded", &stored.cluster_id, &downloaded);
    let line = format!(
        "{}: {}, sha256 {}",
        downloaded.path.display(),
        bytes(length),
        downloaded.sha256
    );
    report.headlines.push((Tone::Good, line));
    Ok(report)
}

/// Downloads the file and returns its length and checksum. A node's file is compared with the checksum that
/// the node reported; a copy in the bucket is verified by the node that sends it.
async fn copy(session: &Session, stored: &Stored, to: &Path) -> Result<(u64, String), Failure> {
    let intact = stored.file.as_ref().filter(|file| file.state == "complete");
    let request = SnapshotDownloadRequest {
        node_id: stored.node,
        snapshot_id: stored.id,
        bucket: intact.is_none() && stored.copy.is_some(),
    };
    let snapshots = stored.client.snapshots();
    let mut chunks = stored
        .client
        .with_timeout(snapshots.download(request))
        .await?;
    let bound = session.settings.timeouts.call;
    let mut options = File::options();
    options.write(true).create(true).truncate(true).mode(0o600);

    let mut file = options.open(to).map_err(|error| failed(to, &error))?;
    let mut length = 0;
    let mut hash = Sha256::new();
    loop {
        let chunk = timeout(bound, chunks.message()).await.map_err(|_| {
            let message = format!("download stalled: no data received for {bound:?}");
            Failure::new(Code::Deadline, message)
        })?;
        let Some(chunk) = chunk.map_err(chronik_admin::AdminError::from)? else {
            break;
        };
        file.write_all(&chunk.data)
            .map_err(|error| failed(to, &error))?;
        hash.update(&chunk.data);
        length += chunk.data.len() as u64;
    }

    file.sync_all().map_err(|error| failed(to, &error))?;
    let sha256 = hex(&hash.finalize());
    if intact.is_some_and(|file| file.sha256 != sha256) {
        let message = format!(
            "checksum mismatch: the download of {} differs from the node's file",
            stored.name()
        );
        return Err(Failure::new(Code::Internal, message)
            .hint(format!("chronikctl snapshot verify {}", stored.name())));
    }

    Ok((length, sha256))
}

fn publish(unfinished: &Path, path: &Path) -> io::Result<()> {
    fs::rename(unfinished, path)?;
    let folder = path
        .parent()
        .filter(|folder| !folder.as_os_str().is_empty());
    File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
}

fn failed(path: &Path, error: &io::Error) -> Failure {
    Failure::new(
        Code::Internal,
        format!("cannot write {}: {error}", path.display()),
    )
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
