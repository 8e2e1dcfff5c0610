//! Tracks the writes of an open transaction, which the cluster need not retain until it is committed.

use std::sync::{Mutex, MutexGuard};

use chronik_check::history::Value;
use rdkafka::message::{BorrowedMessage, Message};

use crate::topic::Offsets;

/// Written by the poll thread; taken by the sender once nothing is outstanding.
#[derive(Debug, Default)]
pub(crate) struct OpenTransaction(Mutex<Written>);

/// Records that were acknowledged since the last commit.
#[derive(Debug, Default)]
pub(crate) struct Written {
    pub(crate) records: u64,
    /// Their values for the verifier; empty if records are not verified.
    pub(crate) values: Vec<Value>,
    /// Offset of the last record in each partition, which a transaction marker will follow.
    pub(crate) last: Offsets,
}

impl OpenTransaction {
    pub(crate) fn wrote(&self, message: &BorrowedMessage<'_>, value: Option<Value>) {
        let mut written = self.lock();
        written.records += 1;
        written.values.extend(value);
        let partition_key = (message.topic().to_owned(), message.partition());
        written.last.insert(partition_key, message.offset());
    }

    pub(crate) fn take(&self) -> Written {
        std::mem::take(&mut *self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, Written> {
        self.0
            .lock()
            .expect("no thread panics while holding the lock")
    }
}

/// Deterministic per producer and run, so that a later process can abort a transaction that was left open.
pub(crate) fn transactional_id(run: u64, producer: u32) -> String {
    format!("chronik-bench-{run:x}-{producer}")
}
