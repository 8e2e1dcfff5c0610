//! The SASL mechanisms, under Kafka's names.

use std::fmt;
use std::str::FromStr;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mechanism {
    ScramSha256,
    ScramSha512,
    Plain,
    OauthBearer,
}

/// A name that is not one of [`Mechanism::ALL`]. It is not repeated, because a stranger may have sent it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown SASL mechanism; use SCRAM-SHA-256, SCRAM-SHA-512, PLAIN or OAUTHBEARER")]
pub struct UnknownMechanism;

impl Mechanism {
    pub const ALL: [Self; 4] = [
        Self::ScramSha256,
        Self::ScramSha512,
        Self::Plain,
        Self::OauthBearer,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::ScramSha256 => "SCRAM-SHA-256",
            Self::ScramSha512 => "SCRAM-SHA-512",
            Self::Plain => "PLAIN",
            Self::OauthBearer => "OAUTHBEARER",
        }
    }
}

/// Accepts upper and lower case.
impl FromStr for Mechanism {
    type Err = UnknownMechanism;

    fn from_str(name: &str) -> Result<Self, UnknownMechanism> {
        let mut all = Self::ALL.into_iter();
        all.find(|mechanism| mechanism.name().eq_ignore_ascii_case(name))
            .ok_or(UnknownMechanism)
    }
}

impl fmt::Display for Mechanism {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(self.name())
    }
}
