//! APIs and error codes, under the names that users write.

use std::fmt;
use std::str::FromStr;

use heck::{ToShoutySnakeCase, ToSnakeCase};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::ApiKey;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::{Rule, RuleError};

/// An API key, written like `offset_commit`, or as a number if it has no name yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Api(pub i16);

/// An error code, written like `NOT_ENOUGH_REPLICAS`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ErrorCode(pub i16);

impl Api {
    pub(crate) fn key(self) -> Option<ApiKey> {
        ApiKey::try_from(self.0).ok()
    }

    pub fn is_any(self, keys: &[ApiKey]) -> bool {
        self.key().is_some_and(|key| keys.contains(&key))
    }

    pub(crate) fn is_sasl(self) -> bool {
        self.is_any(&[ApiKey::SaslHandshake, ApiKey::SaslAuthenticate])
    }

    /// Whether the proxy observes what the broker stores for this API.
    pub(crate) fn is_write(self) -> bool {
        self.is_any(&[
            ApiKey::Produce,
            ApiKey::OffsetCommit,
            ApiKey::TxnOffsetCommit,
            ApiKey::EndTxn,
        ])
    }
}

impl From<ApiKey> for Api {
    fn from(key: ApiKey) -> Self {
        Self(key as i16)
    }
}

impl fmt::Display for Api {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.key() {
            Some(key) => f.pad(&format!("{key:?}").to_snake_case()),
            None => self.0.fmt(f),
        }
    }
}

impl FromStr for Api {
    type Err = RuleError;

    fn from_str(text: &str) -> Result<Self, RuleError> {
        if let Ok(key) = text.parse() {
            return Ok(Self(key));
        }

        let name = text.to_snake_case();
        ApiKey::iter().map(Self::from).find(|api| api.to_string() == name).ok_or_else(|| {
            RuleError(format!("`{text}` is not a Kafka API; write a name such as produce, fetch or offset_commit"))
        })
    }
}

impl ErrorCode {
    /// Whether the protocol tells clients to try again.
    pub fn is_retriable(self) -> bool {
        ResponseError::try_from_code(self.0).is_some_and(|error| error.is_retriable())
    }

    pub(crate) fn is_any(self, errors: &[ResponseError]) -> bool {
        errors.iter().any(|error| error.code() == self.0)
    }
}

impl From<ResponseError> for ErrorCode {
    fn from(error: ResponseError) -> Self {
        Self(error.code())
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match ResponseError::try_from_code(self.0) {
            None => f.pad("NONE"),
            Some(ResponseError::Unknown(code)) => code.fmt(f),
            Some(error) => f.pad(&format!("{error:?}").to_shouty_snake_case()),
        }
    }
}

impl FromStr for ErrorCode {
    type Err = RuleError;

    fn from_str(text: &str) -> Result<Self, RuleError> {
        if let Ok(code) = text.parse() {
            return Ok(Self(code));
        }

        let name = text.to_shouty_snake_case();
        (-1..=255)
            .map(Self)
            .find(|code| code.to_string() == name)
            .ok_or_else(|| {
                RuleError(format!(
                    "`{text}` is not a Kafka error code; write a name such as NOT_ENOUGH_REPLICAS"
                ))
            })
    }
}

macro_rules! serialize_as_text {
    ($($type:ty),*) => {$(
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
            }
        }
    )*};
}

serialize_as_text!(Api, ErrorCode, Rule);
