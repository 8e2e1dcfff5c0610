//! Cold files: `cold/<uid>/<first index>-<generation>` holds consecutive entries of one Raft group.
//!
//! A file is a sequence of blocks, each with its own checksums. It grows in rounds; a round ends with zeros up to the
//! next 4 KiB, so that a synced sector is never written again. A closed file ends with a footer that lists its blocks.
//! The [`ColdFile`] descriptor, which the caller stores, says how much of a file is valid.
//!
//! An object is a closed file in memory, for a bucket. Its blocks may be compressed, it has no padding, and its footer
//! takes the place of the descriptor.
//!
//! | module | responsibility |
//! |---|---|
//! | `descriptor` | what is known of a file without opening it |
//! | `block` | the format of a block: header, entries and gaps |
//! | `block_index` | where the blocks of a file are: the footer, and the search for block headers |
//! | `source` | reading byte ranges, the only I/O that the formats need |
//! | `store` | the directory, and the bounded caches of block indexes and blocks |
//! | `reader`, `writer` | reads by index, offset and timestamp, verification; appending and closing |
//! | `search` | which blocks a lookup by timestamp reads |
//! | `object`, `object_builder` | the footer and the blocks of an object; building one from a plan or from other objects |
//! | `zstd` | the compressed body of a block |

mod block;
mod block_index;
mod descriptor;
mod error;
mod fuzz;
mod object;
mod object_builder;
mod reader;
mod search;
mod source;
mod store;
#[cfg(test)]
mod tests;
mod write_pool;
mod writer;
mod zstd;

pub use block::Block as ObjectBlock;
pub(crate) use block::{Gap, Item};
pub(crate) use descriptor::{ColdFile, ColdKey};
pub(crate) use error::{ColdError, DamagedRange};
pub use fuzz::fuzz_cold_file;
pub use object::{Footer, ObjectSummary, TermStart};
pub use object_builder::ObjectBuilder;
pub(crate) use reader::{ColdReader, Verification};
pub use search::{Search, SearchTarget};
pub(crate) use store::ColdDirectory;
pub(crate) use write_pool::WritePool;
pub(crate) use writer::ColdWriter;
