//! The cold files of one log: their directories, and bounded caches of what was read from them.

use std::fs::{self, File};
use std::hash::Hash;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use lru::LruCache;

use crate::cold::block::Block;
use crate::cold::block_index::BlockIndex;
use crate::cold::descriptor::{ColdFile, ColdKey};
use crate::cold::reader::ColdReader;
use crate::io::{open_cached, sync_directory};
use crate::limits::{COLD_BLOCK_CACHE_BYTES, COLD_INDEX_CACHE_BYTES};
use crate::read::open_files::OpenFiles;
use crate::record::GroupUid;

/// What a cached value costs besides its own heap.
const CACHE_SLOT_BYTES: usize = 256;

/// See the module documentation. All threads of a log share one.
#[derive(Debug)]
pub(crate) struct ColdDirectory {
    root: PathBuf,
    is_root_durable: AtomicBool,
    files: Arc<OpenFiles>,
    /// Whether writes bypass the page cache.
    pub(super) direct: bool,
    pub(super) indexes: Cache<ColdKey, Arc<BlockIndex>>,
    /// Blocks in which a read has stopped, by position: the next read usually continues there.
    pub(super) blocks: Cache<(ColdKey, u64), Block>,
}

impl ColdDirectory {
    pub(crate) fn new(data_directory: &Path, files: Arc<OpenFiles>, direct: bool) -> Self {
        Self {
            root: data_directory.join("cold"),
            is_root_durable: AtomicBool::new(false),
            files,
            direct,
            indexes: Cache::new(COLD_INDEX_CACHE_BYTES),
            blocks: Cache::new(COLD_BLOCK_CACHE_BYTES),
        }
    }

    /// The directory that has one directory for each group. It is created with the first file.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    pub(crate) fn directory(&self, group: GroupUid) -> PathBuf {
        self.root.join(directory_name(group))
    }

    /// Returns the group that a directory of this name belongs to.
    pub(crate) fn parse_directory(name: &str) -> Option<GroupUid> {
        let group = GroupUid::from_str_radix(name, 16).ok()?;
        if directory_name(group) == name {
            Some(group)
        } else {
            None
        }
    }

    pub(crate) fn path(&self, group: GroupUid, file: &ColdFile) -> PathBuf {
        self.directory(group).join(file.name())
    }

    /// Returns a reader of the file as of this descriptor. No writer may ever resume from an older one.
    pub(crate) fn reader(&self, group: GroupUid, file: ColdFile) -> ColdReader<'_> {
        ColdReader::new(self, group, file)
    }

    /// Closes and unlinks a file that no reader uses, and its directory if that is left empty.
    pub(crate) fn remove(&self, group: GroupUid, file: &ColdFile) -> io::Result<()> {
        self.files.close_cold(file.id(group));
        self.indexes.remove(&file.id(group));
        match fs::remove_file(self.path(group, file)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        // It fails while the group has other files.
        let _ = fs::remove_dir(self.directory(group));
        Ok(())
    }

    pub(super) fn open(&self, group: GroupUid, file: &ColdFile) -> io::Result<Arc<File>> {
        let open = || open_cached(&self.path(group, file));
        self.files.get_or_open_cold(file.id(group), open)
    }

    /// Makes the names of the groups' directories durable.
    pub(crate) fn sync_root(&self) -> io::Result<()> {
        sync_directory(&self.root)?;
        if !self.is_root_durable.load(Ordering::Acquire) {
            sync_directory(self.root.parent().expect("it is in the data directory"))?;
            self.is_root_durable.store(true, Ordering::Release);
        }
        Ok(())
    }
}

fn directory_name(group: GroupUid) -> String {
    format!("{group:016x}")
}

/// An LRU cache that is bounded by the bytes of its values.
#[derive(Debug)]
pub(super) struct Cache<K: Hash + Eq, V> {
    max_bytes: usize,
    state: Mutex<CacheState<K, V>>,
}

#[derive(Debug)]
struct CacheState<K: Hash + Eq, V> {
    values: LruCache<K, (V, usize)>,
    bytes: usize,
}

impl<K: Hash + Eq, V: Clone> Cache<K, V> {
    pub(super) fn new(max_bytes: usize) -> Self {
        let values = LruCache::unbounded();
        Self {
            max_bytes,
            state: Mutex::new(CacheState { values, bytes: 0 }),
        }
    }

    pub(super) fn get(&self, key: &K) -> Option<V> {
        self.lock().values.get(key).map(|(value, _)| value.clone())
    }

    pub(super) fn remove(&self, key: &K) -> Option<V> {
        let mut state = self.lock();
        let (value, bytes) = state.values.pop(key)?;
        state.bytes -= bytes;
        Some(value)
    }

    pub(super) fn insert(&self, key: K, value: V, heap_bytes: usize) {
        let bytes = heap_bytes + CACHE_SLOT_BYTES;
        if bytes > self.max_bytes {
            return;
        }

        let mut state = self.lock();
        let replaced = state.values.put(key, (value, bytes));
        state.bytes = state.bytes + bytes - replaced.map_or(0, |(_, bytes)| bytes);
        while state.bytes > self.max_bytes
            && let Some((_, (_, bytes))) = state.values.pop_lru()
        {
            state.bytes -= bytes;
        }
    }

    fn lock(&self) -> MutexGuard<'_, CacheState<K, V>> {
        self.state
            .lock()
            .expect("nothing panics while it holds the lock")
    }
}
