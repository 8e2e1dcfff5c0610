//! What is sent: sizes, keys and payloads, all from a seed and without a random number in the send loop.

mod key;
mod payloads;
mod pool;
mod size;
mod source;
mod stamp;

pub(crate) use key::{KEYS_MAX, KeySpec, Keys};
pub(crate) use payloads::Payloads;
pub(crate) use pool::{PayloadPool, PoolOptions};
pub(crate) use size::{SIZE_MAX, SizeSpec};
pub(crate) use source::RecordSource;
pub(crate) use stamp::read_stamp;
