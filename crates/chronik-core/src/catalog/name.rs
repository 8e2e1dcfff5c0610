//! Which topic names are legal, by Kafka's rules.

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidTopicName {
    #[error("a topic name must not be empty")]
    Empty,
    #[error("a topic name must not be '.' or '..'")]
    Dots,
    #[error("a topic name has at most {MAX_LEN} characters, this one has {0}")]
    TooLong(usize),
    #[error("a topic name may contain only letters, digits, '.', '_' and '-', not {0:?}")]
    Character(char),
    #[error("the name is reserved for a coordinator, which creates that topic itself")]
    Reserved,
}

pub const CONSUMER_OFFSETS: &str = "__consumer_offsets";
pub const TRANSACTION_STATE: &str = "__transaction_state";

const MAX_LEN: usize = 249;

pub fn check(name: &str) -> Result<(), InvalidTopicName> {
    match name {
        "" => return Err(InvalidTopicName::Empty),
        "." | ".." => return Err(InvalidTopicName::Dots),
        _ if name.len() > MAX_LEN => return Err(InvalidTopicName::TooLong(name.len())),
        _ => {}
    }
    match name
        .chars()
        .find(|c| !c.is_ascii_alphanumeric() && !matches!(c, '.' | '_' | '-'))
    {
        Some(character) => Err(InvalidTopicName::Character(character)),
        None => Ok(()),
    }
}

/// Whether the name is that of an internal topic. One that differs only in '.' and '_' would block that topic too.
pub fn is_reserved(name: &str) -> bool {
    [CONSUMER_OFFSETS, TRANSACTION_STATE].contains(&name.replace('.', "_").as_str())
}
