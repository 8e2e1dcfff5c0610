//! Reads the objects of one partition for a job, and tells the shard about those that are missing or damaged.

use std::collections::HashMap;

use bytes::Bytes;
use chronik_core::ids::GroupUid;
use chronik_core::partition::manifest::{Object, ObjectName};
use chronik_wal::Footer;

use super::TierService;
use crate::bucket::BucketError;
use crate::remote::inventory::parse_sizes;
use crate::remote::{RemoteError, download_footer, download_object};
use crate::shard::event::ControlEvent;
use crate::shard::{Location, TierEvent};

/// Every method blocks.
pub(super) struct PartitionObjects<'a> {
    service: &'a TierService,
    group: GroupUid,
    location: &'a Location,
}

impl<'a> PartitionObjects<'a> {
    pub(super) fn new(service: &'a TierService, group: GroupUid, location: &'a Location) -> Self {
        PartitionObjects {
            service,
            group,
            location,
        }
    }

    /// Returns the objects with the records of a manifest entry: those that a page lists, or else the entry itself.
    pub(super) fn expand(&self, entry: &Object) -> Result<Vec<Object>, RemoteError> {
        if !entry.is_page() {
            return Ok(vec![*entry]);
        }

        let bytes = self.get_verified_page(entry)?;
        Ok(entry.read_page(&bytes).expect("the page is verified"))
    }

    /// Returns the partition's objects in the bucket, with their sizes.
    pub(super) fn list(&self) -> Result<HashMap<ObjectName, u64>, BucketError> {
        let prefix = self.location.prefix();
        let listed = self.service.bucket.list(prefix).wait()?;
        Ok(parse_sizes(prefix, &listed))
    }

    pub(super) fn download_verified(
        &self,
        object: &Object,
    ) -> Result<(Footer, Bytes), RemoteError> {
        let key = self.location.key(object.name);
        let (footer, bytes) = download_object(&self.service.bucket, &key, object.len)?;
        if footer.summary().footer_checksum != object.checksum {
            return Err(RemoteError::Damaged {
                key: key.into(),
                reason: "it is not the object that the manifest names",
            });
        }
        Ok((footer, bytes))
    }

    /// Downloads an object that the manifest may not name, but only if it has the entry with this index.
    pub(super) fn download_if_it_has(
        &self,
        name: ObjectName,
        len: u64,
        index: u64,
    ) -> Result<Option<(Footer, Bytes)>, RemoteError> {
        let bucket = &self.service.bucket;
        let key = self.location.key(name);
        let summary = *download_footer(bucket, &key, len)?.summary();
        if !(summary.first_index..=summary.last_index).contains(&index) {
            return Ok(None);
        }
        Ok(Some(download_object(bucket, &key, len)?))
    }

    pub(super) fn get_page(&self, page: &Object) -> Result<Bytes, BucketError> {
        let key = self.location.key(page.name);
        self.service.bucket.get(&key, 0..page.len).wait()
    }

    pub(super) fn get_verified_page(&self, page: &Object) -> Result<Bytes, RemoteError> {
        let bytes = self.get_page(page)?;
        if page.read_page(&bytes).is_err() {
            return Err(RemoteError::Damaged {
                key: self.location.key(page.name).into(),
                reason: "it is not the page that the manifest names",
            });
        }
        Ok(bytes)
    }

    pub(super) fn report_if_damaged(&self, object: &Object, error: &RemoteError) {
        if error.is_damage() {
            let group = self.group;
            let object = Box::new(*object);
            let damaged = TierEvent::DamagedObject { group, object };
            self.service
                .shard
                .send_blocking(ControlEvent::Tier(damaged));
        }
    }

    pub(super) fn report_reupload(&self, object: &Object, is_lost: bool) {
        let group = self.group;
        let object = Box::new(*object);
        let ended = TierEvent::ReuploadEnded {
            group,
            object,
            is_lost,
        };
        self.service.shard.send_blocking(ControlEvent::Tier(ended));
    }
}
