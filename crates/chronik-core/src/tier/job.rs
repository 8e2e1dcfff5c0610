//! The jobs that the uploader gives to its caller, which performs their I/O, and the steps within them that need none.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::reupload::Reupload;
use crate::partition::manifest::{DamagedPage, Manifest, Object, ObjectName, PendingDeletion};

/// One piece of work on the bucket for one partition.
#[derive(Clone, Debug)]
pub struct Job {
    /// The term of the leader, which becomes part of the names of new objects.
    pub term: u64,
    pub work: Work,
}

#[derive(Clone, Debug)]
pub enum Work {
    /// Write one object from the local log. It may end before the span does.
    Upload(Span),
    /// Write the whole span from the local log, as many objects as it takes.
    Rewrite(Span),
    /// Write missing or damaged objects again, from any replica. The result is empty if none has their records.
    Reupload(Reupload),
    /// Ask all replicas for the first offset on their disks. It may stop at one that has this log start offset.
    FindOldestLocal { start_offset: i64 },
    /// Download these objects and write their entries again, together.
    Merge(Vec<Object>),
    /// Write a page of the manifest anew.
    Page(PageEdit),
    /// Delete these objects. For a page with contents, first delete the objects that it lists. An object that is
    /// already missing counts as deleted.
    ///
    /// The caller first makes sure that the bucket has every object of the manifest. If one is missing, an obsolete object
    /// or an orphan may be the only copy of its records.
    Delete(Vec<PendingDeletion>),
    /// Read the pages, and then list the partition's prefix.
    Sweep(Sweep),
}

/// Committed entries of the local log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    pub first_index: u64,
    pub last_index: u64,
    pub first_offset: i64,
}

/// The result of a job.
#[derive(Clone, Debug)]
pub enum Done {
    /// The bucket has confirmed that it holds these.
    Written(Vec<Object>),
    Deleted,
    /// Nothing was deleted, because the bucket lacks objects of the manifest. This is the newest of them.
    Incomplete(Object),
    Swept(Sweep),
    /// No replica has a record below this offset on its disk.
    OldestLocal(i64),
    Failed,
}

/// Replaces a page with a new one that lacks its oldest objects, or that also lists the entries after it.
#[derive(Clone, Debug)]
pub struct PageEdit {
    /// The old page; `None` if a new one is begun.
    pub(super) source: Option<Object>,
    /// How many of its oldest objects become entries of the manifest again.
    pub(super) taken_out: usize,
    /// The entries of the manifest that move to the end of the page.
    pub(super) added: Vec<Object>,
}

/// The result of a [`PageEdit`].
#[derive(Clone, Debug)]
pub struct Paged {
    /// The new page, which the caller stores; `None` if no object is left for it to list.
    pub put: Option<(ObjectName, Bytes)>,
    /// The entries that replace the old ones in the manifest, for [`Done::Written`].
    pub entries: Vec<Object>,
}

/// A search for orphans: objects in the bucket that the manifest does not name.
///
/// An orphan is safe to delete only if no control entry will ever name it. The leader has committed in its own term, so
/// the changes of earlier leaders are either applied or lost for good. It runs no other job for the partition during the
/// sweep. And the objects of later leaders are recognized by the term in their names.
#[derive(Clone, Debug)]
pub struct Sweep {
    term: u64,
    unread_pages: Vec<Object>,
    /// The objects that the manifest, its deletion queue and the pages read so far name.
    named: BTreeSet<ObjectName>,
    orphans: BTreeSet<ObjectName>,
}

/// The most orphans that one sweep reports, which bounds the size of its control entry.
pub(super) const MAX_ORPHANS: usize = 1024;

impl Job {
    /// Returns the name for one PUT. The caller draws `random` anew each time, so that no key is written twice.
    pub fn name(&self, first_offset: i64, random: u64) -> ObjectName {
        ObjectName {
            first_offset,
            term: self.term,
            random,
            is_page: false,
        }
    }
}

impl PageEdit {
    /// The page to download, if there is one.
    pub fn source(&self) -> Option<&Object> {
        self.source.as_ref()
    }

    /// Builds the new page from the downloaded bytes of the old one. `random` goes into its name: see [`Job::name`].
    pub fn apply(&self, job: &Job, source: &[u8], random: u64) -> Result<Paged, DamagedPage> {
        let mut entries = match &self.source {
            Some(page) => page.read_page(source)?,
            None => Vec::new(),
        };
        let mut listed = entries.split_off(self.taken_out.min(entries.len()));
        listed.extend(&self.added);

        let mut put = None;
        if let Some((page, bytes)) = Object::write_page(job.name(0, random), &listed) {
            entries.push(page);
            put = Some((page.name, bytes));
        }
        Ok(Paged { put, entries })
    }
}

impl Sweep {
    pub(super) fn new(manifest: &Manifest, term: u64) -> Sweep {
        let entries = manifest.entries();
        let mut named: BTreeSet<ObjectName> = entries.iter().map(|entry| entry.name).collect();
        for pending in manifest.pending_deletion() {
            named.insert(pending.object.name);
        }

        Sweep {
            term,
            unread_pages: entries.iter().copied().filter(Object::is_page).collect(),
            named,
            orphans: BTreeSet::new(),
        }
    }

    /// The pages that the caller has yet to download and pass to [`Sweep::add_page`].
    pub fn pages(&self) -> Vec<Object> {
        self.unread_pages.clone()
    }

    pub fn add_page(&mut self, page: &Object, bytes: &[u8]) -> Result<(), DamagedPage> {
        let objects = page.read_page(bytes)?;
        self.named.extend(objects.iter().map(|object| object.name));
        self.unread_pages.retain(|unread| unread != page);
        Ok(())
    }

    /// Takes an object from the bucket's listing, and notes it if it is an orphan.
    pub fn add_listed(&mut self, name: ObjectName) {
        // An unread page might name the object.
        if !self.unread_pages.is_empty() || self.named.contains(&name) {
            return;
        }

        // This leader may be deposed without knowing it yet.
        let is_of_later_leader = name.term > self.term;
        if !is_of_later_leader && self.orphans.len() < MAX_ORPHANS {
            self.orphans.insert(name);
        }
    }

    pub(super) fn into_orphans(self) -> Vec<ObjectName> {
        self.orphans.into_iter().collect()
    }
}
