//! Files other than the write-ahead log: the data directory, its identity, and snapshots.

pub mod data_dir;
pub(crate) mod discarded;
pub(crate) mod erasure;
pub mod snapshot;

/// The random id of a data directory: it distinguishes a wiped node from its earlier self.
pub type DirectoryId = [u8; 16];
