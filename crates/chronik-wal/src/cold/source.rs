//! Reading a byte range: the only I/O that the formats of a cold file need.

use std::fs::File;
use std::io;

use bytes::Bytes;

use crate::io::{is_out_of_descriptors, read_exact, usize_of};

/// The bytes of one cold file.
pub(super) trait ByteSource {
    /// Returns exactly `len` bytes.
    fn read_range(&self, position: u64, len: usize) -> io::Result<Bytes>;

    /// Returns `None` if the bytes are missing or unreadable, and an error only if the process lacks resources.
    fn try_range(&self, position: u64, len: usize) -> io::Result<Option<Bytes>> {
        match self.read_range(position, len) {
            Err(error) if is_lack_of_resources(&error) => Err(error),
            read => Ok(read.ok()),
        }
    }
}

impl ByteSource for File {
    fn read_range(&self, position: u64, len: usize) -> io::Result<Bytes> {
        read_exact(self, position, len)
    }
}

impl ByteSource for Bytes {
    fn read_range(&self, position: u64, len: usize) -> io::Result<Bytes> {
        let range = usize_of(position)..usize_of(position) + len;
        if range.end <= self.len() {
            Ok(self.slice(range))
        } else {
            Err(io::ErrorKind::UnexpectedEof.into())
        }
    }
}

/// Whether an error says nothing about the file. Every other error is damage.
pub(super) fn is_lack_of_resources(error: &io::Error) -> bool {
    is_out_of_descriptors(error) || error.kind() == io::ErrorKind::OutOfMemory
}
