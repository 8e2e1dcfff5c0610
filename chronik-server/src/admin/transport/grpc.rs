//! The admin API over gRPC: each method unwraps the request, calls the admin service, and wraps the response.

use chronik_admin::v1::backup_server::{Backup, BackupServer};
use chronik_admin::v1::clients_server::{Clients, ClientsServer};
use chronik_admin::v1::cluster_server::{Cluster, ClusterServer};
use chronik_admin::v1::configs_server::{Configs, ConfigsServer};
use chronik_admin::v1::groups_server::{Groups, GroupsServer};
use chronik_admin::v1::node_server::{Node, NodeServer};
use chronik_admin::v1::placement_server::{Placement, PlacementServer};
use chronik_admin::v1::raft_server::{Raft, RaftServer};
use chronik_admin::v1::restores_server::{Restores, RestoresServer};
use chronik_admin::v1::security_server::{Security, SecurityServer};
use chronik_admin::v1::snapshots_server::{Snapshots, SnapshotsServer};
use chronik_admin::v1::storage_server::{Storage, StorageServer};
use chronik_admin::v1::topics_server::{Topics, TopicsServer};
use chronik_admin::v1::transactions_server::{Transactions, TransactionsServer};
use chronik_admin::v1::upgrade_server::{Upgrade, UpgradeServer};
use chronik_admin::v1::*;
use chronik_admin::{Form, Method, for_each_method};
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use hyper::{Request, Response};
use tonic::body::Body;
use tonic::{Response as Reply, Status};
use tower_service::Service;

use super::dispatch::dispatch;
use crate::admin::call::Call;
use crate::admin::service::Api;
use crate::limits;

/// Serves one gRPC request for a method of the table.
pub(super) async fn serve(
    api: Api,
    call: Call,
    method: &Method,
    request: Request<Incoming>,
) -> Response<Body> {
    let service = request.uri().path().split('/').nth(1).unwrap_or_default();
    let api = GrpcService(api, call);
    let max_bytes = limits::ADMIN_BODY_BYTES;
    macro_rules! serve {
        ($server:ident, $max_bytes:expr) => {
            $server::new(api)
                .max_decoding_message_size($max_bytes)
                .call(request)
                .await
        };
    }

    let response = match service {
        "chronik.admin.v1.Node" => serve!(NodeServer, max_bytes),
        "chronik.admin.v1.Cluster" => serve!(ClusterServer, max_bytes),
        "chronik.admin.v1.Upgrade" => serve!(UpgradeServer, max_bytes),
        "chronik.admin.v1.Raft" => serve!(RaftServer, max_bytes),
        "chronik.admin.v1.Placement" => serve!(PlacementServer, limits::ADMIN_PLAN_BYTES),
        "chronik.admin.v1.Topics" => serve!(TopicsServer, max_bytes),
        "chronik.admin.v1.Configs" => serve!(ConfigsServer, max_bytes),
        "chronik.admin.v1.Groups" => serve!(GroupsServer, max_bytes),
        "chronik.admin.v1.Clients" => serve!(ClientsServer, max_bytes),
        "chronik.admin.v1.Transactions" => serve!(TransactionsServer, max_bytes),
        "chronik.admin.v1.Snapshots" => serve!(SnapshotsServer, max_bytes),
        "chronik.admin.v1.Storage" => serve!(StorageServer, max_bytes),
        "chronik.admin.v1.Backup" => serve!(BackupServer, max_bytes),
        "chronik.admin.v1.Restores" => serve!(RestoresServer, max_bytes),
        "chronik.admin.v1.Security" => serve!(SecurityServer, max_bytes),
        _ => Ok(Status::unimplemented("unknown service").into_http()),
    };

    let Ok(response) = response;
    if method.form == Form::Object && !response.body().is_end_stream() {
        encode_now(response).await
    } else {
        response
    }
}

/// tonic encodes a message only when its body is read, which would be on the thread of the connection.
async fn encode_now(response: Response<Body>) -> Response<Body> {
    let (head, body) = response.into_parts();
    match body.collect().await {
        Ok(encoded) => Response::from_parts(head, Body::new(encoded)),
        Err(status) => status.into_http(),
    }
}

struct GrpcService(Api, Call);

/// All methods are unary except cluster events, an endless stream, and snapshot downloads, which are streamed in
/// chunks.
macro_rules! implement {
    ($($service:ident in $field:ident {
        $($name:ident: $rpc:ident($request:ident) -> $response:ident;)+
    })+) => {
        $(implement!(@one $service { $($field.$rpc($request) -> $response;)+ });)+
    };
    (@one Cluster { $($row:tt)+ }) => {
        implement!(@service Cluster { $($row)+ } {
            type EventsStream = BoxStream<'static, Result<ClusterEvent, Status>>;

            async fn events(
                &self,
                request: tonic::Request<EventsRequest>,
            ) -> Result<Reply<Self::EventsStream>, Status> {
                let events = self.0.events(&self.1, &request.into_inner());
                Ok(Reply::new(events.map_err(Status::from).boxed()))
            }
        });
    };
    (@one Snapshots { $($row:tt)+ }) => {
        implement!(@service Snapshots { $($row)+ } {
            type DownloadStream = BoxStream<'static, Result<SnapshotChunk, Status>>;

            async fn download(
                &self,
                request: tonic::Request<SnapshotDownloadRequest>,
            ) -> Result<Reply<Self::DownloadStream>, Status> {
                let chunks = self.0.download(&self.1, request.into_inner()).await?;
                Ok(Reply::new(chunks.map_err(Status::from).boxed()))
            }
        });
    };
    (@one $service:ident { $($row:tt)+ }) => {
        implement!(@service $service { $($row)+ } {});
    };
    (@service $service:ident {
        $($field:ident.$rpc:ident($request:ident) -> $response:ident;)+
    } { $($more:tt)* }) => {
        #[tonic::async_trait]
        impl $service for GrpcService {
            $(async fn $rpc(
                &self,
                request: tonic::Request<$request>,
            ) -> Result<Reply<$response>, Status> {
                Ok(Reply::new(dispatch!(&self.0, &self.1, $field.$rpc(request.into_inner()))?))
            })+

            $($more)*
        }
    };
}

for_each_method!(implement);
