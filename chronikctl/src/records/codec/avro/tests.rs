//! Avro against the examples of its specification, and against hostile schemas and records.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::{AvroSchema, decode, encode};
use crate::records::codec::json::Json;
use crate::records::codec::write_zigzag;

const ORDER: &str = r#"{"type":"record","name":"shop.Order","fields":[
    {"name":"id","type":"long"},
    {"name":"total","type":{"type":"fixed","name":"Total","size":16,"logicalType":"decimal","precision":30,"scale":2},
        "default":"\u0000\u0000\u0000\u0000\u0000\u0000\u0000\u0000\u0000\u0000\u0000\u0000\u0000\u0000\u00001"},
    {"name":"any","type":{"type":"map","values":["float","double","long","bytes","string"]},"default":{}},
    {"name":"parts","type":{"type":"array","items":["null","Order"]},"default":[]}]}"#;

fn parse(source: &str) -> AvroSchema {
    AvroSchema::parse(source, &[]).unwrap()
}

fn write(schema: &AvroSchema, json: &str) -> Result<Vec<u8>, String> {
    encode(schema, &Json::parse(json.as_bytes()).unwrap()).map_err(|error| error.to_string())
}

fn round_trip(schema: &AvroSchema, json: &str) -> String {
    decode(schema, &write(schema, json).unwrap()).unwrap()
}

#[test]
fn the_examples_of_the_specification_match() {
    let cases: [(&str, &str, &[u8]); 4] = [
        (r#""long""#, "-64", b"\x7f"),
        (r#""string""#, r#""foo""#, b"\x06foo"),
        (
            r#"{"type":"array","items":"long"}"#,
            "[3,27]",
            b"\x04\x06\x36\x00",
        ),
        (r#"["null","string"]"#, r#""a""#, b"\x02\x02a"),
    ];
    for (source, json, bytes) in cases {
        assert_eq!(write(&parse(source), json).unwrap(), bytes);
        assert_eq!(decode(&parse(source), bytes).unwrap(), json);
    }

    let sized_block = b"\x03\x04\x06\x36\x00";
    assert_eq!(decode(&parse(cases[2].0), sized_block).unwrap(), "[3,27]");
}

#[test]
fn values_stay_exact_and_defaults_are_filled_in() {
    let order = parse(ORDER);
    let exact = r#"{"id":-9223372036854775808,"total":-1234567890123456789012345678.90,"any":{"a":9007199254740993,"b":0.123456789012,"c":"7","d":{"hex":"ff"}},"parts":[null]}"#;
    assert_eq!(round_trip(&order, exact), exact);
    assert_eq!(
        round_trip(&order, r#"{"id":1}"#),
        r#"{"id":1,"total":0.49,"any":{},"parts":[]}"#
    );
}

fn parse_logical(type_name: &str, logical_type: &str) -> AvroSchema {
    parse(&json!({"type": type_name, "logicalType": logical_type}).to_string())
}

#[test]
fn dates_and_times_are_text_and_are_written_from_text_or_numbers() {
    #[rustfmt::skip]
    let cases = [
        ("int", "date", "20778", r#""2026-11-21""#),
        ("int", "date", "-1", r#""1969-12-31""#),
        ("int", "date", "2932896", r#""9999-12-31""#),
        ("int", "time-millis", "68140000", r#""18:55:40.000""#),
        ("long", "time-micros", "1", r#""00:00:00.000001""#),
        ("long", "timestamp-millis", "1795287340123", r#""2026-11-21T18:55:40.123Z""#),
        ("long", "timestamp-micros", "-1", r#""1969-12-31T23:59:59.999999Z""#),
        ("long", "timestamp-nanos", "1", r#""1970-01-01T00:00:00.000000001Z""#),
        ("long", "local-timestamp-millis", "0", r#""1970-01-01T00:00:00.000""#),
        // A number that is out of range stays a number, and so does one with the wrong type.
        ("int", "time-millis", "86400000", "86400000"),
        ("long", "timestamp-millis", "9223372036854775807", "9223372036854775807"),
        ("long", "date", "7", "7"),
    ];
    for (type_name, logical_type, number, shown) in cases {
        let schema = parse_logical(type_name, logical_type);
        assert_eq!(round_trip(&schema, number), shown);
        assert_eq!(write(&schema, shown), write(&parse(r#""long""#), number));
    }
}

#[test]
fn a_time_is_not_rounded_and_its_zone_is_not_guessed() {
    let timestamp = parse_logical("long", "timestamp-millis");
    assert_eq!(
        round_trip(&timestamp, r#""2026-11-21T20:55:40+02:00""#),
        r#""2026-11-21T18:55:40.000Z""#
    );
    for json in [r#""2026-11-21T18:55:40""#, r#""2026-11-21T18:55:40.1234Z""#] {
        let error = write(&timestamp, json).unwrap_err();
        assert!(error.contains("1970-01-01T00:00:00.000Z"), "{error}");
    }

    let local = parse_logical("long", "local-timestamp-millis");
    assert!(write(&local, r#""2026-11-21T18:55:40Z""#).is_err());
    assert!(write(&parse_logical("int", "date"), r#""2026-11-21T18:55:40""#).is_err());
}

#[test]
fn records_with_the_same_fields_keep_their_names() {
    let created = r#"{"type":"record","name":"Created","fields":[]}"#;
    let deleted = r#"{"type":"record","name":"Deleted","fields":[]}"#;
    let event = AvroSchema::parse(r#"["Created","Deleted"]"#, &[created, deleted]).unwrap();
    assert_eq!(round_trip(&event, r#"{"Deleted":{}}"#), r#"{"Deleted":{}}"#);
    assert!(
        write(&event, "{}")
            .unwrap_err()
            .contains("one of Created, Deleted")
    );
}

#[test]
fn a_value_that_another_branch_would_accept_keeps_its_name() {
    for (source, json) in [
        (r#"["string","double"]"#, r#"{"double":"NaN"}"#),
        (r#"["null","double"]"#, r#""NaN""#),
        (
            r#"["string",{"type":"int","logicalType":"date"}]"#,
            r#"{"int":"2026-11-21"}"#,
        ),
        (
            r#"["null",{"type":"int","logicalType":"date"}]"#,
            r#""2026-11-21""#,
        ),
        (
            r#"["bytes",{"type":"map","values":"string"}]"#,
            r#"{"bytes":{"hex":"ff"}}"#,
        ),
    ] {
        assert_eq!(round_trip(&parse(source), json), json);
    }
}

#[test]
fn an_error_names_the_place() {
    for (json, expected) in [
        (
            r#"{"id":1,"parts":[null,{"id":1.5}]}"#,
            "at .parts[1].id: expected long, found 1.5",
        ),
        (
            r#"{"id":1,"totl":1}"#,
            "at .totl: the schema has no such field",
        ),
        (
            r#"{"id":1,"total":0.001}"#,
            "at .total: 0.001 has more than 2 digits after the point",
        ),
        ("{}", "at .id: the field is missing and has no default"),
    ] {
        assert_eq!(write(&parse(ORDER), json).unwrap_err(), expected);
    }
}

#[test]
fn recursion_and_huge_counts_end_in_an_error() {
    let endless =
        parse(r#"{"type":"record","name":"A","fields":[{"name":"a","type":"A","default":{}}]}"#);
    assert!(decode(&endless, b"").is_err());
    assert!(write(&endless, "{}").is_err());

    let mut count = Vec::new();
    write_zigzag(&mut count, i64::MAX);
    assert!(decode(&parse(r#"{"type":"array","items":"null"}"#), &count).is_err());
    assert!(decode(&parse(r#""bytes""#), &count).is_err());
}

#[test]
fn a_schema_that_doubles_at_each_level_ends_in_an_error() {
    let mut schema = json!({"type": "record", "name": "L0", "fields": []});
    for level in 1..40 {
        schema = json!({"type": "record", "name": format!("L{level}"), "fields": [
            {"name": "a", "type": schema, "default": {}},
            {"name": "b", "type": format!("L{}", level - 1), "default": {}},
        ]});
    }
    let doubling = parse(&schema.to_string());
    assert!(decode(&doubling, b"").is_err());
    assert!(write(&doubling, "{}").is_err());
}

proptest! {
    #[test]
    fn a_damaged_record_gives_json_or_an_error(at in any::<prop::sample::Index>(), byte in any::<u8>()) {
        let order = parse(ORDER);
        let mut bytes = write(&order, r#"{"id":1,"any":{"a":"b","c":0.5},"parts":[{"id":2}]}"#).unwrap();
        *at.get_mut(&mut bytes) = byte;
        if let Ok(json) = decode(&order, &bytes) {
            prop_assert!(serde_json::from_str::<Value>(&json).is_ok());
        }
    }

    #[test]
    fn no_damaged_schema_panics(at in any::<prop::sample::Index>(), byte in 32..127_u8, data in any::<Vec<u8>>()) {
        let mut source = ORDER.as_bytes().to_vec();
        *at.get_mut(&mut source) = byte;
        if let Ok(schema) = AvroSchema::parse(str::from_utf8(&source).unwrap(), &[]) {
            _ = decode(&schema, &data);
            _ = write(&schema, r#"{"id":1}"#);
        }
    }
}
