//! Lists and reads the backups at one address: this cluster's own, or another one's through a read-only view.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use chronik_core::catalog::Catalog;
use chronik_core::ids::TopicId;
use chronik_core::tier::backup::layout::{BACKUPS, part_key, root_key};
use chronik_core::tier::backup::{
    Backup, DamagedBackup, GroupOffsets, Listing, PartitionBackup, Section, TopicBackup,
    decode_partitions, decode_value,
};

use crate::bucket::{Bucket, BucketError, MAX_OBJECT_BYTES, ObjectInfo};

/// Each text is a complete message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error("{0}")]
    NotFound(String),
    #[error("backup {id} is damaged: {reason}")]
    Damaged { id: u64, reason: String },
}

/// A backup whose root has been read.
#[derive(Clone, Debug)]
pub struct StoredBackup {
    bucket: Bucket,
    root: Arc<Backup>,
}

/// All backups at an address.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    pub listing: Listing,
    /// Oldest first.
    pub readable: Vec<StoredBackup>,
    /// The complete backups whose root cannot be read.
    pub damaged: BTreeMap<u64, BackupError>,
}

/// The roots that the last survey of an address has read. With it, a survey usually takes only one request.
#[derive(Clone, Debug, Default)]
pub struct RootCache(Arc<Mutex<Roots>>);

type Roots = BTreeMap<u64, (ObjectInfo, StoredBackup)>;

impl StoredBackup {
    /// Opens the backup with this id, or else the newest one.
    pub async fn open(bucket: &Bucket, id: Option<u64>) -> Result<StoredBackup, BackupError> {
        let objects = bucket.list(BACKUPS).await?;
        let newest = parse_listing(&objects).complete.last().copied();
        let Some(id) = id.or(newest) else {
            let message = format!("there is no backup at {}", bucket.address());
            return Err(BackupError::NotFound(message));
        };
        let Some(object) = find_root(&objects, id) else {
            let message = format!("there is no backup {id} at {}", bucket.address());
            return Err(BackupError::NotFound(message));
        };
        StoredBackup::read_root(bucket, id, object).await
    }

    /// Gives access to the parts of a backup whose root is not stored yet.
    pub fn from_root(bucket: &Bucket, root: Backup) -> StoredBackup {
        StoredBackup {
            bucket: bucket.clone(),
            root: Arc::new(root),
        }
    }

    pub fn root(&self) -> &Backup {
        &self.root
    }

    pub async fn load_catalog(&self) -> Result<Catalog, BackupError> {
        self.load_section(&self.root.catalog, decode_catalog).await
    }

    pub async fn load_topics(&self) -> Result<Vec<TopicBackup>, BackupError> {
        self.load_section(&self.root.topics, decode_value).await
    }

    pub async fn load_offsets(&self, section: &Section) -> Result<Vec<GroupOffsets>, BackupError> {
        self.load_section(section, decode_value).await
    }

    pub async fn load_partitions(
        &self,
        section: &Section,
    ) -> Result<Vec<PartitionBackup>, BackupError> {
        self.load_section(section, decode_partitions).await
    }

    /// Returns `None` if the backup does not have this partition.
    pub async fn load_partition(
        &self,
        topic: TopicId,
        partition: u32,
    ) -> Result<Option<PartitionBackup>, BackupError> {
        let Some(section) = self.root.find_section(topic, partition) else {
            return Ok(None);
        };
        let mut candidates = self.load_partitions(section).await?.into_iter();
        Ok(candidates.find(|found| found.topic == topic && found.partition == partition))
    }

    /// Reads and checks the sections that describe no partitions.
    pub async fn verify_metadata(&self) -> Result<(), BackupError> {
        self.load_catalog().await?;
        self.load_topics().await?;
        for section in &self.root.offsets {
            self.load_offsets(section).await?;
        }
        Ok(())
    }

    async fn read_root(
        bucket: &Bucket,
        id: u64,
        object: &ObjectInfo,
    ) -> Result<StoredBackup, BackupError> {
        if object.size > MAX_OBJECT_BYTES {
            let reason = format!("{} is too large for a root", object.key);
            return Err(BackupError::Damaged { id, reason });
        }

        let bytes = match bucket.get(&object.key, 0..object.size).await {
            Err(BucketError::NotFound(message)) => return Err(BackupError::NotFound(message)),
            result => result?,
        };
        let reason = match Backup::decode(&bytes) {
            Ok(root) if root.id == id => return Ok(StoredBackup::from_root(bucket, root)),
            Ok(root) => format!("{} is the root of backup {}", object.key, root.id),
            Err(error) => format!("{}: {error}", object.key),
        };
        Err(BackupError::Damaged { id, reason })
    }

    async fn load_section<T>(
        &self,
        section: &Section,
        decode: fn(&[u8]) -> Result<T, DamagedBackup>,
    ) -> Result<T, BackupError> {
        let id = self.root.id;
        let key = part_key(id, section.part);
        let bytes = match self.bucket.get(&key, section.range()).await {
            Err(BucketError::NotFound(reason) | BucketError::OutOfRange(reason)) => {
                return Err(BackupError::Damaged { id, reason });
            }
            result => result?,
        };

        let decoded = section.verify(&bytes).and_then(|()| decode(&bytes));
        decoded.map_err(|error| BackupError::Damaged {
            id,
            reason: format!("{key}: {error}"),
        })
    }
}

impl Survey {
    pub fn roots(&self) -> Vec<&Backup> {
        self.readable.iter().map(StoredBackup::root).collect()
    }

    /// Leaves out the backups that are known to be damaged, and those of other states of the cluster.
    pub fn reliable_roots(&self, catalog: &Catalog) -> Vec<&Backup> {
        let mut roots = self.roots();
        roots.retain(|root| self.listing.find_doubt(root.id, &catalog.bucket).is_none());
        roots
    }
}

impl RootCache {
    /// Lists the backups, and reads the roots that are new or have changed.
    pub async fn survey(&self, bucket: &Bucket) -> Result<Survey, BucketError> {
        let objects = bucket.list(BACKUPS).await?;
        let listing = parse_listing(&objects);
        let known = self.lock().clone();

        let mut roots = Roots::new();
        let mut damaged = BTreeMap::new();
        for &id in &listing.complete {
            let Some(object) = find_root(&objects, id) else {
                continue;
            };
            let read = match known.get(&id) {
                Some((listed, backup)) if listed == object => Ok(backup.clone()),
                _ => StoredBackup::read_root(bucket, id, object).await,
            };
            match read {
                Ok(backup) => {
                    // A survey that is cancelled after a timeout thereby leaves less to the next one.
                    self.lock().insert(id, (object.clone(), backup.clone()));
                    roots.insert(id, (object.clone(), backup));
                }
                Err(BackupError::Bucket(error)) => return Err(error),
                // It was deleted after the listing.
                Err(BackupError::NotFound(_)) => {}
                Err(error @ BackupError::Damaged { .. }) => _ = damaged.insert(id, error),
            }
        }

        let readable = roots.values().map(|(_, backup)| backup.clone()).collect();
        *self.lock() = roots;
        Ok(Survey {
            listing,
            readable,
            damaged,
        })
    }

    fn lock(&self) -> MutexGuard<'_, Roots> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub async fn list_backups(bucket: &Bucket) -> Result<Listing, BucketError> {
    Ok(parse_listing(&bucket.list(BACKUPS).await?))
}

fn parse_listing(objects: &[ObjectInfo]) -> Listing {
    Listing::from_keys(objects.iter().map(|object| object.key.as_str()))
}

/// `objects` is sorted by key, as the bucket returns it.
fn find_root(objects: &[ObjectInfo], id: u64) -> Option<&ObjectInfo> {
    let key = root_key(id);
    let position = objects.binary_search_by(|object| object.key.cmp(&key));
    objects.get(position.ok()?)
}

fn decode_catalog(bytes: &[u8]) -> Result<Catalog, DamagedBackup> {
    Ok(Catalog::decode(bytes)?)
}
