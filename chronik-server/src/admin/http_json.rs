//! The admin API over HTTP and JSON: the request is the query string or the body, and the response is one object.

use std::sync::Arc;

use bytes::Bytes;
use chronik_admin::{AdminError, Code, Method, Verb};
use futures_util::{StreamExt, TryStreamExt};
use http_body_util::StreamBody;
use hyper::body::Frame;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::Status;
use tonic::body::Body;

use super::calls::for_each_call;
use super::desk::Desk;
use super::snapshots;

/// A request that has not been parsed yet.
pub(super) enum Question {
    Query(String),
    Body(Bytes),
}

/// Dispatches a method to the admin service.
pub(super) async fn call(
    desk: &Desk,
    method: &Method,
    question: Question,
) -> Result<String, AdminError> {
    macro_rules! answer {
        ($($service:ident {
            $($name:ident: $rpc:ident($question:ident) -> $answer:ident = $verb:ident;)+
        })+) => {
            match (method.service, method.rpc) {
                $($((stringify!($service), stringify!($name)) => {
                    json(desk.$verb(read(&question)?).await?)
                })+)+
                (service, rpc) => Err(AdminError::new(
                    Code::Internal,
                    format!("{service}.{rpc} is in the contract, but not served"),
                )),
            }
        };
    }
    for_each_call!(answer)
}

/// Streams events, one line of JSON each, until the client disconnects.
pub(super) fn events(desk: &Desk, question: &Question) -> Result<Body, AdminError> {
    let events = desk.follow(&read(question)?);
    let lines = events.map(|event| {
        let line = json(event).map(|line| Frame::data(Bytes::from(format!("{line}\n"))));
        line.map_err(Status::from)
    });
    Ok(Body::new(StreamBody::new(lines)))
}

/// Streams a file in chunks. Awaits the first chunk, so that an error can be returned as an error response.
pub(super) async fn file(desk: Arc<Desk>, question: &Question) -> Result<Body, AdminError> {
    let mut chunks = Box::pin(snapshots::bytes(desk.snapshot_download(read(question)?)));
    let first = chunks.next().await.transpose()?;
    let first = futures_util::stream::iter(first.map(Ok));
    let frames = first.chain(chunks).map(|bytes| bytes.map(Frame::data));
    Ok(Body::new(StreamBody::new(frames.map_err(Status::from))))
}

/// Returns the HTTP verb of a method.
pub(super) fn verb(method: &Method) -> &'static str {
    match method.verb {
        Verb::Get => "GET",
        Verb::Post => "POST",
    }
}

fn read<T: DeserializeOwned>(question: &Question) -> Result<T, AdminError> {
    let read = match question {
        Question::Query(query) => {
            serde_urlencoded::from_str(query).map_err(|error| error.to_string())
        }
        Question::Body(body) => serde_json::from_slice(body).map_err(|error| error.to_string()),
    };
    read.map_err(|error| {
        AdminError::new(
            Code::InvalidArgument,
            format!("the question cannot be read: {error}"),
        )
        .hint("GET /openapi.json says what each method takes")
    })
}

fn json(answer: impl Serialize) -> Result<String, AdminError> {
    let text = serde_json::to_string(&answer);
    text.map_err(|error| AdminError::new(Code::Internal, error.to_string()))
}
