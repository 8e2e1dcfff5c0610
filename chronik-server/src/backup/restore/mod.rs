//! Builds a node's data directory from snapshots. This runs while no node uses the directory, and never revives an old
//! identity: a restored node either rejoins its cluster as a new incarnation or bootstraps a new cluster.

mod restore_cluster;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use chronik_admin::FindingCode;
use chronik_admin::v1::{Restoration, RestoredFile};
use chronik_admin::{AdminError, Code};
use chronik_core::catalog::Catalog;
use chronik_core::consumer_group::Image;
use chronik_core::ids::{ClusterHistory, GroupUid, NodeId};

use self::restore_cluster::{NewCluster, NewClusterError};
use crate::clock;
use crate::config::{Config, SnapshotCompression};
use crate::coordinator::TRANSACTIONS_TOPIC;
use crate::storage::data_dir::{
    DataDir, DataDirError, DirectoryIdentity, RESTORED_FILE, new_history_id,
};
use crate::storage::snapshot::format::{Cause, FormatError, Header};
use crate::storage::snapshot::{Content, Part, PartialSnapshot, hex, read_parts};

/// An operator's restore request.
#[derive(Clone, Debug)]
pub struct RestoreRequest {
    pub files: Vec<PathBuf>,
    /// All nodes of the cluster are lost.
    pub new_cluster: bool,
    /// Only reports what would be done.
    pub dry_run: bool,
}

/// Why nothing was restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreRejected {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error("{} cannot be restored: {source}", path.display())]
    Invalid { path: PathBuf, source: FormatError },
    #[error("{} covers a single Raft group; a restore needs a snapshot of a whole node", path.display())]
    OneGroup { path: PathBuf },
    #[error("the snapshots belong to different clusters: {one} and {other}")]
    SeveralClusters { one: String, other: String },
    #[error(
        "one snapshot is enough for a node that rejoins: it replicates the rest from its cluster"
    )]
    TooMany,
    #[error("a single node is its whole cluster: no other node could admit it again")]
    Alone,
    #[error("`cluster.id` is {configured}, but the snapshot belongs to cluster {found}")]
    OtherCluster { configured: String, found: String },
    #[error("`cluster.id` is {0}, but a new cluster gets an id of its own")]
    FixedCluster(String),
    #[error(transparent)]
    NewCluster(#[from] Box<dyn std::error::Error + Send + Sync>),
    #[error("the snapshot cannot be written to {}: {source}", path.display())]
    Write { path: PathBuf, source: FormatError },
}

/// The contents to write to the data directory.
struct RestorePlan {
    identity: DirectoryIdentity,
    header: Header,
    parts: Vec<Part>,
}

/// Size limit for a section of the file.
const SECTION_BYTES: usize = 1 << 20;

/// Performs the restore, or only reports what it would do in a dry run.
pub fn run(config: &Config, request: &RestoreRequest) -> Result<Restoration, RestoreRejected> {
    DataDir::check_vacant(&config.node.data_dir)?;
    if !request.new_cluster {
        match (request.files.len(), config.cluster.is_single_node()) {
            (1, true) => return Err(RestoreRejected::Alone),
            (1, _) => {}
            _ => return Err(RestoreRejected::TooMany),
        }
    }

    let (files, parts) = read_all(&request.files)?;
    let header = files[0].1.header.clone();
    let parts = restore_cluster::newest(parts);
    let catalog = files
        .iter()
        .filter_map(|(_, content)| content.catalog.as_ref());
    let catalog = catalog.max_by_key(|catalog| catalog.version);
    let catalog = catalog
        .expect("a snapshot of a node has the catalog")
        .clone();

    let plan = if request.new_cluster {
        plan_new_cluster(config, header, &parts, &catalog)?
    } else {
        plan_rejoin(config, header, parts.into_values().collect(), &catalog)?
    };

    let restoration = report(config, request, &plan, &catalog, files);
    if !request.dry_run {
        write(config, plan)?;
    }
    Ok(restoration)
}

/// Prepares a node that will rejoin its cluster.
fn plan_rejoin(
    config: &Config,
    header: Header,
    parts: Vec<Part>,
    catalog: &Catalog,
) -> Result<RestorePlan, RestoreRejected> {
    let found = header.cluster_id.clone();
    if let Some(configured) = config.cluster.id.clone().filter(|id| *id != found) {
        return Err(RestoreRejected::OtherCluster { configured, found });
    }

    Ok(RestorePlan {
        identity: DirectoryIdentity {
            cluster_id: found,
            history_id: catalog.history_id,
            ..DirectoryIdentity::unjoined(config)
        },
        header: local_header(header, config),
        parts,
    })
}

/// Prepares the first node of a new cluster.
fn plan_new_cluster(
    config: &Config,
    header: Header,
    parts: &BTreeMap<GroupUid, Part>,
    catalog: &Catalog,
) -> Result<RestorePlan, RestoreRejected> {
    if let Some(configured) = &config.cluster.id {
        return Err(RestoreRejected::FixedCluster(configured.clone()));
    }

    let first = NodeId(config.node.id.into());
    let peers = config
        .cluster
        .peers
        .iter()
        .map(|peer| NodeId(peer.id.into()));
    let mut nodes: Vec<NodeId> = peers.collect();
    if nodes.is_empty() {
        nodes.push(first);
    }

    nodes.sort_unstable();
    let cluster = NewCluster {
        history: ClusterHistory {
            cluster_id: uuid::Uuid::new_v4().to_string().into(),
            history_id: new_history_id(),
        },
        first,
        nodes,
    };
    let restored = restore_cluster::new_cluster_parts(parts, catalog, &cluster);
    let parts =
        restored.map_err(|error: NewClusterError| RestoreRejected::NewCluster(Box::new(error)))?;

    Ok(RestorePlan {
        identity: DirectoryIdentity {
            cluster_id: cluster.history.cluster_id.to_string(),
            history_id: cluster.history.history_id,
            incarnation: 1,
            bootstrap_voters: vec![config.node.id],
            ..DirectoryIdentity::unjoined(config)
        },
        header: Header {
            cluster_id: cluster.history.cluster_id.to_string(),
            incarnation: 1,
            ..local_header(header, config)
        },
        parts,
    })
}

fn local_header(header: Header, config: &Config) -> Header {
    Header {
        node: NodeId(config.node.id.into()),
        incarnation: 0,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        created_ms: clock::wall_ms().unsigned_abs(),
        cause: Cause::Restore,
        ..header
    }
}

/// Writes the identity last: without it, no node starts from the other files.
fn write(config: &Config, plan: RestorePlan) -> Result<(), RestoreRejected> {
    let data_dir = DataDir::take_vacant(&config.node.data_dir)?;
    let path = data_dir.path().join(RESTORED_FILE);
    let written = write_parts(&path, &plan.header, &plan.parts);
    let sha256 = written.map_err(|source| RestoreRejected::Write { path, source })?;

    let mut identity = plan.identity;
    identity.restored = Some(hex(&sha256));
    data_dir.write_identity(&identity)?;
    Ok(())
}

fn write_parts(path: &Path, header: &Header, parts: &[Part]) -> Result<[u8; 32], FormatError> {
    let mut partial = PartialSnapshot::begin(path, SnapshotCompression::Zstd, header)?;
    let mut from = 0;
    while from < parts.len() {
        let mut bytes = 0;
        let fits = |part: &&Part| {
            bytes += part.weight_bytes();
            bytes <= SECTION_BYTES
        };
        let count = parts[from..].iter().take_while(fits).count().max(1);
        partial.writer().section(&parts[from..from + count])?;
        from += count;
    }

    let (_, sha256) = partial.end()?;
    Ok(sha256)
}

type Files = Vec<(PathBuf, Content)>;

fn read_all(paths: &[PathBuf]) -> Result<(Files, Vec<Part>), RestoreRejected> {
    let mut files: Files = Vec::new();
    let mut parts = Vec::new();
    for path in paths {
        let read = read_parts(path).map_err(|source| RestoreRejected::Invalid {
            path: path.clone(),
            source,
        });
        let (content, more) = read?;
        if content.header.group.is_some() || content.catalog.is_none() {
            return Err(RestoreRejected::OneGroup { path: path.clone() });
        }

        let other = &content.header.cluster_id;
        if let Some((_, first)) = files.first()
            && first.header.cluster_id != *other
        {
            return Err(RestoreRejected::SeveralClusters {
                one: first.header.cluster_id.clone(),
                other: other.clone(),
            });
        }

        if let Some((_, first)) = files.first()
            && let (Some(one), Some(other)) = (&first.catalog, &content.catalog)
            && one.history_id != other.history_id
        {
            return Err(RestoreRejected::SeveralClusters {
                one: one.cluster_history().to_string(),
                other: other.cluster_history().to_string(),
            });
        }

        files.push((path.clone(), content));
        parts.extend(more);
    }

    Ok((files, parts))
}

/// Builds the report of the restore, as text and counts.
fn report(
    config: &Config,
    request: &RestoreRequest,
    plan: &RestorePlan,
    catalog: &Catalog,
    files: Files,
) -> Restoration {
    let images = plan.parts.iter().filter_map(|part| {
        let image = part.consumer_groups.as_deref()?;
        Image::restore(image).ok()
    });
    let consumer_groups: usize = images.map(|image| image.groups().count()).sum();
    let topics = catalog.topics.len();
    let partitions = catalog.partition_count();
    let node = config.node.id;
    let from = files[0].1.header.cluster_id.clone();
    let mut changes = vec![format!(
        "{} gets the state of {topics} topics with {partitions} partitions and {consumer_groups} consumer groups; no records are in it",
        config.node.data_dir.display(),
    )];

    let start_first =
        "start this node first; the other nodes join it once it runs, with empty data directories";
    if request.new_cluster {
        changes.extend([
            format!("node {node} bootstraps a NEW cluster with an id of its own; cluster {from} must not run any more"),
            "all records are lost: partitions are empty and continue at their old end offsets, so that committed offsets keep their meaning".to_owned(),
            "offsets written after the snapshot was created will be reused".to_owned(),
            start_first.to_owned(),
        ]);
    } else {
        changes.extend([
            format!(
                "node {node} rejoins cluster {from} as a new incarnation, once a majority admits it"
            ),
            "records and changes since the snapshot are replicated from the other nodes".to_owned(),
        ]);
    }

    if request.new_cluster && catalog.topic(TRANSACTIONS_TOPIC).is_some() {
        changes.push("open transactions are aborted, a committed one may be restored only in part, and every transactional id gets a new producer id".to_owned());
    }
    if request.new_cluster && catalog.bucket.is_used() {
        changes.push(format!(
            "WARNING: the bucket has records of this cluster; to get them back, start an empty cluster instead and run `chronikctl backup restore URL/{from}/{}`",
            catalog.history_id
        ));
    }

    let file = |(path, content): (PathBuf, Content)| RestoredFile {
        path: path.display().to_string(),
        bytes: content.info.bytes,
        sha256: content.info.sha256,
        node_id: content.header.node.0,
        created_ms: content.header.created_ms,
    };

    Restoration {
        dry_run: request.dry_run,
        data_dir: config.node.data_dir.display().to_string(),
        node_id: node.into(),
        new_cluster: request.new_cluster,
        from_cluster_id: from,
        cluster_id: if request.dry_run && request.new_cluster {
            // The id is generated only in a real restore.
            String::new()
        } else {
            plan.identity.cluster_id.clone()
        },
        groups: plan.parts.len() as u64,
        topics: topics as u64,
        partitions: partitions as u64,
        consumer_groups: consumer_groups as u64,
        files: files.into_iter().map(file).collect(),
        changes,
    }
}

impl RestoreRejected {
    /// Converts this to a machine-readable error, with a hint on what to try next.
    pub fn to_admin(&self) -> AdminError {
        let (code, check, hint) = match self {
            RestoreRejected::DataDir(DataDirError::InUse { .. }) => (
                Code::Blocked,
                "IN_USE: ",
                "stop the node that uses the directory",
            ),
            RestoreRejected::DataDir(DataDirError::NotEmpty { .. }) => (
                Code::Blocked,
                "NOT_EMPTY: ",
                "move its contents elsewhere, or choose another directory",
            ),
            RestoreRejected::DataDir(_) | RestoreRejected::Write { .. } => (Code::Internal, "", ""),
            RestoreRejected::Invalid { source, .. } => match source {
                FormatError::Io(_) => (Code::NotFound, "", ""),
                FormatError::Newer { .. } => (
                    Code::Blocked,
                    "NEWER_FORMAT: ",
                    "use the version that wrote it, or a later one",
                ),
                FormatError::Older { .. } => (
                    Code::Blocked,
                    "OLDER_FORMAT: ",
                    "use the version that wrote it",
                ),
                _ => (
                    Code::Blocked,
                    "DAMAGED: ",
                    "take another copy, or another snapshot",
                ),
            },
            RestoreRejected::OneGroup { .. } => {
                (Code::Blocked, "ONE_GROUP: ", "chronikctl snapshot list")
            }
            RestoreRejected::SeveralClusters { .. } => (Code::Blocked, "SEVERAL_CLUSTERS: ", ""),
            RestoreRejected::TooMany => (
                Code::InvalidArgument,
                "",
                "name one file, or add --new-cluster if all nodes are lost",
            ),
            RestoreRejected::Alone => (
                Code::Blocked,
                "ALONE: ",
                "name the other nodes with `cluster.peers`, or add --new-cluster if all nodes are lost",
            ),
            RestoreRejected::OtherCluster { .. } => (Code::WrongCluster, "", ""),
            RestoreRejected::FixedCluster(_) => {
                (Code::Blocked, "FIXED_CLUSTER: ", "remove `cluster.id`")
            }
            RestoreRejected::NewCluster(_) => (
                Code::Blocked,
                "INCOMPLETE: ",
                "add a snapshot of one of the listed nodes",
            ),
        };

        let mut error = AdminError::new(code, format!("{check}{self}")).hint(hint);
        if matches!(self, RestoreRejected::Alone) {
            error.finding = Some(FindingCode::Alone);
        }
        error
    }
}

#[cfg(test)]
mod tests;
