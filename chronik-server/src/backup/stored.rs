//! Snapshots in the bucket, as `ADDRESS/snapshots/NODE/ID.snap`: their names, and how they are fetched.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use chronik_admin::{AdminError, Code};

use crate::bucket::{Bucket, BucketError, ObjectInfo};
use crate::config::{BucketUrl, Config, ValueError};

/// A snapshot of a whole node in the bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredSnapshot {
    pub node: u32,
    /// When its creation began, in milliseconds since the Unix epoch.
    pub id: u64,
    pub object: ObjectInfo,
}

/// Why a snapshot was not fetched.
#[derive(Debug, thiserror::Error)]
pub enum StoredError {
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error("cannot write {}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("invalid bucket address: {0}")]
    Address(#[from] ValueError),
    #[error("there is no snapshot at {0}")]
    Missing(BucketUrl),
}

/// What the address of a prefix stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Newest {
    Overall,
    OfEachNode,
}

/// The files that a command line names, with a temporary copy in place of each bucket address.
#[derive(Debug)]
pub struct LocalFiles {
    paths: Vec<PathBuf>,
    copies: Vec<(PathBuf, BucketUrl)>,
}

const DIRECTORY: &str = "snapshots";
const EXTENSION: &str = ".snap";

pub(super) fn key(node: u32, id: u64) -> String {
    format!("{DIRECTORY}/{node}/{id}{EXTENSION}")
}

/// Returns the snapshots among these objects, oldest first.
fn select(objects: Vec<ObjectInfo>) -> Vec<StoredSnapshot> {
    let parse = |object: ObjectInfo| {
        let mut segments = object.key.strip_suffix(EXTENSION)?.rsplit('/');
        let id = segments.next()?.parse().ok()?;
        let node = segments.next()?.parse().ok()?;
        Some(StoredSnapshot { node, id, object })
    };
    let mut snapshots: Vec<StoredSnapshot> = objects.into_iter().filter_map(parse).collect();
    snapshots.sort_by_key(|snapshot| snapshot.id);
    snapshots
}

/// Returns the snapshots of a cluster, oldest first.
pub(crate) async fn list(bucket: &Bucket) -> Result<Vec<StoredSnapshot>, BucketError> {
    bucket.list(DIRECTORY).await.map(select)
}

/// Copies an object to a file, unverified: reading a snapshot checks it. It blocks.
pub fn download(bucket: &Bucket, object: &ObjectInfo, to: &Path) -> Result<(), StoredError> {
    let bytes = bucket.get(&object.key, 0..object.size).wait()?;
    fs::write(to, bytes).map_err(|source| StoredError::Write {
        path: to.to_owned(),
        source,
    })
}

/// Whether an argument is a bucket address rather than a path.
pub fn is_address(argument: &Path) -> bool {
    argument.to_string_lossy().contains("://")
}

impl LocalFiles {
    /// Downloads each address: one object, or the newest below `.../snapshots` or `.../snapshots/NODE`. It blocks.
    pub fn fetch(config: &Config, names: &[PathBuf], newest: Newest) -> Result<Self, StoredError> {
        let mut files = LocalFiles {
            paths: Vec::new(),
            copies: Vec::new(),
        };
        for name in names {
            if !is_address(name) {
                files.paths.push(name.clone());
                continue;
            }

            let url: BucketUrl = name.to_string_lossy().parse()?;
            let (bucket, objects) = find(config, &url, newest)?;
            if objects.is_empty() {
                return Err(StoredError::Missing(url));
            }

            for object in objects {
                let name = format!("chronik-{}{EXTENSION}", uuid::Uuid::new_v4());
                let copy = std::env::temp_dir().join(name);
                let address = bucket.url().join(&object.key);
                files.copies.push((copy.clone(), address));
                download(&bucket, &object, &copy)?;
                files.paths.push(copy);
            }
        }

        Ok(files)
    }

    pub fn paths(&self) -> &[PathBuf] {
        &self.paths
    }

    /// Replaces the path of each copy in a JSON text with the address of its original.
    pub fn with_addresses(&self, json: String) -> String {
        let escape = |text: String| {
            let quoted = serde_json::Value::from(text).to_string();
            quoted[1..quoted.len() - 1].to_owned()
        };
        self.copies.iter().fold(json, |json, (copy, address)| {
            let copy = escape(copy.display().to_string());
            json.replace(&copy, &escape(address.to_string()))
        })
    }
}

impl Drop for LocalFiles {
    fn drop(&mut self) {
        for (copy, _) in &self.copies {
            // A download that failed has left no file.
            _ = fs::remove_file(copy);
        }
    }
}

/// Returns the objects that an address stands for. Other prefixes are not listed: they may have millions of objects.
fn find(
    config: &Config,
    url: &BucketUrl,
    newest: Newest,
) -> Result<(Bucket, Vec<ObjectInfo>), BucketError> {
    let open = |url: &BucketUrl| Bucket::at(url.clone(), &config.object_store, Arc::default());
    let (parent, last) = url.split_last();
    let bucket = open(&parent);
    if last.ends_with(EXTENSION) {
        let mut objects = bucket.list("").wait()?;
        objects.retain(|object| object.key == last);
        return Ok((bucket, objects));
    }
    if last != DIRECTORY && parent.split_last().1 != DIRECTORY {
        return Ok((bucket, Vec::new()));
    }

    let mut chosen = BTreeMap::new();
    for snapshot in select(bucket.list(last).wait()?) {
        let node = if newest == Newest::OfEachNode {
            Some(snapshot.node)
        } else {
            None
        };
        chosen.insert(node, snapshot.object);
    }
    Ok((bucket, chosen.into_values().collect()))
}

impl StoredError {
    /// Converts this to a machine-readable error, with a hint on what to try next.
    pub fn to_admin(&self) -> AdminError {
        let settings =
            "check `[object_store]` in the node's configuration file; see docs/object-storage.md";
        let (code, hint) = match self {
            Self::Missing(_) | Self::Bucket(BucketError::NotFound(_)) => (
                Code::NotFound,
                "name URL/CLUSTERID/HISTORYID/snapshots, with /NODE or /NODE/ID.snap to narrow it; for records, use `chronikctl backup restore`",
            ),
            Self::Bucket(BucketError::NoBucket(_)) => (Code::NotFound, settings),
            Self::Bucket(BucketError::Denied(_)) => (Code::PermissionDenied, settings),
            Self::Bucket(BucketError::Invalid(_)) => (Code::InvalidArgument, settings),
            Self::Bucket(BucketError::OnHold(_)) => (Code::Blocked, "chronikctl health"),
            Self::Bucket(_) => (Code::Unreachable, settings),
            Self::Address(_) => (Code::InvalidArgument, ""),
            Self::Write { .. } => (Code::Internal, "set TMPDIR to a writable directory"),
        };
        AdminError::new(code, self.to_string()).hint(hint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_names_one_snapshot_or_the_newest_below_it() {
        let dir = tempfile::tempdir().expect("a directory");
        let bucket = Bucket::directory(dir.path());
        for (node, id) in [(1, 9), (1, 10), (2, 11), (2, 8)] {
            let put = bucket.put(&format!("c/{}", key(node, id)), id.to_string().into());
            put.wait().expect("stored");
        }

        let stray = bucket.put("c/snapshots/1/notes.snap", "x".into());
        stray.wait().expect("stored");
        let fetch = |key: &str, newest| {
            let address = PathBuf::from(bucket.url().join(key).to_string());
            let files = LocalFiles::fetch(&Config::default(), &[address], newest).ok()?;
            let copies = files.paths().to_vec();
            let contents: Vec<String> = copies
                .iter()
                .map(|path| fs::read_to_string(path).expect("a copy"))
                .collect();
            drop(files);
            assert!(copies.iter().all(|copy| !copy.exists()));
            Some(contents.join(" "))
        };

        for (key, newest, expected) in [
            ("c/snapshots/2/8.snap", Newest::Overall, Some("8")),
            ("c/snapshots/1", Newest::Overall, Some("10")),
            ("c/snapshots", Newest::Overall, Some("11")),
            ("c/snapshots", Newest::OfEachNode, Some("10 11")),
            ("c/snapshots/1/8.snap", Newest::Overall, None),
            ("c", Newest::Overall, None),
        ] {
            assert_eq!(fetch(key, newest).as_deref(), expected, "{key}");
        }
    }
}
