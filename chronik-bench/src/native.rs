//! The librdkafka calls that rdkafka does not expose.

#![expect(
    unsafe_code,
    reason = "calls of librdkafka on a message or a client that is borrowed"
)]

use std::ffi::{CStr, CString, c_char, c_void};
use std::{ptr, slice};

use chronik_security::Secret;
use rdkafka::bindings;
use rdkafka::client::{Client, ClientContext};
use rdkafka::message::BorrowedMessage;

use crate::error::BenchError;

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

/// Sets the OAUTHBEARER token for the client's next logins.
pub(crate) fn set_token<C: ClientContext>(
    client: &Client<C>,
    token: &Secret,
    extensions: &[(String, String)],
) -> Result<(), BenchError> {
    // librdkafka uses the expiry only to decide when to ask for the next token, which it gets without asking. This is
    // the year 2200.
    const EXPIRY_MS: i64 = 7_258_118_400_000;

    let token = CString::new(token.expose()).map_err(|_| BenchError::InvalidToken)?;
    let mut words = Vec::new();
    for word in extensions.iter().flat_map(|(key, value)| [key, value]) {
        words.push(CString::new(word.as_str()).map_err(|_| BenchError::InvalidToken)?);
    }
    let mut pointers: Vec<*const c_char> = words.iter().map(|word| word.as_ptr()).collect();

    // The reason is not shown, because it may quote the token.
    let mut reason: [c_char; 256] = [0; 256];
    // SAFETY: the client is borrowed, the strings end in NUL and outlive the call, which copies them, and the lengths
    // are those of the two arrays.
    let code = unsafe {
        bindings::rd_kafka_oauthbearer_set_token(
            client.native_ptr(),
            token.as_ptr(),
            EXPIRY_MS,
            c"chronik-bench".as_ptr(),
            pointers.as_mut_ptr(),
            pointers.len(),
            reason.as_mut_ptr(),
            reason.len(),
        )
    };
    if code != bindings::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR {
        return Err(BenchError::InvalidToken);
    }
    Ok(())
}
