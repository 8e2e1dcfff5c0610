//! The isolation level of a consumer.

/// The values are those of the Kafka protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Isolation {
    /// All records
    ReadUncommitted = 0,
    /// Not those of aborted transactions, and none from the oldest open transaction on
    ReadCommitted = 1,
}
