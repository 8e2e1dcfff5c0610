//! Carries the context of a sampled trace in front of a request, without a feature level: an older node rejects the
//! prefix before it executes anything, and the request is then sent again without it.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::peer::{CALL_BYTES, CallError};
use crate::telemetry::traces::TraceContext;

/// Takes the place of a request's version, which never has this value.
const MARKER: u8 = 0x80;

/// Sends an encoded request through `send`, with the trace context if the receiver accepts it.
pub(super) async fn send_with_context<F: Future<Output = Result<Bytes, CallError>>>(
    context: Option<TraceContext>,
    request: Bytes,
    timeout: Duration,
    send: impl Fn(Bytes, Duration) -> F,
) -> Result<Bytes, CallError> {
    let fits = 1 + TraceContext::ENCODED_BYTES + request.len() <= CALL_BYTES;
    let Some(context) = context.filter(|_| fits) else {
        return send(request, timeout).await;
    };

    let started = Instant::now();
    let prefixed = [&[MARKER][..], &context.encode()[..], &request[..]].concat();
    match send(prefixed.into(), timeout).await {
        Err(CallError::Rejected(_)) => {
            send(request, timeout.saturating_sub(started.elapsed())).await
        }
        result => result,
    }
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
    use std::cell::RefCell;
    use std::future::ready;

    use super::*;
    use crate::rpc::Request;

    /// Returns, for each request that the receiver executed, whether it had the context.
    async fn executed(is_older: bool, outcome: Result<Bytes, CallError>) -> Vec<bool> {
        let (context, _) = TraceContext::decode(&[7; TraceContext::ENCODED_BYTES]).unwrap();
        let executed = RefCell::new(Vec::new());
        let receive = |bytes: Bytes, _| {
            let (found, request) = if is_older {
                (None, &bytes[..])
            } else {
                split_context(&bytes)
            };
            if let Err(error) = Request::decode(request) {
                return ready(Err(CallError::Rejected(error.to_string())));
            }
            executed.borrow_mut().push(found == Some(context));
            ready(outcome.clone())
        };

        let request = Request::Quorum.encode();
        let timeout = Duration::from_secs(1);
        let result = send_with_context(Some(context), request, timeout, receive).await;
        assert_eq!(result, outcome);
        executed.into_inner()
    }

    #[tokio::test]
    async fn a_traced_request_is_executed_once_by_any_version() {
        for outcome in [Ok(Bytes::new()), Err(CallError::TimedOut)] {
            assert_eq!(executed(false, outcome.clone()).await, [true]);
            assert_eq!(executed(true, outcome).await, [false]);
        }
    }
}
