//! The span of an admin call, named and described by OpenTelemetry's conventions for gRPC and HTTP.

use std::time::Instant;

use chronik_admin::{Method, Verb};
use hyper::header::HeaderMap;
use tonic::{Code, Status};

use super::Response;
use crate::telemetry::traces::{ErrorName, Span, TraceContext};

/// Starts the span of a call. A valid `traceparent` header decides whether it is sampled.
pub(super) fn start_span(
    method: &Method,
    is_grpc: bool,
    is_tls: bool,
    headers: &HeaderMap,
) -> Span {
    let Method {
        service,
        rpc,
        verb,
        path,
        ..
    } = method;

    let verb = match verb {
        Verb::Get => "GET",
        Verb::Post => "POST",
    };
    let header = headers.get("traceparent");
    let name = std::fmt::from_fn(|formatter| {
        if is_grpc {
            write!(formatter, "chronik.admin.v1.{service}/{rpc}")
        } else {
            write!(formatter, "{verb} {path}")
        }
    });

    let span = match header.and_then(|header| TraceContext::parse_traceparent(header.as_bytes())) {
        Some((parent, true)) => Span::for_remote_parent(&name, parent),
        Some((_, false)) => Span::default(),
        None => Span::for_request(&name, Instant::now()),
    };
    if is_grpc {
        span.set_text("rpc.system.name", "grpc");
        span.set_text("rpc.method", &name);
    } else {
        span.set_text("http.request.method", verb);
        span.set_text("http.route", path);
        span.set_text("url.path", path);
        span.set_text("url.scheme", if is_tls { "https" } else { "http" });
    }

    span
}

/// Records the status of a response. A gRPC call that fails before its first message has the status in its headers.
pub(super) fn record_response(span: &Span, is_grpc: bool, response: &Response) {
    if !span.is_sampled() {
        return;
    }
    if is_grpc {
        let status = Status::from_header_map(response.headers());
        let code = status.map_or(Code::Ok, |status| status.code());
        span.set_text("rpc.response.status_code", ErrorName(&code));
        if code != Code::Ok {
            span.fail(ErrorName(&code));
        }
    } else {
        let status = response.status();
        span.set_number("http.response.status_code", status.as_u16());
        if !status.is_success() {
            span.fail(status.as_u16());
        }
    }
}
