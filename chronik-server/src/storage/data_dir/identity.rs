//! The identity of a data directory: a small file that is written atomically, and a copy of it.
//!
//! Only the identity of a member has a copy. From then on nothing but its feature level changes.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use chronik_core::feature::{FeatureLevel, LevelRange, UnsupportedLevel};
use chronik_core::ids::{ClusterHistory, HistoryId};
use toml::de::{DeTable, DeValue};
use tracing::warn;
use uuid::Uuid;

use super::{DataDirError, has_log, replace_copy, replace_file};
use crate::clock;
use crate::config::{Config, IoMode};
use crate::storage::erasure::cut_entry;

/// The file in the data directory.
pub(super) const FILE: &str = "meta.toml";
pub(super) const COPY: &str = "meta.toml.copy";

/// The node and cluster that a data directory belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectoryIdentity {
    /// The cluster id, which never changes; empty until this node has learned it.
    pub cluster_id: String,
    /// Set together with the cluster id.
    pub history_id: HistoryId,
    /// The highest feature level of the cluster that this node has seen. An older program refuses the directory.
    pub feature_level: FeatureLevel,
    /// The node id.
    pub node_id: u32,
    /// Random, and different after the directory was wiped: it distinguishes old segment files from new ones.
    pub node_uuid: [u8; 16],
    /// The incarnation of this node in its cluster, from 1; 0 until it belongs to one.
    pub incarnation: u64,
    /// The nodes that bootstrapped the cluster, if this node was one of them. Stored as `founders`.
    pub bootstrap_voters: Vec<u32>,
    /// The SHA-256 of the snapshot that the directory was restored from, if it was.
    pub restored: Option<String>,
    /// Nodes that were empty when this one bootstrapped the cluster, with the UUIDs of their directories.
    pub seen: Vec<(u32, [u8; 16])>,
}

impl DirectoryIdentity {
    /// The identity of a new node. A single node forms a cluster at once; with peers it still has to bootstrap or join
    /// one.
    pub(super) fn new(config: &Config) -> Self {
        let cluster_id = config.cluster.id.clone();
        if config.cluster.is_single_node() {
            Self {
                cluster_id: cluster_id.unwrap_or_else(|| Uuid::new_v4().to_string()),
                history_id: new_history_id(),
                incarnation: 1,
                bootstrap_voters: vec![config.node.id],
                ..Self::unjoined(config)
            }
        } else {
            Self::unjoined(config)
        }
    }

    /// The identity of a new directory whose node belongs to no cluster yet.
    pub(crate) fn unjoined(config: &Config) -> Self {
        Self {
            cluster_id: String::new(),
            history_id: HistoryId::NONE,
            feature_level: FeatureLevel::V1,
            node_id: config.node.id,
            node_uuid: Uuid::new_v4().into_bytes(),
            incarnation: 0,
            bootstrap_voters: Vec::new(),
            restored: None,
            seen: Vec::new(),
        }
    }

    /// The cluster that the directory belongs to, once that is known.
    pub(crate) fn cluster(&self) -> Option<ClusterHistory> {
        if self.cluster_id.is_empty() {
            return None;
        }
        Some(ClusterHistory {
            cluster_id: self.cluster_id.as_str().into(),
            history_id: self.history_id,
        })
    }

    /// Returns the directories with which this one bootstrapped its cluster, itself first; at most 255 of them.
    pub(crate) fn bootstrap_directories(&self) -> Vec<[u8; 16]> {
        if self.bootstrap_voters.is_empty() {
            return Vec::new();
        }

        let mut directories = vec![self.node_uuid];
        directories.extend(self.seen.iter().map(|(_, directory)| *directory));
        directories.truncate(u8::MAX.into());
        directories
    }

    /// Returns the settings of the log in this directory.
    pub(crate) fn log_options(&self, config: &Config) -> chronik_wal::Options {
        let mut options = chronik_wal::Options::new(&config.node.data_dir, self.node_uuid);
        options.segment_bytes = match config.wal.segment_size {
            Some(size) => size.bytes(),
            None => chronik_wal::segment_bytes_for_disk(&config.node.data_dir),
        };
        options.keep_bytes = config.wal.keep_bytes.bytes();
        options.index_bytes = config.wal.index_bytes.bytes();
        // However often retention runs, it takes a checkpoint to free segments. The default allows for that.
        options.spare_period = options
            .spare_period
            .max(2 * config.retention.check_interval);
        options.preallocated_segments = config.wal.preallocated_segments as usize;
        options.frame_max = config.wal.frame_max.bytes() as usize;
        options.linger_max = config.wal.linger_max;
        options.erase_within = config.wal.erase_within;
        options.opened_at_ms = clock::wall_ms();
        options.cut_entry = cut_entry;
        options.read_bytes = config.cache.read_bytes.bytes() as usize;
        options.io = match config.wal.io {
            IoMode::Auto => chronik_wal::IoMode::Auto,
            IoMode::Direct => chronik_wal::IoMode::Direct,
            IoMode::Buffered => chronik_wal::IoMode::Buffered,
        };
        options
    }

    /// Whether it was restored for a cluster that has not admitted it yet.
    pub(crate) fn awaits_rejoin(&self) -> bool {
        self.incarnation == 0 && !self.cluster_id.is_empty()
    }

    /// Reads the identity of a directory that has one.
    pub(super) fn read(directory: &Path) -> Result<Option<Self>, DataDirError> {
        let first = Self::read_file(directory, FILE);
        let is_lost = match &first {
            // Without its log a node must not come back as the same incarnation.
            Ok(found) => found.is_none() && has_log(directory),
            Err(error) => matches!(error, DataDirError::Damaged { .. }),
        };
        if is_lost && let Ok(Some(copy)) = Self::read_file(directory, COPY) {
            return Ok(Some(copy));
        }

        first
    }

    /// Rewrites both files unless they have this identity. A failure costs only the redundancy.
    pub(super) fn heal(&self, directory: &Path) {
        if let Some(file) = damaged_file(directory) {
            warn!(file = %file.display(), "healed a damaged file; check the disk");
        }
        let has = |name| Self::read_file(directory, name).ok().flatten();
        let expected_copy = if self.is_member() { Some(self) } else { None };
        let is_intact = has(FILE).as_ref() == Some(self) && has(COPY).as_ref() == expected_copy;
        if !is_intact && let Err(error) = self.write(directory) {
            warn!(%error, "cannot write both copies of the identity; the next start tries again");
        }
    }

    fn is_member(&self) -> bool {
        self.incarnation > 0 && !self.cluster_id.is_empty()
    }

    fn read_file(directory: &Path, name: &str) -> Result<Option<Self>, DataDirError> {
        let path = directory.join(name);
        let damaged = |reason| DataDirError::Damaged {
            path: directory.join(name),
            reason,
        };
        let text = match fs::read(&path) {
            Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            Err(error) if chronik_wal::is_unreadable(&error) => {
                return Err(damaged(error.to_string()));
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => {
                return Err(DataDirError::Io {
                    action: "read",
                    path,
                    source,
                });
            }
        };

        // A flipped bit must not pass for another format.
        if text.contains("checksum = ") && !has_valid_checksum(&text) {
            return Err(damaged("it does not match its checksum".to_owned()));
        }

        let fields = Fields::parse(&text).map_err(damaged)?;
        // Check the format first: a newer one may give the other fields another meaning.
        let format = fields.number("format").map_err(damaged)?;
        if format > FORMAT {
            return Err(DataDirError::NewerFormat {
                path: directory.to_owned(),
                found: format,
                known: FORMAT,
            });
        }

        if format < FORMAT {
            return Err(DataDirError::OlderFormat {
                path: directory.to_owned(),
                found: format,
                known: FORMAT,
            });
        }

        if !has_valid_checksum(&text) {
            return Err(damaged("it has no checksum".to_owned()));
        }

        let level = fields.number("feature_level").map_err(damaged)?;
        let feature_level = FeatureLevel(u16::try_from(level).unwrap_or(u16::MAX));

        if !LevelRange::supported().contains(feature_level) {
            return Err(DataDirError::UnsupportedLevel {
                path: directory.to_owned(),
                source: UnsupportedLevel(feature_level),
            });
        }
        let identity = Self::from_fields(&fields, feature_level);
        identity.map(Some).map_err(damaged)
    }

    /// Writes the identity atomically, even across a power failure.
    pub(super) fn write(&self, directory: &Path) -> Result<(), DataDirError> {
        let text = with_checksum(&self.text());
        replace_file(directory, FILE, &text)?;
        let copy = if self.is_member() {
            Some(text.as_str())
        } else {
            None
        };
        replace_copy(directory, COPY, copy)
    }

    fn text(&self) -> String {
        format!(
            "# Whose data this is. Do not edit it or copy it to another node.\n\
             format = {FORMAT}\n\
             feature_level = {}\n\
             cluster_id = \"{}\"\n\
             history_id = \"{}\"\n\
             node_id = {}\n\
             node_uuid = \"{}\"\n\
             incarnation = {}\n\
             founders = {:?}\n\
             restored = \"{}\"\n\
             seen = {:?}\n",
            self.feature_level,
            self.cluster_id.replace('\\', "\\\\").replace('"', "\\\""),
            self.history_id,
            self.node_id,
            Uuid::from_bytes(self.node_uuid),
            self.incarnation,
            self.bootstrap_voters,
            self.restored.as_deref().unwrap_or_default(),
            self.seen.iter().map(seen_text).collect::<Vec<_>>(),
        )
    }

    fn from_fields(fields: &Fields<'_>, feature_level: FeatureLevel) -> Result<Self, String> {
        let node_id = fields.number("node_id")?;
        Ok(Self {
            cluster_id: fields.text("cluster_id")?.to_owned(),
            history_id: HistoryId(fields.uuid("history_id")?),
            feature_level,
            node_id: u32::try_from(node_id).map_err(|_| "`node_id` is too large".to_owned())?,
            node_uuid: fields.uuid("node_uuid")?,
            incarnation: fields.number("incarnation")?,
            bootstrap_voters: fields.numbers("founders")?,
            restored: fields.optional_text("restored")?,
            seen: fields
                .texts("seen")?
                .into_iter()
                .map(seen_of)
                .collect::<Result<_, _>>()?,
        })
    }
}

/// Chooses the history id of a cluster that is being bootstrapped or restored.
pub(crate) fn new_history_id() -> HistoryId {
    HistoryId(Uuid::new_v4().into_bytes())
}

/// Refuses a directory that another version wrote. Any other problem is left to [`DirectoryIdentity::read`].
pub(super) fn check_format(directory: &Path) -> Result<(), DataDirError> {
    match DirectoryIdentity::read(directory) {
        Err(error @ (DataDirError::OlderFormat { .. } | DataDirError::NewerFormat { .. })) => {
            Err(error)
        }
        _ => Ok(()),
    }
}

/// The identity file or its copy, if one of them is there and damaged.
pub(super) fn damaged_file(directory: &Path) -> Option<PathBuf> {
    [FILE, COPY]
        .into_iter()
        .find_map(|name| match DirectoryIdentity::read_file(directory, name) {
            Err(DataDirError::Damaged { path, .. }) => Some(path),
            _ => None,
        })
}

/// The format of everything in the data directory. No other one is read.
///
/// It is frozen, because raising it would refuse every existing directory. A new format needs a feature level.
pub(super) const FORMAT: u64 = 8;

/// The last line is the CRC-32C of all lines before it.
fn with_checksum(lines: &str) -> String {
    format!(
        "{lines}checksum = \"{:08x}\"\n",
        crc32c::crc32c(lines.as_bytes())
    )
}

fn has_valid_checksum(text: &str) -> bool {
    let last_line = text.rfind("checksum = ");
    last_line.is_some_and(|start| text == with_checksum(&text[..start]))
}

/// `2@5f0c...`: a node id and the UUID of its directory.
fn seen_text((node, directory): &(u32, [u8; 16])) -> String {
    format!("{node}@{}", Uuid::from_bytes(*directory))
}

fn seen_of(text: &str) -> Result<(u32, [u8; 16]), String> {
    let parts = text.split_once('@');
    let parsed = parts.and_then(|(node, directory)| {
        let directory = Uuid::parse_str(directory).ok()?;
        Some((node.parse().ok()?, directory.into_bytes()))
    });
    parsed.ok_or_else(|| format!("`seen` has {text:?}"))
}

/// The fields of the file, by name.
struct Fields<'text>(DeTable<'text>);

impl<'text> Fields<'text> {
    fn parse(text: &'text str) -> Result<Self, String> {
        DeTable::parse(text)
            .map(|table| Self(table.into_inner()))
            .map_err(|error| error.message().to_owned())
    }

    fn number(&self, name: &str) -> Result<u64, String> {
        match self.0.get(name).map(|value| value.get_ref()) {
            Some(DeValue::Integer(number)) => u64::from_str_radix(number.as_str(), number.radix())
                .map_err(|error| format!("`{name}`: {error}")),
            _ => Err(format!("the number `{name}` is missing")),
        }
    }

    fn texts(&self, name: &str) -> Result<Vec<&str>, String> {
        let Some(DeValue::Array(list)) = self.0.get(name).map(|value| value.get_ref()) else {
            return Err(format!("the list `{name}` is missing"));
        };
        list.iter()
            .map(|value| match value.get_ref() {
                DeValue::String(text) => Ok(&**text),
                _ => Err(format!("`{name}` must hold only strings")),
            })
            .collect()
    }

    fn numbers(&self, name: &str) -> Result<Vec<u32>, String> {
        let Some(DeValue::Array(list)) = self.0.get(name).map(|value| value.get_ref()) else {
            return Err(format!("the list `{name}` is missing"));
        };
        let number = |value: &DeValue<'_>| match value {
            DeValue::Integer(number) => u32::from_str_radix(number.as_str(), number.radix()).ok(),
            _ => None,
        };
        list.iter()
            .map(|value| number(value.get_ref()).ok_or(format!("`{name}` must hold only numbers")))
            .collect()
    }

    fn uuid(&self, name: &str) -> Result<[u8; 16], String> {
        match Uuid::parse_str(self.text(name)?) {
            Ok(uuid) => Ok(uuid.into_bytes()),
            Err(error) => Err(format!("`{name}`: {error}")),
        }
    }

    /// Returns `None` if the field is empty.
    fn optional_text(&self, name: &str) -> Result<Option<String>, String> {
        match self.text(name)? {
            "" => Ok(None),
            text => Ok(Some(text.to_owned())),
        }
    }

    fn text(&self, name: &str) -> Result<&str, String> {
        match self.0.get(name).map(|value| value.get_ref()) {
            Some(DeValue::String(text)) => Ok(text),
            _ => Err(format!("the text `{name}` is missing")),
        }
    }
}
