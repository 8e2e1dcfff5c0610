//! SCRAM-SHA-256 and SCRAM-SHA-512 (RFC 5802, RFC 7677). As in Kafka, names and passwords are not normalised.

mod exchange;
mod record;
#[cfg(test)]
mod tests;

pub use exchange::{ClientExchange, ClientFirst, ServerExchange, ServerSignature};
pub use record::{
    DEFAULT_ITERATIONS, Hash, ITERATIONS, MAX_SALT_BYTES, Record, RecordError, SaltedPassword,
};
