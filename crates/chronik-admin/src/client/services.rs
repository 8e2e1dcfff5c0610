//! A type for each service of the contract, with a function for each of its methods.

use futures_util::future::BoxFuture;
use prost::Message;
use prost::bytes::Bytes;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{IntoRequest, Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

use super::{Channel, Client};
use crate::codec::BytesCodec;
use crate::v1;

/// Maximum response size; a response may list every Raft group of a large cluster.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// The gRPC calls of one connection.
#[derive(Clone, Debug)]
struct Calls(Grpc<Channel>);

impl Calls {
    fn new(client: &Client) -> Self {
        let grpc = Grpc::with_origin(client.channel(), client.origin.clone());
        Self(grpc.max_decoding_message_size(MAX_RESPONSE_BYTES))
    }

    async fn call_unary<T: Message + Default>(
        &self,
        path: &'static str,
        request: Request<Vec<u8>>,
    ) -> Result<Response<T>, Status> {
        let (metadata, bytes, extensions) = self.send(path, request).await?.into_parts();
        let message = T::decode(bytes).map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::from_parts(metadata, message, extensions))
    }

    /// Returns a boxed future, so that the call is compiled here and not in each crate that polls it.
    fn send(
        &self,
        path: &'static str,
        request: Request<Vec<u8>>,
    ) -> BoxFuture<'_, Result<Response<Bytes>, Status>> {
        Box::pin(async move {
            let path = PathAndQuery::from_static(path);
            self.wait_until_ready()
                .await?
                .unary(request, path, BytesCodec)
                .await
        })
    }

    async fn call_streaming<R: Message + 'static, T: Message + Default + 'static>(
        &self,
        path: &'static str,
        request: Request<R>,
    ) -> Result<Response<Streaming<T>>, Status> {
        let path = PathAndQuery::from_static(path);
        let mut grpc = self.wait_until_ready().await?;
        grpc.server_streaming(request, path, ProstCodec::default())
            .await
    }

    async fn wait_until_ready(&self) -> Result<Grpc<Channel>, Status> {
        let mut grpc = self.0.clone();
        match grpc.ready().await {
            Ok(()) => Ok(grpc),
            Err(error) => Err(Status::unknown(format!("Service was not ready: {error}"))),
        }
    }
}

macro_rules! define_services {
    ($($service:ident in $field:ident {
        $($name:ident: $rpc:ident($request:ident) -> $response:ident;)+
    })+) => {
        impl Client {
            $(pub fn $field(&self) -> $service {
                $service(Calls::new(self))
            })+
        }

        $(
            #[derive(Clone, Debug)]
            pub struct $service(Calls);

            impl $service {
                $(pub async fn $rpc(
                    &self,
                    request: impl IntoRequest<v1::$request>,
                ) -> Result<Response<v1::$response>, Status> {
                    let path = concat!("/chronik.admin.v1.", stringify!($service), "/", stringify!($name));
                    let request = request.into_request().map(|message| message.encode_to_vec());
                    self.0.call_unary(path, request).await
                })+
            }
        )+
    };
}

for_each_method!(define_services);

impl Cluster {
    pub async fn events(
        &self,
        request: v1::EventsRequest,
    ) -> Result<Response<Streaming<v1::ClusterEvent>>, Status> {
        let path = "/chronik.admin.v1.Cluster/Events";
        self.0.call_streaming(path, Request::new(request)).await
    }
}

impl Snapshots {
    pub async fn download(
        &self,
        request: v1::SnapshotDownloadRequest,
    ) -> Result<Response<Streaming<v1::SnapshotChunk>>, Status> {
        let path = "/chronik.admin.v1.Snapshots/Download";
        self.0.call_streaming(path, Request::new(request)).await
    }
}
