//! Keys, values and headers in JSON lines, as `consume` and `chronik-server wal dump` write and `produce` reads them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A string if the bytes are UTF-8, and hex digits otherwise.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(untagged, deny_unknown_fields)]
#[serde(expecting = r#"expected a string or {"hex": DIGITS}"#)]
pub(crate) enum Field {
    Text(String),
    Binary { hex: String },
}

impl Field {
    pub(crate) fn of(bytes: &[u8]) -> Field {
        match str::from_utf8(bytes) {
            Ok(text) => Field::Text(text.to_owned()),
            Err(_) => Field::Binary {
                hex: encode_hex(bytes),
            },
        }
    }

    pub(crate) fn into_bytes(self) -> Result<Vec<u8>, &'static str> {
        let hex = match self {
            Field::Text(text) => return Ok(text.into_bytes()),
            Field::Binary { hex } => hex,
        };
        let digit = |byte: &u8| char::from(*byte).to_digit(16);
        let bytes = hex
            .as_bytes()
            .chunks(2)
            .map(|pair| Some((digit(pair.first()?)? << 4 | digit(pair.get(1)?)?) as u8));
        let bytes: Option<Vec<u8>> = bytes.collect();
        bytes.ok_or("expected pairs of hex digits")
    }
}

pub(crate) fn encode_hex(bytes: &[u8]) -> String {
    let nibbles = bytes.iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
    let digits = nibbles.filter_map(|nibble| char::from_digit(nibble.into(), 16));
    digits.collect()
}
