//! Turns JSON into one Avro datum. A field that the schema lacks or a number that does not fit is an error.

use std::collections::BTreeMap;

use super::schema::{AvroSchema, Binary, DecimalType, RecordField, Type};
use crate::records::Field;
use crate::records::codec::decimal::Decimal;
use crate::records::codec::json::{Json, MAX_BYTES, MAX_DEPTH, too_deep, too_large};
use crate::records::codec::{Mismatch, write_zigzag};

/// Defaults that contain defaults, and attempts at the branches of nested unions, can both multiply without writing a byte.
const MAX_STEPS: usize = 4_000_000;

pub(crate) fn encode(schema: &AvroSchema, value: &Json) -> Result<Vec<u8>, Mismatch> {
    let mut writer = DatumWriter {
        schema,
        out: Vec::new(),
        depth: 0,
        steps: 0,
        is_in_default: false,
    };
    writer.write_value(schema.root(), value)?;
    Ok(writer.out)
}

struct DatumWriter<'a> {
    schema: &'a AvroSchema,
    out: Vec<u8>,
    depth: usize,
    steps: usize,
    /// A schema's defaults have a notation of their own: a decimal is its bytes, and a union's branch is never named.
    is_in_default: bool,
}

impl<'a> DatumWriter<'a> {
    fn write_value(&mut self, kind: &'a Type, value: &Json) -> Result<(), Mismatch> {
        self.steps += 1;
        if self.steps > MAX_STEPS || self.out.len() > MAX_BYTES {
            return Err(too_large());
        }
        // Each level of the JSON may be a union and its branch.
        if self.depth > 2 * MAX_DEPTH + 1 {
            return Err(too_deep());
        }

        self.depth += 1;
        let written = self.write_by_type(kind, value);
        self.depth -= 1;
        written
    }

    fn write_by_type(&mut self, kind: &'a Type, value: &Json) -> Result<(), Mismatch> {
        let schema = self.schema;
        let name = schema.name_of(kind);
        match (schema.resolve(kind), value) {
            (Type::Null, Json::Null) => {}
            (Type::Boolean, Json::Bool(flag)) => self.out.push(u8::from(*flag)),
            (Type::Int, _) => write_zigzag(&mut self.out, value.parse_as::<i32>(name)?.into()),
            (Type::Long, _) => write_zigzag(&mut self.out, value.parse_as(name)?),
            (Type::Temporal(temporal), _) => write_zigzag(&mut self.out, temporal.parse(value)?),
            (Type::Float, _) => self.out.extend(value.to_float::<f32>(name)?.to_le_bytes()),
            (Type::Double, _) => self.out.extend(value.to_float::<f64>(name)?.to_le_bytes()),
            (Type::String, Json::Text(text)) => self.write_with_length(text.as_bytes()),
            (Type::Bytes(binary), _) => self.write_binary(binary, value)?,
            (Type::Enum(symbols), Json::Text(text)) => {
                let Some(index) = symbols.iter().position(|symbol| symbol == text) else {
                    return Err(value.mismatch(&format!("one of {}", symbols.join(", "))));
                };
                self.write_count(index);
            }
            (Type::Array(kind), Json::Array(items)) => self.write_array(kind, items)?,
            (Type::Map(kind), Json::Object(entries)) => self.write_map(kind, entries)?,
            (Type::Record(fields), Json::Object(given)) => self.write_record(fields, given)?,
            (Type::Union(branches), _) => self.write_union(branches, value)?,
            _ => return Err(value.mismatch(name)),
        }
        Ok(())
    }

    fn write_count(&mut self, count: usize) {
        write_zigzag(&mut self.out, count as i64);
    }

    fn write_with_length(&mut self, bytes: &[u8]) {
        self.write_count(bytes.len());
        self.out.extend_from_slice(bytes);
    }

    fn write_binary(&mut self, binary: &Binary, value: &Json) -> Result<(), Mismatch> {
        let size = binary.fixed_size.map(|size| size as usize);
        let bytes = match binary.decimal {
            Some(decimal) if !self.is_in_default => encode_decimal(decimal, size, value)?,
            _ => parse_bytes(value).ok_or_else(|| value.mismatch(r#"{"hex": DIGITS}"#))?,
        };

        match size {
            None => self.write_with_length(&bytes),
            Some(size) if size == bytes.len() => self.out.extend(bytes),
            Some(size) => {
                let found = bytes.len();
                return Err(Mismatch::new(format!(
                    "expected {size} bytes, found {found}"
                )));
            }
        }
        Ok(())
    }

    fn write_array(&mut self, kind: &'a Type, items: &[Json]) -> Result<(), Mismatch> {
        if !items.is_empty() {
            self.write_count(items.len());
        }
        for (index, item) in items.iter().enumerate() {
            self.write_value(kind, item)
                .map_err(|error| error.at_index(index))?;
        }
        self.write_count(0);
        Ok(())
    }

    fn write_map(
        &mut self,
        kind: &'a Type,
        entries: &BTreeMap<String, Json>,
    ) -> Result<(), Mismatch> {
        if !entries.is_empty() {
            self.write_count(entries.len());
        }
        for (key, value) in entries {
            self.write_with_length(key.as_bytes());
            self.write_value(kind, value)
                .map_err(|error| error.in_field(key))?;
        }
        self.write_count(0);
        Ok(())
    }

    fn write_record(
        &mut self,
        fields: &'a [RecordField],
        given: &BTreeMap<String, Json>,
    ) -> Result<(), Mismatch> {
        for name in given.keys() {
            if !fields.iter().any(|field| field.name == *name) {
                return Err(Mismatch::new("the schema has no such field").in_field(name));
            }
        }

        for field in fields {
            let written = match (given.get(&field.name), &field.default) {
                (Some(value), _) => self.write_value(&field.kind, value),
                (None, Some(default)) => self.write_default(&field.kind, default),
                (None, None) => Err(Mismatch::new("the field is missing and has no default")),
            };
            written.map_err(|error| error.in_field(&field.name))?;
        }
        Ok(())
    }

    fn write_default(&mut self, kind: &'a Type, default: &Json) -> Result<(), Mismatch> {
        let was_in_default = std::mem::replace(&mut self.is_in_default, true);
        let written = self.write_value(kind, default);
        self.is_in_default = was_in_default;
        written
    }

    /// Takes the first branch that accepts the value.
    fn write_union(&mut self, branches: &'a [Type], value: &Json) -> Result<(), Mismatch> {
        let schema = self.schema;
        let needs_name = schema.needs_names(branches) && !self.is_in_default;
        let start = self.out.len();
        let mut errors = Vec::new();
        for (index, content) in list_attempts(schema, branches, value, needs_name) {
            self.write_count(index);
            match self.write_value(&branches[index], content) {
                Ok(()) => return Ok(()),
                Err(error) if self.steps > MAX_STEPS => return Err(error),
                Err(error) => errors.push(error),
            }
            self.out.truncate(start);
        }

        // The error of the only branch that was tried, or of one that fitted at first, says the most.
        let is_only = errors.len() == 1 && !needs_name;
        if let Some(error) = errors
            .into_iter()
            .find(|error| is_only || error.is_nested())
        {
            return Err(error);
        }
        let names: Vec<&str> = branches
            .iter()
            .map(|branch| schema.name_of(branch))
            .collect();
        let notation = if needs_name {
            r#"{"TYPE": VALUE} with "#
        } else {
            ""
        };
        Err(value.mismatch(&format!("{notation}one of {}", names.join(", "))))
    }
}

/// Lists the branches of a union to try, each with its content. Those that keep the value exactly come first.
fn list_attempts<'v>(
    schema: &AvroSchema,
    branches: &[Type],
    value: &'v Json,
    needs_name: bool,
) -> Vec<(usize, &'v Json)> {
    let mut attempts = Vec::new();
    for (index, branch) in branches.iter().enumerate() {
        let is_ambiguous = needs_name && schema.is_object(branch);
        if !is_ambiguous && matches!(branch, Type::Null) == matches!(value, Json::Null) {
            attempts.push((index, value));
        }
    }
    attempts.sort_by_key(|(index, _)| match schema.resolve(&branches[*index]) {
        Type::Int | Type::Long | Type::Temporal(_) => 1,
        Type::Bytes(_) => 2,
        Type::Double => 3,
        Type::Float => 4,
        _ => 0,
    });

    // Avro's own JSON encoding, which other consoles print, names the branch in every union.
    if let Json::Object(entries) = value
        && entries.len() == 1
    {
        for (index, branch) in branches.iter().enumerate() {
            if let Some(content) = entries.get(schema.name_of(branch)) {
                attempts.push((index, content));
            }
        }
    }
    attempts
}

fn encode_decimal(
    kind: DecimalType,
    fixed_size: Option<usize>,
    value: &Json,
) -> Result<Vec<u8>, Mismatch> {
    let digits: String = value.parse_as("a decimal")?;
    let decimal = Decimal::parse(&digits)?.rescale(kind.scale)?;
    if decimal.precision() as u64 > kind.precision {
        return Err(value.mismatch(&format!("a decimal of at most {} digits", kind.precision)));
    }

    let bytes = decimal.to_bytes();
    let padding = fixed_size.unwrap_or(0).saturating_sub(bytes.len());
    if padding > MAX_BYTES {
        return Err(too_large());
    }
    let sign: u8 = if decimal.is_negative() { 0xff } else { 0 };
    Ok([vec![sign; padding], bytes].concat())
}

/// In a string, each character stands for one byte, as in Avro's own JSON encoding.
fn parse_bytes(value: &Json) -> Option<Vec<u8>> {
    match value {
        Json::Text(text) => text
            .chars()
            .map(|character| u8::try_from(character).ok())
            .collect(),
        Json::Object(entries) if entries.len() == 1 => match entries.get("hex")? {
            Json::Text(hex) => Field::Binary { hex: hex.clone() }.into_bytes().ok(),
            _ => None,
        },
        _ => None,
    }
}
