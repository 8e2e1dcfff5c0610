//! Two librdkafka calls that rdkafka does not expose.

#![expect(
    unsafe_code,
    reason = "two read-only calls of librdkafka on a message that is borrowed"
)]

use rdkafka::bindings;
use rdkafka::message::BorrowedMessage;

/// Persistence status of a failed message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PersistedStatus {
    NotPersisted,
    PossiblyPersisted,
    Persisted,
}

/// Returns the broker that responded, if any.
pub(crate) fn broker_id(message: &BorrowedMessage<'_>) -> i32 {
    // SAFETY: the pointer is valid as long as the message is borrowed, and the call only reads.
    unsafe { bindings::rd_kafka_message_broker_id(message.ptr()) }
}

pub(crate) fn persisted_status(message: &BorrowedMessage<'_>) -> PersistedStatus {
    use bindings::rd_kafka_msg_status_t as Status;
    // SAFETY: the pointer is valid as long as the message is borrowed, and the call only reads.
    match unsafe { bindings::rd_kafka_message_status(message.ptr()) } {
        Status::RD_KAFKA_MSG_STATUS_NOT_PERSISTED => PersistedStatus::NotPersisted,
        Status::RD_KAFKA_MSG_STATUS_PERSISTED => PersistedStatus::Persisted,
        Status::RD_KAFKA_MSG_STATUS_POSSIBLY_PERSISTED => PersistedStatus::PossiblyPersisted,
    }
}
