//! Reads a cluster's backup: the newest intact snapshot of each node, and the objects of each partition. Nothing in the
//! bucket is changed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use chronik_core::catalog::topic_config::LogConfig;
use chronik_core::catalog::{Catalog, Topic};
use chronik_core::ids::GroupUid;
use chronik_core::partition::manifest::{Object, ObjectName};
use chronik_core::partition::{EpochStart, Log, TransactionScan};
use chronik_core::raft::{Install, Members, Trim};
use chronik_core::tier::{self, RestorePlanner, TierConfig};

use super::{Files, RestoreRejected, RestoreRequest};
use crate::backup::stored;
use crate::bucket::{Bucket, BucketError, ObjectInfo};
use crate::config::Config;
use crate::remote::{RemoteError, download_footer};
use crate::shard::describe_object;
use crate::storage::snapshot::format::FormatError;
use crate::storage::snapshot::{Content, Part, decode_parts};

/// The prefix of one cluster in the bucket.
pub(super) struct Backup {
    bucket: Bucket,
    cluster_id: String,
    /// What the operator should know before anything is written.
    warnings: Vec<String>,
}

/// The records of one partition.
pub(super) struct Records {
    pub(super) plan: tier::RestorePlan,
    /// The plan's entries with the pages resolved, each with its key unless it is missing. Not empty.
    pub(super) objects: Vec<(Object, Option<String>)>,
    pub(super) stays_in_bucket: bool,
    /// As of the snapshot, which may be older or newer than the objects.
    pub(super) transactions: TransactionScan,
}

/// A download may be damaged although the object is not.
const DOWNLOADS: usize = 3;
/// Number of partitions that are listed at once.
const CONCURRENT_LISTS: usize = 32;

impl Backup {
    /// Returns the backup that the request names, or `None` if it names snapshot files.
    pub(super) fn find(
        config: &Config,
        request: &RestoreRequest,
    ) -> Result<Option<Backup>, RestoreRejected> {
        let Some(address) = stored::backup_address(&request.files) else {
            return Ok(None);
        };
        let invalid = RestoreRejected::NoBackup;
        if !request.new_cluster {
            let message = format!("{address} is not a snapshot; a backup needs --new-cluster");
            return Err(invalid(message));
        }

        // The new cluster goes on reading the old objects, through its own bucket.
        let url = config.object_store.url.as_ref();
        let Some(key) = url.and_then(|url| url.key_of(&address)) else {
            let message = format!("set `object_store.url` to that of the cluster in {address}");
            return Err(invalid(message));
        };

        let bucket = Bucket::new(config, Arc::default());
        let clusters = bucket.list_dirs("").wait()?;
        if !clusters.iter().any(|cluster| cluster == key) {
            let url = bucket.url();
            let clusters = clusters.join(", ");
            return Err(invalid(format!(
                "{address} is not a backup; name {url}/CLUSTER_ID with one of [{clusters}]"
            )));
        }

        Ok(Some(Backup {
            bucket,
            cluster_id: key.to_owned(),
            warnings: Vec::new(),
        }))
    }

    pub(super) fn bucket(&self) -> &Bucket {
        &self.bucket
    }

    pub(super) fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Reads the newest intact snapshot of each node.
    pub(super) fn read_snapshots(&mut self) -> Result<(Files, Vec<Part>), RestoreRejected> {
        let mut files = Files::new();
        let mut parts = Vec::new();
        let mut nodes = BTreeSet::new();
        for snapshot in stored::list(&self.bucket, &self.cluster_id)?.iter().rev() {
            if nodes.contains(&snapshot.node) {
                continue;
            }

            let address = self.bucket.url().join(&snapshot.object.key).to_string();
            let path = PathBuf::from(&address);
            match self.download_snapshot(&snapshot.object)? {
                Ok((content, _)) if !self.is_of_whole_node(&content) => {}
                Ok((content, more)) => {
                    nodes.insert(snapshot.node);
                    files.push((path, content));
                    parts.extend(more);
                }
                Err(source @ (FormatError::Newer { .. } | FormatError::Older { .. })) => {
                    return Err(RestoreRejected::Invalid { path, source });
                }
                Err(error) => self.warnings.push(format!(
                    "{address} is damaged ({error}); an older snapshot is used if there is one"
                )),
            }
        }

        if files.is_empty() {
            let mut message = format!("cluster {} has no intact snapshot", self.cluster_id);
            if let Some(warning) = self.warnings.first() {
                message += &format!(": {warning}");
            }
            return Err(RestoreRejected::NoBackup(message));
        }
        Ok((files, parts))
    }

    fn is_of_whole_node(&self, content: &Content) -> bool {
        content.header.group.is_none()
            && content.catalog.is_some()
            && content.header.cluster_id == self.cluster_id
    }

    fn download_snapshot(
        &self,
        object: &ObjectInfo,
    ) -> Result<Result<(Content, Vec<Part>), FormatError>, BucketError> {
        let mut downloads = 1;
        loop {
            match decode_parts(&self.bucket.get(&object.key, 0..object.size).wait()?) {
                Err(_) if downloads < DOWNLOADS => downloads += 1,
                decoded => return Ok(decoded),
            }
        }
    }

    /// Finds the records of all partitions that have any, and raises the offsets and terms of `parts` to those that the
    /// objects show to have been used. Consumer offsets are in the snapshots.
    pub(super) fn plan_records(
        &mut self,
        catalog: &Catalog,
        parts: &mut BTreeMap<GroupUid, Part>,
    ) -> Result<BTreeMap<GroupUid, Records>, RestoreRejected> {
        let mut partitions = Vec::new();
        for topic in catalog.topics.values() {
            for (number, partition) in (0u32..).zip(&topic.partitions) {
                parts.entry(partition.group).or_insert_with(|| {
                    self.warnings.push(format!(
                        "{}/{number} is in no snapshot; it gets only what its objects hold",
                        topic.name
                    ));
                    empty_part(partition.group)
                });
                if !topic.internal {
                    partitions.push((&**topic, number, partition.group));
                }
            }
        }

        let mut all = BTreeMap::new();
        for chunk in partitions.chunks(CONCURRENT_LISTS) {
            let list = |(topic, number, _): &(&Topic, u32, GroupUid)| {
                let prefix = catalog.partition_prefix(catalog.bucket.origin(), topic.id, *number);
                self.bucket.list(&prefix.expect("a cluster knows its id"))
            };
            let lists: Vec<_> = chunk.iter().map(list).collect();
            for ((topic, number, group), list) in chunk.iter().zip(lists) {
                let mut source = PartitionSource {
                    backup: self,
                    catalog,
                    topic,
                    number: *number,
                    listed: BTreeMap::new(),
                };
                source.add_list(catalog.bucket.origin(), list.wait()?);
                let part = parts.get_mut(group).expect("it was added above");
                all.extend(source.plan(part)?.map(|records| (*group, records)));
            }
        }

        Ok(all)
    }
}

/// The objects of one partition.
struct PartitionSource<'a> {
    backup: &'a mut Backup,
    catalog: &'a Catalog,
    topic: &'a Topic,
    number: u32,
    /// By origin: a cluster that was itself restored also has objects below older prefixes.
    listed: BTreeMap<u32, BTreeMap<ObjectName, ObjectInfo>>,
}

impl PartitionSource<'_> {
    fn add_list(&mut self, origin: u32, objects: Vec<ObjectInfo>) {
        let named = objects.into_iter().filter_map(|object| {
            let name = ObjectName::parse(origin, object.key.rsplit('/').next()?)?;
            Some((name, object))
        });
        self.listed.insert(origin, named.collect());
    }

    fn plan(mut self, part: &mut Part) -> Result<Option<Records>, RestoreRejected> {
        let log = Log::installed(&part.install.state).expect("the snapshot was verified");
        let origin = self.catalog.bucket.origin();
        let names: Vec<ObjectName> = self.listed[&origin].keys().copied().collect();
        part.term = names.iter().map(|name| name.term).fold(part.term, u64::max);

        let planner = RestorePlanner::new(&log, origin, names);
        let mut found = Vec::new();
        for name in planner.footers_needed() {
            found.extend(self.read_footer(name, part.group)?);
        }

        let plan = planner.finish(found);
        part.high_watermark = part.high_watermark.max(plan.end.offset);
        if let Some(offsets) = &plan.beyond_gap {
            part.high_watermark = part.high_watermark.max(offsets.end);
            let first = offsets.start;
            let last = offsets.end - 1;
            self.warn(&format!(
                "offsets {first} to {last} follow a gap and are left out"
            ));
        }

        if plan.entries.is_empty() || plan.end.offset <= plan.start_offset {
            return Ok(None);
        }

        if plan.start_offset > log.start_offset() {
            let first = log.start_offset();
            let last = plan.start_offset - 1;
            self.warn(&format!(
                "offsets {first} to {last} are no longer in the bucket"
            ));
        }

        let mut objects = Vec::new();
        for entry in &plan.entries {
            for object in self.resolve_page(entry)? {
                let key = self.find(object.name)?.map(|info| info.key);
                if key.is_none() && object.next_offset > plan.start_offset {
                    let first = object.first_offset();
                    let last = object.next_offset - 1;
                    self.warn(&format!(
                        "offsets {first} to {last} are LOST: their object is missing"
                    ));
                }
                objects.push((object, key));
            }
        }

        let config = TierConfig::of(self.topic);
        let was_remote = !log.remote_entries(log.start_offset()).is_empty();
        let mut transactions = TransactionScan::new(&log);
        if LogConfig::of(self.topic).compaction.is_none() {
            transactions.infer_openings();
        }

        if objects.is_empty() {
            return Ok(None);
        }

        Ok(Some(Records {
            plan,
            objects,
            transactions,
            stays_in_bucket: config.trims_locally() || (was_remote && !config.is_compacted),
        }))
    }

    fn find(&mut self, name: ObjectName) -> Result<Option<ObjectInfo>, BucketError> {
        let origin = name.origin;
        if !self.listed.contains_key(&origin) {
            let objects = match self
                .catalog
                .partition_prefix(origin, self.topic.id, self.number)
            {
                Some(prefix) => self.backup.bucket.list(&prefix).wait()?,
                None => Vec::new(),
            };
            self.add_list(origin, objects);
        }

        Ok(self.listed[&origin].get(&name).cloned())
    }

    /// Describes an object that the snapshot does not know; `None` if it is gone or damaged.
    fn read_footer(
        &mut self,
        name: ObjectName,
        group: GroupUid,
    ) -> Result<Option<(Object, Vec<EpochStart>)>, BucketError> {
        let Some(info) = self.find(name)? else {
            return Ok(None);
        };

        let footer = match download_footer(&self.backup.bucket, &info.key, info.size) {
            Ok(footer) if footer.summary().group == group.0 => footer,
            Err(RemoteError::Bucket(BucketError::NotFound(_))) => return Ok(None),
            Err(RemoteError::Bucket(error)) => return Err(error),
            Ok(_) | Err(RemoteError::Damaged { .. }) => {
                self.warn(&format!("{} is damaged and is left out", info.key));
                return Ok(None);
            }
        };
        let object = describe_object(name, footer.summary());
        let epochs = footer.terms().iter().map(|start| EpochStart {
            epoch: i32::try_from(start.term).unwrap_or(i32::MAX),
            offset: start.offset as i64,
        });
        Ok(Some((object, epochs.collect())))
    }

    /// Returns the objects that a entry stands for. A missing page stays one entry, which is reported as missing.
    fn resolve_page(&mut self, entry: &Object) -> Result<Vec<Object>, RestoreRejected> {
        let page = match self.find(entry.name)? {
            Some(page) if entry.is_page() => page,
            _ => return Ok(vec![*entry]),
        };
        for _ in 0..DOWNLOADS {
            let bytes = self.backup.bucket.get(&page.key, 0..page.size).wait()?;
            if let Ok(objects) = entry.read_page(&bytes) {
                return Ok(objects);
            }
        }
        Err(RestoreRejected::DamagedObject(page.key))
    }

    fn warn(&mut self, warning: &str) {
        let warning = format!("{}/{}: {warning}", self.topic.name, self.number);
        self.backup.warnings.push(warning);
    }
}

/// The state of a partition that has just been created.
fn empty_part(group: GroupUid) -> Part {
    Part {
        group,
        term: 1,
        committed: 1,
        committed_term: 1,
        start_offset: 0,
        high_watermark: 0,
        epochs: Vec::new(),
        install: Install {
            trim: Trim { index: 1, term: 1 },
            members: Members::default(),
            members_as_of: 1,
            state: Log::default().snapshot(1),
        },
        consumer_groups: None,
    }
}
