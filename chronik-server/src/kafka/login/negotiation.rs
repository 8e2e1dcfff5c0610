//! Which message a client may send when, from its first request until it has logged in.

use bytes::Bytes;
use chronik_security::Mechanism;
use kafka_protocol::messages::ApiVersionsRequest;
use kafka_protocol::protocol::StrBytes;

use crate::kafka::error_code::ErrorCode;

/// One login or re-authentication. The mechanism itself decides how many tokens it takes.
pub(super) struct Negotiation<'a> {
    offered: &'a [Mechanism],
    phase: Phase,
}

#[derive(Clone, Copy)]
enum Phase {
    Handshake,
    /// After SaslHandshake version 0 tokens come in frames without a header; later, in SaslAuthenticate (KIP-152).
    Tokens {
        mechanism: Mechanism,
        are_raw: bool,
    },
    Failed,
}

/// What the client sent. It has no `Debug`, because a token may be a password.
pub(super) enum Message {
    ApiVersions(Option<Box<ApiVersionsRequest>>),
    Handshake {
        mechanism: StrBytes,
        version: i16,
    },
    Token(Bytes),
    /// Any other request; its body is not decoded.
    Other,
}

/// What the node does with a message.
pub(super) enum Action {
    ListVersions(Option<Box<ApiVersionsRequest>>),
    AcceptHandshake,
    /// Respond with this error, then close. The text is for the audit log.
    RefuseHandshake(ErrorCode, &'static str),
    Verify(Mechanism, Bytes),
    /// Close without a response.
    Close(&'static str),
}

impl<'a> Negotiation<'a> {
    pub(super) fn new(offered: &'a [Mechanism]) -> Self {
        Negotiation {
            offered,
            phase: Phase::Handshake,
        }
    }

    pub(super) fn expects_raw_token(&self) -> bool {
        matches!(self.phase, Phase::Tokens { are_raw: true, .. })
    }

    pub(super) fn handle_message(&mut self, message: Message) -> Action {
        let phase = self.phase;
        let (next, action) = match (phase, message) {
            (Phase::Handshake, Message::ApiVersions(request)) => {
                (phase, Action::ListVersions(request))
            }
            (Phase::Handshake, Message::Handshake { mechanism, version }) => {
                let are_raw = version == 0;
                match self
                    .offered
                    .iter()
                    .find(|offered| offered.name() == &*mechanism)
                {
                    Some(&mechanism) => (
                        Phase::Tokens { mechanism, are_raw },
                        Action::AcceptHandshake,
                    ),
                    None => (
                        Phase::Failed,
                        Action::RefuseHandshake(ErrorCode::UnsupportedSaslMechanism, NOT_OFFERED),
                    ),
                }
            }
            (Phase::Tokens { mechanism, .. }, Message::Token(token)) => {
                (phase, Action::Verify(mechanism, token))
            }
            (Phase::Tokens { .. }, Message::Handshake { .. }) => (
                Phase::Failed,
                Action::RefuseHandshake(ErrorCode::IllegalSaslState, INTERRUPTED),
            ),
            (Phase::Tokens { .. } | Phase::Failed, _) => {
                (Phase::Failed, Action::Close(INTERRUPTED))
            }
            (Phase::Handshake, _) => (Phase::Failed, Action::Close(NO_LOGIN)),
        };
        self.phase = next;
        action
    }
}

const NOT_OFFERED: &str = "the SASL mechanism is not offered; check the client's `sasl.mechanism`";
const INTERRUPTED: &str = "the client sent another request in the middle of its SASL exchange";
const NO_LOGIN: &str = "the client sent a request before SaslHandshake; its `security.protocol` must be SASL_SSL or SASL_PLAINTEXT";

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const OFFERED: [Mechanism; 2] = [Mechanism::ScramSha512, Mechanism::Plain];
    const NAMES: [&str; 5] = ["SCRAM-SHA-512", "PLAIN", "SCRAM-SHA-256", "plain", ""];

    proptest! {
        #[test]
        fn tokens_are_verified_only_directly_after_one_accepted_handshake(
            inputs in prop::collection::vec((0..6, 0..NAMES.len(), 0..2_i16), 1..10),
        ) {
            let mut negotiation = Negotiation::new(&OFFERED);
            let (mut accepted, mut has_failed) = (None, false);
            for (kind, name, version) in inputs {
                let message = match kind {
                    0 => Message::ApiVersions(None),
                    1 | 2 => Message::Handshake { mechanism: NAMES[name].into(), version },
                    3 | 4 => Message::Token(Bytes::new()),
                    _ => Message::Other,
                };
                let is_open = !has_failed && accepted.is_none();
                let is_allowed = match kind {
                    0 => is_open,
                    1 | 2 => is_open && name < OFFERED.len(),
                    3 | 4 => !has_failed && accepted.is_some(),
                    _ => false,
                };
                match negotiation.handle_message(message) {
                    Action::ListVersions(_) => prop_assert_eq!(kind, 0),
                    Action::AcceptHandshake => accepted = Some((NAMES[name], version)),
                    Action::Verify(mechanism, _) => {
                        prop_assert_eq!(Some(mechanism.name()), accepted.map(|(name, _)| name));
                    }
                    Action::RefuseHandshake(..) | Action::Close(_) => has_failed = true,
                }
                prop_assert_eq!(has_failed, !is_allowed);
                let is_raw = !has_failed && accepted.is_some_and(|(_, version)| version == 0);
                prop_assert_eq!(negotiation.expects_raw_token(), is_raw);
            }
        }
    }
}
