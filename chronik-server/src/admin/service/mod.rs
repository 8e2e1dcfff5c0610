//! The admin services: one struct per gRPC service, independent of the transport.
//!
//! A method named after an RPC accepts the request on any node and forwards it if necessary. A method ending in
//! `_local` does this node's part and never forwards the request, so requests do not cascade.

mod backup;
mod bounds;
mod bucket_snapshots;
mod clients;
mod cluster;
mod configs;
mod groups;
mod lag_histories;
mod node;
mod partitions;
mod placement;
mod raft;
mod rebalancer;
mod restores;
mod sampler;
mod security;
mod snapshots;
mod startup;
mod storage;
mod topics;
mod transactions;
mod upgrade;
mod zones;

use std::sync::Arc;

use chronik_admin::v1::peer_request::Request;
use chronik_admin::v1::peer_response::Response;
use chronik_admin::v1::{
    ClusterEvent, EventsRequest, PeerRequest, PeerResponse, SnapshotChunk, SnapshotDownloadRequest,
};
use chronik_admin::{AdminError, Code};
use chronik_core::tier::backup::{Schedule, TopicSelection};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use prost::Message;
use tokio::sync::watch;

use super::call::{self, Call};
use super::events::EventLog;
use super::fanout::Fanout;
use super::local_node::LocalNode;
use super::local_security::LocalSecurity;
use crate::backup::Snapshots;
use crate::broker::Broker;
use crate::bucket::Bucket;
use crate::config::{AutoRebalance, MetricLimits};
use crate::coordinator::{CoordinatorHandle, TransactionHandle};
use crate::peer::{CALL_BYTES, Peers};
use crate::shard::ShardRouter;
use crate::shard::scrubber::Scrubber;
use crate::traffic::Traffic;
use backup::BackupService;
use clients::ClientService;
use cluster::ClusterService;
use configs::ConfigService;
use groups::GroupService;
use node::NodeService;
use placement::PlacementService;
use raft::RaftService;
use restores::RestoreService;
use sampler::MetricSampler;
use security::SecurityService;
use snapshots::SnapshotService;
use storage::StorageService;
use topics::TopicService;
use transactions::TransactionService;
use upgrade::UpgradeService;

pub(crate) use rebalancer::Rebalancer;
pub use snapshots::{inspect_file, verify_file};
pub(super) use startup::StartupService;

/// What currently handles admin requests.
#[derive(Clone)]
pub(super) enum Api {
    Starting(Arc<StartupService>),
    Running(Arc<AdminServices>),
}

impl Api {
    pub(super) fn services(&self) -> Result<&AdminServices, AdminError> {
        match self {
            Api::Starting(startup) => Err(startup.not_ready()),
            Api::Running(services) => Ok(services),
        }
    }

    pub(super) fn events(
        &self,
        call: &Call,
        request: &EventsRequest,
    ) -> BoxStream<'static, Result<ClusterEvent, AdminError>> {
        call.supervise(match self {
            Api::Starting(startup) => startup.events(request).map(Ok).boxed(),
            Api::Running(services) => services.cluster.events(request).map(Ok).boxed(),
        })
    }

    /// Awaits the first chunk, so that a download that cannot start fails as a whole, also in the audit log.
    pub(super) async fn download(
        &self,
        call: &Call,
        request: SnapshotDownloadRequest,
    ) -> Result<BoxStream<'static, Result<SnapshotChunk, AdminError>>, AdminError> {
        let snapshots = self.services()?.snapshots();
        let audited = call.begin(&request)?;
        let mut chunks = snapshots.download(request);
        let first = call::finish(audited, chunks.next().await.transpose())?;
        Ok(call.supervise(stream::iter(first.map(Ok)).chain(chunks).boxed()))
    }
}

/// The components of a node that exist once recovery has finished.
pub(crate) struct Components {
    pub(crate) shard: ShardRouter,
    pub(crate) broker: Broker,
    pub(crate) peers: Peers,
    pub(crate) coordinator: CoordinatorHandle,
    pub(crate) transactions: TransactionHandle,
    pub(crate) snapshots: Snapshots,
    pub(crate) scrubber: Scrubber,
    pub(crate) bucket: Bucket,
    pub(crate) traffic: Arc<Traffic>,
    pub(crate) metric_limits: MetricLimits,
    pub(crate) backup_schedule: Schedule,
    pub(crate) backup_selection: TopicSelection,
    pub(crate) auto_rebalance: AutoRebalance,
}

/// All admin services of a running node.
pub(crate) struct AdminServices {
    local: Arc<LocalNode>,
    security: Arc<LocalSecurity>,
    broker: Broker,
    fanout: Arc<Fanout>,
    node: NodeService,
    cluster: ClusterService,
    upgrade: UpgradeService,
    restores: RestoreService,
    raft: RaftService,
    placement: PlacementService,
    topics: TopicService,
    configs: ConfigService,
    groups: GroupService,
    clients: ClientService,
    transactions: TransactionService,
    snapshots: SnapshotService,
    storage: StorageService,
    sampler: MetricSampler,
    backup: BackupService,
}

macro_rules! accessors {
    ($($field:ident: $service:ty),+) => {
        $(pub(super) fn $field(&self) -> &$service {
            &self.$field
        })+
    };
}

impl AdminServices {
    pub(super) fn new(
        local: Arc<LocalNode>,
        security: Arc<LocalSecurity>,
        events: EventLog,
        components: Components,
    ) -> Self {
        let Components {
            shard,
            broker,
            peers,
            coordinator,
            transactions,
            snapshots,
            scrubber,
            bucket,
            traffic,
            metric_limits,
            backup_schedule,
            backup_selection,
            auto_rebalance,
        } = components;

        let fanout = Fanout::new(
            local.clone(),
            shard.clone(),
            broker.clone(),
            peers.clone(),
            snapshots.uploads(),
        );
        let fanout = Arc::new(fanout);

        AdminServices {
            restores: RestoreService::new(
                fanout.clone(),
                broker.clone(),
                shard.clone(),
                coordinator.clone(),
                bucket.clone(),
                security.super_users().to_vec(),
            ),
            node: NodeService::new(fanout.clone(), broker.clone(), local.clone()),
            cluster: ClusterService::new(fanout.clone(), broker.clone(), peers, events),
            upgrade: UpgradeService::new(fanout.clone(), broker.clone()),
            raft: RaftService::new(fanout.clone(), broker.clone(), shard),
            placement: PlacementService::new(fanout.clone(), broker.clone(), auto_rebalance),
            topics: TopicService::new(fanout.clone(), broker.clone()),
            configs: ConfigService::new(fanout.clone(), broker.clone(), local.clone()),
            groups: GroupService::new(
                fanout.clone(),
                broker.clone(),
                coordinator,
                metric_limits.max_lag_histories,
            ),
            clients: ClientService::new(fanout.clone(), broker.clone(), traffic),
            transactions: TransactionService::new(fanout.clone(), broker.clone(), transactions),
            sampler: MetricSampler::new(metric_limits, broker.clone()),
            backup: BackupService::new(
                fanout.clone(),
                broker.clone(),
                bucket.clone(),
                backup_schedule,
                backup_selection,
            ),
            snapshots: SnapshotService::new(
                fanout.clone(),
                broker.clone(),
                snapshots,
                bucket.clone(),
            ),
            storage: StorageService::new(
                fanout.clone(),
                broker.clone(),
                local.clone(),
                scrubber,
                bucket,
            ),
            local,
            security,
            broker,
            fanout,
        }
    }

    accessors!(
        node: NodeService,
        cluster: ClusterService,
        upgrade: UpgradeService,
        restores: RestoreService,
        raft: RaftService,
        placement: PlacementService,
        topics: TopicService,
        configs: ConfigService,
        groups: GroupService,
        clients: ClientService,
        transactions: TransactionService,
        snapshots: SnapshotService,
        storage: StorageService,
        backup: BackupService,
        sampler: MetricSampler
    );

    /// The one service whose responses depend on the caller.
    pub(super) fn security<'a>(&'a self, call: &'a Call) -> SecurityService<'a> {
        SecurityService::new(&self.fanout, &self.broker, &self.security, call)
    }

    /// Records cluster events, this node's samples and the other nodes' admin addresses until the node stops.
    pub(crate) async fn monitor_cluster(self: Arc<Self>, stopping: watch::Receiver<bool>) {
        tokio::select! {
            () = self.cluster.monitor(stopping) => {}
            () = self.local.record_samples() => {}
        }
    }

    /// Does this node's share of the restores in the catalog until the node stops.
    pub(crate) async fn run_restores(self: Arc<Self>, mut stopping: watch::Receiver<bool>) {
        tokio::select! {
            () = self.restores.run() => {}
            _ = stopping.wait_for(|stopping| *stopping) => {}
        }
    }

    /// Keeps the metrics of consumer lag current until the node stops.
    pub(crate) async fn monitor_consumer_lag(self: Arc<Self>, mut stopping: watch::Receiver<bool>) {
        tokio::select! {
            () = self.sampler.measure_consumer_lag(&self.groups) => {}
            _ = stopping.wait_for(|stopping| *stopping) => {}
        }
    }

    /// Creates and expires backups whenever this node is the metadata leader, until it stops.
    pub(crate) async fn manage_backups(self: Arc<Self>, mut stopping: watch::Receiver<bool>) {
        // The boxed type hides how deeply the steps of a backup are nested.
        let manage: BoxFuture<'_, ()> = Box::pin(self.backup.manage(&self.transactions));
        tokio::select! {
            () = manage => {}
            _ = stopping.wait_for(|stopping| *stopping) => {}
        }
    }

    /// Serves an encoded request that another node sends on an operator's behalf.
    pub(crate) async fn handle_peer_request(&self, request: &[u8]) -> Vec<u8> {
        let response = match PeerRequest::decode(request).unwrap_or_default().request {
            Some(request) => self.handle_local(request).await,
            None => Err(AdminError::new(
                Code::InvalidArgument,
                "this server version does not support the request",
            )),
        };

        // The caller would close the connection, which also carries the heartbeats. 64 bytes are for the envelope.
        let response = response.and_then(|response| match response.encoded_len() + 64 {
            ..=CALL_BYTES => Ok(response),
            bytes => {
                let message = format!("its response has {bytes} bytes; the limit is {CALL_BYTES}");
                Err(AdminError::new(Code::Internal, message))
            }
        });
        let response = Some(response.unwrap_or_else(|error| Response::Error(error.to_json())));
        PeerResponse { response }.encode_to_vec()
    }

    async fn handle_local(&self, request: Request) -> Result<Response, AdminError> {
        let AdminServices {
            local,
            raft,
            topics,
            groups,
            transactions,
            snapshots,
            ..
        } = self;
        Ok(match request {
            Request::Report(_) => Response::Report(self.fanout.local_report().await?),
            Request::AdminEndpoint(_) => Response::AdminEndpoint(local.admin_endpoint()),
            Request::Security(request) => Response::Security(match request.reload_for {
                Some(caller) => self.security.reload_for(caller).await?,
                None => self.security.status(),
            }),
            Request::Config(_) => Response::Config(local.config()),
            Request::System(_) => Response::System(local.system().await),
            Request::Samples(request) => Response::Samples(local.list_samples(&request).await),
            Request::Clock(_) => Response::Clock(local.clock()),
            Request::LogDigest(request) => Response::LogDigest(local.log_digest(&request)),
            Request::SetLogLevel(request) => Response::LogLevel(local.set_log_level(&request)?),
            Request::History(_) => Response::History(raft.history_local().await?),
            Request::StepDown(request) => Response::Transfer(raft.step_down_local(&request).await?),
            Request::Transfer(request) => Response::Transfer(raft.transfer_local(&request).await?),
            Request::LeaderHold(request) => Response::LeaderHold(raft.hold_local(&request)),
            Request::Producers(request) => {
                Response::Producers(topics.producers_local(&request).await?)
            }
            Request::Usage(_) => Response::Usage(topics.usage_local()),
            Request::Skip(request) => Response::Skipped(self.storage.skip_local(&request).await?),
            Request::Backup(_) => Response::Backup(self.backup.report_local().await?),
            Request::CreateBackup(request) => {
                Response::BackupRun(self.backup.create_local(request)?)
            }
            Request::BackupProgress(request) => {
                Response::BackupRun(self.backup.progress_local(&request)?)
            }
            Request::BackupCapture(request) => {
                Response::BackupCaptures(self.backup.capture_local(request).await?)
            }
            Request::BackupPosition(request) => {
                Response::BackupPosition(self.backup.read_position_local(request).await?)
            }
            Request::BackupOffsets(request) => {
                Response::BackupOffsets(self.backup.store_offsets_local(request).await?)
            }
            Request::BackupProbe(request) => {
                Response::BackupProbe(self.backup.probe_local(request).await?)
            }
            Request::Trim(request) => Response::Trimmed(topics.trim_local(&request).await?),
            Request::OffsetBounds(request) => {
                Response::OffsetBounds(bounds::bounds_local(&self.broker, &request).await)
            }
            Request::Groups(_) => Response::Groups(groups.list_local().await?),
            Request::Group(request) => {
                Response::Group(groups.describe_local(&request.group).await?)
            }
            Request::Seek(request) => Response::Group(groups.seek_local(&request).await?),
            Request::DeleteGroup(request) => {
                Response::GroupDeleted(groups.delete_local(&request).await?)
            }
            Request::Clients(request) => Response::Clients(self.clients.list_local(&request)?),
            Request::Transactions(request) => {
                Response::Transactions(transactions.list_local(&request).await?)
            }
            Request::Transaction(request) => Response::Transaction(
                transactions
                    .describe_local(&request.transactional_id)
                    .await?,
            ),
            Request::AbortTransaction(request) => {
                Response::TransactionAborted(transactions.abort_local(&request).await?)
            }
            Request::Restores(_) => Response::Restores(self.restores.status_local().await?),
            Request::RestoreOffsets(request) => {
                Response::OffsetsRestored(self.restores.restore_offsets_local(request).await?)
            }
            Request::Storage(_) => Response::Storage(self.storage.status_local().await?),
            Request::Scrub(request) => Response::Storage(self.storage.scrub_local(&request).await?),
            Request::BucketProbe(request) => {
                Response::BucketCheck(self.storage.probe_local(&request).await?)
            }
            Request::ListSnapshots(_) => Response::Snapshots(snapshots.list_local(None)),
            Request::CreateSnapshot(request) => {
                Response::Snapshots(snapshots.create_local(&request)?)
            }
            Request::InspectSnapshot(request) => {
                Response::SnapshotContent(snapshots.inspect_local(request.snapshot_id).await?)
            }
            Request::VerifySnapshot(request) => {
                Response::SnapshotVerification(snapshots.verify_local(request.snapshot_id).await?)
            }
            Request::SnapshotChunk(request) => {
                Response::SnapshotChunk(snapshots.read_chunk_local(&request).await?)
            }
            Request::DeleteSnapshot(request) => {
                Response::SnapshotDeleted(snapshots.delete_local(&request).await?)
            }
        })
    }
}
