//! Calls the service behind a unary admin method, in the same way for gRPC and for HTTP/JSON.

use bytes::Bytes;
use chronik_admin::{AdminError, Code, Method, for_each_method};
use prost::Message;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::admin::call::{self, Call};
use crate::admin::service::Api;

pub(super) const SEE_OPENAPI: &str = "see GET /openapi.json for the request format";

/// A request that has not been parsed yet.
pub(super) enum RawRequest {
    Protobuf(Bytes),
    Query(String),
    Body(Bytes),
    /// A body with a password, which a parser's error message could quote.
    SecretBody(Bytes),
}

impl RawRequest {
    pub(super) fn parse<T: Message + Default + DeserializeOwned>(&self) -> Result<T, AdminError> {
        match self {
            Self::Protobuf(bytes) => {
                T::decode(bytes.clone()).map_err(|error| invalid_request(&error))
            }
            Self::Query(query) => serde_urlencoded::from_str(query)
                .map_err(|error| invalid_request(&error).hint(SEE_OPENAPI)),
            Self::Body(body) => serde_json::from_slice(body)
                .map_err(|error| invalid_request(&error).hint(SEE_OPENAPI)),
            Self::SecretBody(body) => {
                serde_json::from_slice(body).map_err(describe_without_quoting)
            }
        }
    }

    /// Encodes a response in the format that this request's transport uses.
    fn encode_response(
        &self,
        response: &(impl Message + Serialize),
    ) -> Result<Vec<u8>, AdminError> {
        match self {
            Self::Protobuf(_) => Ok(response.encode_to_vec()),
            Self::Query(_) | Self::Body(_) | Self::SecretBody(_) => to_json_line(response),
        }
    }
}

fn invalid_request(cause: &dyn std::fmt::Display) -> AdminError {
    AdminError::new(Code::InvalidArgument, format!("invalid request: {cause}"))
}

fn describe_without_quoting(error: serde_json::Error) -> AdminError {
    let line = error.line();
    let column = error.column();
    let cause =
        format!("bad syntax, an unknown field or a wrong type at line {line} column {column}");
    invalid_request(&cause).hint(SEE_OPENAPI)
}

pub(super) fn to_json_line(response: &impl Serialize) -> Result<Vec<u8>, AdminError> {
    let mut line = serde_json::to_vec(response)
        .map_err(|error| AdminError::new(Code::Internal, error.to_string()))?;
    line.push(b'\n');
    Ok(line)
}

/// Calls a method on an `Api` for an authorized `Call`, and audits it if it is a change.
macro_rules! dispatch {
    ($api:expr, $call:expr, $service:ident.$method:ident($request:expr)) => {{
        let request = $request;
        let change = $call.begin(&request)?;
        let result = dispatch!(@invoke $api, $call, $service.$method(request));
        call::finish(change, result)
    }};
    // Until recovery has finished, only the `Node` service is available.
    (@invoke $api:expr, $call:expr, node.$method:ident($request:expr)) => {
        match $api {
            Api::Starting(startup) => startup.$method($request).await,
            Api::Running(services) => services.node().$method($request).await,
        }
    };
    (@invoke $api:expr, $call:expr, security.$method:ident($request:expr)) => {
        match $api.services() {
            Ok(services) => services.security($call).$method($request).await,
            Err(error) => Err(error),
        }
    };
    (@invoke $api:expr, $call:expr, $service:ident.$method:ident($request:expr)) => {
        match $api.services() {
            Ok(services) => services.$service().$method($request).await,
            Err(error) => Err(error),
        }
    };
}

/// Parses a request, calls its method, and returns the encoded response.
pub(super) async fn call_unary(
    api: &Api,
    call: &Call,
    method: &Method,
    raw: RawRequest,
) -> Result<Vec<u8>, AdminError> {
    macro_rules! match_method {
        ($($service:ident in $field:ident {
            $($name:ident: $rpc:ident($request:ident) -> $response:ident;)+
        })+) => {
            match (method.service, method.rpc) {
                $($((stringify!($service), stringify!($name)) => {
                    raw.encode_response(&dispatch!(api, call, $field.$rpc(raw.parse()?))?)
                })+)+
                (service, rpc) => Err(AdminError::new(
                    Code::Internal,
                    format!("{service}.{rpc} is not implemented"),
                )),
            }
        };
    }
    for_each_method!(match_method)
}
