//! JSON whose numbers keep all their digits. `serde_json::Value` would turn a decimal into a float, and sort the fields.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display, Write};
use std::str::FromStr;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::Mismatch;
use crate::records::encode_hex;

/// Bounds the recursion of every conversion.
pub(super) const MAX_DEPTH: usize = 100;
pub(super) const MAX_BYTES: usize = 16 << 20;

/// A parsed value, as the input of an encoder.
#[derive(Clone, Debug)]
pub(crate) enum Json {
    Null,
    Bool(bool),
    Number(String),
    Text(String),
    Array(Vec<Json>),
    Object(BTreeMap<String, Json>),
}

impl Json {
    pub(crate) fn parse(bytes: &[u8]) -> Result<Json, Mismatch> {
        Json::from_compact(&compact(bytes)?)
    }

    fn from_compact(text: &str) -> Result<Json, Mismatch> {
        Ok(match text.chars().next() {
            Some('n') => Json::Null,
            Some('t' | 'f') => Json::Bool(text == "true"),
            Some('"') => Json::Text(deserialize(text)?),
            Some('[') => {
                let mut items = Vec::new();
                for item in deserialize::<Vec<&RawValue>>(text)? {
                    items.push(Json::from_compact(item.get())?);
                }
                Json::Array(items)
            }
            Some('{') => {
                let mut fields = BTreeMap::new();
                for (name, value) in deserialize::<BTreeMap<String, &RawValue>>(text)? {
                    fields.insert(name, Json::from_compact(value.get())?);
                }
                Json::Object(fields)
            }
            _ => Json::Number(text.to_owned()),
        })
    }

    /// Parses a number or a string. NaN and, in other tools, 64-bit integers are written in quotes.
    pub(crate) fn parse_as<T: FromStr>(&self, type_name: &str) -> Result<T, Mismatch> {
        match self {
            Json::Number(text) | Json::Text(text) => {
                text.parse().map_err(|_| self.mismatch(type_name))
            }
            _ => Err(self.mismatch(type_name)),
        }
    }

    /// Refuses a number that is too large for the type, which would be parsed as infinity.
    pub(super) fn to_float<T: FromStr + Copy + Into<f64>>(
        &self,
        type_name: &str,
    ) -> Result<T, Mismatch> {
        let number: T = self.parse_as(type_name)?;
        let widened: f64 = number.into();
        if widened.is_infinite() && matches!(self, Json::Number(_)) {
            return Err(self.mismatch(type_name));
        }
        Ok(number)
    }

    pub(super) fn mismatch(&self, expected: &str) -> Mismatch {
        let found = match self {
            Json::Null => "null".to_owned(),
            Json::Bool(value) => value.to_string(),
            Json::Number(digits) => format!("{digits:.40}"),
            Json::Text(text) => format!("\"{text:.40}\""),
            Json::Array(_) => "an array".to_owned(),
            Json::Object(_) => "an object".to_owned(),
        };
        Mismatch::new(format!("expected {expected:.200}, found {found}"))
    }
}

fn deserialize<'a, T: Deserialize<'a>>(text: &'a str) -> Result<T, Mismatch> {
    serde_json::from_str(text).map_err(|error| {
        // The line within one value would be mistaken for the line of the input.
        let reason = error.to_string().replace(" at line 1 ", " at ");
        Mismatch::new(format!("not JSON: {reason}"))
    })
}

/// Checks that the bytes are JSON within our limits, and removes the white space between its tokens.
pub(crate) fn compact(bytes: &[u8]) -> Result<String, Mismatch> {
    if bytes.len() > MAX_BYTES {
        return Err(too_large());
    }
    let text = str::from_utf8(bytes).map_err(|_| Mismatch::new("not JSON: it is not UTF-8"))?;
    deserialize::<IgnoredAny>(text)?;

    let mut compacted = String::with_capacity(text.len());
    let mut depth = 0;
    let mut is_in_string = false;
    let mut is_escaped = false;
    let mut copied = 0;
    for (at, byte) in bytes.iter().enumerate() {
        match *byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_in_string = !is_in_string,
            _ if is_in_string => {}
            b' ' | b'\t' | b'\r' | b'\n' => {
                compacted.push_str(&text[copied..at]);
                copied = at + 1;
            }
            b'[' | b'{' if depth == MAX_DEPTH => return Err(too_deep()),
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth -= 1,
            _ => {}
        }
    }
    compacted.push_str(&text[copied..]);
    Ok(compacted)
}

pub(crate) fn quote(text: &str) -> String {
    serde_json::to_string(text).expect("a string serializes to JSON")
}

pub(super) fn too_deep() -> Mismatch {
    Mismatch::new("it is nested too deeply")
}

pub(super) fn too_large() -> Mismatch {
    Mismatch::new("it is too large to convert")
}

/// The output of a decoder. Its limits on size and depth are what ends the decoding of a hostile record.
pub(super) struct JsonWriter {
    text: String,
    depth: usize,
    max_bytes: usize,
}

impl JsonWriter {
    /// A few bytes can claim to be billions of nulls, so a small record may not fill the whole of `MAX_BYTES`.
    pub(super) fn for_input(input: &[u8]) -> JsonWriter {
        JsonWriter {
            text: String::new(),
            depth: 0,
            max_bytes: MAX_BYTES.min((256 << 10) + 1024 * input.len()),
        }
    }

    /// Writes a number, a boolean or `null`.
    pub(super) fn write_literal(&mut self, literal: impl Display) -> Result<(), Mismatch> {
        if !self.text.is_empty() && !self.text.ends_with(['[', '{', ':']) {
            self.text.push(',');
        }
        _ = write!(self.text, "{literal}");
        self.check_space(0)
    }

    pub(super) fn write_text(&mut self, text: &str) -> Result<(), Mismatch> {
        self.check_space(text.len())?;
        self.write_literal(quote(text))
    }

    /// JSON has no numbers that are not finite, so those become strings, as in Protobuf's own mapping.
    pub(super) fn write_float<T: Copy + Debug + Into<f64>>(
        &mut self,
        number: T,
    ) -> Result<(), Mismatch> {
        let widened: f64 = number.into();
        if widened.is_finite() {
            self.write_literal(format_args!("{number:?}"))
        } else if widened.is_nan() {
            self.write_text("NaN")
        } else if widened > 0.0 {
            self.write_text("Infinity")
        } else {
            self.write_text("-Infinity")
        }
    }

    pub(super) fn write_key(&mut self, name: &str) -> Result<(), Mismatch> {
        self.write_text(name)?;
        self.text.push(':');
        Ok(())
    }

    /// Writes `{"hex": DIGITS}`, like binary keys and values in JSON lines.
    pub(super) fn write_hex(&mut self, bytes: &[u8]) -> Result<(), Mismatch> {
        self.check_space(2 * bytes.len())?;
        self.open('{')?;
        self.write_key("hex")?;
        self.write_text(&encode_hex(bytes))?;
        self.close('}')
    }

    pub(super) fn open(&mut self, bracket: char) -> Result<(), Mismatch> {
        if self.depth == MAX_DEPTH {
            return Err(too_deep());
        }
        self.depth += 1;
        self.write_literal(bracket)
    }

    pub(super) fn close(&mut self, bracket: char) -> Result<(), Mismatch> {
        self.depth -= 1;
        self.text.push(bracket);
        self.check_space(0)
    }

    pub(super) fn finish(self) -> String {
        self.text
    }

    fn check_space(&self, more_bytes: usize) -> Result<(), Mismatch> {
        if self.text.len() + more_bytes > self.max_bytes {
            return Err(too_large());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn deep_nesting_is_refused() {
        let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
        assert!(Json::parse(nested(MAX_DEPTH).as_bytes()).is_ok());
        assert!(Json::parse(nested(100_000).as_bytes()).is_err());
    }

    proptest! {
        #[test]
        fn compacting_changes_only_white_space(text in "[\\[\\]{}\",:\\\\ \n1é]{0,12}") {
            let value: Value = json!({ "a b": [text, 1.5, null] });
            prop_assert_eq!(compact(format!("{value:#}").as_bytes()).unwrap(), value.to_string());
            _ = Json::parse(text.as_bytes());
        }
    }
}
