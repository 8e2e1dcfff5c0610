//! Kafka record batches (magic 2), without I/O: the header, the records, building, validation and compression.
//!
//! All input is untrusted: nothing here panics on it, and decompression takes bounded memory. Whatever needs a codec is
//! behind the feature `codecs`.

pub mod batch;
mod builder;
#[cfg(feature = "codecs")]
mod compression;
mod marker;
mod record;
#[cfg(feature = "codecs")]
mod search;
#[cfg(feature = "codecs")]
mod validate;

#[cfg(test)]
#[cfg(feature = "codecs")]
mod tests;

pub use batch::{BatchError, BatchHeader, Compression};
pub use builder::BatchBuilder;
#[cfg(feature = "codecs")]
pub use compression::{compress, decompress, decompress_records, has_large_blocks};
pub use marker::Marker;
pub use record::{Header, Record, RecordsError, records};
#[cfg(feature = "codecs")]
pub use search::{OffsetAndTimestamp, first_at_or_after};
#[cfg(feature = "codecs")]
pub use validate::{InvalidBatch, RecordRules, validate};
