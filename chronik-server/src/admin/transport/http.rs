//! The admin port without gRPC: probes and metrics, and the admin API as JSON.

use bytes::Bytes;
use chronik_admin::{AdminError, Code, Form, METHODS, Method, Verb, openapi};
use futures_util::{StreamExt, TryStreamExt};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE};
use hyper::{Request, StatusCode};
use serde_json::json;
use tonic::Status;
use tonic::body::Body;

use super::dispatch::{self, RawRequest, SEE_OPENAPI};
use super::{Response, State};
use crate::admin::call::Call;
use crate::admin::service::Api;
use crate::limits;
use crate::progress::describe_frozen;

/// Every route that is not an admin API method, with its description.
const ROUTES: &[(&str, &str)] = &[
    ("/", "this list"),
    ("/metrics", "metrics in the Prometheus text format"),
    (
        "/healthz",
        "200 while the process runs, 503 if one of its threads is frozen",
    ),
    (
        "/readyz",
        "200 while the node serves clients, 503 with reasons otherwise",
    ),
    (
        "/openapi.json",
        "the OpenAPI description of the routes under /v1",
    ),
];

/// Serves the routes that are not admin API methods. Only a viewer learns why the node is not ready.
pub(super) async fn serve_page(
    state: &State,
    request: &Request<Incoming>,
    is_viewer: bool,
) -> Response {
    let path = request.uri().path();
    let verb = request.method();
    if !matches!(*verb, hyper::Method::GET | hyper::Method::HEAD) {
        return method_not_allowed(verb, "GET, HEAD", "use GET");
    }

    match path {
        "/" => index(),
        "/metrics" => metrics(state).await,
        "/healthz" => liveness(state),
        "/readyz" => readiness(state, is_viewer),
        "/openapi.json" => {
            let document = openapi(env!("CARGO_PKG_VERSION"));
            text(StatusCode::OK, "application/json", format!("{document}\n"))
        }
        _ => not_found(path),
    }
}

/// Serves an admin API method.
pub(super) async fn serve_method(
    api: &Api,
    call: &Call,
    method: &Method,
    request: Request<Incoming>,
) -> Response {
    let expected = match method.verb {
        Verb::Get => "GET",
        Verb::Post => "POST",
    };
    if request.method().as_str() != expected {
        let hint = format!("use {expected}");
        return method_not_allowed(request.method(), expected, &hint);
    }

    let raw = match expected {
        "GET" => RawRequest::Query(request.uri().query().unwrap_or_default().to_owned()),
        _ => match read_body(request).await {
            Ok(body) if method.takes_secret => RawRequest::SecretBody(body),
            Ok(body) => RawRequest::Body(body),
            Err(error) => return error,
        },
    };

    let result = match method.form {
        Form::Object => dispatch::call_unary(api, call, method, raw)
            .await
            .map(|line| text(StatusCode::OK, "application/json", line)),
        Form::Lines => stream_events(api, call, &raw)
            .map(|body| response_with(StatusCode::OK, "application/x-ndjson", body)),
        Form::Bytes => stream_file(api, call, &raw)
            .await
            .map(|body| response_with(StatusCode::OK, "application/octet-stream", body)),
    };
    result.unwrap_or_else(|error| error_response(&error))
}

/// Streams events, one line of JSON each, until the client disconnects.
fn stream_events(api: &Api, call: &Call, raw: &RawRequest) -> Result<Body, AdminError> {
    let lines = api.events(call, &raw.parse()?).map(|event| {
        let line = dispatch::to_json_line(&event?)?;
        Ok::<_, Status>(Frame::data(Bytes::from(line)))
    });
    Ok(Body::new(StreamBody::new(lines)))
}

async fn stream_file(api: &Api, call: &Call, raw: &RawRequest) -> Result<Body, AdminError> {
    let chunks = api.download(call, raw.parse()?).await?;
    let frames = chunks.map_ok(|chunk| Frame::data(Bytes::from(chunk.data)));
    Ok(Body::new(StreamBody::new(frames.map_err(Status::from))))
}

async fn read_body(request: Request<Incoming>) -> Result<Bytes, Response> {
    let max_bytes = match request.uri().path() {
        "/v1/placement/apply" | "/v1/placement/verify" | "/v1/placement/plan-traffic" => {
            limits::ADMIN_PLAN_BYTES
        }
        _ => limits::ADMIN_BODY_BYTES,
    };
    let body = Limited::new(request.into_body(), max_bytes);
    match body.collect().await {
        Ok(body) => Ok(body.to_bytes()),
        Err(failed) => Err(http_error(
            if failed.is::<LengthLimitError>() {
                StatusCode::PAYLOAD_TOO_LARGE
            } else {
                StatusCode::BAD_REQUEST
            },
            HttpError {
                code: "INVALID_ARGUMENT",
                message: format!("cannot read the request body: {failed}"),
                hint: SEE_OPENAPI,
                is_retryable: false,
            },
        )),
    }
}

fn index() -> Response {
    let pages = ROUTES.iter().copied();
    let methods = METHODS.iter().map(|method| (method.path, method.summary));
    let lines: String = pages
        .chain(methods)
        .map(|(path, summary)| format!("{path:<22} {summary}\n"))
        .collect();
    text(StatusCode::OK, "text/plain; charset=utf-8", lines)
}

async fn metrics(state: &State) -> Response {
    let metrics = state.metrics.clone();
    metrics.node.ready.set(state.local.readiness().ready.into());
    let local = state.local.clone();
    let api = state.api.borrow().clone();

    // Process and disk metrics come from the file system, and reading them may block.
    let render = move || {
        let (_, used, available) = local.disk_space();
        metrics.node.disk_free.set_unsigned(available);
        metrics.node.disk_size.set_unsigned(used + available);
        if let Ok(services) = api.services() {
            services.sampler().sample();
        }
        metrics.render()
    };

    match tokio::task::spawn_blocking(render).await {
        Ok(lines) => text(
            StatusCode::OK,
            "text/plain; version=0.0.4; charset=utf-8",
            lines,
        ),
        Err(_) => http_error(
            StatusCode::INTERNAL_SERVER_ERROR,
            HttpError {
                code: "METRICS_UNAVAILABLE",
                message: "the metrics could not be collected".to_owned(),
                hint: "try again, and check the server's log",
                is_retryable: true,
            },
        ),
    }
}

/// A failure makes an orchestrator restart the process. That helps against a frozen thread, and against nothing that
/// other nodes or the network cause.
fn liveness(state: &State) -> Response {
    const PLAIN: &str = "text/plain; charset=utf-8";
    match state.local.threads().frozen_thread() {
        None => text(StatusCode::OK, PLAIN, "alive\n"),
        Some(thread) => {
            let body = format!("frozen: {}\n", describe_frozen(&thread));
            text(StatusCode::SERVICE_UNAVAILABLE, PLAIN, body)
        }
    }
}

fn readiness(state: &State, is_viewer: bool) -> Response {
    let readiness = state.local.readiness();
    let status = if readiness.ready {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    let body = match (is_viewer, readiness.ready) {
        (true, ready) => json!({ "ready": ready, "reasons": readiness.reasons }),
        (false, true) => json!({ "ready": true }),
        (false, false) => json!({
            "ready": false,
            "hint": "log in to see the reasons; without a quorum, only a super user's client certificate works",
        }),
    };
    text(status, "application/json", format!("{body}\n"))
}

fn method_not_allowed(verb: &hyper::Method, allowed: &'static str, hint: &str) -> Response {
    let error = HttpError {
        code: "METHOD_NOT_ALLOWED",
        message: format!("method {verb} is not allowed on this path"),
        hint,
        is_retryable: false,
    };
    let mut response = http_error(StatusCode::METHOD_NOT_ALLOWED, error);
    response
        .headers_mut()
        .insert(ALLOW, HeaderValue::from_static(allowed));
    response
}

fn not_found(path: &str) -> Response {
    let error = HttpError {
        code: "NOT_FOUND",
        message: format!("no route for {path}"),
        hint: "GET / lists every route",
        is_retryable: false,
    };
    http_error(StatusCode::NOT_FOUND, error)
}

/// An error for a request that fails before it reaches the admin API.
struct HttpError<'a> {
    code: &'static str,
    message: String,
    hint: &'a str,
    is_retryable: bool,
}

fn http_error(status: StatusCode, error: HttpError<'_>) -> Response {
    let body = json!({
        "code": error.code,
        "message": error.message,
        "hint": error.hint,
        "retryable": error.is_retryable,
    });
    text(status, "application/json", format!("{body}\n"))
}

pub(super) fn error_response(error: &AdminError) -> Response {
    let status = StatusCode::from_u16(error.code.http());
    let status = status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = text(status, "application/json", format!("{}\n", error.to_json()));
    if error.code == Code::Unauthenticated {
        for challenge in [
            r#"Basic realm="chronik", charset="UTF-8""#,
            r#"Bearer realm="chronik""#,
        ] {
            response
                .headers_mut()
                .append(WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
        }
    }

    response
}

fn text(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response {
    response_with(status, content_type, Body::new(Full::new(body.into())))
}

fn response_with(status: StatusCode, content_type: &'static str, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
