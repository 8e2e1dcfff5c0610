//! Tests of the parts that need no sockets. Those with real brokers are in `tests/regression/proxy`.

use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;

use bytes::Bytes;
use chronik_client::{requests, text, topic_name};
use chronik_records::{BatchBuilder, Compression};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Message, Request};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use uuid::Uuid;

use crate::limits::MAX_HASHED_RECORDS;
use crate::message::{decode_response, encode_request, encode_response};
use crate::request::FetchSession;
use crate::shared::Shared;
use crate::{Api, Event, Observation, Rule, fuzz, legal_errors};

/// One connection, on which the test supplies the messages of both sides.
struct Conversation {
    shared: Arc<Shared>,
    session: FetchSession,
    observations: Receiver<Observation>,
}

impl Conversation {
    fn new(rules: &[&str]) -> Self {
        let (sender, observations) = sync_channel(10_000);
        let shared = Arc::new(Shared::new(0, sender));
        for rule in rules {
            shared.rules().add(rule.parse().unwrap());
        }
        Self {
            shared,
            session: FetchSession::default(),
            observations,
        }
    }

    fn call<R: Request>(
        &mut self,
        version: i16,
        request: &R,
        response: &R::Response,
    ) -> R::Response {
        let request = encode_request(request, version, 1, "shop-eu-1").unwrap();
        let response = encode_response(response, version, 1).unwrap();
        let frame = fuzz::pass_through(request, &response, &mut self.session, &self.shared);
        let frame = frame.unwrap_or_else(|failure| panic!("{} v{version}: {failure}", Api(R::KEY)));
        decode_response(&frame, version).unwrap().message
    }

    /// Returns the code with which the proxy refuses an idempotent batch.
    fn refusal(&mut self, epoch: i16, sequence: i32) -> Option<i16> {
        let mut batch = BatchBuilder::idempotent(7, epoch, sequence);
        batch.push(0, None, None, &[]);
        let response = self.call(9, &produce(batch.build()), &ProduceResponse::default());
        Some(response.responses.first()?.partition_responses[0].error_code)
    }
}

fn produce(batch: Vec<u8>) -> ProduceRequest {
    requests::produce("t", [(0, Bytes::from(batch))], Duration::ZERO)
}

#[test]
fn all_seven_responses_lose_their_real_addresses() {
    macro_rules! check {
        ($request:ident, $response:ident.$field:ident, $first_version:expr) => {
            for version in $first_version..=$request::VERSIONS.max {
                let mut response = $response::default();
                response.$field.push(Default::default());
                response.$field[0].host = text("real");
                response.$field[0].port = 9092;

                let seen = Conversation::new(&[]).call(version, &$request::default(), &response);
                assert_eq!(seen.$field[0].host.as_str(), "proxy");
                assert_eq!(seen.$field[0].port, 1);
            }
        };
    }
    check!(MetadataRequest, MetadataResponse.brokers, 0);
    check!(DescribeClusterRequest, DescribeClusterResponse.brokers, 0);
    check!(
        FindCoordinatorRequest,
        FindCoordinatorResponse.coordinators,
        4
    );
    check!(ProduceRequest, ProduceResponse.node_endpoints, 10);
    check!(FetchRequest, FetchResponse.node_endpoints, 16);
    check!(ShareFetchRequest, ShareFetchResponse.node_endpoints, 1);
    check!(
        ShareAcknowledgeRequest,
        ShareAcknowledgeResponse.node_endpoints,
        1
    );

    for (port, expected) in [(9092, 1), (-1, -1)] {
        let response = FindCoordinatorResponse::default()
            .with_host(text("real"))
            .with_port(port);
        let seen = Conversation::new(&[]).call(3, &FindCoordinatorRequest::default(), &response);
        assert_eq!(seen.port, expected);
    }
}

#[test]
fn only_the_maximum_of_a_decoded_api_is_lowered() {
    let offer = |key: ApiKey, min, max| {
        api_versions_response::ApiVersion::default()
            .with_api_key(key as i16)
            .with_min_version(min)
            .with_max_version(max)
    };
    let response = ApiVersionsResponse::default().with_api_keys(vec![
        offer(ApiKey::Produce, 0, 9),
        offer(ApiKey::OffsetCommit, 2, 99),
        offer(ApiKey::ShareFetch, 98, 99),
        offer(ApiKey::CreateTopics, 2, 99),
    ]);

    let seen = Conversation::new(&[]).call(3, &ApiVersionsRequest::default(), &response);
    let expected = [
        offer(ApiKey::Produce, 0, 9),
        offer(ApiKey::OffsetCommit, 2, 9),
        offer(ApiKey::CreateTopics, 2, 99),
    ];
    assert_eq!(seen.api_keys, expected);
}

#[test]
fn errors_and_throttling_can_be_encoded_in_every_version() {
    fn check<R: Request<Response: Default + std::fmt::Debug>>(request: impl Fn(i16) -> R) {
        let (_, codes) = legal_errors()
            .into_iter()
            .find(|(api, _)| api.0 == R::KEY)
            .unwrap();
        let rule = format!("error code={}", codes[0]);
        for version in crate::message::decoded_versions(crate::Api(R::KEY)).unwrap() {
            let request = request(version);
            Conversation::new(&["throttle time=1s"]).call(version, &request, &Default::default());
            let seen = Conversation::new(&[&rule]).call(version, &request, &Default::default());
            let seen = format!("{seen:?}");
            assert!(
                seen.contains(&format!("error_code: {}", codes[0].0)),
                "v{version}: {seen}"
            );
        }
    }

    check(|_| produce(Vec::new()));
    check(|_| requests::fetch("t", [(0, 0)], 1));
    check(|_| requests::offset_commit("g", "t", [(0, 0)]));
    check(|_| JoinGroupRequest::default());
    check(|_| SyncGroupRequest::default());
    check(|_| HeartbeatRequest::default());
    check(|_| LeaveGroupRequest::default());
    check(|_| ConsumerGroupHeartbeatRequest::default());
    check(|_| InitProducerIdRequest::default());
    check(|_| AddOffsetsToTxnRequest::default());
    check(|_| EndTxnRequest::default());
    check(|version| match version {
        ..=7 => requests::offset_fetch("g", "t", &[0]),
        _ => OffsetFetchRequest::default().with_groups(vec![Default::default()]),
    });
    check(|version| match version {
        ..=3 => requests::find_group_coordinator("g"),
        _ => FindCoordinatorRequest::default().with_coordinator_keys(vec![text("g")]),
    });
}

#[test]
fn an_incremental_fetch_by_topic_id_matches_until_the_topic_is_forgotten() {
    let id = Uuid::from_u128(5);
    let mut conversation = Conversation::new(&["error code=NOT_LEADER_OR_FOLLOWER topic=orders"]);
    let topic = metadata_response::MetadataResponseTopic::default()
        .with_name(Some(topic_name("orders")))
        .with_topic_id(id);
    conversation.call(
        12,
        &MetadataRequest::default(),
        &MetadataResponse::default().with_topics(vec![topic]),
    );

    let mut full = requests::fetch("", [(3, 0)], 1).with_session_epoch(0);
    full.topics[0].topic_id = id;
    let incremental = FetchRequest::default().with_session_epoch(1);
    for request in [&full, &incremental] {
        let seen = conversation.call(16, request, &FetchResponse::default());
        assert_eq!(seen.responses[0].topic_id, id);
        assert_eq!(seen.responses[0].partitions[0].partition_index, 3);
        assert_eq!(seen.responses[0].partitions[0].error_code, 6);
    }

    let forgotten = fetch_request::ForgottenTopic::default()
        .with_topic_id(id)
        .with_partitions(vec![3]);
    let request = incremental.with_forgotten_topics_data(vec![forgotten]);
    assert!(
        conversation
            .call(16, &request, &FetchResponse::default())
            .responses
            .is_empty()
    );
}

#[test]
fn a_sequence_gap_lasts_until_the_retry_or_a_new_epoch() {
    let mut conversation = Conversation::new(&["error code=NOT_ENOUGH_REPLICAS count=1"]);
    let codes = [i32::MAX, 0, 1, 2, 3, 4].map(|sequence| conversation.refusal(0, sequence));
    assert_eq!(codes, [19, 19, 19, 19, 19, 45].map(Some));
    assert_eq!(conversation.refusal(0, i32::MAX), None);
    assert_eq!(conversation.refusal(0, 0), None);

    let mut conversation = Conversation::new(&["error code=INVALID_RECORD count=1"]);
    assert_eq!(conversation.refusal(0, 0), Some(87));
    assert_eq!(conversation.refusal(0, 1), Some(45));
    assert_eq!(conversation.refusal(1, 0), None);
    assert_eq!(conversation.refusal(1, 1), None);
}

#[test]
fn a_rule_selects_by_name_share_and_count() {
    for (settings, expected) in [
        ("client=shop-eu-1", 200..=200),
        ("client=s*-eu-* topic=*", 200..=200),
        ("client=shop", 0..=0),
        ("client=*eu*eu*", 0..=0),
        ("topic=t*t", 0..=0),
        ("broker=1", 0..=0),
        ("percent=25", 30..=70),
        ("percent=25 count=3", 3..=3),
    ] {
        let mut conversation =
            Conversation::new(&[&format!("error code=NOT_ENOUGH_REPLICAS {settings}")]);
        let refused = (0..200).filter_map(|_| conversation.refusal(0, 0)).count();
        assert!(expected.contains(&refused), "{settings}: {refused}");
    }
}

#[test]
fn a_small_batch_of_too_many_records_is_reported_instead_of_hashed() {
    let mut batch = BatchBuilder::default();
    for _ in 0..=MAX_HASHED_RECORDS {
        batch.push(0, None, None, &[]);
    }
    let mut conversation = Conversation::new(&[]);
    conversation.call(
        9,
        &produce(batch.build_compressed(Compression::Lz4)),
        &ProduceResponse::default(),
    );

    let events: Vec<Event> = conversation
        .observations
        .try_iter()
        .map(|observation| observation.event)
        .collect();
    assert!(
        matches!(&events[..], [Event::Problem { .. }, Event::Produce(batch)] if batch.records.is_empty())
    );
}

#[test]
fn an_impossible_rule_is_refused_with_advice() {
    for (rule, advice) in [
        ("", "use error, lose_response"),
        ("error", "such as code="),
        ("error code=NOPE", "not a Kafka error code"),
        (
            "error code=NOT_ENOUGH_REPLICAS api=fetch",
            "use one of NOT_LEADER_OR_FOLLOWER",
        ),
        (
            "error code=REBALANCE_IN_PROGRESS api=heartbeat",
            "use the fault `rebalance`",
        ),
        ("delay time=2h", "between 1ms and 1h"),
        ("duplicate api=fetch", "leave out api="),
        ("duplicate group=g", "name no group"),
        ("rebalance topic=t", "name no topic"),
        ("disconnect percent=NaN", "at most 100"),
        ("disconnect time=1s", "no setting `time`"),
        ("disconnect count=1 count=2", "given twice"),
    ] {
        let error = rule.parse::<Rule>().unwrap_err().to_string();
        assert!(error.contains(advice), "{rule}: {error}");
    }
}

fn read_seeds() -> Vec<Vec<u8>> {
    let dir =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fuzz/seeds/proxy_conversation");
    std::fs::read_dir(dir)
        .unwrap()
        .map(|entry| std::fs::read(entry.unwrap().path()).unwrap())
        .collect()
}

#[test]
fn every_fuzz_seed_is_answered_under_all_eight_rules() {
    for seed in read_seeds() {
        assert_eq!(fuzz::conversation(&seed), 8, "{seed:?}");
    }
}

proptest! {
    #[test]
    fn no_changed_seed_panics(
        mut seed in select(read_seeds()),
        changes in prop::collection::vec(any::<(Index, u8)>(), 1..5),
    ) {
        for (index, byte) in changes {
            *index.get_mut(&mut seed) = byte;
        }
        fuzz::conversation(&seed);
    }

    #[test]
    fn a_rule_is_printed_as_it_is_parsed(
        fault in "error code=[0-9]{1,2}|delay time=[0-9]{1,6}ms|rebalance redeliver|blackhole|.{0,5}",
        settings in "( (api|topic|client|group|broker|percent|count)=([0-9.]{1,3}|fetch|.{0,3})){0,3}",
    ) {
        if let Ok(rule) = (fault + &settings).parse::<Rule>() {
            prop_assert_eq!(rule.to_string().parse::<Rule>(), Ok(rule));
        }
    }
}
