//! Kafka's `ssl.principal.mapping.rules`: a list of `RULE:pattern/replacement/[LU]` and `DEFAULT`.

use std::str::FromStr;

use chronik_regex::{Captures, Regex, compile, compile_anchored};

use super::Error;
use crate::sasl::check_user;

const MAX_COMPILED_PATTERN_BYTES: usize = 256 << 10;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("rule {number}: {problem}")]
pub struct RulesError {
    number: usize,
    problem: String,
}

/// The first rule that matches the whole subject decides. The default keeps every subject as it is.
#[derive(Clone, Debug)]
pub struct Rules(Vec<Rule>);

#[derive(Clone, Debug)]
enum Rule {
    Default,
    Replace(Replace),
}

impl Default for Rules {
    fn default() -> Self {
        Self(vec![Rule::Default])
    }
}

/// A text without any rule means `DEFAULT`.
impl FromStr for Rules {
    type Err = RulesError;

    fn from_str(mut text: &str) -> Result<Self, RulesError> {
        let mut rules = Vec::new();
        loop {
            text = text.trim_start_matches(|character: char| {
                character == ',' || character.is_whitespace()
            });
            if text.is_empty() {
                return Ok(if rules.is_empty() {
                    Self::default()
                } else {
                    Self(rules)
                });
            }
            let number = rules.len() + 1;
            let (rule, rest) =
                parse_rule(text).map_err(|problem| RulesError { number, problem })?;
            rules.push(rule);
            text = rest;
        }
    }
}

impl Rules {
    /// Returns the user name, without `User:`.
    pub fn map(&self, subject: &str) -> Result<String, Error> {
        let user = self.0.iter().find_map(|rule| match rule {
            Rule::Default => Some(subject.to_owned()),
            Rule::Replace(replace) => replace.apply(subject),
        });
        let user = user.ok_or_else(|| Error::NoMatchingRule(subject.to_owned()))?;
        check_user(&user).map_err(|_| Error::UnusableName(subject.to_owned()))?;
        Ok(user)
    }
}

/// Returns the rule that `text` begins with, and the rest.
fn parse_rule(text: &str) -> Result<(Rule, &str), String> {
    let syntax = "write `RULE:pattern/replacement/`, optionally followed by L or U, or `DEFAULT`, \
                  with commas between rules and `\\/` for a slash";
    let split_at_comma = |text| str::split_once(text, ',').unwrap_or((text, ""));
    let Some(text) = text.strip_prefix("RULE:") else {
        return match split_at_comma(text) {
            (word, rest) if word.trim_end() == "DEFAULT" => Ok((Rule::Default, rest)),
            _ => Err(syntax.to_owned()),
        };
    };

    let (pattern, text) = split_at_slash(text).ok_or(syntax)?;
    let (replacement, text) = split_at_slash(text).ok_or(syntax)?;
    let (flag, rest) = split_at_comma(text);
    let change_case: fn(&str) -> String = match flag.trim_end() {
        "" => str::to_owned,
        "L" => str::to_lowercase,
        "U" => str::to_uppercase,
        _ => return Err(syntax.to_owned()),
    };

    let explain = |error: chronik_regex::Error| format!("invalid pattern: {error}");
    let search = compile(pattern, MAX_COMPILED_PATTERN_BYTES).map_err(explain)?;
    let replace = Replace {
        whole: compile_anchored(pattern, MAX_COMPILED_PATTERN_BYTES).map_err(explain)?,
        replacement: parse_replacement(replacement, &search).ok_or(
            "a `$` in the replacement names no group of the pattern; write `\\$` for a dollar sign",
        )?,
        search,
        change_case,
    };
    Ok((Rule::Replace(replace), rest))
}

/// Splits at the first slash that is not escaped.
fn split_at_slash(text: &str) -> Option<(&str, &str)> {
    let mut characters = text.char_indices();
    loop {
        match characters.next()? {
            (index, '/') => return Some((&text[..index], &text[index + 1..])),
            (_, '\\') => _ = characters.next(),
            _ => {}
        }
    }
}

#[derive(Clone, Debug)]
enum Piece {
    Literal(char),
    Group(usize),
}

/// Java's syntax: `\x` is `x`, and `$1` and `${name}` are groups.
fn parse_replacement(text: &str, pattern: &Regex) -> Option<Vec<Piece>> {
    let groups = pattern.captures_len();
    let to_digit = |character: &char| character.to_digit(10).map(|digit| digit as usize);
    let mut characters = text.chars().peekable();
    let mut pieces = Vec::new();
    while let Some(character) = characters.next() {
        pieces.push(match character {
            '\\' => Piece::Literal(characters.next()?),
            '$' if characters.next_if_eq(&'{').is_some() => {
                let name: String =
                    std::iter::from_fn(|| characters.next_if(|&next| next != '}')).collect();
                characters.next()?;
                Piece::Group(
                    pattern
                        .capture_names()
                        .position(|group| group == Some(name.as_str()))?,
                )
            }
            // Kafka keeps a reference to a group that does not exist as text.
            '$' if to_digit(characters.peek()?)? >= groups => Piece::Literal('$'),
            '$' => {
                let mut group = 0;
                while let Some(digit) = characters.peek().and_then(to_digit)
                    && group * 10 + digit < groups
                {
                    group = group * 10 + digit;
                    characters.next();
                }
                Piece::Group(group)
            }
            _ => Piece::Literal(character),
        });
    }

    Some(pieces)
}

#[derive(Clone, Debug)]
struct Replace {
    whole: Regex,
    search: Regex,
    replacement: Vec<Piece>,
    change_case: fn(&str) -> String,
}

impl Replace {
    /// Kafka tests the whole subject, and then calls Java's `replaceAll`. That searches anew, and unlike the `replace_all`
    /// of Rust it also finds an empty match right after another match.
    fn apply(&self, subject: &str) -> Option<String> {
        if !self.whole.is_match(subject) {
            return None;
        }

        let mut user = String::new();
        let mut copied = 0;
        let mut next = Some(0);
        while let Some(captures) = next.and_then(|start| self.search.captures_at(subject, start)) {
            let found = captures.get(0)?;
            user.push_str(&subject[copied..found.start()]);
            self.expand(&captures, &mut user);
            copied = found.end();
            next = Some(copied);
            if found.is_empty() {
                next = subject[copied..]
                    .chars()
                    .next()
                    .map(|skipped| copied + skipped.len_utf8());
            }
        }

        user.push_str(&subject[copied..]);
        Some((self.change_case)(&user))
    }

    fn expand(&self, captures: &Captures<'_>, user: &mut String) {
        for piece in &self.replacement {
            match *piece {
                Piece::Literal(character) => user.push(character),
                Piece::Group(group) => user.extend(captures.get(group).map(|found| found.as_str())),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(rules: &str, subject: &str) -> Result<String, Error> {
        rules.parse::<Rules>().unwrap().map(subject)
    }

    #[test]
    fn the_first_rule_that_matches_the_whole_subject_decides() {
        let list = " RULE:^CN=(.*?),OU=apps$/$1/L , ,RULE:CN=([^,]+),OU=([^,]+)/$1@$2/U,\nDEFAULT,";
        for (rules, subject, user) in [
            (list, "CN=Billing,OU=apps", "billing"),
            (list, "CN=Ann,OU=ops", "ANN@OPS"),
            (list, "CN=Ann,OU=ops,O=x", "CN=Ann,OU=ops,O=x"),
            ("", "CN=a", "CN=a"),
            (r"RULE:CN=(.*)\/(.*)/$2\/$1\$/", "CN=a/b", "b/a$"),
            (r"RULE:CN=((\\,|\w)+),.*/$1/", r"CN=a\,b,O=c", r"a\,b"),
            ("RULE:CN=(?<name>.*)/${name}_$1x$12$2/", "CN=a", "a_axa2$2"),
            ("RULE:CN=(b)?(a)/$1$2/", "CN=a", "a"),
            // The results of Java's `replaceAll`.
            ("RULE:(.*)/x$1/", "CN=a", "xCN=ax"),
            ("RULE:CN=(.*?)/$1/", "CN=a", "a"),
        ] {
            assert_eq!(map(rules, subject).as_deref(), Ok(user), "{rules}");
        }
    }

    #[test]
    fn a_subject_without_a_name_is_refused() {
        assert_eq!(
            map("RULE:CN=a|x/a/", "CN=ab"),
            Err(Error::NoMatchingRule("CN=ab".into()))
        );
        assert_eq!(
            map("RULE:CN=.*//,DEFAULT", "CN=a"),
            Err(Error::UnusableName("CN=a".into()))
        );
        assert_eq!(map("DEFAULT", ""), Err(Error::UnusableName(String::new())));
    }

    #[test]
    fn an_error_names_the_rule() {
        for bad in [
            "default",
            "DEFAULT/L",
            "RULE:a/b",
            "RULE:a/b/LU",
            "RULE:a/b/ DEFAULT",
            "RULE:a)(/b/",
            "RULE:(?=a)/b/",
            "RULE:a/$/",
            "RULE:a/${b}/",
        ] {
            let error = format!("DEFAULT,{bad}").parse::<Rules>().unwrap_err();
            assert!(error.to_string().starts_with("rule 2: "), "{bad}: {error}");
        }
    }
}
