//! Which responses of the generated codec have a `throttle_time_ms`. The codec omits it in versions that lack it.

use kafka_protocol::messages::*;

pub(in crate::kafka) trait ThrottleTime {
    fn set_throttle_time(&mut self, _time_ms: i32) {}
}

impl ThrottleTime for DescribeQuorumResponse {}
impl ThrottleTime for SaslAuthenticateResponse {}
impl ThrottleTime for SaslHandshakeResponse {}
impl ThrottleTime for WriteTxnMarkersResponse {}

macro_rules! with_throttle_time {
    ($($response:ident)*) => {$(
        impl ThrottleTime for $response {
            fn set_throttle_time(&mut self, time_ms: i32) {
                self.throttle_time_ms = time_ms;
            }
        }
    )*};
}

with_throttle_time! {
    AddOffsetsToTxnResponse AddPartitionsToTxnResponse DescribeTransactionsResponse EndTxnResponse ListTransactionsResponse
    AlterReplicaLogDirsResponse DescribeTopicPartitionsResponse ListConfigResourcesResponse UpdateFeaturesResponse
    ConsumerGroupDescribeResponse ConsumerGroupHeartbeatResponse
    AlterClientQuotasResponse AlterConfigsResponse AlterPartitionReassignmentsResponse AlterUserScramCredentialsResponse
    ApiVersionsResponse CreateAclsResponse CreatePartitionsResponse CreateTopicsResponse DeleteAclsResponse
    DeleteGroupsResponse DeleteRecordsResponse DeleteTopicsResponse DescribeAclsResponse DescribeClientQuotasResponse
    DescribeClusterResponse DescribeConfigsResponse DescribeGroupsResponse DescribeLogDirsResponse
    DescribeProducersResponse
    DescribeUserScramCredentialsResponse ElectLeadersResponse FindCoordinatorResponse HeartbeatResponse
    IncrementalAlterConfigsResponse InitProducerIdResponse JoinGroupResponse LeaveGroupResponse ListGroupsResponse
    ListOffsetsResponse ListPartitionReassignmentsResponse MetadataResponse OffsetCommitResponse OffsetDeleteResponse
    OffsetFetchResponse OffsetForLeaderEpochResponse SyncGroupResponse TxnOffsetCommitResponse UnregisterBrokerResponse
}
