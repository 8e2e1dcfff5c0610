//! Protobuf with exact values, and with hostile schemas and records.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use proptest::prelude::*;
use protox::prost::Message;
use protox::prost::encoding::encode_varint;

use super::*;
use crate::records::codec::Cursor;
use crate::records::codec::json::Json;

const SHOP: &str = "syntax = 'proto3'; package shop;
    import 'confluent/type/decimal.proto';
    message Order {
        repeated Order parts = 1;
        uint64 id = 2;
        confluent.type.Decimal total = 3 [(confluent.field_meta) = { doc: 'x' }];
        map<int32, State> states = 4;
        oneof payment { string card = 5; bytes voucher = 6; }
        enum State { NEW = 0; PAID = 1; }
        message Note {}
    }";
const ORDER: &str = r#"{"parts":[{"parts":[],"id":0,"states":{}}],"id":18446744073709551615,"total":-0.10,"states":{"1":"PAID","2":7},"voucher":"/w=="}"#;

fn compile_text(text: &str) -> Result<FileDescriptor, String> {
    let mut imports = Imports::default();
    imports.texts.insert("a.proto".to_owned(), text.to_owned());
    compile("a.proto", imports).map_err(|error| error.to_string())
}

fn order_type() -> MessageDescriptor {
    find_message(&compile_text(SHOP).unwrap(), None).unwrap()
}

fn write(message: &MessageDescriptor, json: &str) -> Result<Vec<u8>, String> {
    encode(message, &Json::parse(json.as_bytes()).unwrap()).map_err(|error| error.to_string())
}

#[test]
fn values_stay_exact_and_nothing_is_dropped_silently() {
    let order = order_type();
    assert_eq!(
        decode(&order, &write(&order, ORDER).unwrap()).unwrap(),
        ORDER
    );
    assert!(
        decode(&order, b"\x48\x01")
            .unwrap()
            .contains(r#""@unknown_fields":[9]"#)
    );

    for (json, expected) in [
        (
            r#"{"parts":[{"id":-1}]}"#,
            "at .parts[0].id: expected uint64, found -1",
        ),
        (r#"{"totl":1}"#, "at .totl: the schema has no such field"),
        (
            r#"{"card":"","voucher":""}"#,
            "at .voucher: another field of the oneof payment is set",
        ),
    ] {
        assert_eq!(write(&order, json).unwrap_err(), expected);
    }
}

#[test]
fn message_indexes_lead_back_to_the_message() {
    let file = compile_text(SHOP).unwrap();
    for (name, expected) in [("Order", vec![0_u8]), ("shop.Order.Note", vec![4, 0, 0])] {
        let message = find_message(&file, Some(name)).unwrap();
        let mut bytes = Vec::new();
        write_indexes(&mut bytes, &message);
        assert_eq!(bytes, expected);

        let indexes = read_indexes(&mut Cursor::new(&bytes)).unwrap();
        assert_eq!(message_at(&file, &indexes).unwrap(), message);
    }
    assert!(message_at(&file, &[0, 1]).is_err(), "it is the map's entry");
}

#[test]
fn hostile_schemas_are_refused_or_harmless() {
    for source in [
        "import 'a.proto';".to_owned(),
        "import 'Cargo.toml';".to_owned(),
        "message A {".repeat(10_000),
        "message A { option map_entry = true; }".to_owned(),
        format!("package {};", "a".repeat(1000)),
    ] {
        assert!(compile_text(&source).is_err(), "{source:.80}");
    }

    let deep_option = format!(
        "import 'google/protobuf/descriptor.proto'; message A {{ optional A a = 1; }}
         extend google.protobuf.FileOptions {{ optional A a = 5000; }} option (a) = {{ {} {} }};",
        "a {".repeat(20_000),
        "}".repeat(20_000)
    );
    compile_text(&deep_option).unwrap();
}

#[test]
fn a_web_of_public_imports_is_refused() {
    let mut imports = Imports::default();
    let mut source = String::new();
    for number in 0..80 {
        imports
            .texts
            .insert(format!("{number}.proto"), source.clone());
        source.push_str(&format!("import public '{number}.proto';"));
    }
    assert!(compile("79.proto", imports).is_err());
}

#[test]
fn deep_and_inflating_records_are_refused() {
    let order = order_type();
    assert!(decode(&order, &b"\x0a\x02\x0a\x00".repeat(1 << 18)).is_err());

    let mut nested = Vec::new();
    for depth in 1..200 {
        let mut outer = vec![0x0a_u8];
        encode_varint(nested.len() as u64, &mut outer);
        outer.extend_from_slice(&nested);
        nested = outer;
        assert_eq!(decode(&order, &nested).is_ok(), depth <= 48, "{depth}");
    }
}

#[test]
fn no_damaged_record_or_descriptor_panics() {
    let order = order_type();
    let record = write(&order, ORDER).unwrap();
    let mut file = order.parent_file_descriptor_proto().clone();
    file.source_code_info = None;
    let descriptor = file.encode_to_vec();

    proptest!(|(at in any::<prop::sample::Index>(), byte in prop_oneof![0..20_u8, any::<u8>()])| {
        let mut damaged = record.clone();
        *at.get_mut(&mut damaged) = byte;
        _ = decode(&order, &damaged);

        let mut damaged = descriptor.clone();
        *at.get_mut(&mut damaged) = byte;
        if let Ok(file) = compile_text(&BASE64_STANDARD.encode(damaged))
            && let Ok(message) = message_at(&file, &[])
        {
            _ = decode(&message, &record);
            _ = write(&message, ORDER);
        }
    });
}
