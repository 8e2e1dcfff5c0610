//! Compiles regular expressions that were written for Kafka: subscriptions, filters and principal mapping rules.
//!
//! Kafka uses RE2 and Java's dialect. Both take the text between `\Q` and `\E` literally, which is what Java's
//! `Pattern.quote` produces. `regex-lite` lacks that syntax, so it is rewritten here.

pub use regex_lite::{Captures, Error, Regex};
use regex_lite::{RegexBuilder, escape};

/// Compiles a pattern that may match any part of a text. `max_bytes` limits its compiled size.
pub fn compile(pattern: &str, max_bytes: usize) -> Result<Regex, Error> {
    build(&expand_quotes(pattern), max_bytes)
}

/// Compiles a pattern that must match the whole text.
pub fn compile_anchored(pattern: &str, max_bytes: usize) -> Result<Regex, Error> {
    let pattern = expand_quotes(pattern);

    // On its own first: `a)|(b` would be valid between the anchors, and escape them.
    build(&pattern, max_bytes)?;
    build(&format!(r"\A(?:{pattern})\z"), max_bytes)
}

fn build(pattern: &str, max_bytes: usize) -> Result<Regex, Error> {
    RegexBuilder::new(pattern).size_limit(max_bytes).build()
}

/// Replaces each quoted part with its escaped text. A quote without `\E` lasts to the end of the pattern.
fn expand_quotes(pattern: &str) -> String {
    let mut expanded = String::with_capacity(pattern.len());
    let mut characters = pattern.chars();
    while let Some(character) = characters.next() {
        if character != '\\' {
            expanded.push(character);
        } else if let Some(rest) = characters.as_str().strip_prefix('Q') {
            let (quoted, rest) = rest.split_once(r"\E").unwrap_or((rest, ""));
            expanded.push_str(&escape(quoted));
            characters = rest.chars();
        } else {
            // The escaped character may be a backslash, which must not start a quote.
            expanded.push(character);
            expanded.extend(characters.next());
        }
    }
    expanded
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn matches(pattern: &str, text: &str) -> bool {
        compile_anchored(pattern, 1 << 20).unwrap().is_match(text)
    }

    #[test]
    fn only_the_quoted_part_is_literal() {
        assert!(matches(r"\Qa.b\E.*", "a.b-1"));
        assert!(!matches(r"\Qa.b\E.*", "a-b-1"));
        assert!(matches(r".\Q)|(", "a)|("));
        assert!(matches(r"\\Q.", r"\Qa"));
        assert!(compile_anchored("a)|(b", 1 << 20).is_err());
    }

    proptest! {
        #[test]
        fn a_text_that_java_has_quoted_matches_itself(text in r"([\\QEé]|[ -~]){0,20}") {
            let pattern = format!(r"\Q{}\E", text.replace(r"\E", r"\E\\E\Q"));
            prop_assert!(matches(&pattern, &text));
            prop_assert!(expand_quotes(&text).len() <= 2 * text.len());
        }
    }
}
