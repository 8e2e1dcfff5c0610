//! The work that a leader gives to the owner of the I/O, and the pure steps within it.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::partition::manifest::{DamagedPage, Manifest, Object, ObjectName, PendingDeletion};

#[derive(Clone, Debug)]
pub struct Job {
    pub origin: u32,
    pub term: u64,
    pub work: Work,
}

#[derive(Clone, Debug)]
pub enum Work {
    /// Write one object from the local log. It may end before the span does.
    Upload(Span),
    /// Write the whole span from the local log, as many objects as it takes.
    Rewrite(Span),
    /// Download these objects and write their entries again, together.
    Merge(Vec<Object>),
    Page(PageEdit),
    /// Delete these objects; of a page with contents, first those that it lists. What is missing counts as deleted.
    Delete(Vec<PendingDeletion>),
    /// Read the pages, and then list the partition's prefix of each origin.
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
    Swept(Sweep),
    Failed,
}

/// Makes a page anew: takes its oldest objects out, or adds the entries that follow it.
#[derive(Clone, Debug)]
pub struct PageEdit {
    pub(super) source: Option<Object>,
    pub(super) taken_out: usize,
    pub(super) added: Vec<Object>,
}

/// The result of a [`PageEdit`].
#[derive(Clone, Debug)]
pub struct Paged {
    pub put: Option<(ObjectName, Bytes)>,
    /// For [`Done::Written`].
    pub entries: Vec<Object>,
}

/// A search for objects that the manifest does not name.
///
/// The leader has committed in its term and runs nothing else for the partition, so no entry will ever name one of them.
#[derive(Clone, Debug)]
pub struct Sweep {
    /// The last one is this cluster's.
    origins: Vec<u32>,
    term: u64,
    unread_pages: Vec<Object>,
    named: BTreeSet<ObjectName>,
    orphans: BTreeSet<ObjectName>,
}

/// Bounds the entry that dooms them.
pub(super) const MAX_ORPHANS: usize = 1024;

impl Job {
    /// Returns the name for one PUT; `random` is new each time.
    pub fn name(&self, first_offset: i64, random: u64) -> ObjectName {
        ObjectName {
            origin: self.origin,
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

    pub fn apply(&self, job: &Job, source: &[u8], random: u64) -> Result<Paged, DamagedPage> {
        let mut entries = match &self.source {
            Some(page) => page.read_page(source)?,
            None => Vec::new(),
        };
        let mut listed = entries.split_off(self.taken_out.min(entries.len()));
        listed.extend(&self.added);

        let put = Object::write_page(job.name(0, random), &listed).map(|(page, bytes)| {
            entries.push(page);
            (page.name, bytes)
        });
        Ok(Paged { put, entries })
    }
}

impl Sweep {
    pub(super) fn new(manifest: &Manifest, origins: Vec<u32>, term: u64) -> Sweep {
        let entries = manifest.entries().iter();
        let pending = manifest
            .pending_deletion()
            .iter()
            .map(|pending| &pending.object);
        Sweep {
            origins,
            term,
            unread_pages: entries.clone().copied().filter(Object::is_page).collect(),
            named: entries.chain(pending).map(|object| object.name).collect(),
            orphans: BTreeSet::new(),
        }
    }

    /// The pages that have yet to be added.
    pub fn pages(&self) -> Vec<Object> {
        self.unread_pages.clone()
    }

    pub fn origins(&self) -> Vec<u32> {
        self.origins.clone()
    }

    pub fn add_page(&mut self, page: &Object, bytes: &[u8]) -> Result<(), DamagedPage> {
        let objects = page.read_page(bytes)?;
        self.named.extend(objects.iter().map(|object| object.name));
        self.unread_pages.retain(|unread| unread != page);
        Ok(())
    }

    /// Has no effect until all pages are added.
    pub fn add_listed(&mut self, name: ObjectName) {
        let is_of_later_leader = self.origins.last() == Some(&name.origin) && name.term > self.term;
        if self.unread_pages.is_empty()
            && !is_of_later_leader
            && !self.named.contains(&name)
            && self.orphans.len() < MAX_ORPHANS
        {
            self.orphans.insert(name);
        }
    }

    pub(super) fn into_orphans(self) -> Vec<ObjectName> {
        self.orphans.into_iter().collect()
    }
}
