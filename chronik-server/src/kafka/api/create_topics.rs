//! CreateTopics: every topic has its own result, and success means that its partitions have leaders.

use std::sync::Arc;

use chronik_core::catalog::topic_config::{ConfigKey, KEYS};
use chronik_core::catalog::zones::ZONE_KEYS;
use chronik_core::catalog::{NewTopic, Topic};
use chronik_core::ids::{NodeId, TopicId};
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::create_topics_response::{
    CreatableTopicConfigs, CreatableTopicResult,
};
use kafka_protocol::messages::{ApiKey, CreateTopicsRequest, CreateTopicsResponse, TopicName};
use kafka_protocol::protocol::StrBytes;

use super::config_entries::{self, Source};
use super::convert::{error_text, node_id, repeated, text, timeout, uuid};
use super::{changes, mutation_quota};
use crate::broker::{Broker, CreateTopicError, TopicSpec};
use crate::kafka::authorization::{self, Access};
use crate::kafka::error_code::{ErrorCode, Rejection, rejection};
use crate::kafka::quota::Strictness;
use crate::kafka::request_context::RequestContext;

/// Maximum total of partitions in one request, so that a few bytes cannot create millions of Raft groups.
const MAX_PARTITIONS_PER_REQUEST: u64 = 20_000;
/// Earlier versions do not know THROTTLING_QUOTA_EXCEEDED.
const STRICT_QUOTA_FROM: i16 = 6;
/// "The broker's default" as a count.
const DEFAULT: i32 = -1;

/// The created topic, or an error code and message.
type Created = Result<CreatedTopic, Rejection>;

/// The response fields of a topic that was created, or would be.
struct CreatedTopic {
    id: TopicId,
    partitions: usize,
    replication_factor: usize,
    configs: Vec<CreatableTopicConfigs>,
}

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let duplicates = repeated(request.topics.iter().map(|topic| topic.name.0.clone()));
    let access = Access::of(context);
    let mut partitions_left = MAX_PARTITIONS_PER_REQUEST;
    let mut names = Vec::with_capacity(request.topics.len());
    let mut specs = Vec::new();
    for topic in request.topics {
        let name = topic.name.clone();
        let spec = match duplicates.binary_search(&name.0) {
            Ok(_) => reject(
                ErrorCode::InvalidRequest,
                "the request names this topic more than once",
            ),
            Err(_) => access
                .check(authorization::topic(&name))
                .map_err(Rejection::from)
                .and_then(|()| spec(topic))
                .and_then(|spec| check_partition_budget(context, spec, &mut partitions_left)),
        };
        names.push((name, spec.map(|spec| specs.push(spec))));
    }

    if !request.validate_only {
        let strictness = Strictness::of_version(context.version(), STRICT_QUOTA_FROM);
        let admitted = mutation_quota::admit_topics(context, &mut specs, strictness).await;
        let accepted = names.iter_mut().filter(|(_, result)| result.is_ok());
        for ((_, result), admitted) in accepted.zip(admitted) {
            *result = admitted;
        }
    }

    let mut outcomes = if request.validate_only {
        context
            .topics()
            .plan_all(&specs)
            .await
            .into_iter()
            .map(|plan| planned(context.broker(), plan))
            .collect()
    } else {
        create(context, &specs, request.timeout_ms).await
    }
    .into_iter()
    .zip(&specs);

    let configs = Access::as_for(context, ApiKey::DescribeConfigs);
    let results = names.into_iter().map(|(name, accepted)| {
        let mut notice = None;
        let created = accepted.and_then(|()| {
            let (created, spec) = outcomes.next().expect("one result per specification");
            let topic = created?;
            notice = notices(context.broker(), spec, &topic, request.validate_only);
            Ok(topic)
        });
        let may_describe = configs.allows(authorization::topic(&name));
        result(name, created, notice, may_describe)
    });
    CreateTopicsResponse::default().with_topics(results.collect())
}

async fn create(context: &RequestContext, specs: &[TopicSpec], timeout_ms: i32) -> Vec<Created> {
    let events = specs
        .iter()
        .map(|spec| changes::topic_event(context, &spec.name));
    let change = match changes::begin(context, events.collect()).await {
        Ok(change) => change,
        Err(rejection) => return specs.iter().map(|_| Err(rejection.clone())).collect(),
    };
    let broker = context.broker();
    let created = context.topics().create(specs, timeout(timeout_ms)).await;
    let created: Vec<Created> = created
        .into_iter()
        .map(|result| created_topic(broker, result))
        .collect();
    changes::finish(change, created.iter().map(changes::error_of));
    created
}

/// Converts a topic from the request; errors specific to the wire format are rejected here.
fn spec(topic: CreatableTopic) -> Result<TopicSpec, Rejection> {
    let explicit = !topic.assignments.is_empty();
    if explicit
        && (topic.num_partitions != DEFAULT || i32::from(topic.replication_factor) != DEFAULT)
    {
        return reject(
            ErrorCode::InvalidRequest,
            "the partition count and replication factor must be -1 when a replica assignment is given",
        );
    }

    let counts = "must be positive, or -1 for the default";
    let partitions = count(topic.num_partitions).or_else(|()| {
        reject(
            ErrorCode::InvalidPartitions,
            &format!("the partition count {counts}"),
        )
    })?;

    let replication_factor = count(topic.replication_factor.into()).or_else(|()| {
        reject(
            ErrorCode::InvalidReplicationFactor,
            &format!("the replication factor {counts}"),
        )
    })?;

    let mut configs = Vec::with_capacity(topic.configs.len());
    for config in topic.configs {
        match config.value {
            Some(value) => configs.push((config.name.to_string(), value.to_string())),
            None => {
                return reject(
                    ErrorCode::InvalidConfig,
                    &format!("{} has no value", config.name),
                );
            }
        }
    }

    let assignments = assignments(topic.assignments)?;
    Ok(TopicSpec {
        name: topic.name.to_string(),
        partitions,
        replication_factor,
        assignments,
        configs,
        internal: false,
    })
}

fn count(count: i32) -> Result<Option<u32>, ()> {
    match count {
        DEFAULT => Ok(None),
        1.. => Ok(Some(count as u32)),
        _ => Err(()),
    }
}

fn assignments(mut given: Vec<CreatableReplicaAssignment>) -> Result<Vec<Vec<NodeId>>, Rejection> {
    given.sort_by_key(|assignment| assignment.partition_index);
    let gapless = given
        .iter()
        .enumerate()
        .all(|(at, assignment)| assignment.partition_index == at as i32);
    if !gapless {
        return reject(
            ErrorCode::InvalidReplicaAssignment,
            "partitions must be numbered from 0 without gaps",
        );
    }

    Ok(given
        .into_iter()
        .map(|assignment| assignment.broker_ids.into_iter().map(node_id).collect())
        .collect())
}

fn check_partition_budget(
    context: &RequestContext,
    spec: TopicSpec,
    left: &mut u64,
) -> Result<TopicSpec, Rejection> {
    let default = context.broker().settings().default_partitions;
    let wanted = (spec.assignments.len() as u64).max(spec.partitions.unwrap_or(default).into());
    match left.checked_sub(wanted) {
        Some(rest) => *left = rest,
        None => {
            let message =
                format!("one request creates at most {MAX_PARTITIONS_PER_REQUEST} partitions");
            return reject(ErrorCode::PolicyViolation, &message);
        }
    }

    Ok(spec)
}

fn created_topic(broker: &Broker, created: Result<Arc<Topic>, CreateTopicError>) -> Created {
    let topic = created.map_err(rejection)?;
    Ok(CreatedTopic {
        id: topic.id,
        partitions: topic.partitions.len(),
        replication_factor: topic
            .partitions
            .first()
            .map_or(0, |partition| partition.replicas.len()),
        configs: configs(broker, topic.replication_factor(), |key| {
            topic.configs.get(key).map(|value| value.to_string())
        }),
    })
}

fn planned(broker: &Broker, plan: Result<NewTopic, CreateTopicError>) -> Created {
    let topic = plan.map_err(rejection)?;
    let set = |key: &str| {
        topic
            .configs
            .iter()
            .find(|(name, _)| name == key)
            .map(|(_, value)| value.clone())
    };

    Ok(CreatedTopic {
        id: TopicId::ZERO,
        partitions: topic.partitions.len(),
        replication_factor: topic.partitions.first().map_or(0, Vec::len),
        configs: configs(broker, topic.partitions.first().map(Vec::len), set),
    })
}

fn configs(
    broker: &Broker,
    replicas: Option<usize>,
    set: impl Fn(&str) -> Option<String>,
) -> Vec<CreatableTopicConfigs> {
    let view = broker.view();
    let entry = |row: &'static ConfigKey| {
        let of_cluster = view.catalog.topic_defaults.get(row.name);
        let (_, value, source) = match set(row.name) {
            Some(value) => (row.name, value, Source::Topic),
            None => config_entries::inherited(row, of_cluster, replicas, broker).swap_remove(0),
        };
        CreatableTopicConfigs::default()
            .with_name(StrBytes::from_static_str(row.name))
            .with_value(Some(text(&value)))
            .with_config_source(source.number())
    };

    // As in DescribeConfigs.
    KEYS.iter()
        .filter(|row| !ZONE_KEYS.contains(&row.name) || set(row.name).is_some())
        .map(entry)
        .collect()
}

/// A dry run also names the configs without effect, which `chronikctl migrate check` relies on.
fn notices(
    broker: &Broker,
    spec: &TopicSpec,
    topic: &CreatedTopic,
    is_dry_run: bool,
) -> Option<String> {
    let raised = broker
        .topics()
        .raised_factor_notice(spec, topic.replication_factor);
    let ignored = KEYS
        .iter()
        .filter(|row| is_dry_run && !row.has_effect())
        .filter(|row| spec.configs.iter().any(|(name, _)| name == row.name));
    let ignored = ignored.map(|row| format!("{}: {}", row.name, row.description));
    let notices = Vec::from_iter(raised.into_iter().chain(ignored));
    if notices.is_empty() {
        None
    } else {
        Some(notices.join("; "))
    }
}

/// `notice` goes into the message field of a successful result.
fn result(
    name: TopicName,
    created: Created,
    notice: Option<String>,
    may_describe: bool,
) -> CreatableTopicResult {
    let result = CreatableTopicResult::default().with_name(name);
    match created {
        Ok(topic) if !may_describe => result
            .with_error_message(None)
            .with_topic_id(uuid(topic.id))
            .with_topic_config_error_code(ErrorCode::TopicAuthorizationFailed.number()),
        Ok(topic) => result
            .with_error_message(notice.as_deref().map(error_text))
            .with_topic_id(uuid(topic.id))
            .with_num_partitions(topic.partitions as i32)
            .with_replication_factor(topic.replication_factor as i16)
            .with_configs(Some(topic.configs)),
        Err((error, message)) => result
            .with_error_code(error.number())
            .with_error_message(Some(error_text(&message)))
            .with_configs(None),
    }
}

fn reject<T>(error: ErrorCode, message: &str) -> Result<T, Rejection> {
    Err((error, message.to_owned()))
}
