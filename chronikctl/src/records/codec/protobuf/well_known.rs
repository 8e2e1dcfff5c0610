//! The imports that Confluent's registry takes for granted, and the messages that are a single value in JSON.

use protox::prost_reflect::prost_types::{Duration, Timestamp};
use protox::prost_reflect::{
    DynamicMessage, FieldDescriptor, MessageDescriptor, ReflectMessage, Value,
};

use crate::records::codec::Mismatch;
use crate::records::codec::decimal::Decimal;
use crate::records::codec::json::{Json, quote};

const TIMESTAMP: &str = "google.protobuf.Timestamp";
const DURATION: &str = "google.protobuf.Duration";
const DECIMAL: &str = "confluent.type.Decimal";

/// Returns a file that a schema may import without a reference. Those of `google/protobuf` come with the compiler.
pub(super) fn built_in_source(name: &str) -> Option<String> {
    let body = match name.strip_suffix(".proto")? {
        // It defines only options, which are not interpreted.
        "confluent/meta" => "",
        "confluent/type/decimal" | "confluent/types/decimal" => {
            "message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }"
        }
        "google/type/calendar_period" => {
            "enum CalendarPeriod { CALENDAR_PERIOD_UNSPECIFIED = 0; DAY = 1; WEEK = 2; FORTNIGHT = 3; MONTH = 4;
             QUARTER = 5; HALF = 6; YEAR = 7; }"
        }
        "google/type/color" => {
            "import 'google/protobuf/wrappers.proto';
             message Color { float red = 1; float green = 2; float blue = 3; google.protobuf.FloatValue alpha = 4; }"
        }
        "google/type/date" => "message Date { int32 year = 1; int32 month = 2; int32 day = 3; }",
        "google/type/datetime" => {
            "import 'google/protobuf/duration.proto';
             message DateTime { int32 year = 1; int32 month = 2; int32 day = 3; int32 hours = 4; int32 minutes = 5;
             int32 seconds = 6; int32 nanos = 7;
             oneof time_offset { google.protobuf.Duration utc_offset = 8; TimeZone time_zone = 9; } }
             message TimeZone { string id = 1; string version = 2; }"
        }
        "google/type/dayofweek" => {
            "enum DayOfWeek { DAY_OF_WEEK_UNSPECIFIED = 0; MONDAY = 1; TUESDAY = 2; WEDNESDAY = 3; THURSDAY = 4;
             FRIDAY = 5; SATURDAY = 6; SUNDAY = 7; }"
        }
        "google/type/decimal" => "message Decimal { string value = 1; }",
        "google/type/expr" => {
            "message Expr { string expression = 1; string title = 2; string description = 3; string location = 4; }"
        }
        "google/type/fraction" => "message Fraction { int64 numerator = 1; int64 denominator = 2; }",
        "google/type/interval" => {
            "import 'google/protobuf/timestamp.proto';
             message Interval { google.protobuf.Timestamp start_time = 1; google.protobuf.Timestamp end_time = 2; }"
        }
        "google/type/latlng" => "message LatLng { double latitude = 1; double longitude = 2; }",
        "google/type/money" => "message Money { string currency_code = 1; int64 units = 2; int32 nanos = 3; }",
        "google/type/month" => {
            "enum Month { MONTH_UNSPECIFIED = 0; JANUARY = 1; FEBRUARY = 2; MARCH = 3; APRIL = 4; MAY = 5; JUNE = 6;
             JULY = 7; AUGUST = 8; SEPTEMBER = 9; OCTOBER = 10; NOVEMBER = 11; DECEMBER = 12; }"
        }
        "google/type/phone_number" => {
            "message PhoneNumber { message ShortCode { string region_code = 1; string number = 2; }
             oneof kind { string e164_number = 1; ShortCode short_code = 2; } string extension = 3; }"
        }
        "google/type/postal_address" => {
            "message PostalAddress { int32 revision = 1; string region_code = 2; string language_code = 3;
             string postal_code = 4; string sorting_code = 5; string administrative_area = 6; string locality = 7;
             string sublocality = 8; repeated string address_lines = 9; repeated string recipients = 10;
             string organization = 11; }"
        }
        "google/type/quaternion" => "message Quaternion { double x = 1; double y = 2; double z = 3; double w = 4; }",
        "google/type/timeofday" => {
            "message TimeOfDay { int32 hours = 1; int32 minutes = 2; int32 seconds = 3; int32 nanos = 4; }"
        }
        _ => return None,
    };
    let (vendor, _) = name.split_once('/')?;
    Some(format!("syntax = 'proto3'; package {vendor}.type; {body}"))
}

/// Returns the only field of a message such as `google.protobuf.Int64Value`.
pub(super) fn wrapped_field(message: &MessageDescriptor) -> Option<FieldDescriptor> {
    if message.package_name() != "google.protobuf" || message.fields().len() != 1 {
        return None;
    }
    let field = message.get_field_by_name("value")?;
    if field.kind().as_message().is_some() {
        return None;
    }
    Some(field)
}

/// Returns the JSON of a timestamp, duration or decimal. One that is out of range is shown like any other message.
pub(super) fn format_scalar(message: &DynamicMessage) -> Option<String> {
    match message.descriptor().full_name() {
        TIMESTAMP => {
            let time: Timestamp = message.transcode_to().ok()?;
            let is_valid = (-62_135_596_800..=253_402_300_799).contains(&time.seconds)
                && (0..1_000_000_000).contains(&time.nanos);
            if !is_valid {
                return None;
            }
            Some(quote(&time.to_string()))
        }
        DURATION => {
            let duration: Duration = message.transcode_to().ok()?;
            if duration.seconds.unsigned_abs() > 315_576_000_000 {
                return None;
            }
            Some(quote(&duration.to_string()))
        }
        DECIMAL => {
            let unscaled = message.get_field_by_number(1)?;
            let scale = message.get_field_by_number(3)?.as_i32()?;
            let decimal = Decimal::from_bytes(unscaled.as_bytes()?, scale).ok()?;
            Some(decimal.to_string())
        }
        _ => None,
    }
}

/// Fills a timestamp, duration or decimal from a string or a number.
pub(super) fn parse_scalar(message: &mut DynamicMessage, value: &Json) -> Result<(), Mismatch> {
    let descriptor = message.descriptor();
    let is_filled = match descriptor.full_name() {
        TIMESTAMP => {
            let time: Timestamp = value.parse_as("a time such as 2026-11-21T18:55:40Z")?;
            message.transcode_from(&time).is_ok()
        }
        DURATION => {
            let duration: Duration = value.parse_as("a duration such as 1.5s")?;
            message.transcode_from(&duration).is_ok()
        }
        DECIMAL => {
            let decimal = Decimal::parse(&value.parse_as::<String>("a decimal")?)?;
            let fields = [
                (1, Value::Bytes(decimal.to_bytes().into())),
                (2, Value::U32(decimal.precision() as u32)),
                (3, Value::I32(decimal.scale())),
            ];
            fields
                .into_iter()
                .all(|(number, part)| message.try_set_field_by_number(number, part).is_ok())
        }
        _ => false,
    };

    if !is_filled {
        return Err(value.mismatch(descriptor.full_name()));
    }
    Ok(())
}
