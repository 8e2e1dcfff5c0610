//! Data structures for checking a history while it grows: interval sets, and digests of records that are no longer
//! kept.

mod block_digests;
mod interval_set;
mod record_verifier;
mod seq_set;

pub(crate) use block_digests::{BlockDigests, BlockReader};
pub use interval_set::IntervalSet;
pub use record_verifier::{RecordVerifier, Tally, VerificationReport};
pub use seq_set::SeqSet;
