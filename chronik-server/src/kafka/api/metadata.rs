//! Metadata: brokers, topics and partition leaders. Topics requested by name may be created automatically.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chronik_admin::{ADMIN_ADDRESS_TAG, CHAOS_CLIENT_ID, CTL_CLIENT_ID, OBSERVERS_TAG};
use chronik_core::catalog::{CatalogError, Partition, Topic, name};
use chronik_core::ids::{GroupUid, TopicId};
use chronik_core::security::Resource;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{ApiKey, BrokerId, MetadataRequest, MetadataResponse, TopicName};
use kafka_protocol::protocol::StrBytes;

use super::convert::{broker_id, deduplicate, text, topic_id, topic_name, uuid};
use super::{changes, mutation_quota};
use crate::broker::{CreateTopicError, TopicSpec, View};
use crate::coordinator::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use crate::kafka::authorization::{self, Access};
use crate::kafka::error_code::ErrorCode;
use crate::kafka::quota::Strictness;
use crate::kafka::request_context::RequestContext;

/// Maximum time for an automatic topic creation before the client is told to retry.
const CREATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of topics that one request creates; the next metadata request continues.
const MAX_CREATIONS: usize = 1_000;
/// Earlier versions cannot say "none": an empty list means all.
const NONE_FROM: i16 = 1;
/// Earlier versions cannot say whether they want creation.
const CREATION_FLAG_FROM: i16 = 4;
/// Earlier versions do not know LISTENER_NOT_FOUND.
const LISTENER_ERROR_FROM: i16 = 6;
/// Later versions may leave the name of an unknown id out.
const NULL_NAME_FROM: i16 = 12;
/// A client that requests metadata on a connection this old has often just lost another one. That node may be dead,
/// which this node detects at the same time or a few milliseconds later.
const REFRESH_MIN_CONNECTION_AGE: Duration = Duration::from_secs(1);
const NO_NODE: BrokerId = BrokerId(-1);
/// These topics are never created automatically by a metadata request.
const INTERNAL_TOPICS: [&str; 2] = [OFFSETS_TOPIC, TRANSACTIONS_TOPIC];
/// The versions in which this API carries the cluster's authorized operations.
const CLUSTER_OPERATIONS_IN: std::ops::RangeInclusive<i16> = 8..=10;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: MetadataRequest,
) -> MetadataResponse {
    let topics = request
        .topics
        .filter(|topics| context.version() >= NONE_FROM || !topics.is_empty())
        .map(deduplicate_topics);
    let creation_errors = match &topics {
        Some(requested) if may_create(context, request.allow_auto_topic_creation) => {
            create_missing(context, requested).await
        }
        _ => BTreeMap::new(),
    };

    await_failover(context, topics.as_deref()).await;
    let access = Access::of(context);
    let view = access.view().clone();
    let builder = ResponseBuilder {
        context,
        access: &access,
        view: &view,
        with_operations: request.include_topic_authorized_operations,
    };

    let mut topics: Vec<MetadataResponseTopic> = match topics {
        None => view
            .catalog
            .topics
            .values()
            .filter(|topic| access.allows(authorization::topic(&topic.name)))
            .map(|topic| builder.known(topic))
            .collect(),
        Some(requested) => requested
            .iter()
            .map(|requested| builder.requested(requested, &creation_errors))
            .collect(),
    };

    if view.is_cut_off {
        topics.iter_mut().for_each(withhold_partitions);
    }
    for topic in &topics {
        context.meter().count_error(topic.error_code);
    }

    let cluster_operations = request.include_cluster_authorized_operations
        && CLUSTER_OPERATIONS_IN.contains(&context.version());
    let mut response = MetadataResponse::default();
    if is_own_tool(context) {
        let address = context.broker().settings().admin_address.clone();
        response
            .unknown_tagged_fields
            .insert(ADMIN_ADDRESS_TAG, address.into());
    }

    response
        .with_brokers(brokers(context, &view))
        .with_cluster_id(Some(text(&view.catalog.cluster_id)))
        .with_controller_id(controller(context, &view))
        .with_topics(topics)
        .with_cluster_authorized_operations(
            access.operations_if(cluster_operations, Resource::CLUSTER),
        )
}

/// Whether the client knows the tagged fields that only Chronik has.
fn is_own_tool(context: &RequestContext) -> bool {
    context.client_id() == CTL_CLIENT_ID || context.client_id() == CHAOS_CLIENT_ID
}

/// A topic id takes precedence over the name beside it, so other names do not make it another topic.
fn deduplicate_topics(topics: Vec<MetadataRequestTopic>) -> Vec<MetadataRequestTopic> {
    deduplicate(topics, |topic| {
        if topic.topic_id.is_nil() {
            (topic.topic_id, topic.name.clone())
        } else {
            (topic.topic_id, None)
        }
    })
}

/// Replaces what an outdated catalog says about a topic with a retriable error. The response still lists the brokers,
/// so that the client can ask another one.
fn withhold_partitions(topic: &mut MetadataResponseTopic) {
    topic.error_code = ErrorCode::LeaderNotAvailable as i16;
    topic.partitions.clear();
}

/// Whether a client is refreshing its metadata from this node while the node is isolated or has not joined a cluster.
/// librdkafka asks the node that it used last, and would stay with this one although other nodes lead.
///
/// A node that waits to join also turns away a client's first request. It may share its bootstrap address with the
/// members, and a client that learned only of this node would not use that address again.
pub(in crate::kafka) fn is_refresh_on_isolated_node(context: &RequestContext) -> bool {
    let view = context.broker().view();
    if view.catalog.nodes.is_empty() {
        return context.broker().settings().uses_seeds || may_be_refreshing(context);
    }
    may_be_refreshing(context) && (view.is_isolated() || view.is_cut_off)
}

/// Whether the connection is old enough that its client may be refreshing metadata after losing another connection.
fn may_be_refreshing(context: &RequestContext) -> bool {
    context.arrived_at() - context.client().connected_at >= REFRESH_MIN_CONNECTION_AGE
}

/// Returns once the partitions of a node that just failed have new leaders.
async fn await_failover(context: &RequestContext, requested: Option<&[MetadataRequestTopic]>) {
    if context.broker().view().is_cut_off {
        return;
    }

    if may_be_refreshing(context) {
        let leadership = context.broker().leadership();
        if !leadership
            .await_failure_detection(context.arrived_at())
            .await
        {
            context.kafka().metrics().kafka.delayed_metadata.increment();
        }
    }

    let access = Access::of(context);
    let view = access.view();
    let named = |requested: &MetadataRequestTopic| match &requested.name {
        Some(name) if requested.topic_id.is_nil() => view.catalog.topic(name),
        _ => view.catalog.topic_by_id(topic_id(requested.topic_id)),
    };
    let mut topics: Vec<&Arc<Topic>> = match requested {
        None => view.catalog.topics.values().collect(),
        Some(requested) => requested.iter().filter_map(named).collect(),
    };
    topics.retain(|topic| access.allows(authorization::topic(&topic.name)));

    let partitions = topics.iter().flat_map(|topic| &topic.partitions);
    context
        .broker()
        .leadership()
        .await_leaders(partitions.collect())
        .await;
}

fn may_create(context: &RequestContext, client_wants_it: bool) -> bool {
    context.broker().settings().auto_create_topics
        && !context.broker().view().is_cut_off
        && (context.version() < CREATION_FLAG_FROM || client_wants_it)
}

/// Creates the missing topics with valid names, and returns the errors of those that could not be created.
async fn create_missing(
    context: &RequestContext,
    requested: &[MetadataRequestTopic],
) -> BTreeMap<StrBytes, ErrorCode> {
    let access = Access::of(context);
    let creation = Access::as_for(context, ApiKey::CreateTopics);
    let named = requested
        .iter()
        .filter(|topic| topic.topic_id.is_nil())
        .filter_map(|topic| topic.name.as_ref());
    let mut missing = Vec::new();
    let mut errors = BTreeMap::new();
    for TopicName(name) in named {
        let resource = authorization::topic(name);
        if access.view().catalog.topic(name).is_some() || !access.allows(resource) {
            continue;
        }
        if let Err(denied) = creation.check(resource) {
            errors.insert(name.clone(), denied.into());
        } else if name::check(name).is_ok() && !INTERNAL_TOPICS.contains(&&**name) {
            missing.push(name);
        }
    }

    missing.sort_unstable();
    missing.truncate(MAX_CREATIONS);
    let mut specs: Vec<TopicSpec> = missing
        .iter()
        .map(|name| TopicSpec {
            name: name.to_string(),
            ..TopicSpec::default()
        })
        .collect();

    if specs.is_empty() {
        return errors;
    }

    let admitted = mutation_quota::admit_topics(context, &mut specs, Strictness::Automatic).await;
    let mut created = create(context, &specs).await.into_iter();
    for (name, admitted) in missing.into_iter().zip(admitted) {
        let error = match admitted {
            Ok(()) => created.next().flatten(),
            Err(_) => Some(ErrorCode::LeaderNotAvailable),
        };
        errors.extend(error.map(|error| (name.clone(), error)));
    }

    errors
}

/// Returns for each topic the error that the client is to see.
async fn create(context: &RequestContext, specs: &[TopicSpec]) -> Vec<Option<ErrorCode>> {
    let events = specs
        .iter()
        .map(|spec| changes::topic_event(context, &spec.name).detail("automatic creation"));
    let Ok(change) = changes::begin(context, events.collect()).await else {
        return vec![Some(ErrorCode::LeaderNotAvailable); specs.len()];
    };

    let created = context.topics().create(specs, CREATION_TIMEOUT).await;
    let errors = created.iter().map(|result| result.as_ref().err());
    changes::finish(
        change,
        errors.map(|error| error.map_or(ErrorCode::None, ErrorCode::from)),
    );

    let error = |result: Result<Arc<Topic>, CreateTopicError>| match result {
        // The topic exists, possibly created by a concurrent request.
        Ok(_) | Err(CreateTopicError::Catalog(CatalogError::TopicExists(_))) => None,
        // Retriable: the topic will exist soon, or another node can create it.
        Err(CreateTopicError::Propose(_)) => Some(ErrorCode::LeaderNotAvailable),
        Err(error) => Some((&error).into()),
    };
    created.into_iter().map(error).collect()
}

/// The metadata leader if the client can reach it, or else this node: any node serves admin requests.
pub(super) fn controller(context: &RequestContext, view: &View) -> BrokerId {
    let leader = view.reachable_leader(GroupUid::META).node;
    let listed = leader.filter(|node| !context.lacks_listener(view, *node));
    broker_id(listed.unwrap_or(context.broker().settings().node))
}

/// Returns the live nodes that have the client's listener. A node that has not joined a cluster yet lists itself, so
/// that clients know which broker they are connected to.
fn brokers(context: &RequestContext, view: &View) -> Vec<MetadataResponseBroker> {
    let broker = |id, (host, port): (&str, u16)| {
        MetadataResponseBroker::default()
            .with_node_id(broker_id(id))
            .with_host(text(host))
            .with_port(port.into())
    };

    if view.catalog.nodes.is_empty() {
        let own = context.broker().settings().node;
        return vec![broker(own, context.client().listener.advertised())];
    }

    view.advertised_nodes()
        .filter_map(|node| {
            Some(
                broker(node.id, context.address_of(node)?)
                    .with_rack(node.rack.as_deref().map(text)),
            )
        })
        .collect()
}

/// What all topics of one response share.
struct ResponseBuilder<'a> {
    context: &'a RequestContext,
    access: &'a Access<'a>,
    view: &'a View,
    with_operations: bool,
}

impl ResponseBuilder<'_> {
    fn requested(
        &self,
        requested: &MetadataRequestTopic,
        creation_errors: &BTreeMap<StrBytes, ErrorCode>,
    ) -> MetadataResponseTopic {
        let id = topic_id(requested.topic_id);
        let name = match &requested.name {
            // A topic id takes precedence over the name.
            Some(TopicName(name)) if id == TopicId::ZERO => name,
            _ => return self.by_id(id),
        };
        if let Err(denied) = self.access.check(authorization::topic(name)) {
            return self.unknown(Some(name), denied.into());
        }

        let error = match (self.view.catalog.topic(name), creation_errors.get(name)) {
            (Some(topic), _) => return self.known(topic),
            (None, Some(error)) => *error,
            (None, None) if name::check(name).is_err() => ErrorCode::InvalidTopic,
            // The topic may be in the part of the metadata log that this node has yet to apply.
            (None, None) if !self.view.is_caught_up => ErrorCode::LeaderNotAvailable,
            (None, None) => ErrorCode::UnknownTopicOrPartition,
        };
        self.unknown(Some(name), error)
    }

    fn by_id(&self, id: TopicId) -> MetadataResponseTopic {
        let error = match self.view.catalog.topic_by_id(id) {
            Some(topic) => match self.access.check(authorization::topic(&topic.name)) {
                Ok(()) => return self.known(topic),
                Err(denied) => denied.into(),
            },
            None => ErrorCode::UnknownTopicId,
        };
        self.unknown(None, error).with_topic_id(uuid(id))
    }

    fn known(&self, topic: &Arc<Topic>) -> MetadataResponseTopic {
        let partitions = topic.partitions.iter().enumerate();
        let resource = authorization::topic(&topic.name);
        MetadataResponseTopic::default()
            .with_name(Some(topic_name(&topic.name)))
            .with_topic_id(uuid(topic.id))
            .with_is_internal(topic.internal)
            .with_partitions(
                partitions
                    .map(|(index, partition)| {
                        describe_partition(self.context, self.view, index, partition)
                    })
                    .collect(),
            )
            .with_topic_authorized_operations(
                self.access.operations_if(self.with_operations, resource),
            )
    }

    fn unknown(&self, name: Option<&StrBytes>, error: ErrorCode) -> MetadataResponseTopic {
        let name = match name {
            None if self.context.version() < NULL_NAME_FROM => Some(TopicName(StrBytes::new())),
            name => name.cloned().map(TopicName),
        };
        MetadataResponseTopic::default()
            .with_error_code(error.number())
            .with_name(name)
    }
}

pub(super) fn describe_partition(
    context: &RequestContext,
    view: &View,
    index: usize,
    partition: &Partition,
) -> MetadataResponsePartition {
    let leader = view.reachable_leader(partition.group);
    let nodes = partition.all_replicas();
    // The Java consumer reads only from a listed replica. Observers are never in the ISR.
    let replicas = nodes.iter().chain(&partition.observers);
    let replicas: Vec<_> = replicas.map(|node| broker_id(*node)).collect();
    let listed = leader
        .node
        .filter(|node| !context.lacks_listener(view, *node));
    let error = match (listed, leader.node) {
        (Some(_), _) => ErrorCode::None,
        (None, Some(_)) if context.version() >= LISTENER_ERROR_FROM => ErrorCode::ListenerNotFound,
        (None, _) => ErrorCode::LeaderNotAvailable,
    };
    let in_sync = nodes
        .iter()
        .filter(|node| view.is_in_sync(partition.group, **node))
        .map(|node| broker_id(*node));
    let mut described = MetadataResponsePartition::default();

    if !partition.observers.is_empty() && is_own_tool(context) {
        let ids = partition.observers.iter();
        let ids = Vec::from_iter(ids.flat_map(|node| broker_id(*node).0.to_be_bytes()));
        described
            .unknown_tagged_fields
            .insert(OBSERVERS_TAG, ids.into());
    }

    described
        .with_error_code(error.number())
        .with_partition_index(index as i32)
        .with_leader_id(listed.map_or(NO_NODE, broker_id))
        .with_leader_epoch(leader.epoch)
        .with_isr_nodes(in_sync.collect())
        .with_replica_nodes(replicas)
}
