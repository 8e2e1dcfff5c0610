//! An LRU cache of the files that are open for reads. It is bounded so that readers cannot take the file descriptors
//! that the writer needs for its next segment.

use std::fs::File;
use std::io;
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, MutexGuard};

use lru::LruCache;

use crate::cold::ColdKey;

/// The ways in which the files of one segment are opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum FileKind {
    Buffered,
    Direct,
    Index,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Key {
    Segment(u32, FileKind),
    Cold(ColdKey),
}

/// Files of segments, and cold files. An evicted file stays open until the read that uses it has ended.
#[derive(Debug)]
pub(crate) struct OpenFiles {
    files: Mutex<LruCache<Key, Arc<File>>>,
}

impl OpenFiles {
    pub(crate) fn new(capacity: usize) -> Self {
        let capacity = NonZeroUsize::new(capacity).unwrap_or(NonZeroUsize::MIN);
        Self {
            files: Mutex::new(LruCache::new(capacity)),
        }
    }

    pub(crate) fn get_or_open(
        &self,
        segment: u32,
        kind: FileKind,
        open: impl FnOnce() -> io::Result<File>,
    ) -> io::Result<Arc<File>> {
        self.get(Key::Segment(segment, kind), open)
    }

    pub(crate) fn get_or_open_cold(
        &self,
        id: ColdKey,
        open: impl FnOnce() -> io::Result<File>,
    ) -> io::Result<Arc<File>> {
        self.get(Key::Cold(id), open)
    }

    fn get(&self, key: Key, open: impl FnOnce() -> io::Result<File>) -> io::Result<Arc<File>> {
        if let Some(file) = self.lock().get(&key) {
            return Ok(Arc::clone(file));
        }
        let file = Arc::new(open()?);
        // Bound to a name so that it is closed after the lock is released.
        let _evicted = self.lock().push(key, Arc::clone(&file));
        Ok(file)
    }

    /// Closes the files of a segment, so that deleting them frees their space.
    pub(crate) fn close_segment(&self, segment: u32) {
        for kind in [FileKind::Buffered, FileKind::Direct, FileKind::Index] {
            let _removed = self.lock().pop(&Key::Segment(segment, kind));
        }
    }

    pub(crate) fn close_cold(&self, id: ColdKey) {
        let _removed = self.lock().pop(&Key::Cold(id));
    }

    fn lock(&self) -> MutexGuard<'_, LruCache<Key, Arc<File>>> {
        self.files
            .lock()
            .expect("nothing panics while it holds the lock")
    }
}
