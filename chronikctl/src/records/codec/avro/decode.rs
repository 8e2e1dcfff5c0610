//! Turns one Avro datum into JSON. Every value writes something, so the writer's limits also bound the time and the stack.

use super::schema::{AvroSchema, Binary, RecordField, Type};
use crate::records::codec::decimal::Decimal;
use crate::records::codec::json::JsonWriter;
use crate::records::codec::{Cursor, Mismatch};

pub(crate) fn decode(schema: &AvroSchema, bytes: &[u8]) -> Result<String, Mismatch> {
    let mut reader = DatumReader {
        schema,
        input: Cursor::new(bytes),
        out: JsonWriter::for_input(bytes),
    };
    reader.read_value(schema.root())?;
    reader.input.expect_end()?;
    Ok(reader.out.finish())
}

struct DatumReader<'a> {
    schema: &'a AvroSchema,
    input: Cursor<'a>,
    out: JsonWriter,
}

impl<'a> DatumReader<'a> {
    fn read_value(&mut self, kind: &'a Type) -> Result<(), Mismatch> {
        match kind {
            Type::Null => self.out.write_literal("null"),
            Type::Boolean => match self.input.read_array::<1>()? {
                [0] => self.out.write_literal(false),
                [1] => self.out.write_literal(true),
                [other] => Err(Mismatch::new(format!("{other} is not a boolean"))),
            },
            Type::Int => {
                let number = i32::try_from(self.input.read_zigzag()?)
                    .map_err(|_| Mismatch::new("an int has more than 32 bits"))?;
                self.out.write_literal(number)
            }
            Type::Long => self.out.write_literal(self.input.read_zigzag()?),
            Type::Temporal(temporal) => {
                let number = self.input.read_zigzag()?;
                match temporal.format(number) {
                    Some(text) => self.out.write_text(&text),
                    None => self.out.write_literal(number),
                }
            }
            Type::Float => self
                .out
                .write_float(f32::from_le_bytes(self.input.read_array()?)),
            Type::Double => self
                .out
                .write_float(f64::from_le_bytes(self.input.read_array()?)),
            Type::String => {
                let text = self.read_string()?;
                self.out.write_text(text)
            }
            Type::Bytes(binary) => self.read_binary(binary),
            Type::Enum(symbols) => {
                let symbol = self.read_choice(symbols.as_slice(), "enum")?;
                self.out.write_text(symbol)
            }
            Type::Array(items) => self.read_array(items),
            Type::Map(values) => self.read_map(values),
            Type::Record(fields) => self.read_record(fields),
            Type::Union(branches) => self.read_union(branches),
            Type::Named(_) => self.read_value(self.schema.resolve(kind)),
        }
    }

    fn read_string(&mut self) -> Result<&'a str, Mismatch> {
        let length = self.input.read_zigzag()?;
        self.input.read_text(length)
    }

    fn read_binary(&mut self, binary: &Binary) -> Result<(), Mismatch> {
        let length = match binary.fixed_size {
            Some(size) => i64::from(size),
            None => self.input.read_zigzag()?,
        };
        let bytes = self.input.read_bytes(length)?;
        match binary.decimal {
            Some(decimal) => self
                .out
                .write_literal(Decimal::from_bytes(bytes, decimal.scale)?),
            None => self.out.write_hex(bytes),
        }
    }

    fn read_choice<T>(&mut self, choices: &'a [T], what: &str) -> Result<&'a T, Mismatch> {
        let index = self.input.read_zigzag()?;
        let chosen = usize::try_from(index)
            .ok()
            .and_then(|index| choices.get(index));
        chosen.ok_or_else(|| Mismatch::new(format!("the {what} has no index {index}")))
    }

    /// Returns the number of items in the next block of an array or map, or none at its end.
    fn read_block_count(&mut self) -> Result<Option<u64>, Mismatch> {
        let count = self.input.read_zigzag()?;
        if count == 0 {
            return Ok(None);
        }
        if count < 0 {
            // The size of the block follows, for readers that want to skip it.
            self.input.read_zigzag()?;
        }
        Ok(Some(count.unsigned_abs()))
    }

    fn read_array(&mut self, items: &'a Type) -> Result<(), Mismatch> {
        self.out.open('[')?;
        let mut index = 0;
        while let Some(count) = self.read_block_count()? {
            for _ in 0..count {
                self.read_value(items)
                    .map_err(|error| error.at_index(index))?;
                index += 1;
            }
        }
        self.out.close(']')
    }

    fn read_map(&mut self, values: &'a Type) -> Result<(), Mismatch> {
        self.out.open('{')?;
        while let Some(count) = self.read_block_count()? {
            for _ in 0..count {
                let key = self.read_string()?;
                self.read_entry(key, values)?;
            }
        }
        self.out.close('}')
    }

    fn read_record(&mut self, fields: &'a [RecordField]) -> Result<(), Mismatch> {
        self.out.open('{')?;
        for field in fields {
            self.read_entry(&field.name, &field.kind)?;
        }
        self.out.close('}')
    }

    fn read_union(&mut self, branches: &'a [Type]) -> Result<(), Mismatch> {
        let schema = self.schema;
        let branch = self.read_choice(branches, "union")?;
        let needs_name = if schema.is_object(branch) {
            schema.needs_names(branches)
        } else {
            let is_optional = matches!(branches, [Type::Null, _] | [_, Type::Null]);
            !is_optional && self.is_next_quoted(branch)?
        };
        if !needs_name {
            return self.read_value(branch);
        }

        self.out.open('{')?;
        self.read_entry(schema.name_of(branch), branch)?;
        self.out.close('}')
    }

    /// Dates, times, NaN and the infinities are strings in JSON, which another branch of a union might accept.
    fn is_next_quoted(&self, kind: &Type) -> Result<bool, Mismatch> {
        let mut ahead = Cursor::new(self.input.rest());
        Ok(match kind {
            Type::Float => !f32::from_le_bytes(ahead.read_array()?).is_finite(),
            Type::Double => !f64::from_le_bytes(ahead.read_array()?).is_finite(),
            Type::Temporal(_) => true,
            _ => false,
        })
    }

    fn read_entry(&mut self, name: &str, kind: &'a Type) -> Result<(), Mismatch> {
        self.out.write_key(name)?;
        self.read_value(kind).map_err(|error| error.in_field(name))
    }
}
