//! Snapshot names: `NODE/ID`, a number that only one node has, or a file on this machine or its address in a bucket.

use std::collections::BTreeSet;
use std::path::PathBuf;

use chronik_admin::Code;
use chronik_admin::client::Client;
use chronik_admin::v1::{BucketSnapshot, SnapshotFile, SnapshotList};

use crate::cluster::snapshots;
use crate::exit::Failure;
use crate::session::Session;

/// A reference to a snapshot, on a node or in a local file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Name {
    Stored { node: Option<u64>, id: u64 },
    File(PathBuf),
}

/// A snapshot on a node, in the bucket or in both, and a client that reaches it.
pub(super) struct Stored {
    pub(super) client: Client,
    pub(super) cluster_id: String,
    pub(super) node: u64,
    pub(super) id: u64,
    pub(super) file: Option<SnapshotFile>,
    pub(super) copy: Option<BucketSnapshot>,
    /// Why the node or the bucket may have the snapshot although it was not found there.
    pub(super) unchecked: Option<String>,
}

/// Parser for clap; any text is a valid name.
pub(super) fn parse(text: &str) -> Result<Name, String> {
    let (node, id) = match text.split_once('/') {
        Some((node, id)) => (node.parse().map(Some), id),
        None => (Ok(None), text),
    };
    Ok(match (node, id.parse()) {
        (Ok(node), Ok(id)) => Name::Stored { node, id },
        _ => Name::File(text.into()),
    })
}

/// Parser for commands that do not accept local files.
pub(super) fn parse_stored(text: &str) -> Result<Name, String> {
    match parse(text)? {
        Name::File(_) => Err(format!(
            "{text:?} is not a snapshot on a node; use NODE/ID as in `snapshot list`"
        )),
        stored => Ok(stored),
    }
}

/// Resolves a snapshot ID, with an optional node, to a snapshot.
pub(super) async fn find(session: &Session, node: Option<u64>, id: u64) -> Result<Stored, Failure> {
    let (client, list) = snapshots::fetch_with_bucket(session, node).await?;
    let hint = "chronikctl snapshot list";
    let mut owners = BTreeSet::new();
    for row in &list.nodes {
        if row.snapshots.iter().any(|file| file.snapshot_id == id) {
            owners.insert(row.node_id);
        }
    }
    for copy in &list.in_bucket {
        if copy.snapshot_id == id {
            owners.insert(copy.node_id);
        }
    }

    let owners = Vec::from_iter(owners);
    match owners.as_slice() {
        [node] => Ok(Stored::select(client, &list, *node, id)),
        [one, ..] => {
            let message =
                format!("several nodes have a snapshot {id}: specify the node, as in {one}/{id}");
            Err(Failure::usage(message).hint(hint))
        }
        [] => match list.nodes.iter().find(|row| !row.reachable) {
            Some(unreachable) if node.is_none_or(|node| node == unreachable.node_id) => {
                let message = format!(
                    "node {} is unreachable, and no other node has a snapshot {id}",
                    unreachable.node_id
                );
                Err(Failure::new(Code::Unreachable, message).hint(hint))
            }
            _ => match &list.bucket_error {
                Some(error) => {
                    let message = format!(
                        "no node has a snapshot {id}, and the bucket cannot be listed: {error}"
                    );
                    Err(Failure::new(Code::Unreachable, message).hint("chronikctl storage check"))
                }
                None => Err(
                    Failure::new(Code::NotFound, format!("there is no snapshot {id}")).hint(hint),
                ),
            },
        },
    }
}

/// Like [`find`], for commands that the snapshot's node runs on its file.
pub(super) async fn find_on_node(
    session: &Session,
    node: Option<u64>,
    id: u64,
) -> Result<Stored, Failure> {
    let stored = find(session, node, id).await?;
    if stored.file.is_none()
        && let Some(copy) = &stored.copy
    {
        let message = format!("snapshot {} was found only in the bucket", stored.name());
        let hint = format!("download it first, or name its address: {}", copy.address);
        return Err(Failure::new(Code::NotFound, message).hint(hint));
    }
    Ok(stored)
}

impl Stored {
    /// Picks out what a list says about one snapshot.
    pub(super) fn select(client: Client, list: &SnapshotList, node: u64, id: u64) -> Stored {
        let row = list.nodes.iter().find(|row| row.node_id == node);
        let file = row.and_then(|row| row.snapshots.iter().find(|file| file.snapshot_id == id));
        let copy = list
            .in_bucket
            .iter()
            .find(|copy| copy.node_id == node && copy.snapshot_id == id);
        let unchecked = if row.is_some_and(|row| !row.reachable) {
            Some(format!("node {node} is unreachable"))
        } else {
            list.bucket_error.clone()
        };

        Stored {
            client,
            cluster_id: list.cluster_id.clone(),
            node,
            id,
            file: file.cloned(),
            copy: copy.cloned(),
            unchecked,
        }
    }

    pub(super) fn name(&self) -> String {
        format!("{}/{}", self.node, self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_name_stored_snapshots_and_anything_else_names_a_file() {
        let stored = |node, id| Ok(Name::Stored { node, id });
        assert_eq!(parse("2/1795287340123"), stored(Some(2), 1_795_287_340_123));
        assert_eq!(parse("1795287340123"), stored(None, 1_795_287_340_123));
        for file in ["backup.snap", "./2/17", "2/x", "a/7", "/7", "s3://2/17"] {
            assert_eq!(parse(file), Ok(Name::File(file.into())));
        }
        assert!(parse_stored("backup.snap").unwrap_err().contains("NODE/ID"));
    }
}
