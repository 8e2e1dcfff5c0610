//! Keeps the values of secret librdkafka properties out of command lines, results, reports and error messages.

use rdkafka::error::KafkaError;

use crate::error::BenchError;

/// What is shown instead of a secret.
const REDACTED: &str = "***";

/// Substrings of secret property names. They cover what librdkafka marks as sensitive, except file paths, plus Java's
/// JAAS line.
const SECRET_NAMES: [&str; 9] = [
    "password",
    "passphrase",
    "secret",
    "username",
    ".pem",
    "ssl_key",
    "ssl.keystore.key",
    "oauthbearer.config",
    "jaas.config",
];

pub(crate) fn is_secret(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    SECRET_NAMES.iter().any(|name| key.contains(name))
}

/// Returns the value, redacted if it is a secret.
pub(crate) fn redact_value(key: &str, value: &str) -> String {
    if is_secret(key) { REDACTED } else { value }.to_owned()
}

/// Redacts one command-line argument: `KEY=VALUE`, `-XKEY=VALUE` or `-X=KEY=VALUE`.
pub(crate) fn redact_word(word: &str) -> String {
    let mut key_start = 0;
    for (at, _) in word.match_indices('=') {
        let key = &word[key_start..at];
        if is_secret(key) && !key.contains('/') {
            return format!("{}={REDACTED}", &word[..at]);
        }
        key_start = at + 1;
    }
    word.to_owned()
}

/// Refuses a command line with a secret, which other users of the machine can read and which results record.
pub(crate) fn refuse_in_arguments(words: &[String]) -> Result<(), BenchError> {
    match words.iter().find(|word| redact_word(word) != **word) {
        None => Ok(()),
        Some(word) => Err(BenchError::Usage(format!(
            "{}: a secret is not accepted on the command line; put it in a file and pass --client-config FILE",
            redact_word(word)
        ))),
    }
}

/// Redacts a property that is not `KEY=VALUE`: of `sasl.password: hunter2` only the key is kept.
pub(crate) fn redact_malformed(line: &str) -> &str {
    let is_of_key = |letter: char| letter.is_ascii_alphanumeric() || "._".contains(letter);
    line.split(|letter| !is_of_key(letter))
        .next()
        .unwrap_or_default()
}

/// Redacts the value that the error for a rejected property quotes.
pub(crate) fn redact_error(error: KafkaError) -> KafkaError {
    match error {
        KafkaError::ClientConfig(code, reason, key, value) => {
            let value = redact_value(&key, &value);
            KafkaError::ClientConfig(code, reason, key, value)
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_redacted_in_every_spelling_and_nothing_else_is() {
        for key in [
            "sasl.password",
            "SASL.Password ",
            "ssl.key.password",
            "ssl.key.pem",
            "ssl.keystore.password",
            "sasl.oauthbearer.config",
            "sasl.oauthbearer.client.secret",
            "sasl.oauthbearer.assertion.private.key.passphrase",
            "sasl.jaas.config",
        ] {
            for flag in ["", "-X", "-X=", "-X "] {
                let redacted = redact_word(&format!("{flag}{key}=a=b/c"));
                assert_eq!(redacted, format!("{flag}{key}=***"));
            }
        }
        for word in [
            "linger.ms=5",
            "--name=secret",
            "--out=/secret/a=b",
            "secret",
        ] {
            assert_eq!(redact_word(word), word);
        }
    }
}
