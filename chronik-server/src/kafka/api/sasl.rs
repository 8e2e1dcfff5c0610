//! SaslHandshake and SaslAuthenticate where no login is expected. Logins themselves are in `kafka::login`.

use kafka_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};

use super::convert::error_text;
use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

const ERROR: ErrorCode = ErrorCode::IllegalSaslState;

pub(in crate::kafka) async fn handshake(
    context: &RequestContext,
    _: SaslHandshakeRequest,
) -> SaslHandshakeResponse {
    context.count_error(ERROR);
    SaslHandshakeResponse::default().with_error_code(ERROR.number())
}

pub(in crate::kafka) async fn authenticate(
    context: &RequestContext,
    _: SaslAuthenticateRequest,
) -> SaslAuthenticateResponse {
    context.count_error(ERROR);
    let message = if context.client().listener.settings().protocol.has_sasl() {
        "this connection has logged in already"
    } else {
        "this listener does not use SASL; check the port and `security.protocol`"
    };
    SaslAuthenticateResponse::default()
        .with_error_code(ERROR.number())
        .with_error_message(Some(error_text(message)))
}
