//! The user name of a client certificate: its subject as Kafka prints it, changed by mapping rules.

mod rules;
mod subject;

pub use rules::{Rules, RulesError};
pub(crate) use subject::format_name;
pub use subject::subject;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("the certificate's subject cannot be read or is too long")]
    Subject,
    #[error(
        "no principal mapping rule matches the subject {0:?}; add a rule, or end the list with DEFAULT"
    )]
    NoMatchingRule(String),
    #[error(
        "the user name for the subject {0:?} is empty, too long, or contains a control character"
    )]
    UnusableName(String),
}
