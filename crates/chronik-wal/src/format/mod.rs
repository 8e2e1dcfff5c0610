//! On-disk formats: frames and records, segment headers, index files and the checkpoint.

pub(crate) mod checkpoint;
pub(crate) mod checkpoint_copies;
pub(crate) mod frame;
pub(crate) mod index_file;
pub(crate) mod segment;
