//! The admin API over gRPC. tonic frames the messages, and handles them as bytes.

use bytes::Bytes;
use chronik_admin::codec::BytesCodec;
use chronik_admin::{AdminError, Form, Method};
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use hyper::body::Incoming;
use prost::Message;
use tonic::body::Body;
use tonic::server::{Grpc, ServerStreamingService, UnaryService};
use tonic::{Request, Response, Status};

use super::dispatch::{self, RawRequest};
use crate::admin::call::Call;
use crate::admin::service::Api;
use crate::limits;

type Messages = BoxStream<'static, Result<Vec<u8>, Status>>;

/// Serves one gRPC request for a method of the table.
pub(super) async fn serve(
    api: &Api,
    call: &Call,
    method: &Method,
    request: hyper::Request<Incoming>,
) -> hyper::Response<Body> {
    // A request to this service may contain a plan with a move for every partition.
    let max_bytes = if method.service == "Placement" {
        limits::ADMIN_PLAN_BYTES
    } else {
        limits::ADMIN_BODY_BYTES
    };
    let mut grpc = Grpc::new(BytesCodec).max_decoding_message_size(max_bytes);

    let handler = Handler { api, call, method };
    match method.form {
        Form::Object => grpc.unary(handler, request).await,
        Form::Lines | Form::Bytes => grpc.server_streaming(handler, request).await,
    }
}

#[derive(Clone, Copy)]
struct Handler<'a> {
    api: &'a Api,
    call: &'a Call,
    method: &'a Method,
}

impl<'a> UnaryService<Bytes> for Handler<'a> {
    type Response = Vec<u8>;
    type Future = BoxFuture<'a, Result<Response<Vec<u8>>, Status>>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        let Handler { api, call, method } = *self;
        let raw = RawRequest::Protobuf(request.into_inner());
        Box::pin(async move {
            let response = dispatch::call_unary(api, call, method, raw).await?;
            Ok(Response::new(response))
        })
    }
}

/// Two methods stream: the cluster's events without end, and a snapshot file in chunks.
impl<'a> ServerStreamingService<Bytes> for Handler<'a> {
    type Response = Vec<u8>;
    type ResponseStream = Messages;
    type Future = BoxFuture<'a, Result<Response<Messages>, Status>>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        let Handler { api, call, method } = *self;
        let raw = RawRequest::Protobuf(request.into_inner());
        Box::pin(async move {
            let messages = if method.form == Form::Lines {
                encode_each(api.events(call, &raw.parse()?))
            } else {
                encode_each(api.download(call, raw.parse()?).await?)
            };
            Ok(Response::new(messages))
        })
    }
}

fn encode_each<T: Message + 'static>(
    messages: BoxStream<'static, Result<T, AdminError>>,
) -> Messages {
    messages
        .map_ok(|message| message.encode_to_vec())
        .map_err(Status::from)
        .boxed()
}
