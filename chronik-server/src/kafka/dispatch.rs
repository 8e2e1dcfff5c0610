//! Routes a frame to its handler: one table of APIs generates the decoder and the dispatcher.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion};
use tokio::time::{Instant, timeout};
use tracing::error;

use super::api::{self, fetch::FetchRequest, produce::ProduceRequest};
use super::authorization::{self, Denied};
use super::codec::header::{Header, HeaderPrefix};
use super::codec::response::{Response, Unencodable};
use super::codec::validator::{self, Shape, ValidationError};
use super::codec::wire::{WireError, WireReader};
use super::cost::Cost;
use super::error_code::Rejection;
use super::quota::ThrottleTime;
use super::request_context::RequestContext;
use super::request_order::RequestOrder;
use super::versions::{self, Rule, SupportedApi};
use crate::limits::{MEMORY_WAIT, REQUEST_WORKING_BYTES};
use crate::telemetry::metrics::Operation;

/// How long a request waits for a starting node to catch up with the metadata log.
const CATCH_UP_WAIT: Duration = Duration::from_secs(5);

/// A request that is not decoded yet. Every count in it is backed by bytes.
pub(super) struct ValidatedRequest {
    row: &'static SupportedApi,
    header: Header,
    is_flexible: bool,
    shape: Shape,
    /// `None` for ApiVersions in a version that this node does not know.
    body: Option<BytesMut>,
}

/// A decoded request.
#[derive(Debug)]
pub struct Request {
    pub(super) header: Header,
    body: Body,
}

/// The result of handling a request.
#[derive(Debug)]
pub(super) enum Outcome {
    Respond(Response),
    /// A produce with acks=0 gets no response.
    Silent,
    Close(CloseReason),
}

/// Why a request causes its connection to be closed.
#[derive(Debug, thiserror::Error)]
pub(super) enum CloseReason {
    #[error(transparent)]
    Unencodable(#[from] Unencodable),
    #[error(
        "a produce request with acks=0 failed; closing the connection makes the client refresh its metadata"
    )]
    FailedWithoutAck,
    #[error(
        "this node is isolated and its metadata may be stale; the client should ask another node"
    )]
    Isolated,
    #[error(
        "this node is starting and has not caught up with the metadata log; the client should ask another node"
    )]
    Starting,
    #[error("the request was not authorized")]
    NotAuthorized,
    #[error(
        "no memory is free for its response; read responses sooner, or raise `limits.queued_request_bytes`"
    )]
    NoResponseMemory,
    #[error("the SASL session ended while a fetch waited for its turn")]
    SessionExpired,
    #[error(
        "its EndTxn may be a delayed one that was meant for an earlier transaction; a client that still waits retries it"
    )]
    StaleEndTxn,
}

/// Why a frame is not served. Its connection is closed, because a response needs the decoded request.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error("API {key} version {version} is not supported")]
    NotServed { key: i16, version: i16 },
    #[error("malformed header: {0}")]
    Header(#[source] Malformed),
    #[error("malformed body of API {key} version {version}: {source}")]
    Body {
        key: i16,
        version: i16,
        source: Malformed,
    },
    #[error(
        "its {api:?} request would take {bytes} bytes, and {REQUEST_WORKING_BYTES} are allowed; name fewer things in one request"
    )]
    TooCostly { api: ApiKey, bytes: usize },
    #[error(
        "its request waited {MEMORY_WAIT:?} for memory; send fewer at once, or raise `limits.queued_request_bytes`"
    )]
    NoWorkingMemory,
}

/// What is wrong with bytes from the network.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(String);

pub(super) type Reply = Pin<Box<dyn Future<Output = Outcome> + Send>>;

/// Every API of the generated codec: its name, its request type and its handler.
macro_rules! apis {
    ($($api:ident($request:ident) => $module:ident::$handle:ident,)*) => {
        pub(super) enum Body {
            Produce(ProduceRequest),
            Fetch(FetchRequest),
            /// `None`: the client uses a version that this node does not know.
            ApiVersions(Option<Box<ApiVersionsRequest>>),
            $($api(Box<$request>),)*
        }

        impl Body {
            pub(super) fn api(&self) -> ApiKey {
                match self {
                    Body::Produce(_) => ApiKey::Produce,
                    Body::Fetch(_) => ApiKey::Fetch,
                    Body::ApiVersions(_) => ApiKey::ApiVersions,
                    $(Body::$api(_) => ApiKey::$api,)*
                }
            }
        }

        fn decode_generated(api: ApiKey, version: i16, body: &mut Bytes) -> Result<Body, Malformed> {
            match api {
                $(ApiKey::$api => Ok(Body::$api(Box::new($request::decode(body, version).map_err(malformed)?))),)*
                other => Err(Malformed(format!("no decoder for {other:?}"))),
            }
        }

        /// Starts serving a request. Before this returns, a produce is submitted or has paused its connection, and a
        /// fetch is queued: that preserves arrival order.
        pub(super) fn start(context: RequestContext, body: Body, order: &mut RequestOrder, session_expires_at: Option<Instant>) -> Reply {
            if !has_error_for_cut_off(context.api()) && context.broker().view().is_cut_off {
                context.span().fail("ISOLATED");
                return Box::pin(std::future::ready(Outcome::Close(CloseReason::Isolated)));
            }
            if let Err(denied) = authorization::check_cluster_rule(&context) {
                return Box::pin(async move { refuse(&context, &body, denied) });
            }
            match body {
                Body::Metadata(_) if api::metadata::is_refresh_on_isolated_node(&context) => {
                    context.span().fail("ISOLATED");
                    Box::pin(std::future::ready(Outcome::Close(CloseReason::Isolated)))
                }
                // A list of all topics has no place for an error, and an empty one would say that they were deleted.
                Body::Metadata(request) if request.topics.is_none() && context.broker().view().catalog.nodes.is_empty() => {
                    context.span().fail("STARTING");
                    Box::pin(std::future::ready(Outcome::Close(CloseReason::Starting)))
                }
                Body::Produce(request) => api::produce::start(context, request, order),
                Body::Fetch(request) => {
                    context.span().start_phase("fetch.queue");
                    let permit = order.queue();
                    Box::pin(async move {
                        let permit = permit.await;
                        // Queued fetches that each wait for minutes would go on reading for hours after the session's end.
                        if session_expires_at.is_some_and(|at| at <= Instant::now()) {
                            return Outcome::Close(CloseReason::SessionExpired);
                        }
                        if permit.fetch_session.as_ref().is_some_and(|session| session.is_large()) {
                            return api::fetch::handle_as_heavy(context, request, permit).await;
                        }
                        api::fetch::handle(context, request, permit).await
                    })
                }
                Body::ApiVersions(request) => {
                    let view = context.broker().view();
                    let response = api::api_versions::handle(context.version(), request.as_deref(), &view.catalog, context.meter());
                    Box::pin(std::future::ready(respond(&context, response)))
                }
                $(Body::$api(request) => Box::pin(async move {
                    if !may_rely_on_catalog(&context).await {
                        context.span().fail("STARTING");
                        return Outcome::Close(CloseReason::Starting);
                    }
                    let response = api::$module::$handle(&context, *request).await;
                    if authorization::was_skipped(&context) {
                        error!(api = ?context.api(), "a handler skipped authorization, which is a bug; closing the connection");
                        return Outcome::Close(CloseReason::NotAuthorized);
                    }
                    if context.is_connection_stale() {
                        return Outcome::Close(CloseReason::StaleEndTxn);
                    }
                    respond(&context, response)
                }),)*
            }
        }

        #[cfg(test)]
        pub(super) const GENERATED: &[ApiKey] = &[$(ApiKey::$api,)*];
    };
}

apis! {
    ListOffsets(ListOffsetsRequest) => list_offsets::handle,
    Metadata(MetadataRequest) => metadata::handle,
    OffsetCommit(OffsetCommitRequest) => offset_commit::handle,
    OffsetFetch(OffsetFetchRequest) => offset_fetch::handle,
    TxnOffsetCommit(TxnOffsetCommitRequest) => txn_offset_commit::handle,
    FindCoordinator(FindCoordinatorRequest) => find_coordinator::handle,
    JoinGroup(JoinGroupRequest) => join_group::handle,
    Heartbeat(HeartbeatRequest) => heartbeat::handle,
    LeaveGroup(LeaveGroupRequest) => leave_group::handle,
    SyncGroup(SyncGroupRequest) => sync_group::handle,
    DescribeGroups(DescribeGroupsRequest) => describe_groups::handle,
    ConsumerGroupHeartbeat(ConsumerGroupHeartbeatRequest) => consumer_group_heartbeat::handle,
    ConsumerGroupDescribe(ConsumerGroupDescribeRequest) => consumer_group_describe::handle,
    ListGroups(ListGroupsRequest) => list_groups::handle,
    SaslHandshake(SaslHandshakeRequest) => sasl::handshake,
    CreateTopics(CreateTopicsRequest) => create_topics::handle,
    DeleteTopics(DeleteTopicsRequest) => delete_topics::handle,
    DeleteRecords(DeleteRecordsRequest) => delete_records::handle,
    InitProducerId(InitProducerIdRequest) => init_producer_id::handle,
    OffsetForLeaderEpoch(OffsetForLeaderEpochRequest) => offset_for_leader_epoch::handle,
    AddPartitionsToTxn(AddPartitionsToTxnRequest) => add_to_txn::partitions,
    AddOffsetsToTxn(AddOffsetsToTxnRequest) => add_to_txn::offsets,
    EndTxn(EndTxnRequest) => end_txn::handle,
    WriteTxnMarkers(WriteTxnMarkersRequest) => write_txn_markers::handle,
    DescribeTransactions(DescribeTransactionsRequest) => describe_transactions::handle,
    ListTransactions(ListTransactionsRequest) => list_transactions::handle,
    DescribeAcls(DescribeAclsRequest) => acls::describe,
    CreateAcls(CreateAclsRequest) => acls::create,
    DeleteAcls(DeleteAclsRequest) => acls::delete,
    DescribeConfigs(DescribeConfigsRequest) => describe_configs::handle,
    AlterConfigs(AlterConfigsRequest) => alter_configs::handle,
    AlterReplicaLogDirs(AlterReplicaLogDirsRequest) => alter_replica_log_dirs::handle,
    DescribeLogDirs(DescribeLogDirsRequest) => describe_log_dirs::handle,
    SaslAuthenticate(SaslAuthenticateRequest) => sasl::authenticate,
    CreatePartitions(CreatePartitionsRequest) => create_partitions::handle,
    DeleteGroups(DeleteGroupsRequest) => delete_groups::handle,
    IncrementalAlterConfigs(IncrementalAlterConfigsRequest) => incremental_alter_configs::handle,
    ElectLeaders(ElectLeadersRequest) => elect_leaders::handle,
    AlterPartitionReassignments(AlterPartitionReassignmentsRequest) => alter_partition_reassignments::handle,
    ListPartitionReassignments(ListPartitionReassignmentsRequest) => list_partition_reassignments::handle,
    OffsetDelete(OffsetDeleteRequest) => offset_delete::handle,
    DescribeClientQuotas(DescribeClientQuotasRequest) => client_quotas::describe,
    AlterClientQuotas(AlterClientQuotasRequest) => client_quotas::alter,
    DescribeUserScramCredentials(DescribeUserScramCredentialsRequest) => scram_credentials::describe,
    AlterUserScramCredentials(AlterUserScramCredentialsRequest) => scram_credentials::alter,
    UpdateFeatures(UpdateFeaturesRequest) => update_features::handle,
    ListConfigResources(ListConfigResourcesRequest) => list_config_resources::handle,
    DescribeTopicPartitions(DescribeTopicPartitionsRequest) => describe_topic_partitions::handle,
    DescribeQuorum(DescribeQuorumRequest) => describe_quorum::handle,
    DescribeCluster(DescribeClusterRequest) => describe_cluster::handle,
    DescribeProducers(DescribeProducersRequest) => describe_producers::handle,
    UnregisterBroker(UnregisterBrokerRequest) => unregister_broker::handle,
}

/// Only the API: a body may hold passwords, tokens or records.
impl std::fmt::Debug for Body {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{:?}", self.api())
    }
}

/// Whether a node that is cut off from the metadata log can respond to this API without relying on its catalog.
///
/// Partitions respond with NOT_LEADER_OR_FOLLOWER then, coordinators with NOT_COORDINATOR, and Metadata with
/// LEADER_NOT_AVAILABLE. The other APIs have no error that sends a client to another node. Closing the connection does.
fn has_error_for_cut_off(api: ApiKey) -> bool {
    matches!(
        api,
        ApiKey::Produce
            | ApiKey::Fetch
            | ApiKey::ListOffsets
            | ApiKey::OffsetForLeaderEpoch
            | ApiKey::Metadata
            | ApiKey::ApiVersions
            | ApiKey::SaslHandshake
            | ApiKey::SaslAuthenticate
            | ApiKey::JoinGroup
            | ApiKey::SyncGroup
            | ApiKey::Heartbeat
            | ApiKey::LeaveGroup
            | ApiKey::ConsumerGroupHeartbeat
            | ApiKey::OffsetFetch
            | ApiKey::EndTxn
    )
}

/// Whether a starting node responds to this API before it has caught up with the metadata log.
///
/// Producers and consumers retry the errors that an empty or outdated catalog causes, and must be able to use partitions
/// that have a leader while the metadata log has none. An admin client would take a missing topic or group for a fact.
fn is_served_while_starting(api: ApiKey) -> bool {
    has_error_for_cut_off(api)
        || matches!(
            api,
            ApiKey::FindCoordinator
                | ApiKey::OffsetCommit
                | ApiKey::InitProducerId
                | ApiKey::AddPartitionsToTxn
                | ApiKey::AddOffsetsToTxn
                | ApiKey::TxnOffsetCommit
                | ApiKey::DescribeQuorum
        )
}

/// Waits until the catalog is recent enough for the request. Returns false if that takes too long.
async fn may_rely_on_catalog(context: &RequestContext) -> bool {
    let broker = context.broker();
    if is_served_while_starting(context.api()) || broker.view().is_caught_up {
        return true;
    }

    let waited = timeout(CATCH_UP_WAIT, broker.await_caught_up()).await;
    waited.unwrap_or_else(|_| {
        let timeouts = &context.kafka().metrics().io.timeouts;
        timeouts.at(Operation::CatalogCatchUp).increment();
        false
    })
}

/// Responds in place of the handler to a request that lacks its right on the cluster.
fn refuse(context: &RequestContext, body: &Body, denied: Denied) -> Outcome {
    use api::*;

    let why = Rejection::from(denied);
    match body {
        Body::WriteTxnMarkers(request) => respond(context, write_txn_markers::refuse(request, why)),
        Body::DescribeAcls(_) => respond(context, acls::refuse_describe(why)),
        Body::CreateAcls(request) => respond(context, acls::refuse_create(request, why)),
        Body::DeleteAcls(request) => respond(context, acls::refuse_delete(request, why)),
        Body::AlterReplicaLogDirs(request) => respond(
            context,
            alter_replica_log_dirs::response(request, |_, _, _| why.0),
        ),
        Body::DescribeLogDirs(_) => respond(context, describe_log_dirs::refuse(why)),
        Body::ElectLeaders(request) => {
            respond(context, elect_leaders::refuse(context, request, why))
        }
        Body::AlterPartitionReassignments(request) => {
            respond(context, alter_partition_reassignments::refuse(request, why))
        }
        Body::ListPartitionReassignments(_) => {
            respond(context, list_partition_reassignments::refuse(why))
        }
        Body::DescribeClientQuotas(_) => {
            respond(context, client_quotas::describe_response(Err(why)))
        }
        Body::AlterClientQuotas(request) => {
            respond(context, client_quotas::refuse_alter(request, why))
        }
        Body::DescribeUserScramCredentials(request) => {
            respond(context, scram_credentials::refuse_describe(request, why))
        }
        Body::AlterUserScramCredentials(request) => {
            respond(context, scram_credentials::refuse_alter(request, why))
        }
        Body::UpdateFeatures(_) => respond(context, update_features::refuse(why)),
        Body::ListConfigResources(_) => respond(context, list_config_resources::refuse(why.0)),
        Body::DescribeQuorum(_) => respond(context, describe_quorum::refuse(why)),
        Body::UnregisterBroker(_) => respond(context, unregister_broker::refuse(why)),
        _ => Outcome::Close(CloseReason::NotAuthorized),
    }
}

impl Request {
    pub(super) fn into_parts(self) -> (Header, Body) {
        (self.header, self.body)
    }
}

/// Every API key and version that is served, for tests that try them all.
#[doc(hidden)]
pub fn served() -> impl Iterator<Item = (i16, i16)> {
    let rows = versions::APIS.iter();
    rows.flat_map(|row| row.served.clone().map(|version| (row.api as i16, version)))
}

/// The rights that a served API needs, for tests that try them all.
#[doc(hidden)]
pub fn rule(key: i16) -> Option<Rule> {
    versions::find(key).map(|row| row.rule)
}

/// The first version of an API whose header and fields are flexible.
#[doc(hidden)]
pub fn flexible_from(key: i16) -> i16 {
    validator::schema(key).map_or(validator::NEWEST, |schema| schema.flexible_from)
}

/// Validates and decodes a frame without a charge: for the small messages of a login, and for tests.
pub fn decode(frame: BytesMut) -> Result<Request, RequestError> {
    validate(frame)?.decode()
}

/// The single entry point for bytes from the network: reads the header, checks the version, and validates the body
/// against its schema.
pub(super) fn validate(mut frame: BytesMut) -> Result<ValidatedRequest, RequestError> {
    let prefix = HeaderPrefix::read(&frame).map_err(|error| RequestError::Header(error.into()))?;
    let HeaderPrefix { key, version, .. } = prefix;
    let not_served = RequestError::NotServed { key, version };
    let row = versions::find(key).ok_or(not_served)?;
    if !row.served.contains(&version) {
        return unknown_version(row, prefix);
    }

    let flexible = validator::schema(key).is_some_and(|schema| version >= schema.flexible_from);
    let (header, header_bytes) = prefix
        .complete(&frame, flexible)
        .map_err(|error| RequestError::Header(error.into()))?;
    frame.advance(header_bytes);

    let mut shape =
        validator::validate(key, version, &frame).map_err(|error| RequestError::Body {
            key,
            version,
            source: error.into(),
        })?;
    shape.string_bytes += header.client_id.as_deref().map_or(0, str::len);

    Ok(ValidatedRequest {
        row,
        header,
        is_flexible: flexible,
        shape,
        body: Some(frame),
    })
}

impl ValidatedRequest {
    pub(super) fn api(&self) -> ApiKey {
        self.row.api
    }

    pub(super) fn version(&self) -> i16 {
        self.header.version
    }

    pub(super) fn cost(&self) -> Cost {
        self.row.cost
    }

    pub(super) fn shape(&self) -> &Shape {
        &self.shape
    }

    pub(super) fn read_body(&self) -> WireReader<'_> {
        WireReader::new(self.body.as_deref().unwrap_or_default(), self.is_flexible)
    }

    pub(super) fn decode(self) -> Result<Request, RequestError> {
        let Header { key, version, .. } = self.header;
        let decoded = match self.body {
            Some(bytes) => decode_body(self.row.api, version, self.is_flexible, bytes),
            None => Ok(Body::ApiVersions(None)),
        };

        let body = decoded.map_err(|source| RequestError::Body {
            key,
            version,
            source,
        })?;
        Ok(Request {
            header: self.header,
            body,
        })
    }
}

fn decode_body(
    api: ApiKey,
    version: i16,
    flexible: bool,
    mut frame: BytesMut,
) -> Result<Body, Malformed> {
    match api {
        ApiKey::Produce => Ok(Body::Produce(ProduceRequest::decode(
            version, flexible, &mut frame,
        )?)),
        ApiKey::Fetch => Ok(Body::Fetch(FetchRequest::decode(
            version, flexible, &frame,
        )?)),
        other => {
            let mut body = frame.freeze();
            match other {
                ApiKey::ApiVersions => {
                    let request =
                        ApiVersionsRequest::decode(&mut body, version).map_err(malformed)?;
                    Ok(Body::ApiVersions(Some(Box::new(request))))
                }
                other => decode_generated(other, version, &mut body),
            }
        }
    }
}

/// KIP-511: a client with a newer ApiVersions version is told the supported versions; for any other API not even the
/// layout is known.
fn unknown_version(
    row: &'static SupportedApi,
    prefix: HeaderPrefix,
) -> Result<ValidatedRequest, RequestError> {
    let HeaderPrefix {
        key,
        version,
        correlation_id,
    } = prefix;
    if key != ApiKey::ApiVersions as i16 {
        return Err(RequestError::NotServed { key, version });
    }

    let header = Header {
        key,
        version: 0,
        correlation_id,
        client_id: None,
    };

    Ok(ValidatedRequest {
        row,
        header,
        is_flexible: false,
        shape: Shape::default(),
        body: None,
    })
}

fn respond<T: Encodable + HeaderVersion + ThrottleTime>(
    context: &RequestContext,
    mut response: T,
) -> Outcome {
    response.set_throttle_time(context.throttle().settle());

    // If the size cannot be computed, encoding fails too and says why.
    let bytes = response.compute_size(context.version()).unwrap_or(0);
    let charge = context.charge();
    if !charge.try_cover(bytes) {
        return Outcome::Close(CloseReason::NoResponseMemory);
    }

    let encoded = Response::encode(context.header(), &response);
    drop(response);
    match encoded {
        Ok(mut encoded) => {
            charge.shrink_to(encoded.len());
            encoded.charge = Some(charge.clone());
            Outcome::Respond(encoded)
        }
        Err(error) => {
            error!(%error, "cannot encode a response; closing the connection");
            Outcome::Close(error.into())
        }
    }
}

fn malformed(error: impl std::fmt::Display) -> Malformed {
    Malformed(format!("{error:#}"))
}

impl From<WireError> for Malformed {
    fn from(error: WireError) -> Self {
        malformed(error)
    }
}

impl From<ValidationError> for Malformed {
    fn from(error: ValidationError) -> Self {
        malformed(error)
    }
}
