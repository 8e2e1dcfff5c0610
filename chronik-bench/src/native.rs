//! The librdkafka calls that rdkafka does not expose.

#![expect(
    unsafe_code,
    reason = "read-only calls of librdkafka on a message that is borrowed"
)]

use std::ffi::{CStr, c_void};
use std::{ptr, slice};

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

/// Returns the value of the last record header with this name. rdkafka's own accessors panic on a record with a header
/// whose name is not UTF-8.
pub(crate) fn last_header<'a>(message: &'a BorrowedMessage<'_>, name: &CStr) -> Option<&'a [u8]> {
    const FOUND: bindings::rd_kafka_resp_err_t =
        bindings::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR;

    let mut headers = ptr::null_mut();
    let mut value: *const c_void = ptr::null();
    let mut len = 0;
    // SAFETY: the message owns its headers, so they are valid as long as it is borrowed. Each pointer is used only after
    // the call that sets it has succeeded.
    unsafe {
        if bindings::rd_kafka_message_headers(message.ptr(), &mut headers) != FOUND
            || bindings::rd_kafka_header_get_last(headers, name.as_ptr(), &mut value, &mut len)
                != FOUND
            || value.is_null()
        {
            return None;
        }
        Some(slice::from_raw_parts(value.cast::<u8>(), len))
    }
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
