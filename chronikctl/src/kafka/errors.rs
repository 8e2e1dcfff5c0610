//! Maps Kafka error codes to failures with a code and a hint.

use chronik_admin::Code;
use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;

use crate::exit::Failure;

/// Fails for every error code but 0.
pub(crate) fn check(error_code: i16, what: &str, message: Option<&str>) -> Result<(), Failure> {
    match error_code {
        0 => Ok(()),
        _ => Err(rejection(error_code, what, message)),
    }
}

/// Checks one item of a batched response, given its error code and the broker's message.
pub(crate) fn outcome(
    error_code: i16,
    noun: &str,
    name: &str,
    message: Option<&StrBytes>,
) -> Result<(), Failure> {
    check(
        error_code,
        &format!("{noun} {name}"),
        message.map(|text| &**text),
    )
}

/// Builds a failure from an error code, the subject of the request, and the broker's message if any.
pub(crate) fn rejection(error_code: i16, what: &str, message: Option<&str>) -> Failure {
    let name = ResponseError::try_from_code(error_code).map_or_else(
        || format!("Kafka's error {error_code}"),
        |error| lowercase_words(&format!("{error:?}")),
    );
    let (code, hint) = classify(error_code);
    let text = match message {
        // For some denials, Kafka's message is a dump of the whole request.
        Some(message) if code == Code::PermissionDenied && message.starts_with("Request ") => {
            format!("{what}: {name}")
        }
        Some(message) if !message.is_empty() => quote_broker(what, message, &name),
        _ => format!("{what}: {name}"),
    };
    if error_code == ResponseError::UnsupportedVersion.code() {
        return Failure::not_offered(text);
    }
    Failure::new(code, text).hint(hint)
}

/// Adds the subject and the name of the error to a broker's message, unless it has their words already.
fn quote_broker(what: &str, message: &str, name: &str) -> String {
    // Kafka writes `Topic 'orders' already exists.`
    let plain = message.to_lowercase().replace('\'', "");
    let text = if plain.contains(&what.to_lowercase()) {
        message.to_owned()
    } else {
        format!("{what}: {message}")
    };

    let words: Vec<&str> = plain.split([' ', '.', ',', ':']).collect();
    if name.split(' ').all(|word| words.contains(&word)) {
        return text;
    }
    format!("{text} ({name})")
}

/// Whether a retry may succeed, for example after a leader change or topic creation.
pub(crate) fn is_retriable(error_code: i16) -> bool {
    ResponseError::try_from_code(error_code).is_some_and(|error| error.is_retriable())
}

fn classify(error_code: i16) -> (Code, &'static str) {
    match error_code {
        3 | 100 => (Code::NotFound, "chronikctl topic list"),
        69 => (Code::NotFound, "chronikctl group list"),
        36 => (Code::AlreadyExists, "chronikctl topic list"),
        5 | 6 | 14 | 15 | 16 | 19 | 20 | 41 => (Code::NoLeader, "chronikctl health"),
        7 => (Code::Deadline, "chronikctl health"),
        10 | 17 | 18 | 37 | 38 | 39 | 40 | 42 | 44 | 60 => (Code::InvalidArgument, ""),
        29 => (
            Code::PermissionDenied,
            "an ACL on the topic is missing or denies this; see chronikctl acl list, and on Chronik also chronikctl can-i --help",
        ),
        30 => (
            Code::PermissionDenied,
            "an ACL on the group is missing or denies this; see chronikctl acl list, and on Chronik also chronikctl can-i --help",
        ),
        31 => (
            Code::PermissionDenied,
            "an ACL on the cluster is missing or denies this; see chronikctl acl list, and on Chronik also chronikctl can-i --help",
        ),
        53 => (
            Code::PermissionDenied,
            "an ACL on the transactional id is missing or denies this; see chronikctl acl list, and on Chronik also chronikctl can-i --help",
        ),
        68 => (Code::Blocked, "stop its members first"),
        _ => (Code::Internal, ""),
    }
}

/// `UnknownTopicOrPartition` as `unknown topic or partition`.
fn lowercase_words(name: &str) -> String {
    let mut text = String::new();
    for character in name.chars() {
        if character.is_uppercase() && !text.is_empty() {
            text.push(' ');
        }
        text.extend(character.to_lowercase());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejection_says_nothing_twice() {
        for message in [
            "topic orders already exists",
            "Topic 'orders' already exists.",
        ] {
            let failure = rejection(36, "topic orders", Some(message));
            assert_eq!(failure.error.message, message);
        }

        let failure = rejection(44, "topic orders", Some("too large"));
        assert_eq!(
            failure.error.message,
            "topic orders: too large (policy violation)"
        );
    }

    #[test]
    fn a_denial_leaves_out_the_dump_of_the_request() {
        let failure = rejection(
            31,
            "reassignment",
            Some("Request Request(processor=1) is not authorized."),
        );
        assert_eq!(
            failure.error.message,
            "reassignment: cluster authorization failed"
        );
    }

    #[test]
    fn a_rejection_has_a_message_a_code_and_a_hint() {
        let failure = rejection(3, "topic orders", None);
        assert_eq!(
            failure.error.message,
            "topic orders: unknown topic or partition"
        );
        assert_eq!(
            (failure.code(), failure.error.hint.as_str()),
            (1, "chronikctl topic list")
        );
        assert!(is_retriable(6) && !is_retriable(36));
        assert!(check(0, "nothing", None).is_ok());
    }
}
