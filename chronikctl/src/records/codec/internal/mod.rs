//! Turns the records of `__consumer_offsets` and `__transaction_state` into JSON, in all versions since Kafka 2.8.

mod layouts;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;

use self::layouts::{Layout, Member, Wire};
use super::json::JsonWriter;
use super::{Cursor, Mismatch};

#[derive(Clone, Copy, Debug)]
pub(crate) enum InternalTopic {
    ConsumerOffsets,
    TransactionState,
}

impl InternalTopic {
    pub(crate) fn named(topic: &str) -> Option<InternalTopic> {
        match topic {
            "__consumer_offsets" => Some(InternalTopic::ConsumerOffsets),
            "__transaction_state" => Some(InternalTopic::TransactionState),
            _ => None,
        }
    }

    /// A key version that is unknown is no error: brokers keep adding kinds of records, and readers must skip them.
    pub(crate) fn decode_key(self, key: &[u8]) -> Result<String, Mismatch> {
        let mut reader = StructReader::new(key)?;
        reader.out.write_key("type")?;
        let Some(layout) = self.find_layout(reader.version) else {
            reader.out.write_text("other")?;
            return reader.finish_unknown();
        };

        reader.out.write_text(layout.name)?;
        reader.finish(layout.key)
    }

    /// The key says what kind of value it is.
    pub(crate) fn decode_value(self, key: &[u8], value: &[u8]) -> Result<String, Mismatch> {
        let key_version = i16::from_be_bytes(Cursor::new(key).read_array()?);
        let Some(layout) = self.find_layout(key_version) else {
            let mut out = JsonWriter::for_input(value);
            out.write_hex(value)?;
            return Ok(out.finish());
        };

        let mut reader = StructReader::new(value)?;
        if !(0..=layout.newest_version).contains(&reader.version) {
            let problem = format!("version {} of {} is unknown", reader.version, layout.name);
            return Err(Mismatch::new(problem));
        }
        reader.is_flexible = reader.version >= layout.first_flexible_version;
        reader.finish(layout.value)
    }

    fn find_layout(self, key_version: i16) -> Option<Layout> {
        match self {
            InternalTopic::ConsumerOffsets => layouts::of_consumer_offsets(key_version),
            InternalTopic::TransactionState => layouts::of_transaction_state(key_version),
        }
    }
}

/// Reads a key or a value, each of which starts with its version, into one JSON object.
struct StructReader<'a> {
    input: Cursor<'a>,
    out: JsonWriter,
    version: i16,
    is_flexible: bool,
}

impl<'a> StructReader<'a> {
    fn new(bytes: &'a [u8]) -> Result<StructReader<'a>, Mismatch> {
        let mut input = Cursor::new(bytes);
        let version = i16::from_be_bytes(input.read_array()?);
        let mut out = JsonWriter::for_input(bytes);
        out.open('{')?;
        Ok(StructReader {
            input,
            out,
            version,
            is_flexible: false,
        })
    }

    fn finish(mut self, members: &[Member]) -> Result<String, Mismatch> {
        self.read_members(members)?;
        self.input.expect_end()?;
        self.out.close('}')?;
        Ok(self.out.finish())
    }

    fn finish_unknown(mut self) -> Result<String, Mismatch> {
        self.out.write_key("version")?;
        self.out.write_literal(self.version)?;
        self.out.write_key("data")?;
        self.out.write_hex(self.input.rest())?;
        self.out.close('}')?;
        Ok(self.out.finish())
    }

    fn read_members(&mut self, members: &[Member]) -> Result<(), Mismatch> {
        for member in members {
            if (member.first_version..=member.last_version).contains(&self.version) {
                self.out.write_key(member.name)?;
                self.read_value(member.wire)
                    .map_err(|error| error.in_field(member.name))?;
            }
        }

        if self.is_flexible {
            for _ in 0..self.input.read_varint()? {
                let _tag = self.input.read_varint()?;
                let length = self.input.read_varint()?;
                self.input.read_bytes(length as i64)?;
            }
        }
        Ok(())
    }

    fn read_value(&mut self, wire: Wire) -> Result<(), Mismatch> {
        let length = self.read_length(wire)?;
        if length == -1 {
            return self.out.write_literal("null");
        }

        match wire {
            Wire::Int16 => self
                .out
                .write_literal(i16::from_be_bytes(self.input.read_array()?)),
            Wire::Int32 => self
                .out
                .write_literal(i32::from_be_bytes(self.input.read_array()?)),
            Wire::Int64 => self
                .out
                .write_literal(i64::from_be_bytes(self.input.read_array()?)),
            Wire::Text => self.out.write_text(self.input.read_text(length)?),
            Wire::Bytes => self.out.write_hex(self.input.read_bytes(length)?),
            Wire::TopicId => {
                let id = self.input.read_bytes(16)?;
                self.out.write_text(&BASE64_URL_SAFE_NO_PAD.encode(id))
            }
            Wire::State(names) => {
                let [state] = self.input.read_array::<1>()?;
                match names.get(usize::from(state)) {
                    Some(name) => self.out.write_text(name),
                    None => self.out.write_literal(state),
                }
            }
            Wire::Array(item) => {
                self.out.open('[')?;
                for _ in 0..length {
                    self.read_value(*item)?;
                }
                self.out.close(']')
            }
            Wire::Struct(members) => {
                self.out.open('{')?;
                self.read_members(members)?;
                self.out.close('}')
            }
        }
    }

    /// Returns -1 for null, and 0 for a type that has no length in front of it.
    fn read_length(&mut self, wire: Wire) -> Result<i64, Mismatch> {
        Ok(match wire {
            Wire::Text | Wire::Bytes | Wire::Array(_) if self.is_flexible => {
                (self.input.read_varint()? as i64).saturating_sub(1)
            }
            Wire::Text => i16::from_be_bytes(self.input.read_array()?).into(),
            Wire::Bytes | Wire::Array(_) => i32::from_be_bytes(self.input.read_array()?).into(),
            _ => 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_offset_commit_of_an_old_broker_is_read() {
        let key = b"\0\x01\0\x01g\0\x01t\0\0\0\x02";
        let value = b"\0\x03\0\0\0\0\0\0\0\x07\xff\xff\xff\xff\0\0\0\0\0\0\0\0\0\x09";
        let topic = InternalTopic::ConsumerOffsets;
        assert_eq!(
            topic.decode_key(key).unwrap(),
            r#"{"type":"offset_commit","group":"g","topic":"t","partition":2}"#
        );
        assert_eq!(
            topic.decode_value(key, value).unwrap(),
            r#"{"offset":7,"leader_epoch":-1,"metadata":"","commit_timestamp_ms":9}"#
        );
    }

    proptest! {
        #[test]
        fn no_record_panics(
            key_version in 0..18_u8,
            version in 0..5_u8,
            rest in prop::collection::vec(prop_oneof![0..3_u8, any::<u8>()], 0..60),
        ) {
            let key = [vec![0, key_version], rest.clone()].concat();
            let value = [vec![0, version], rest].concat();
            for topic in [InternalTopic::ConsumerOffsets, InternalTopic::TransactionState] {
                _ = topic.decode_key(&key);
                _ = topic.decode_value(&key, &value);
            }
        }
    }
}
