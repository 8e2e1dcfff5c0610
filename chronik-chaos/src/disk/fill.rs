//! Takes all free space of a file system.

use std::fs::File;
use std::io;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

/// Grows a file of `length` bytes in ever smaller steps, and returns its new length.
pub(crate) fn allocate_free_space(file: &File, mut length: u64) -> io::Result<u64> {
    let mut step = 64 << 20;
    while step >= 4096 {
        match fallocate(file, FallocateFlags::empty(), length, step) {
            Ok(()) => length += step,
            Err(Errno::NOSPC) => step /= 2,
            Err(error) => return Err(error.into()),
        }
    }

    Ok(length)
}
