//! Every served version decodes what the validator accepts, and hostile input costs little and never panics.

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::ApiKey;
use proptest::prelude::*;

use super::codec::header::Header;
use super::codec::response::Response;
use super::codec::validator::{self, Shape, ValidationError};
use super::dispatch::{self, RequestError};
use super::versions;

/// A request's frame: header in the right encoding, then the body.
pub(super) fn frame(key: i16, version: i16, body: &[u8]) -> BytesMut {
    let mut frame = BytesMut::new();
    frame.put_i16(key);
    frame.put_i16(version);
    frame.put_i32(7);
    frame.put_i16(-1);
    if version >= dispatch::flexible_from(key) {
        frame.put_u8(0);
    }
    frame.put_slice(body);
    frame
}

#[test]
fn the_api_table_is_sorted_and_every_api_has_a_schema_and_a_decoder() {
    let keys: Vec<i16> = versions::APIS.iter().map(|row| row.api as i16).collect();
    assert!(
        keys.is_sorted_by(|a, b| a < b),
        "rows are found by binary search"
    );

    let by_hand = 3;
    assert_eq!(
        versions::APIS.len(),
        dispatch::GENERATED.len() + by_hand,
        "a handler without a row is never called"
    );

    for (key, version) in dispatch::served() {
        assert!(validator::schema(key).is_some(), "API {key}");
        let error = dispatch::decode(frame(key, version, &[])).map(drop);
        // An empty body is legal for the few requests that have no fields.
        assert!(
            !matches!(error, Err(RequestError::NotServed { .. })),
            "API {key} version {version}: {error:?}"
        );
    }
}

#[test]
fn rules_have_one_operation_per_type_of_resource_and_read_as_text() {
    for row in versions::APIS {
        let mut types = BTreeSet::new();
        for (_, resource_type) in row.rule.resources {
            assert!(types.insert(resource_type), "{:?}", row.api);
        }
    }

    let text = |api: ApiKey| dispatch::rule(api as i16).unwrap().to_string();
    assert_eq!(text(ApiKey::ApiVersions), "none");
    assert_eq!(text(ApiKey::CreateAcls), "alter on cluster");
    assert_eq!(text(ApiKey::OffsetDelete), "delete on group, read on topic");
    assert_eq!(
        text(ApiKey::ListGroups),
        "describe on group, or describe on cluster (the other groups are omitted)"
    );
}

#[test]
fn zeros_decode_in_every_version() {
    for (key, version) in dispatch::served() {
        let decoded = dispatch::decode(frame(key, version, &[0; 64]));
        let may_be_null = matches!(&decoded, Err(RequestError::Body { source, .. }) if source.to_string().contains("null"));
        assert!(
            decoded.is_ok() || may_be_null,
            "API {key} version {version}: {decoded:?}"
        );
    }
}

#[test]
fn unknown_keys_and_versions_close_the_connection_except_for_api_versions() {
    for (key, version) in [
        (4, 0),
        (1000, 0),
        (-1, 0),
        (0, 2),
        (0, 14),
        (1, 3),
        (3, 14),
        (i16::MAX, i16::MAX),
    ] {
        assert!(matches!(
            dispatch::decode(frame(key, version, &[])),
            Err(RequestError::NotServed { .. })
        ));
    }
    for version in [5, 99, i16::MAX] {
        let (header, _) = dispatch::decode(frame(18, version, b"anything"))
            .unwrap()
            .into_parts();
        assert_eq!(
            header,
            Header {
                key: 18,
                version: 0,
                correlation_id: 7,
                client_id: None
            }
        );
    }
}

#[test]
fn a_request_does_not_print_its_body() {
    let request = dispatch::decode(frame(36, 1, b"\0\0\0\x0a\0a\0hunter2")).unwrap();
    assert!(format!("{request:?}").ends_with("body: SaslAuthenticate }"));
}

#[test]
fn counts_without_bytes_are_rejected_before_allocating() {
    for (key, version) in dispatch::served() {
        for count in [
            &[0x7f, 0xff, 0xff, 0xff][..],
            &[0xff, 0xff, 0xff, 0xff, 0x0f],
            &[0xff; 12],
        ] {
            for position in 0..24 {
                let mut body = vec![0; position];
                body.extend(count);
                let _ = dispatch::decode(frame(key, version, &body));
            }
        }
    }
}

#[test]
fn elements_that_grow_when_decoded_are_bounded() {
    // Metadata version 9: each topic is a name of one byte and no tags, three bytes that would become over seventy.
    let mut body = vec![0xff, 0xff, 0xff, 0x03];
    body.resize(body.len() + (8 << 20), 0);
    let validated = validator::validate(3, 9, &body);
    assert!(
        matches!(validated, Err(ValidationError::Memory { .. })),
        "{validated:?}"
    );
}

#[test]
fn default_responses_encode_in_every_version() {
    use kafka_protocol::messages::*;
    fn check<
        T: Default + kafka_protocol::protocol::Encodable + kafka_protocol::protocol::HeaderVersion,
    >(
        key: ApiKey,
    ) {
        let row = versions::find(key as i16).unwrap_or_else(|| panic!("{key:?} has no row"));
        for version in row
            .advertised
            .clone()
            .filter(|version| row.served.contains(version))
        {
            let header = Header {
                key: key as i16,
                version,
                correlation_id: 7,
                client_id: None,
            };
            let response = Response::encode(&header, &T::default()).unwrap();
            let bytes: Vec<u8> = response.chunks.iter().flatten().copied().collect();
            assert_eq!(bytes[..4], (bytes.len() as i32 - 4).to_be_bytes());
            assert_eq!(bytes[4..8], 7i32.to_be_bytes());
        }
    }

    check::<ListOffsetsResponse>(ApiKey::ListOffsets);
    check::<MetadataResponse>(ApiKey::Metadata);
    check::<ApiVersionsResponse>(ApiKey::ApiVersions);
    check::<CreateTopicsResponse>(ApiKey::CreateTopics);
    check::<DeleteTopicsResponse>(ApiKey::DeleteTopics);
    check::<DescribeConfigsResponse>(ApiKey::DescribeConfigs);
    check::<DescribeLogDirsResponse>(ApiKey::DescribeLogDirs);
    check::<DescribeClusterResponse>(ApiKey::DescribeCluster);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn arbitrary_bodies_never_panic(row in 0..versions::APIS.len(), pick: prop::sample::Index, body: Vec<u8>) {
        let row = &versions::APIS[row];
        let versions: Vec<i16> = row.served.clone().collect();
        let _ = dispatch::decode(frame(row.api as i16, *pick.get(&versions), &body));
    }

    /// Mostly zeros and small numbers, because such input gets deep into the decoder.
    #[test]
    fn the_validator_and_the_decoder_consume_the_same_bytes(
        row in 0..versions::APIS.len(),
        pick: prop::sample::Index,
        body in prop::collection::vec(prop_oneof![4 => Just(0u8), 4 => 1u8..4, 1 => any::<u8>()], 0..200),
    ) {
        let row = &versions::APIS[row];
        let versions: Vec<i16> = row.served.clone().collect();
        let (key, version) = (row.api as i16, *pick.get(&versions));
        if let Ok(Shape { len: validated, .. }) = validator::validate(key, version, &body) {
            match dispatch::decode(frame(key, version, &body[..validated])) {
                Ok(_) => {}
                Err(RequestError::Body { source, .. }) => {
                    // The validator does not check string contents or unknown tags.
                    let reason = source.to_string();
                    let text = reason.contains("utf-8") || reason.contains("UTF-8");
                    prop_assert!(text || reason.contains("ag"), "API {} version {}: {}", key, version, reason);
                }
                Err(other) => prop_assert!(false, "API {} version {}: {}", key, version, other),
            }
            if validated > 0 {
                prop_assert!(dispatch::decode(frame(key, version, &body[..validated - 1])).is_err());
            }
        }
    }

    #[test]
    fn arbitrary_frames_never_panic(frame: Vec<u8>) {
        let _ = dispatch::decode(BytesMut::from(Bytes::from(frame)));
    }
}
