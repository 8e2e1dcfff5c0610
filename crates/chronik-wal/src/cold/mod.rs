//! Cold files: `cold/<uid>/<first index>-<generation>` holds consecutive entries of one Raft group.
//!
//! A file is a sequence of blocks, each with its own checksums. It grows in rounds; a round ends with zeros up to the
//! next 4 KiB, so that a synced sector is never written again. A closed file ends with a footer that lists its blocks.
//! The [`ColdFile`] descriptor, which the caller stores, says how much of a file is valid.
//!
//! | module | responsibility |
//! |---|---|
//! | `descriptor` | what is known of a file without opening it |
//! | `block` | the format of a block: header, entries and gaps |
//! | `block_index` | where the blocks of a file are: the footer, and the search for block headers |
//! | `source` | reading byte ranges, the only I/O that the formats need |
//! | `store` | the directory, and the bounded caches of block indexes and blocks |
//! | `reader`, `writer` | reads by index, offset and timestamp, verification; appending and closing |

mod block;
mod block_index;
mod descriptor;
mod error;
mod fuzz;
mod reader;
mod source;
mod store;
#[cfg(test)]
mod tests;
mod writer;

pub(crate) use block::{Gap, Item};
pub(crate) use descriptor::{ColdFile, ColdKey};
pub(crate) use error::{ColdError, DamagedRange};
pub use fuzz::fuzz_cold_file;
pub(crate) use reader::{ColdReader, Verification};
pub(crate) use store::ColdDirectory;
pub(crate) use writer::ColdWriter;
