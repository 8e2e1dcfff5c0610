//! The entry point of the fuzz target: everything that the proxy does with a request and its response.

use std::sync::mpsc::sync_channel;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;

use crate::Rule;
use crate::exchange::Exchange;
use crate::failure::Failure;
use crate::message::LENGTH_BYTES;
use crate::request::{FetchSession, Request};
use crate::shared::{Origin, Shared};

/// Between them, these reach every way in which a message is changed.
static RULES: LazyLock<[Rule; 8]> = LazyLock::new(|| {
    [
        "delay time=1s group=g*",
        "throttle time=1s",
        "duplicate topic=t*",
        "rebalance redeliver",
        "error code=NOT_LEADER_OR_FOLLOWER topic=t* count=1",
        "error code=REQUEST_TIMED_OUT",
        "error code=COORDINATOR_NOT_AVAILABLE",
        "error code=LEADER_NOT_AVAILABLE",
    ]
    .map(|rule| rule.parse().expect("the rule is valid"))
});

/// Reads the input as the frames of a connection, with requests and responses in turn, once under each rule. Returns
/// how many responses reached the client.
pub fn conversation(bytes: &[u8]) -> usize {
    let mut answered = 0;
    for rule in RULES.iter() {
        let (observations, _) = sync_channel(0);
        let shared = Arc::new(Shared::new(0, observations));
        shared.rules().add(rule.clone());

        let mut input = Bytes::copy_from_slice(bytes);
        let mut session = FetchSession::default();
        while let Some(request) = split_frame(&mut input)
            && let Some(response) = split_frame(&mut input)
        {
            answered +=
                usize::from(pass_through(request, &response, &mut session, &shared).is_ok());
        }
    }
    answered
}

/// Returns what the client gets if the broker answers with `response`. Every broker is redirected to `proxy:1`.
pub(crate) fn pass_through(
    request: Bytes,
    response: &Bytes,
    session: &mut FetchSession,
    shared: &Arc<Shared>,
) -> Result<Bytes, Failure> {
    let request = Request::decode(request, &mut Origin::default(), session, shared)?;
    let mut exchange = Exchange::new(request, shared.clone())?;
    for _ in exchange.plan()? {
        exchange.accept_response(response.clone())?;
    }

    exchange.respond(|endpoint| {
        *endpoint.host = "proxy".into();
        *endpoint.port = 1;
        Ok(())
    })
}

fn split_frame(input: &mut Bytes) -> Option<Bytes> {
    let length = u32::from_be_bytes(*input.first_chunk()?) as usize;
    Some(input.split_to(input.len().min(LENGTH_BYTES + length)))
}
