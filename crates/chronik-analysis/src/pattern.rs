//! Patterns of names, in which `*` stands for any text. A dot is only a dot, so `shop.*` does not match `shopping`.

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a pattern; write a name in which * stands for any text, such as shop.* or * alone"
)]
pub struct InvalidPattern(String);

/// Rejects the characters that no topic name has, and the start of a regular expression.
pub fn check(pattern: &str) -> Result<(), InvalidPattern> {
    let is_valid = pattern
        .chars()
        .all(|letter| letter.is_ascii_alphanumeric() || "._-*".contains(letter));
    if !is_valid || pattern.is_empty() || pattern.starts_with(".*") {
        return Err(InvalidPattern(pattern.to_owned()));
    }
    Ok(())
}

pub fn matches(pattern: &str, name: &str) -> bool {
    let Some((prefix, after_prefix)) = pattern.split_once('*') else {
        return pattern == name;
    };
    let (middle, suffix) = after_prefix.rsplit_once('*').unwrap_or(("", after_prefix));
    let Some(rest) = name.strip_prefix(prefix) else {
        return false;
    };
    let Some(mut rest) = rest.strip_suffix(suffix) else {
        return false;
    };

    // The first occurrence of each piece leaves the most room for the later ones.
    for piece in middle.split('*') {
        match rest.split_once(piece) {
            Some((_, after)) => rest = after,
            None => return false,
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_any_text() {
        for (pattern, name, expected) in [
            ("orders", "orders", true),
            ("orders", "orders-old", false),
            ("*", "", true),
            ("**", "orders", true),
            ("shop.*", "shop.", true),
            ("shop.*", "shopping", false),
            ("*-changelog", "app-changelog", true),
            ("*-changelog", "app-changelog-2", false),
            ("ab*ba", "aba", false),
            ("a*b*c*d", "a-c-b-c-d", true),
            ("a*b*c*d", "a-c-b-d", false),
        ] {
            assert_eq!(matches(pattern, name), expected, "{pattern} {name}");
        }
    }

    #[test]
    fn a_regular_expression_is_not_a_pattern() {
        for text in ["", ".*", "^shop", "a|b"] {
            assert!(check(text).is_err(), "{text}");
        }
        assert_eq!(check("shop.*"), Ok(()));
    }
}
