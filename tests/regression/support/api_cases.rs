//! One request for each Kafka API, and the rights that it needs.

use std::collections::BTreeSet;

use bytes::Bytes;
use chronik_client::{Connection, text, topic_name};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Request, StrBytes};

use crate::support::batches::batch;
use crate::support::security::TIMEOUT;

/// Kafka's numbers for a resource type and an operation.
pub(crate) type Right = (i8, i8);

pub(crate) const TOPIC: i8 = 2;
pub(crate) const GROUP: i8 = 3;
const CLUSTER: i8 = 4;
pub(crate) const TRANSACTIONAL_ID: i8 = 5;

pub(crate) const ALL: i8 = 2;
pub(crate) const READ: i8 = 3;
const WRITE: i8 = 4;
const CREATE: i8 = 5;
const DELETE: i8 = 6;
const ALTER: i8 = 7;
const DESCRIBE: i8 = 8;
const DESCRIBE_CONFIGS: i8 = 10;
const ALTER_CONFIGS: i8 = 11;
const IDEMPOTENT_WRITE: i8 = 12;

/// The resources of one request: a topic, a group and a transactional id of the same name.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) name: String,
    pub(crate) topic_id: uuid::Uuid,
    pub(crate) version: i16,
}

/// Returns the response as `Debug` prints it, or nothing if the broker closed the connection.
type Call = Box<dyn Fn(&mut Connection, &Target) -> Option<String> + Sync>;

pub(crate) struct Case {
    pub(crate) api: ApiKey,
    /// Tells apart the cases of one API.
    pub(crate) variant: &'static str,
    pub(crate) rights: &'static [Right],
    /// The oldest version that can express the request.
    pub(crate) since: i16,
    pub(crate) call: Call,
}

/// The variant of a request that lists resources, and leaves out those that the client may not see.
pub(crate) const LISTING: &str = "listing";
/// The variant of a request whose topic must not exist yet.
pub(crate) const NEW_TOPIC: &str = "new topic";

impl Case {
    fn variant(self, variant: &'static str, since: i16) -> Case {
        Case {
            variant,
            since,
            ..self
        }
    }
}

impl Target {
    fn text(&self) -> StrBytes {
        text(&self.name)
    }

    fn topic(&self) -> TopicName {
        topic_name(&self.name)
    }

    fn group(&self) -> GroupId {
        GroupId(self.text())
    }
}

fn case<R: Request + 'static>(rights: &'static [Right], build: fn(&Target) -> R) -> Case
where
    R::Response: std::fmt::Debug,
{
    Case {
        api: ApiKey::try_from(R::KEY).unwrap(),
        variant: "",
        rights,
        since: 0,
        call: Box::new(move |connection, target| {
            let response = connection.call(target.version, &build(target), TIMEOUT);
            Some(format!("{:#?}", response.ok()?))
        }),
    }
}

/// Returns the error codes in all parts of a response that was printed with `{:#?}`.
pub(crate) fn error_codes(response: &str) -> BTreeSet<i16> {
    response
        .lines()
        .map(|line| line.trim().trim_start_matches("partition_"))
        .filter_map(|line| line.strip_prefix("error_code: "))
        .map(|code| code.trim_end_matches(',').parse::<i16>().unwrap())
        .filter(|code| *code != 0)
        .collect()
}

/// A message with these fields, and defaults for the others.
macro_rules! message {
    ($type:ty $(, $field:ident: $value:expr)*) => {{
        let mut message = <$type>::default();
        $(message.$field = $value;)*
        message
    }};
}
pub(crate) use message;

pub(crate) fn all() -> Vec<Case> {
    let areas = [
        records(),
        transactions(),
        groups(),
        topics(),
        cluster(),
        security(),
    ];
    areas.into_iter().flatten().collect()
}

pub(crate) fn produce(target: &Target) -> ProduceRequest {
    use produce_request::*;
    let partition = message!(PartitionProduceData, records: Some(batch(b"value").into()));
    let topic = message!(TopicProduceData, name: target.topic(), topic_id: target.topic_id, partition_data: vec![partition]);
    message!(ProduceRequest, acks: -1, timeout_ms: 30_000, topic_data: vec![topic])
}

fn fetch(target: &Target) -> FetchRequest {
    use fetch_request::*;
    let partition = message!(FetchPartition, partition_max_bytes: 1 << 20);
    let mut topic = message!(FetchTopic, partitions: vec![partition]);
    match target.version {
        ..13 => topic.topic = target.topic(),
        _ => topic.topic_id = target.topic_id,
    }
    message!(FetchRequest, topics: vec![topic])
}

fn metadata(target: &Target) -> MetadataRequest {
    let topic = message!(metadata_request::MetadataRequestTopic, name: Some(target.topic()));
    message!(MetadataRequest, topics: Some(vec![topic]))
}

fn records() -> Vec<Case> {
    vec![
        case(&[(TOPIC, WRITE)], produce).variant("", 3),
        case(&[(TOPIC, READ)], fetch),
        case(&[(TOPIC, DESCRIBE)], |target| {
            use list_offsets_request::*;
            let partition = message!(ListOffsetsPartition, timestamp: -2);
            let topic =
                message!(ListOffsetsTopic, name: target.topic(), partitions: vec![partition]);
            message!(ListOffsetsRequest, replica_id: BrokerId(-1), topics: vec![topic])
        }),
        case(&[(TOPIC, DESCRIBE)], |target| {
            use offset_for_leader_epoch_request::*;
            let partitions = vec![OffsetForLeaderPartition::default()];
            let topic =
                message!(OffsetForLeaderTopic, topic: target.topic(), partitions: partitions);
            message!(OffsetForLeaderEpochRequest, topics: vec![topic])
        }),
        case(&[(TOPIC, READ)], |target| {
            use describe_producers_request::*;
            let topic = message!(TopicRequest, name: target.topic(), partition_indexes: vec![0]);
            message!(DescribeProducersRequest, topics: vec![topic])
        }),
        case(&[(TOPIC, DELETE)], |target| {
            use delete_records_request::*;
            let partition = message!(DeleteRecordsPartition, offset: 1);
            let topic =
                message!(DeleteRecordsTopic, name: target.topic(), partitions: vec![partition]);
            message!(DeleteRecordsRequest, topics: vec![topic], timeout_ms: 30_000)
        }),
        case(
            &[(CLUSTER, IDEMPOTENT_WRITE)],
            |_| message!(InitProducerIdRequest, transactional_id: None),
        ),
    ]
}

pub(crate) fn init_transactional(target: &Target) -> InitProducerIdRequest {
    let id = Some(TransactionalId(target.text()));
    message!(InitProducerIdRequest, transactional_id: id, transaction_timeout_ms: 30_000)
}

/// No transactional id has this producer id, so an allowed request changes nothing.
const STRANGER: ProducerId = ProducerId(i64::MAX);

fn transactions() -> Vec<Case> {
    vec![
        case(&[(TRANSACTIONAL_ID, WRITE)], init_transactional).variant("transactional", 0),
        case(&[(TRANSACTIONAL_ID, WRITE), (TOPIC, WRITE)], |target| {
            use add_partitions_to_txn_request::*;
            let topic =
                message!(AddPartitionsToTxnTopic, name: target.topic(), partitions: vec![0]);
            message!(AddPartitionsToTxnRequest, v3_and_below_transactional_id: TransactionalId(target.text()),
                v3_and_below_producer_id: STRANGER, v3_and_below_topics: vec![topic])
        }),
        case(&[(TRANSACTIONAL_ID, WRITE), (GROUP, READ)], |target| {
            let id = TransactionalId(target.text());
            message!(AddOffsetsToTxnRequest, transactional_id: id, producer_id: STRANGER, group_id: target.group())
        }),
        case(&[(TRANSACTIONAL_ID, WRITE)], |target| {
            let id = TransactionalId(target.text());
            message!(EndTxnRequest, transactional_id: id, producer_id: STRANGER)
        }),
        case(&[(CLUSTER, ALTER)], |target| {
            use write_txn_markers_request::*;
            let topic =
                message!(WritableTxnMarkerTopic, name: target.topic(), partition_indexes: vec![0]);
            let marker = message!(WritableTxnMarker, producer_id: STRANGER, topics: vec![topic]);
            message!(WriteTxnMarkersRequest, markers: vec![marker])
        }),
        case(&[(TRANSACTIONAL_ID, DESCRIBE)], |target| {
            let ids = vec![TransactionalId(target.text())];
            message!(DescribeTransactionsRequest, transactional_ids: ids)
        }),
        case(&[(TRANSACTIONAL_ID, DESCRIBE)], |_| {
            ListTransactionsRequest::default()
        })
        .variant(LISTING, 0),
    ]
}

pub(crate) fn commit(target: &Target, offset: i64) -> OffsetCommitRequest {
    use offset_commit_request::*;
    let partition = message!(OffsetCommitRequestPartition, committed_offset: offset);
    let topic =
        message!(OffsetCommitRequestTopic, name: target.topic(), partitions: vec![partition]);
    message!(OffsetCommitRequest, group_id: target.group(), topics: vec![topic])
}

fn fetch_offsets(target: &Target) -> OffsetFetchRequest {
    use offset_fetch_request::*;

    if target.version < 8 {
        let topic =
            message!(OffsetFetchRequestTopic, name: target.topic(), partition_indexes: vec![0]);
        return message!(OffsetFetchRequest, group_id: target.group(), topics: Some(vec![topic]));
    }

    let topic =
        message!(OffsetFetchRequestTopics, name: target.topic(), partition_indexes: vec![0]);
    let group =
        message!(OffsetFetchRequestGroup, group_id: target.group(), topics: Some(vec![topic]));
    message!(OffsetFetchRequest, groups: vec![group])
}

fn find_coordinator(target: &Target) -> FindCoordinatorRequest {
    match target.version {
        ..4 => message!(FindCoordinatorRequest, key: target.text()),
        _ => message!(FindCoordinatorRequest, coordinator_keys: vec![target.text()]),
    }
}

fn groups() -> Vec<Case> {
    vec![
        case(&[(GROUP, READ), (TOPIC, READ)], |target| commit(target, 1)),
        case(&[(GROUP, DESCRIBE), (TOPIC, DESCRIBE)], fetch_offsets),
        case(
            &[(TRANSACTIONAL_ID, WRITE), (GROUP, READ), (TOPIC, READ)],
            |target| {
                use txn_offset_commit_request::*;
                let partitions = vec![TxnOffsetCommitRequestPartition::default()];
                let topic = message!(TxnOffsetCommitRequestTopic, name: target.topic(), partitions: partitions);
                message!(TxnOffsetCommitRequest, transactional_id: TransactionalId(target.text()),
                group_id: target.group(), topics: vec![topic])
            },
        ),
        case(&[(GROUP, DESCRIBE)], find_coordinator),
        case(&[(TRANSACTIONAL_ID, DESCRIBE)], |target| {
            find_coordinator(target).with_key_type(1)
        })
        .variant("transactional", 1),
        case(&[(GROUP, READ)], |target| {
            let protocol = message!(join_group_request::JoinGroupRequestProtocol, name: text("p"));
            message!(JoinGroupRequest, group_id: target.group(), session_timeout_ms: 60_000,
                rebalance_timeout_ms: 60_000, protocol_type: text("t"), protocols: vec![protocol])
        }),
        case(
            &[(GROUP, READ)],
            |target| message!(HeartbeatRequest, group_id: target.group(), member_id: text("m")),
        ),
        case(&[(GROUP, READ)], |target| {
            let request = message!(LeaveGroupRequest, group_id: target.group());
            match target.version {
                ..3 => request.with_member_id(text("m")),
                _ => request.with_members(vec![
                    message!(leave_group_request::MemberIdentity, member_id: text("m")),
                ]),
            }
        }),
        case(&[(GROUP, READ)], |target| {
            message!(SyncGroupRequest, group_id: target.group(), member_id: text("m"),
                protocol_type: Some(text("t")), protocol_name: Some(text("p")))
        }),
        case(
            &[(GROUP, DESCRIBE)],
            |target| message!(DescribeGroupsRequest, groups: vec![target.group()]),
        ),
        case(&[(GROUP, READ), (TOPIC, DESCRIBE)], |target| {
            message!(ConsumerGroupHeartbeatRequest, group_id: target.group(), member_id: text("m"),
                rebalance_timeout_ms: 60_000, subscribed_topic_names: Some(vec![target.topic()]),
                topic_partitions: Some(Vec::new()))
        }),
        case(
            &[(GROUP, DESCRIBE)],
            |target| message!(ConsumerGroupDescribeRequest, group_ids: vec![target.group()]),
        ),
        case(&[(GROUP, DESCRIBE)], |_| ListGroupsRequest::default()).variant(LISTING, 0),
        case(
            &[(GROUP, DELETE)],
            |target| message!(DeleteGroupsRequest, groups_names: vec![target.group()]),
        ),
        case(&[(GROUP, DELETE), (TOPIC, READ)], |target| {
            use offset_delete_request::*;
            let partitions = vec![OffsetDeleteRequestPartition::default()];
            let topic =
                message!(OffsetDeleteRequestTopic, name: target.topic(), partitions: partitions);
            message!(OffsetDeleteRequest, group_id: target.group(), topics: vec![topic])
        }),
    ]
}

pub(crate) fn create_topic(target: &Target) -> CreateTopicsRequest {
    let topic = message!(create_topics_request::CreatableTopic, name: target.topic(), num_partitions: 1, replication_factor: 1);
    message!(CreateTopicsRequest, topics: vec![topic])
}

pub(crate) fn describe_configs(resource_type: i8, name: StrBytes) -> DescribeConfigsRequest {
    let resource = message!(describe_configs_request::DescribeConfigsResource,
        resource_type: resource_type, resource_name: name, configuration_keys: None);
    message!(DescribeConfigsRequest, resources: vec![resource])
}

fn topics() -> Vec<Case> {
    vec![
        case(&[(TOPIC, DESCRIBE)], metadata),
        case(&[(TOPIC, DESCRIBE), (TOPIC, CREATE)], metadata).variant(NEW_TOPIC, 0),
        case(
            &[(TOPIC, DESCRIBE)],
            |_| message!(MetadataRequest, topics: None),
        )
        .variant(LISTING, 1),
        case(&[(TOPIC, DESCRIBE)], |target| {
            let topic =
                message!(describe_topic_partitions_request::TopicRequest, name: target.topic());
            message!(DescribeTopicPartitionsRequest, topics: vec![topic])
        }),
        case(&[(TOPIC, DESCRIBE)], |_| {
            DescribeTopicPartitionsRequest::default()
        })
        .variant(LISTING, 0),
        // Without DescribeConfigs the topic is created, and only its configs are withheld.
        case(&[(TOPIC, CREATE)], create_topic).variant(NEW_TOPIC, 0),
        case(&[(TOPIC, ALTER)], |target| {
            let topic = message!(create_partitions_request::CreatePartitionsTopic, name: target.topic(), count: 2, assignments: None);
            message!(CreatePartitionsRequest, topics: vec![topic], timeout_ms: 30_000)
        }),
        case(&[(TOPIC, DELETE)], |target| {
            let request = message!(DeleteTopicsRequest, timeout_ms: 30_000);
            match target.version {
                ..6 => request.with_topic_names(vec![target.topic()]),
                _ => request.with_topics(vec![
                    message!(delete_topics_request::DeleteTopicState, topic_id: target.topic_id),
                ]),
            }
        }),
        case(&[(TOPIC, DESCRIBE_CONFIGS)], |target| {
            describe_configs(2, target.text())
        }),
        case(&[(TOPIC, ALTER_CONFIGS)], |target| {
            use alter_configs_request::*;
            let config =
                message!(AlterableConfig, name: text("retention.ms"), value: Some(text("-1")));
            let resource = message!(AlterConfigsResource, resource_type: 2, resource_name: target.text(), configs: vec![config]);
            message!(AlterConfigsRequest, resources: vec![resource])
        }),
        case(&[(TOPIC, ALTER_CONFIGS)], |target| {
            use incremental_alter_configs_request::*;
            let config =
                message!(AlterableConfig, name: text("retention.ms"), value: Some(text("-1")));
            let resource = message!(AlterConfigsResource, resource_type: 2, resource_name: target.text(), configs: vec![config]);
            message!(IncrementalAlterConfigsRequest, resources: vec![resource])
        }),
    ]
}

fn cluster() -> Vec<Case> {
    vec![
        case(
            &[],
            |_| message!(ApiVersionsRequest, client_software_name: text("matrix"), client_software_version: text("1")),
        ),
        case(&[], |_| DescribeClusterRequest::default()),
        case(&[(CLUSTER, DESCRIBE_CONFIGS)], |_| {
            describe_configs(4, text("1"))
        })
        .variant("broker", 0),
        case(&[(CLUSTER, DESCRIBE_CONFIGS)], |_| {
            describe_configs(8, text("1"))
        })
        .variant("loggers", 0),
        case(&[(CLUSTER, ALTER_CONFIGS)], |_| {
            use incremental_alter_configs_request::*;
            let config =
                message!(AlterableConfig, name: text("log.retention.ms"), value: Some(text("-1")));
            let resource = message!(AlterConfigsResource, resource_type: 4, configs: vec![config]);
            message!(IncrementalAlterConfigsRequest, resources: vec![resource])
        })
        .variant("defaults", 0),
        case(&[(CLUSTER, DESCRIBE_CONFIGS)], |_| {
            ListConfigResourcesRequest::default()
        }),
        case(&[(CLUSTER, ALTER)], |_| {
            let update = message!(update_features_request::FeatureUpdateKey, feature: text("group.version"), max_version_level: 1);
            message!(UpdateFeaturesRequest, feature_updates: vec![update])
        }),
        case(
            &[(CLUSTER, DESCRIBE)],
            |_| message!(DescribeLogDirsRequest, topics: None),
        )
        .variant(LISTING, 0),
        case(&[(CLUSTER, ALTER)], |target| {
            use alter_replica_log_dirs_request::*;
            let topic =
                message!(AlterReplicaLogDirTopic, name: target.topic(), partitions: vec![0]);
            let dir = message!(AlterReplicaLogDir, path: text("/nowhere"), topics: vec![topic]);
            message!(AlterReplicaLogDirsRequest, dirs: vec![dir])
        }),
        case(&[(CLUSTER, DESCRIBE)], |_| {
            use describe_quorum_request::*;
            let topic = message!(TopicData, topic_name: topic_name("__cluster_metadata"), partitions: vec![PartitionData::default()]);
            message!(DescribeQuorumRequest, topics: vec![topic])
        }),
        case(&[(CLUSTER, DESCRIBE)], |_| {
            ListPartitionReassignmentsRequest::default()
        }),
        case(&[(CLUSTER, ALTER)], |target| {
            let topic = message!(elect_leaders_request::TopicPartitions, topic: target.topic(), partitions: vec![0]);
            message!(ElectLeadersRequest, topic_partitions: Some(vec![topic]))
        }),
        case(&[(CLUSTER, ALTER)], |target| {
            use alter_partition_reassignments_request::*;
            let partition = message!(ReassignablePartition, replicas: Some(vec![BrokerId(1)]));
            let topic =
                message!(ReassignableTopic, name: target.topic(), partitions: vec![partition]);
            message!(AlterPartitionReassignmentsRequest, topics: vec![topic])
        }),
        case(
            &[(CLUSTER, ALTER)],
            |_| message!(UnregisterBrokerRequest, broker_id: BrokerId(99)),
        ),
    ]
}

pub(crate) fn acl(
    user: &str,
    (resource_type, operation): Right,
    name: &str,
    allows: bool,
) -> create_acls_request::AclCreation {
    const LITERAL: i8 = 3;
    let name = if resource_type == CLUSTER {
        "kafka-cluster"
    } else {
        name
    };
    message!(create_acls_request::AclCreation, resource_type: resource_type, resource_name: text(name),
        resource_pattern_type: LITERAL, principal: text(&format!("User:{user}")), host: text("*"),
        operation: operation, permission_type: if allows { 3 } else { 2 })
}

pub(crate) fn scram_user(
    name: &str,
    salt: &[u8],
    salted_password: &[u8],
) -> alter_user_scram_credentials_request::ScramCredentialUpsertion {
    message!(alter_user_scram_credentials_request::ScramCredentialUpsertion, name: text(name), mechanism: 1,
        iterations: 4096, salt: Bytes::copy_from_slice(salt), salted_password: Bytes::copy_from_slice(salted_password))
}

pub(crate) fn all_acls() -> DescribeAclsRequest {
    const ANY: i8 = 1;
    message!(DescribeAclsRequest, resource_type_filter: ANY, resource_name_filter: None, pattern_type_filter: ANY,
        principal_filter: None, host_filter: None, operation: ANY, permission_type: ANY)
}

fn security() -> Vec<Case> {
    vec![
        case(
            &[],
            |_| message!(SaslHandshakeRequest, mechanism: text("SCRAM-SHA-256")),
        ),
        case(&[], |_| SaslAuthenticateRequest::default()),
        case(&[(CLUSTER, DESCRIBE)], |_| all_acls()),
        case(
            &[(CLUSTER, ALTER)],
            |target| message!(CreateAclsRequest, creations: vec![acl("other", (TOPIC, READ), &target.name, true)]),
        ),
        // Matches the ACLs of this case's own users.
        case(&[(CLUSTER, ALTER)], |target| {
            let filter = message!(delete_acls_request::DeleteAclsFilter, resource_type_filter: TOPIC,
                resource_name_filter: Some(target.text()), principal_filter: None, host_filter: None,
                operation: 1, permission_type: 1);
            message!(DeleteAclsRequest, filters: vec![filter])
        }),
        case(
            &[(CLUSTER, DESCRIBE)],
            |_| message!(DescribeUserScramCredentialsRequest, users: Some(Vec::new())),
        ),
        case(
            &[(CLUSTER, ALTER)],
            |target| message!(AlterUserScramCredentialsRequest, upsertions: vec![scram_user(&target.name, &[1; 16], &[2; 32])]),
        ),
        case(&[(CLUSTER, DESCRIBE_CONFIGS)], |_| {
            DescribeClientQuotasRequest::default()
        }),
        case(&[(CLUSTER, ALTER_CONFIGS)], |target| {
            use alter_client_quotas_request::*;
            let entity =
                message!(EntityData, entity_type: text("user"), entity_name: Some(target.text()));
            let change = message!(OpData, key: text("producer_byte_rate"), value: 1024.0);
            message!(AlterClientQuotasRequest, entries: vec![message!(EntryData, entity: vec![entity], ops: vec![change])])
        }),
    ]
}
