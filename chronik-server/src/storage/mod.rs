//! Files other than the write-ahead log: the data directory and its identity.

pub mod data_dir;
