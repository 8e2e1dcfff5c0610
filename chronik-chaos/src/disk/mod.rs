//! A disk for each node: two nested ext4 file systems, so that a power cut really loses data.
//!
//! The node writes to the inner one. Its device is a file on the outer one, whose page cache acts as the drive cache:
//! it holds what the node's kernel has written but not flushed, and is lost when the outer file system is shut down.

mod fill;
mod layers;

pub(crate) use fill::allocate_free_space;
pub(crate) use layers::Layers;
