//! What a Kafka partition adds to a Raft group: batches with offsets, leader epochs, producers and transactions.

mod aborted;
pub mod control;
mod enlistments;
pub mod fuzz;
pub mod log;
pub mod manifest;
mod producer_ages;
mod producer_pool;
pub mod producers;
pub mod replica;
pub mod restore;
mod restored;
mod transaction_view;
mod transactions;
mod unlisted;
mod validate;

#[cfg(test)]
pub(crate) mod test_leader;
#[cfg(test)]
mod tests;

pub use aborted::{Aborted, AbortedList};
pub use control::{Control, Open};
pub use enlistments::{Overdue, Question};
pub use log::{Appended, EpochStart, LocalStart, Log, Rejected};
pub use producer_pool::{NewProducer, ProducerPool};
pub use replica::{Acks, Action, Admission, Outcome, ProducedBatch, Replica, TransactionError};
pub use restore::Restore;
pub use restored::RestoredRecords;
pub use transaction_view::TransactionView;
pub(crate) use transactions::MAX_OPEN;
pub use transactions::{OpenTransaction, TransactionScan, Transactions};
pub use unlisted::AbortScan;
