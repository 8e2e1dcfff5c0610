//! The `Topics` service: describes, creates, extends, trims and deletes topics.

use std::sync::Arc;

use chronik_admin::v1::*;
use chronik_admin::{AdminError, Code};
use chronik_core::catalog::{self, CatalogError, NewTopic};
use chronik_core::partition::producers;
use tracing::info;

use crate::admin::errors::{PROPOSE_TIMEOUT, blocked, catalog_error, check_cluster, propose_error};
use crate::admin::fanout::Fanout;
use crate::admin::names::{find_partition, find_topic, raw_ids};
use crate::admin::statistics::{self, Replication};
use crate::broker::{
    AddPartitionsError, Broker, CreateTopicError, ReadError, Source, TopicSpec, TrimError, View,
};

/// Trim offset that means all committed records.
const HIGH_WATERMARK: i64 = -1;

pub(in crate::admin) struct TopicService {
    fanout: Arc<Fanout>,
    broker: Broker,
}

impl TopicService {
    pub(super) fn new(fanout: Arc<Fanout>, broker: Broker) -> Self {
        TopicService { fanout, broker }
    }

    pub(in crate::admin) async fn list(
        &self,
        request: TopicListRequest,
    ) -> Result<TopicList, AdminError> {
        let view = self.broker.view();
        let topics = view.catalog.topics.values();
        let topics = topics.filter(|topic| request.internal || !topic.internal);
        let mut list = TopicList {
            topics: topics.map(|topic| summarize_topic(&view, topic)).collect(),
            unreachable_nodes: Vec::new(),
        };
        if request.usage {
            add_usage(&mut list.topics, &self.usage_local());
            for (node, response) in self.fanout.broadcast(NodeUsageRequest {}).await? {
                match response.result {
                    Ok(usage) => add_usage(&mut list.topics, &usage),
                    Err(_) => list.unreachable_nodes.push(node.0),
                }
            }
        }

        Ok(list)
    }

    /// Returns this node's share of the size and the traffic of every topic that has any.
    pub(super) fn usage_local(&self) -> NodeUsage {
        let view = self.broker.view();
        let topics = view.catalog.topics.values().filter_map(|topic| {
            let usage = statistics::local_usage(&view, topic);
            if usage == TopicUsage::default() {
                None
            } else {
                Some((topic.id.to_string(), usage))
            }
        });
        NodeUsage {
            topics: topics.collect(),
        }
    }

    pub(in crate::admin) async fn describe(
        &self,
        request: TopicDescribeRequest,
    ) -> Result<Topic, AdminError> {
        let view = self.broker.view();
        let topic = find_topic(&view.catalog, &request.name)?;
        Ok(describe_topic(&view, topic))
    }

    pub(in crate::admin) async fn partitions(
        &self,
        request: PartitionStatesRequest,
    ) -> Result<PartitionStates, AdminError> {
        Ok(super::partitions::describe_all(&self.fanout, &self.broker, &request).await)
    }

    pub(in crate::admin) async fn producers(
        &self,
        request: ProducersRequest,
    ) -> Result<ProducerList, AdminError> {
        let local = || self.producers_local(&request);
        self.fanout
            .run_on_leader(&request.group, &request, local)
            .await
    }

    pub(super) async fn producers_local(
        &self,
        request: &ProducersRequest,
    ) -> Result<ProducerList, AdminError> {
        let broker = &self.broker;
        let view = broker.view();
        let (topic, number, partition) = find_partition(&view.catalog, &request.group)?;
        let name = format!("{}/{number}", topic.name);
        let states = broker
            .offsets()
            .producers(partition.group, Source::Leader)
            .await;
        let states = states.map_err(|error| self.fanout.partition_error(&name, error))?;
        let states = states
            .iter()
            .map(|state| producer_to_proto(state.id, &state.producer));
        Ok(ProducerList {
            group: name,
            producers: states.collect(),
        })
    }

    pub(in crate::admin) async fn create(
        &self,
        request: CreateTopicRequest,
    ) -> Result<Topic, AdminError> {
        check_cluster(&self.broker.view().catalog, request.expect.as_ref())?;
        let broker = &self.broker;
        let spec = TopicSpec {
            name: request.name.clone(),
            partitions: request.partitions,
            replication_factor: request.replication_factor,
            configs: request.configs.into_iter().collect(),
            ..TopicSpec::default()
        };

        if request.dry_run {
            return Ok(describe_planned_topic(
                &broker.topics().plan(&spec).await.map_err(create_error)?,
            ));
        }

        let created = broker.topics().create(&[spec], PROPOSE_TIMEOUT).await.pop();
        let created = created.expect("one result for one topic");
        let topic = created.map_err(create_error)?;
        info!(
            request = request.request_id,
            topic = request.name,
            "topic created by an operator"
        );
        Ok(describe_topic(&broker.view(), &topic))
    }

    pub(in crate::admin) async fn delete(
        &self,
        request: DeleteTopicRequest,
    ) -> Result<TopicDeleted, AdminError> {
        check_cluster(&self.broker.view().catalog, request.expect.as_ref())?;
        let broker = &self.broker;
        let view = broker.view();
        let topic = find_topic(&view.catalog, &request.name)?;
        check_not_internal(topic)?;

        if !request.dry_run {
            let deleted = broker
                .topics()
                .delete(vec![topic.id], PROPOSE_TIMEOUT)
                .await;
            let deleted = deleted.map_err(propose_error)?.pop();
            deleted
                .expect("one result for one topic")
                .map_err(catalog_error)?;
            info!(
                request = request.request_id,
                topic = request.name,
                "topic deleted by an operator"
            );
        }

        Ok(TopicDeleted {
            name: request.name,
            partitions: topic.partitions.len() as u32,
            dry_run: request.dry_run,
        })
    }

    pub(in crate::admin) async fn add_partitions(
        &self,
        request: AddPartitionsRequest,
    ) -> Result<Topic, AdminError> {
        check_cluster(&self.broker.view().catalog, request.expect.as_ref())?;
        let broker = &self.broker;
        let view = broker.view();
        let topic = find_topic(&view.catalog, &request.name)?;
        check_not_internal(topic)?;
        if request.dry_run {
            let plan = broker
                .topics()
                .plan_partitions(topic, request.total, &[])
                .await;
            plan.map_err(add_partitions_error)?;
            return Ok(describe_topic(&view, topic));
        }

        let extended = broker
            .topics()
            .add_partitions(topic, request.total, &[], PROPOSE_TIMEOUT)
            .await;
        let topic = extended.map_err(add_partitions_error)?;
        info!(
            request = request.request_id,
            topic = request.name,
            total = request.total,
            "partitions added by an operator"
        );
        Ok(describe_topic(&broker.view(), &topic))
    }

    pub(in crate::admin) async fn trim(&self, request: TrimRequest) -> Result<Trimmed, AdminError> {
        check_cluster(&self.broker.view().catalog, request.expect.as_ref())?;
        let local = || self.trim_local(&request);
        self.fanout
            .run_on_leader(&request.group, &request, local)
            .await
    }

    pub(super) async fn trim_local(&self, request: &TrimRequest) -> Result<Trimmed, AdminError> {
        let broker = &self.broker;
        let view = broker.view();
        let (topic, number, partition) = find_partition(&view.catalog, &request.group)?;
        check_not_internal(topic)?;

        let name = format!("{}/{number}", topic.name);
        let group = partition.group;
        let offset = match request.before_offset {
            None => HIGH_WATERMARK,
            Some(offset) => i64::try_from(offset).unwrap_or(i64::MAX),
        };
        let bounds = broker.offsets().bounds(group, None).await;
        let bounds = bounds.map_err(|error| {
            let leader = match &error {
                ReadError::NotLeader(hint) => hint.leader,
                _ => None,
            };
            self.fanout
                .not_leader(&name, leader, format!("{name}: {error}"))
        })?;
        let start = bounds.start_offset;
        let end = bounds.high_watermark;
        if offset > end {
            return Err(above_high_watermark(&name, end));
        }

        let start_after = match (request.dry_run, offset) {
            (true, HIGH_WATERMARK) => end,
            (true, offset) => offset.max(start),
            (false, offset) => {
                let trimmed = broker.offsets().trim(group, offset).await;
                let trimmed = trimmed.map_err(|error| match error {
                    TrimError::AboveHighWatermark(end) => above_high_watermark(&name, end),
                    TrimError::Group(error) => self.fanout.partition_error(&name, error),
                })?;
                info!(
                    request = request.request_id,
                    partition = name,
                    start = trimmed,
                    "records deleted by an operator"
                );
                trimmed
            }
        };

        Ok(Trimmed {
            group: name,
            start_before: start.unsigned_abs(),
            start_after: start_after.unsigned_abs(),
            end: end.unsigned_abs(),
            dry_run: request.dry_run,
        })
    }
}

fn add_usage(topics: &mut [TopicSummary], node: &NodeUsage) {
    for topic in topics {
        let sum = topic.usage.get_or_insert_default();
        if let Some(usage) = node.topics.get(&topic.topic_id) {
            sum.size_bytes = sum.size_bytes.saturating_add(usage.size_bytes);
            sum.remote_bytes = sum.remote_bytes.saturating_add(usage.remote_bytes);
            sum.bytes_in = sum.bytes_in.saturating_add(usage.bytes_in);
            sum.records_in = sum.records_in.saturating_add(usage.records_in);
            sum.bytes_out = sum.bytes_out.saturating_add(usage.bytes_out);
            sum.records_out = sum.records_out.saturating_add(usage.records_out);
        }
    }
}

/// Operators may not change internal topics.
fn check_not_internal(topic: &catalog::Topic) -> Result<(), AdminError> {
    if topic.internal {
        let message = format!("{} is an internal topic and cannot be changed", topic.name);
        Err(blocked("INTERNAL_TOPIC", message).hint("chronikctl topic list"))
    } else {
        Ok(())
    }
}

fn create_error(error: CreateTopicError) -> AdminError {
    match error {
        CreateTopicError::Propose(error) => propose_error(error),
        CreateTopicError::Catalog(CatalogError::TopicExists(_)) => {
            AdminError::new(Code::AlreadyExists, error.to_string()).hint("chronikctl topic list")
        }
        CreateTopicError::Catalog(error) => catalog_error(error),
        CreateTopicError::ReplicationFactor { .. } => {
            AdminError::new(Code::InvalidArgument, error.to_string()).hint("chronikctl node list")
        }
        _ => AdminError::new(Code::InvalidArgument, error.to_string())
            .hint("see GET /openapi.json for the request format"),
    }
}

fn add_partitions_error(error: AddPartitionsError) -> AdminError {
    match error {
        AddPartitionsError::Propose(error) => propose_error(error),
        AddPartitionsError::Catalog(error @ CatalogError::NotMorePartitions { .. }) => {
            AdminError::new(Code::InvalidArgument, error.to_string())
                .hint("chronikctl topic describe shows the current partition count")
        }
        AddPartitionsError::Catalog(error) => catalog_error(error),
        _ => AdminError::new(Code::InvalidArgument, error.to_string()).hint("chronikctl node list"),
    }
}

fn above_high_watermark(name: &str, end: i64) -> AdminError {
    let message = format!("the offset is above the high watermark of {name}, which is {end}");
    AdminError::new(Code::InvalidArgument, message).hint("omit the offset to delete all records")
}

/// Describes an existing topic.
fn describe_topic(view: &View, topic: &catalog::Topic) -> Topic {
    let configs = topic.configs.iter();
    Topic {
        name: topic.name.to_string(),
        topic_id: topic.id.to_string(),
        internal: topic.internal,
        configs: configs
            .map(|(key, value)| (key.to_string(), value.to_string()))
            .collect(),
        partitions: describe_partitions(view, topic).collect(),
    }
}

/// Describes a topic as it would be created.
fn describe_planned_topic(topic: &NewTopic) -> Topic {
    let numbered = topic.partitions.iter().enumerate();
    let partitions = numbered.map(|(number, replicas)| Partition {
        partition: number as u32,
        replicas: raw_ids(replicas),
        ..Partition::default()
    });

    Topic {
        name: topic.name.clone(),
        internal: topic.internal,
        configs: topic.configs.iter().cloned().collect(),
        partitions: partitions.collect(),
        ..Topic::default()
    }
}

fn summarize_topic(view: &View, topic: &catalog::Topic) -> TopicSummary {
    let mut summary = TopicSummary {
        name: topic.name.to_string(),
        topic_id: topic.id.to_string(),
        internal: topic.internal,
        partitions: topic.partitions.len() as u32,
        ..TopicSummary::default()
    };

    for partition in &topic.partitions {
        let replicas = partition.replicas.len();
        summary.replication_factor = summary.replication_factor.max(replicas as u32);
        match Replication::of_partition(view, partition) {
            None => summary.leaderless += 1,
            Some(state) => summary.under_replicated += u32::from(state.missing > 0),
        }
    }

    summary
}

fn describe_partitions<'a>(
    view: &'a View,
    topic: &'a catalog::Topic,
) -> impl Iterator<Item = Partition> + 'a {
    let numbered = topic.partitions.iter().enumerate();
    numbered.map(|(number, partition)| {
        let leader = view.leader(partition.group);
        let in_sync = partition.replicas.iter();
        let in_sync = in_sync.filter(|node| view.is_in_sync(partition.group, **node));
        Partition {
            partition: number as u32,
            group_id: partition.group.0,
            leader: leader.node.map(|node| node.0),
            term: u64::try_from(leader.epoch).unwrap_or_default(),
            replicas: raw_ids(&partition.replicas),
            in_sync: in_sync.map(|node| node.0).collect(),
        }
    })
}

fn producer_to_proto(producer_id: i64, producer: &producers::Producer) -> Producer {
    let last = producer.batches.last();
    Producer {
        producer_id,
        epoch: producer.epoch.into(),
        last_sequence: last.map_or(-1, |batch| batch.last_sequence),
        last_offset: last.map_or(-1, |batch| batch.last_offset),
        last_timestamp_ms: last.map_or(-1, |batch| batch.max_timestamp),
    }
}
