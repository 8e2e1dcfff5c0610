//! Checks JSON against a JSON Schema. References are resolved among the given sources, never through the network.

use std::error::Error;

use jsonschema::paths::LocationSegment;
use jsonschema::{Draft, Retrieve, Uri, Validator};
use serde_json::Value;

use super::Mismatch;

pub(crate) struct JsonValidator(Validator);

/// The name and source of each schema that the root refers to.
struct References(Vec<(String, String)>);

impl JsonValidator {
    pub(crate) fn compile(
        source: &str,
        references: Vec<(String, String)>,
    ) -> Result<JsonValidator, Mismatch> {
        let schema: Value = serde_json::from_str(source)
            .map_err(|error| Mismatch::new(format!("not a JSON Schema: {error}")))?;

        let mut options = jsonschema::options().with_retriever(References(references));
        if schema.get("$schema").is_none() {
            // Confluent's registry assumes this draft too.
            options = options.with_draft(Draft::Draft7);
        }
        let validator = options
            .build(&schema)
            .map_err(|error| Mismatch::new(format!("not a JSON Schema: {error}")))?;
        Ok(JsonValidator(validator))
    }

    /// Returns the first violation.
    pub(crate) fn check(&self, json: &[u8]) -> Result<(), Mismatch> {
        let value: Value = serde_json::from_slice(json)
            .map_err(|error| Mismatch::new(format!("not JSON: {error}")))?;
        let Err(violation) = self.0.validate(&value) else {
            return Ok(());
        };

        // Without the mask, a large value would leave no room in the message for what is wrong with it.
        let mut mismatch = Mismatch::new(violation.masked().to_string());
        for segment in violation.instance_path().iter().rev() {
            mismatch = match segment {
                LocationSegment::Property(name) => mismatch.in_field(&name),
                LocationSegment::Index(index) => mismatch.at_index(index),
            };
        }
        Err(mismatch)
    }
}

impl Retrieve for References {
    /// A name is what `$ref` says, but the URI has been resolved against the `$id` of the schema that contains the `$ref`.
    fn retrieve(&self, uri: &Uri<String>) -> Result<Value, Box<dyn Error + Send + Sync>> {
        let uri = uri.as_str();
        let candidates = self.0.iter().filter(|(name, _)| {
            let relative = name.trim_start_matches(['.', '/']);
            uri == name.as_str() || uri.ends_with(&format!("/{relative}"))
        });
        let Some((_, source)) = candidates.max_by_key(|(name, _)| name.len()) else {
            return Err("the registry lists no such reference".into());
        };
        Ok(serde_json::from_str(source)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_violation_is_found_through_a_reference_and_names_its_place() {
        let line = r#"{"properties":{"count":{"type":"integer"}}}"#;
        for id in ["", r#""$id":"https://shop.example/schemas/order.json","#] {
            let order = r#""properties":{"lines":{"items":{"$ref":"line.json"}}}"#;
            let order = format!("{{{id}{order}}}");
            assert!(JsonValidator::compile(&order, Vec::new()).is_err());

            let references = vec![("line.json".to_owned(), line.to_owned())];
            let validator = JsonValidator::compile(&order, references).unwrap();
            validator.check(br#"{"lines":[{"count":1}]}"#).unwrap();
            let violation = validator.check(br#"{"lines":[{},{"count":"1"}]}"#);
            assert_eq!(
                violation.unwrap_err().to_string(),
                r#"at .lines[1].count: value is not of type "integer""#
            );
        }
    }
}
