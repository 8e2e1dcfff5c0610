//! Chooses the version of a request from those that a broker offers.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use kafka_protocol::messages::{self, ApiVersionsRequest, ApiVersionsResponse};
use kafka_protocol::protocol::Request;

use crate::{ClientError, text};

/// A request whose version can be negotiated.
pub trait Versioned: Request {
    /// The versions in which this request and its response mean the same.
    fn versions(&self) -> RangeInclusive<i16>;

    /// How long the broker asks the client to pause, because it has exceeded a quota.
    fn throttle_time_ms(_response: &Self::Response) -> i32 {
        0
    }
}

/// The APIs and features of one broker. The brokers of a cluster differ in them during an upgrade.
#[derive(Clone, Debug, Default)]
pub struct BrokerVersions {
    by_api_key: BTreeMap<i16, RangeInclusive<i16>>,
    features: Vec<String>,
}

impl BrokerVersions {
    /// The version in which to send [`Self::request`]: the first that lists features.
    pub const REQUEST_VERSION: i16 = 3;

    pub fn request(software_name: &str) -> ApiVersionsRequest {
        ApiVersionsRequest::default()
            .with_client_software_name(text(software_name))
            .with_client_software_version(text(env!("CARGO_PKG_VERSION")))
    }

    pub fn from_response(response: &ApiVersionsResponse) -> Result<Self, ClientError> {
        if response.error_code != 0 {
            let cause = format!("ApiVersions failed with error code {}", response.error_code);
            return Err(ClientError::InvalidResponse(cause));
        }

        Ok(Self {
            by_api_key: response
                .api_keys
                .iter()
                .map(|api| (api.api_key, api.min_version..=api.max_version))
                .collect(),
            features: response
                .supported_features
                .iter()
                .map(|feature| feature.name.to_string())
                .collect(),
        })
    }

    /// The highest version that both sides support, or `None` if the broker does not offer the request.
    pub fn choose<R: Versioned>(&self, request: &R) -> Option<i16> {
        let offered = self.by_api_key.get(&R::KEY)?;
        request
            .versions()
            .rev()
            .find(|version| offered.contains(version))
    }

    pub fn has_feature(&self, name: &str) -> bool {
        self.features.iter().any(|feature| feature == name)
    }
}

macro_rules! versioned {
    ($($request:ident: $versions:expr,)*) => {$(
        impl Versioned for messages::$request {
            fn versions(&self) -> RangeInclusive<i16> {
                $versions
            }

            fn throttle_time_ms(response: &Self::Response) -> i32 {
                response.throttle_time_ms
            }
        }
    )*};
}

// A range includes a version of Kafka 2.8, if that release has the API. It ends before any version that changes the shape
// of the request, for example by naming topics by id.
versioned! {
    AlterClientQuotasRequest: 0..=1,
    AlterPartitionReassignmentsRequest: 0..=0,
    AlterUserScramCredentialsRequest: 0..=0,
    ApiVersionsRequest: 0..=2,
    ConsumerGroupDescribeRequest: 0..=1,
    CreateAclsRequest: 1..=3,
    CreatePartitionsRequest: 1..=2,
    CreateTopicsRequest: 5..=5,
    DeleteAclsRequest: 1..=3,
    DeleteGroupsRequest: 1..=2,
    DeleteRecordsRequest: 1..=2,
    DescribeAclsRequest: 1..=3,
    DescribeClientQuotasRequest: 0..=1,
    DescribeClusterRequest: 0..=2,
    DescribeConfigsRequest: 2..=4,
    DescribeGroupsRequest: 4..=5,
    DescribeLogDirsRequest: 1..=4,
    DescribeProducersRequest: 0..=0,
    DescribeShareGroupOffsetsRequest: 0..=1,
    DescribeTransactionsRequest: 0..=0,
    DescribeUserScramCredentialsRequest: 0..=0,
    ElectLeadersRequest: 1..=2,
    FetchRequest: 11..=11,
    HeartbeatRequest: 3..=4,
    IncrementalAlterConfigsRequest: 0..=1,
    InitProducerIdRequest: 1..=4,
    JoinGroupRequest: 5..=6,
    LeaveGroupRequest: 1..=2,
    ListGroupsRequest: 4..=5,
    ListOffsetsRequest: 4..=8,
    ListPartitionReassignmentsRequest: 0..=0,
    ListTransactionsRequest: 0..=1,
    MetadataRequest: 8..=12,
    OffsetCommitRequest: 7..=8,
    OffsetDeleteRequest: 0..=0,
    ProduceRequest: 7..=8,
    ShareGroupDescribeRequest: 1..=1,
    StreamsGroupDescribeRequest: 0..=0,
    SyncGroupRequest: 3..=4,
}

impl Versioned for messages::DeleteTopicsRequest {
    /// Version 6 replaced the list of names with one that can have ids.
    fn versions(&self) -> RangeInclusive<i16> {
        if self.topics.is_empty() { 4..=4 } else { 6..=6 }
    }

    fn throttle_time_ms(response: &Self::Response) -> i32 {
        response.throttle_time_ms
    }
}

impl Versioned for messages::FindCoordinatorRequest {
    /// Version 4 replaced the single key with a list.
    fn versions(&self) -> RangeInclusive<i16> {
        if self.coordinator_keys.is_empty() {
            1..=3
        } else {
            4..=4
        }
    }

    fn throttle_time_ms(response: &Self::Response) -> i32 {
        response.throttle_time_ms
    }
}

impl Versioned for messages::OffsetFetchRequest {
    /// Version 8 replaced the single group with a list.
    fn versions(&self) -> RangeInclusive<i16> {
        if self.groups.is_empty() { 5..=7 } else { 8..=8 }
    }

    fn throttle_time_ms(response: &Self::Response) -> i32 {
        response.throttle_time_ms
    }
}

impl Versioned for messages::DescribeQuorumRequest {
    fn versions(&self) -> RangeInclusive<i16> {
        0..=2
    }
}

impl Versioned for messages::WriteTxnMarkersRequest {
    fn versions(&self) -> RangeInclusive<i16> {
        1..=1
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
    use kafka_protocol::messages::{ListTransactionsRequest, OffsetFetchRequest};

    use super::*;

    fn broker_with_offset_fetch(versions: RangeInclusive<i16>) -> BrokerVersions {
        BrokerVersions {
            by_api_key: BTreeMap::from([(OffsetFetchRequest::KEY, versions)]),
            features: Vec::new(),
        }
    }

    #[test]
    fn the_highest_common_version_that_fits_the_request_is_chosen() {
        let single = OffsetFetchRequest::default();
        let batched =
            OffsetFetchRequest::default().with_groups(vec![OffsetFetchRequestGroup::default()]);

        let old = broker_with_offset_fetch(0..=6);
        assert_eq!(old.choose(&single), Some(6));
        assert_eq!(old.choose(&batched), None);
        assert_eq!(old.choose(&ListTransactionsRequest::default()), None);

        let new = broker_with_offset_fetch(1..=10);
        assert_eq!(new.choose(&single), Some(7));
        assert_eq!(new.choose(&batched), Some(8));
    }
}
