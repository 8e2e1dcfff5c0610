//! Parses an Avro schema and the schemas that it refers to. A name stays a reference, so a cycle costs nothing.

use std::collections::HashMap;

use serde_json::Value;

use super::temporal::Temporal;
use crate::records::codec::Mismatch;
use crate::records::codec::json::Json;

/// Every name within a namespace holds a copy of it.
const MAX_NAME_BYTES: usize = 512;
const MAX_NAMES: usize = 10_000;
/// Each value of a union may take a pass over its branches.
const MAX_BRANCHES: usize = 1000;

#[derive(Debug)]
pub(crate) struct AvroSchema {
    root: Type,
    named: Vec<NamedType>,
}

#[derive(Debug)]
struct NamedType {
    full_name: String,
    /// None while the name has been used but not yet defined.
    definition: Option<Type>,
}

#[derive(Debug)]
pub(super) enum Type {
    Null,
    Boolean,
    Int,
    Long,
    Temporal(Temporal),
    Float,
    Double,
    String,
    Bytes(Binary),
    Enum(Vec<String>),
    Array(Box<Type>),
    Map(Box<Type>),
    Record(Vec<RecordField>),
    Union(Vec<Type>),
    /// A record, enum or fixed, by its position among the named types.
    Named(usize),
}

/// The types `bytes` and `fixed`.
#[derive(Debug, Default)]
pub(super) struct Binary {
    pub(super) fixed_size: Option<u32>,
    pub(super) decimal: Option<DecimalType>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct DecimalType {
    pub(super) precision: u64,
    pub(super) scale: i32,
}

#[derive(Debug)]
pub(super) struct RecordField {
    pub(super) name: String,
    pub(super) kind: Type,
    pub(super) default: Option<Json>,
}

impl AvroSchema {
    pub(crate) fn parse(source: &str, references: &[&str]) -> Result<AvroSchema, Mismatch> {
        let mut parser = Parser::default();
        let root = parser.parse_document(source)?;
        for reference in references {
            parser.parse_document(reference)?;
        }
        Ok(AvroSchema {
            root,
            named: parser.finish()?,
        })
    }

    pub(crate) fn is_string(&self) -> bool {
        matches!(self.root, Type::String)
    }

    pub(super) fn root(&self) -> &Type {
        &self.root
    }

    /// Follows a name to its definition.
    pub(super) fn resolve<'a>(&'a self, mut kind: &'a Type) -> &'a Type {
        while let Type::Named(index) = kind {
            let definition = self.named[*index].definition.as_ref();
            kind = definition.expect("parsing has checked that every name is defined");
        }
        kind
    }

    /// The name that identifies a branch of a union.
    pub(super) fn name_of(&self, kind: &Type) -> &str {
        match kind {
            Type::Null => "null",
            Type::Boolean => "boolean",
            Type::Int => "int",
            Type::Long => "long",
            Type::Temporal(temporal) => temporal.type_name(),
            Type::Float => "float",
            Type::Double => "double",
            Type::String => "string",
            Type::Bytes(_) => "bytes",
            Type::Enum(_) => "enum",
            Type::Array(_) => "array",
            Type::Map(_) => "map",
            Type::Record(_) => "record",
            Type::Union(_) => "union",
            Type::Named(index) => &self.named[*index].full_name,
        }
    }

    /// Whether its values are objects in JSON.
    pub(super) fn is_object(&self, kind: &Type) -> bool {
        matches!(
            self.resolve(kind),
            Type::Record(_) | Type::Map(_) | Type::Bytes(Binary { decimal: None, .. })
        )
    }

    /// Whether an object in this union is written as `{"NAME": VALUE}`. Two records may have the same fields, as
    /// the events `Created` and `Deleted` do, and then only the name tells them apart.
    pub(super) fn needs_names(&self, branches: &[Type]) -> bool {
        let mut objects = branches.iter().filter(|branch| self.is_object(branch));
        objects.nth(1).is_some()
    }
}

#[derive(Default)]
struct Parser {
    named: Vec<NamedType>,
    positions: HashMap<String, usize>,
}

impl Parser {
    /// `serde_json` refuses more than 128 levels, which bounds the recursion here.
    fn parse_document(&mut self, source: &str) -> Result<Type, Mismatch> {
        let schema: Value = serde_json::from_str(source)
            .map_err(|error| Mismatch::new(format!("not an Avro schema: {error}")))?;
        self.parse_type(&schema, "")
    }

    fn parse_type(&mut self, schema: &Value, namespace: &str) -> Result<Type, Mismatch> {
        match schema {
            Value::String(name) => self.parse_name(name, namespace),
            Value::Array(branches) => self.parse_union(branches, namespace),
            Value::Object(_) => self.parse_object(schema, namespace),
            _ => Err(Mismatch::new("a type is missing")),
        }
    }

    fn parse_name(&mut self, name: &str, namespace: &str) -> Result<Type, Mismatch> {
        Ok(match name {
            "null" => Type::Null,
            "boolean" => Type::Boolean,
            "int" => Type::Int,
            "long" => Type::Long,
            "float" => Type::Float,
            "double" => Type::Double,
            "string" => Type::String,
            "bytes" => Type::Bytes(Binary::default()),
            _ => Type::Named(self.position_of(name, namespace)?),
        })
    }

    fn parse_union(&mut self, schemas: &[Value], namespace: &str) -> Result<Type, Mismatch> {
        if schemas.len() > MAX_BRANCHES {
            return Err(Mismatch::new("a union has too many branches"));
        }

        let mut branches = Vec::new();
        for schema in schemas {
            let branch = self.parse_type(schema, namespace)?;
            if matches!(branch, Type::Union(_)) {
                return Err(Mismatch::new("a union contains a union"));
            }
            branches.push(branch);
        }
        Ok(Type::Union(branches))
    }

    fn parse_object(&mut self, schema: &Value, namespace: &str) -> Result<Type, Mismatch> {
        if let Some(type_name) = schema["type"].as_str()
            && let Some(logical_type) = schema["logicalType"].as_str()
            && let Some(temporal) = Temporal::find(type_name, logical_type)
        {
            return Ok(Type::Temporal(temporal));
        }

        Ok(match schema["type"].as_str() {
            Some("array") => Type::Array(Box::new(self.parse_type(&schema["items"], namespace)?)),
            Some("map") => Type::Map(Box::new(self.parse_type(&schema["values"], namespace)?)),
            Some("bytes") => Type::Bytes(Binary {
                fixed_size: None,
                decimal: parse_decimal(schema),
            }),
            Some("record" | "error" | "enum" | "fixed") => {
                self.parse_definition(schema, namespace)?
            }
            _ => self.parse_type(&schema["type"], namespace)?,
        })
    }

    fn parse_definition(&mut self, schema: &Value, namespace: &str) -> Result<Type, Mismatch> {
        let name = schema["name"].as_str().ok_or_else(|| missing("name"))?;
        let namespace = match name.rsplit_once('.') {
            Some((own, _)) => own,
            None => schema["namespace"].as_str().unwrap_or(namespace),
        };
        let position = self.position_of(name, namespace)?;

        let definition = match schema["type"].as_str() {
            Some("enum") => {
                let symbols = serde_json::from_value(schema["symbols"].clone());
                Type::Enum(symbols.map_err(|_| missing("symbols"))?)
            }
            Some("fixed") => {
                let size = serde_json::from_value(schema["size"].clone());
                Type::Bytes(Binary {
                    fixed_size: Some(size.map_err(|_| missing("size"))?),
                    decimal: parse_decimal(schema),
                })
            }
            _ => Type::Record(self.parse_fields(schema, namespace)?),
        };

        // Two references may both contain a shared type. The definition nearest to the root counts.
        self.named[position].definition.get_or_insert(definition);
        Ok(Type::Named(position))
    }

    fn parse_fields(
        &mut self,
        record: &Value,
        namespace: &str,
    ) -> Result<Vec<RecordField>, Mismatch> {
        let mut fields = Vec::new();
        for field in record["fields"]
            .as_array()
            .ok_or_else(|| missing("fields"))?
        {
            let name = field["name"].as_str().ok_or_else(|| missing("name"))?;
            let kind = self
                .parse_type(&field["type"], namespace)
                .map_err(|error| error.in_field(name))?;
            let default = match field.get("default") {
                Some(value) => Some(Json::parse(value.to_string().as_bytes())?),
                None => None,
            };
            fields.push(RecordField {
                name: name.to_owned(),
                kind,
                default,
            });
        }
        Ok(fields)
    }

    fn position_of(&mut self, name: &str, namespace: &str) -> Result<usize, Mismatch> {
        let full_name = if name.contains('.') || namespace.is_empty() {
            name.to_owned()
        } else {
            format!("{namespace}.{name}")
        };
        if let Some(position) = self.positions.get(&full_name) {
            return Ok(*position);
        }

        let position = self.named.len();
        if full_name.len() > MAX_NAME_BYTES || position == MAX_NAMES {
            return Err(Mismatch::new(format!(
                "a schema may have {MAX_NAMES} names of at most {MAX_NAME_BYTES} bytes"
            )));
        }
        self.positions.insert(full_name.clone(), position);
        self.named.push(NamedType {
            full_name,
            definition: None,
        });
        Ok(position)
    }

    /// Checks that every name is defined. As in Java, a name may also mean a type that has no namespace.
    fn finish(mut self) -> Result<Vec<NamedType>, Mismatch> {
        for named in &mut self.named {
            if named.definition.is_some() {
                continue;
            }
            let parts = named.full_name.rsplit_once('.');
            let Some(position) = parts.and_then(|(_, name)| self.positions.get(name)) else {
                return Err(Mismatch::new(format!(
                    "the type {} is not defined",
                    named.full_name
                )));
            };
            named.definition = Some(Type::Named(*position));
        }
        Ok(self.named)
    }
}

/// The specification says to ignore a logical type that is invalid.
fn parse_decimal(schema: &Value) -> Option<DecimalType> {
    if schema["logicalType"] != "decimal" {
        return None;
    }
    Some(DecimalType {
        precision: schema["precision"].as_u64()?,
        scale: i32::try_from(schema["scale"].as_i64().unwrap_or(0)).ok()?,
    })
}

fn missing(attribute: &str) -> Mismatch {
    Mismatch::new(format!(
        "the attribute \"{attribute}\" is missing or invalid"
    ))
}
