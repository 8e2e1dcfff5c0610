//! One row per API that has a handler: the versions that this node advertises and serves, its cost and its rights.

use std::fmt;
use std::ops::RangeInclusive;

use chronik_core::security::Operation::{self, *};
use chronik_core::security::ResourceType::{self, Cluster, Group, Topic, TransactionalId};
use kafka_protocol::messages::ApiKey;

use super::cost::{Cost, State};
use crate::telemetry::metrics::Pool;

/// One API of the served protocol.
#[derive(Clone, Debug)]
pub(super) struct SupportedApi {
    pub(super) api: ApiKey,
    /// The versions advertised in ApiVersions.
    pub(super) advertised: RangeInclusive<i16>,
    /// The versions actually served. Only produce differs: librdkafka stops compressing unless it sees version 0.
    pub(super) served: RangeInclusive<i16>,
    pub(super) cost: Cost,
    pub(super) rule: Rule,
}

/// The rights that a request needs, as in Kafka; `authorization` applies them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rule {
    /// The operation for each type of resource that a request can name. The handler checks each resource.
    pub resources: &'static [(Operation, ResourceType)],
    /// An operation on the cluster that allows the whole request. Without `resources`, dispatch requires it.
    pub cluster: Option<Operation>,
    /// Conditions and exceptions, for the documentation.
    pub note: &'static str,
}

/// The only elements of such a request are unknown tagged fields.
const NO_ARRAYS: Cost = Cost::per_element(128);
/// Each element is decoded and looked up, and gets a result that may have an error message.
const LOOKUP: Cost = Cost::per_element(512);
/// Each element may also become a record, a proposal or an audit event.
const CHANGE: Cost = Cost::per_element(1024);

const ALTER_CONFIGS: Rule = Rule::each(&[
    (AlterConfigs, Topic),
    (AlterConfigs, Group),
    (AlterConfigs, Cluster),
])
.note("the cluster stands for the configs of brokers");

#[rustfmt::skip]
pub(super) static APIS: &[SupportedApi] = &[
    SupportedApi {
        api: ApiKey::Produce,
        advertised: 0..=13,
        served: 3..=13,
        cost: CHANGE.copying_names(),
        rule: Rule::each(&[(Write, Topic), (Write, TransactionalId)])
            .note("the latter only with a transactional batch"),
    },
    row(ApiKey::Fetch, 4..=18, LOOKUP, Rule::each(&[(Read, Topic), (ClusterAction, Cluster)])
        .note("only the former without a replica id, only the latter with one")),
    row(ApiKey::ListOffsets, 1..=10, LOOKUP.reading(State::Logs), Rule::each(&[(Describe, Topic)])),
    row(ApiKey::Metadata, 0..=13, LOOKUP.reading(State::NamedTopics), Rule::each(&[(Describe, Topic)])
        .note("a full listing omits the others; automatic creation needs the rights of CreateTopics")),
    row(ApiKey::OffsetCommit, 2..=9, CHANGE.copying_names(), Rule::each(&[(Read, Group), (Read, Topic)])),
    row(ApiKey::OffsetFetch, 1..=9, LOOKUP.reading(State::Offsets), Rule::each(&[(Describe, Group), (Describe, Topic)])
        .note("a full listing omits the other topics")),
    row(ApiKey::FindCoordinator, 0..=6, LOOKUP, Rule::each(&[(Describe, Group), (Describe, TransactionalId)])),
    row(ApiKey::JoinGroup, 0..=9, LOOKUP, Rule::each(&[(Read, Group)])),
    row(ApiKey::Heartbeat, 0..=4, NO_ARRAYS, Rule::each(&[(Read, Group)])),
    row(ApiKey::LeaveGroup, 0..=5, LOOKUP, Rule::each(&[(Read, Group)])),
    row(ApiKey::SyncGroup, 0..=5, LOOKUP, Rule::each(&[(Read, Group)])),
    row(ApiKey::DescribeGroups, 0..=6, LOOKUP.reading(State::EntriesOf(Pool::GroupMembers)),
        Rule::each(&[(Describe, Group)])),
    row(ApiKey::ListGroups, 0..=5, LOOKUP.reading(State::AllOf(Pool::GroupOffsets)),
        Rule::each(&[(Describe, Group)]).or_cluster(Describe)
        .note("the other groups are omitted")),
    row(ApiKey::SaslHandshake, 0..=1, NO_ARRAYS, Rule::OPEN),
    row(ApiKey::ApiVersions, 0..=4, NO_ARRAYS, Rule::OPEN),
    row(ApiKey::CreateTopics, 2..=7, CHANGE.reading(State::Configs), Rule::each(&[(Create, Topic)]).or_cluster(Create)
        .note("configs are returned only with the rights of DescribeConfigs")),
    row(ApiKey::DeleteTopics, 1..=6, CHANGE, Rule::each(&[(Delete, Topic)]).or_cluster(Delete)
        .note("by name also describe, which suffices to learn that a topic is missing")),
    row(ApiKey::DeleteRecords, 0..=2, LOOKUP.reading(State::Logs), Rule::each(&[(Delete, Topic)])),
    row(ApiKey::InitProducerId, 0..=5, NO_ARRAYS,
        Rule::each(&[(Write, TransactionalId), (IdempotentWrite, Cluster), (Write, Topic)])
        .note("the first with a transactional id, otherwise the second, or the third on any topic")),
    row(ApiKey::OffsetForLeaderEpoch, 2..=4, LOOKUP.reading(State::Logs),
        Rule::each(&[(Describe, Topic)]).or_cluster(ClusterAction)),
    row(ApiKey::AddPartitionsToTxn, 0..=3, CHANGE, Rule::each(&[(Write, TransactionalId), (Write, Topic)])),
    row(ApiKey::AddOffsetsToTxn, 0..=4, NO_ARRAYS, Rule::each(&[(Write, TransactionalId), (Read, Group)])),
    row(ApiKey::EndTxn, 0..=5, NO_ARRAYS, Rule::each(&[(Write, TransactionalId)])),
    row(ApiKey::WriteTxnMarkers, 1..=1, LOOKUP, Rule::cluster(Alter)),
    row(ApiKey::TxnOffsetCommit, 0..=5, CHANGE.copying_names(),
        Rule::each(&[(Write, TransactionalId), (Read, Group), (Read, Topic)])),
    row(ApiKey::DescribeAcls, 1..=3, LOOKUP.reading(State::Security), Rule::cluster(Describe)),
    row(ApiKey::CreateAcls, 1..=3, CHANGE, Rule::cluster(Alter)),
    row(ApiKey::DeleteAcls, 1..=3, CHANGE.reading(State::Security), Rule::cluster(Alter)),
    row(ApiKey::DescribeConfigs, 1..=4, LOOKUP.reading(State::Configs),
        Rule::each(&[(DescribeConfigs, Topic), (DescribeConfigs, Group), (DescribeConfigs, Cluster)])
        .note("the cluster stands for the configs of brokers")),
    row(ApiKey::AlterConfigs, 0..=2, CHANGE, ALTER_CONFIGS),
    row(ApiKey::AlterReplicaLogDirs, 1..=2, LOOKUP, Rule::cluster(Alter)),
    row(ApiKey::DescribeLogDirs, 1..=4, LOOKUP.reading(State::AllTopics), Rule::cluster(Describe)),
    row(ApiKey::SaslAuthenticate, 0..=2, NO_ARRAYS, Rule::OPEN),
    row(ApiKey::CreatePartitions, 0..=3, LOOKUP, Rule::each(&[(Alter, Topic)])),
    row(ApiKey::DeleteGroups, 0..=2, LOOKUP.reading(State::EntriesOf(Pool::GroupOffsets)),
        Rule::each(&[(Delete, Group)])),
    row(ApiKey::ElectLeaders, 0..=2, LOOKUP.reading(State::AllTopics), Rule::cluster(Alter)),
    row(ApiKey::IncrementalAlterConfigs, 0..=1, CHANGE, ALTER_CONFIGS),
    row(ApiKey::AlterPartitionReassignments, 0..=1, LOOKUP, Rule::cluster(Alter)),
    row(ApiKey::ListPartitionReassignments, 0..=0, LOOKUP.reading(State::AllTopics), Rule::cluster(Describe)),
    row(ApiKey::OffsetDelete, 0..=0, LOOKUP.reading(State::EntriesOf(Pool::GroupOffsets)),
        Rule::each(&[(Delete, Group), (Read, Topic)])),
    row(ApiKey::DescribeClientQuotas, 0..=1, LOOKUP.reading(State::Security), Rule::cluster(DescribeConfigs)),
    row(ApiKey::AlterClientQuotas, 0..=1, CHANGE, Rule::cluster(AlterConfigs)),
    row(ApiKey::DescribeUserScramCredentials, 0..=0, LOOKUP.reading(State::Security), Rule::cluster(Describe)),
    row(ApiKey::AlterUserScramCredentials, 0..=0, CHANGE, Rule::cluster(Alter)),
    row(ApiKey::DescribeQuorum, 0..=2, Cost::per_element(2048), Rule::cluster(Describe)),
    row(ApiKey::UpdateFeatures, 0..=2, LOOKUP, Rule::cluster(Alter)),
    row(ApiKey::DescribeCluster, 0..=2, NO_ARRAYS, Rule::OPEN),
    row(ApiKey::DescribeProducers, 0..=0, LOOKUP.reading(State::Producers), Rule::each(&[(Read, Topic)])),
    row(ApiKey::UnregisterBroker, 0..=0, NO_ARRAYS, Rule::cluster(Alter)),
    row(ApiKey::DescribeTransactions, 0..=0, LOOKUP.reading(State::EntriesOf(Pool::TransactionalIds)),
        Rule::each(&[(Describe, TransactionalId), (Describe, Topic)])
        .note("the other topics are omitted")),
    row(ApiKey::ListTransactions, 0..=2, LOOKUP.reading(State::AllOf(Pool::TransactionalIds)),
        Rule::each(&[(Describe, TransactionalId)])
        .note("the other ids are omitted")),
    row(ApiKey::ConsumerGroupHeartbeat, 0..=1, LOOKUP, Rule::each(&[(Read, Group), (Describe, Topic)])
        .note("a pattern omits the other topics")),
    row(ApiKey::ConsumerGroupDescribe, 0..=1, LOOKUP.reading(State::EntriesOf(Pool::GroupMembers)),
        Rule::each(&[(Describe, Group), (Describe, Topic)])
        .note("the latter for every assigned topic")),
    row(ApiKey::ListConfigResources, 0..=1, LOOKUP.reading(State::AllTopics), Rule::cluster(DescribeConfigs)),
    row(ApiKey::DescribeTopicPartitions, 0..=0, LOOKUP.reading(State::AllTopics), Rule::each(&[(Describe, Topic)])
        .note("a full listing omits the others")),
];

/// The row of an API key from the wire.
pub(super) fn find(key: i16) -> Option<&'static SupportedApi> {
    let found = APIS.binary_search_by_key(&key, |row| row.api as i16).ok()?;
    Some(&APIS[found])
}

const fn row(api: ApiKey, versions: RangeInclusive<i16>, cost: Cost, rule: Rule) -> SupportedApi {
    SupportedApi {
        api,
        advertised: *versions.start()..=*versions.end(),
        served: versions,
        cost,
        rule,
    }
}

impl Rule {
    const OPEN: Rule = Rule::each(&[]);

    const fn each(resources: &'static [(Operation, ResourceType)]) -> Rule {
        Rule {
            resources,
            cluster: None,
            note: "",
        }
    }

    const fn cluster(operation: Operation) -> Rule {
        Rule::OPEN.or_cluster(operation)
    }

    const fn or_cluster(mut self, operation: Operation) -> Rule {
        self.cluster = Some(operation);
        self
    }

    const fn note(mut self, note: &'static str) -> Rule {
        self.note = note;
        self
    }

    pub fn required_on_cluster(&self) -> Option<Operation> {
        if self.resources.is_empty() {
            self.cluster
        } else {
            None
        }
    }

    pub fn alternative_on_cluster(&self) -> Option<Operation> {
        if self.resources.is_empty() {
            None
        } else {
            self.cluster
        }
    }
}

/// Reads "create on topic, or create on cluster".
impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rights = self.resources.iter();
        let rights =
            rights.map(|(operation, resource_type)| format!("{operation} on {resource_type}"));
        let rights = rights.collect::<Vec<_>>().join(", ");
        match (rights.as_str(), self.cluster) {
            ("", None) => f.write_str("none"),
            ("", Some(operation)) => write!(f, "{operation} on cluster"),
            (rights, None) => f.write_str(rights),
            (rights, Some(operation)) => write!(f, "{rights}, or {operation} on cluster"),
        }?;
        match self.note {
            "" => Ok(()),
            note => write!(f, " ({note})"),
        }
    }
}
