//! The read path: the index selects entries into a plan, which a reader executes through the block cache.

pub(crate) mod block_cache;
pub(crate) mod cursor;
pub(crate) mod index;
pub(crate) mod open_files;
pub(crate) mod plan;
pub(crate) mod reader;
pub(crate) mod session;
