//! Carries the context of a sampled trace in front of a request.

use bytes::Bytes;

use crate::peer::CALL_BYTES;
use crate::telemetry::traces::TraceContext;

/// Takes the place of a request's version, which never has this value.
const MARKER: u8 = 0x80;

/// Puts the trace context in front of an encoded request, unless the call would then be too large.
pub(super) fn prepend_context(context: Option<TraceContext>, request: Bytes) -> Bytes {
    let Some(context) = context else {
        return request;
    };
    if 1 + TraceContext::ENCODED_BYTES + request.len() > CALL_BYTES {
        return request;
    }

    [&[MARKER][..], &context.encode()[..], &request[..]]
        .concat()
        .into()
}

/// Splits a received request into its trace context, if it has one, and the request itself.
pub(crate) fn split_context(bytes: &[u8]) -> (Option<TraceContext>, &[u8]) {
    match bytes.strip_prefix(&[MARKER]).and_then(TraceContext::decode) {
        Some((context, request)) => (Some(context), request),
        None => (None, bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::Request;

    #[test]
    fn the_receiver_gets_the_request_with_or_without_a_context() {
        let (context, _) = TraceContext::decode(&[7; TraceContext::ENCODED_BYTES]).unwrap();
        let request = Request::Quorum.encode();
        for context in [Some(context), None] {
            let sent = prepend_context(context, request.clone());
            assert!(split_context(&sent) == (context, &request[..]));
        }
    }
}
