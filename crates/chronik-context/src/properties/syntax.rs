//! Parses the text of `client.properties` and `kcat.conf`, and a JAAS line. No error quotes the text, which has secrets.

use std::iter::Peekable;
use std::str::Chars;

use chronik_security::Secret;

/// Only librdkafka has these properties, and in its files a backslash is an ordinary character.
const WITHOUT_ESCAPES: [&str; 3] = [
    "sasl.username",
    "sasl.password",
    "sasl.oauthbearer.client.secret",
];

/// Returns the names and values of a properties file, in order.
pub(super) fn parse_file(text: &str) -> Result<Vec<(String, Secret)>, String> {
    let mut properties = Vec::new();
    let mut lines = text
        .trim_start_matches('\u{feff}')
        .lines()
        .map(str::trim)
        .enumerate();
    while let Some((index, line)) = lines.next() {
        if line.is_empty() || line.starts_with(['#', '!']) {
            continue;
        }

        let number = index + 1;
        let Some((name, value)) = split_property(line) else {
            return Err(format!("line {number} is not KEY=VALUE"));
        };
        if WITHOUT_ESCAPES.contains(&name) {
            properties.push((name.to_owned(), Secret::new(value)));
            continue;
        }

        let mut joined = String::new();
        let mut part = value;
        while let Some(start) = strip_continuation(part) {
            joined.push_str(start);
            part = lines.next().map_or("", |(_, line)| line);
        }
        joined.push_str(part);

        let value =
            unescape(&joined).ok_or_else(|| format!("line {number} has an invalid \\u escape"))?;
        properties.push((name.to_owned(), Secret::new(value)));
    }
    Ok(properties)
}

/// Splits `KEY=VALUE`, or Java's `KEY: VALUE`.
pub(super) fn split_property(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.split_once(['=', ':'])?;
    let name = name.trim();
    if name.is_empty() || name.contains(char::is_whitespace) {
        return None;
    }
    Some((name, value.trim()))
}

/// A line continues on the next one if it ends with an odd number of backslashes.
fn strip_continuation(line: &str) -> Option<&str> {
    let backslashes = line.len() - line.trim_end_matches('\\').len();
    if backslashes % 2 == 1 {
        line.strip_suffix('\\')
    } else {
        None
    }
}

/// Java escapes UTF-16 code units, so one character may take two escapes.
fn unescape(value: &str) -> Option<String> {
    let mut units: Vec<u16> = Vec::new();
    let mut letters = value.chars();
    while let Some(mut letter) = letters.next() {
        if letter == '\\' {
            letter = match letters.next()? {
                'u' => {
                    let digits: String = letters.by_ref().take(4).collect();
                    units.push(u16::from_str_radix(&digits, 16).ok()?);
                    continue;
                }
                'f' => '\u{c}',
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                other => other,
            };
        }
        units.extend_from_slice(letter.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16(&units).ok()
}

/// Returns the options of `LoginModule required name="value" ...;`.
pub(super) fn parse_jaas(line: &str) -> Option<Vec<(String, Secret)>> {
    let mut letters = line.trim().strip_suffix(';')?.chars().peekable();
    let _module = read_word(&mut letters)?;
    let _control_flag = read_word(&mut letters)?;

    let mut options = Vec::new();
    while letters.peek().is_some() {
        let name = read_word(&mut letters)?;
        letters.next_if_eq(&'=')?;
        options.push((name, Secret::new(read_word(&mut letters)?)));
    }
    Some(options)
}

/// Reads a quoted or a bare word, and the white space around it.
fn read_word(letters: &mut Peekable<Chars<'_>>) -> Option<String> {
    skip_spaces(letters);
    let mut word = String::new();
    if let Some(quote) = letters.next_if(|letter| matches!(letter, '"' | '\'')) {
        loop {
            match letters.next()? {
                '\\' => word.push(letters.next()?),
                letter if letter == quote => break,
                letter => word.push(letter),
            }
        }
    } else {
        let is_of_word = |letter: &char| !letter.is_whitespace() && *letter != '=';
        word.push(letters.next_if(is_of_word)?);
        while let Some(letter) = letters.next_if(is_of_word) {
            word.push(letter);
        }
    }

    skip_spaces(letters);
    Some(word)
}

fn skip_spaces(letters: &mut Peekable<Chars<'_>>) {
    while letters.next_if(|letter| letter.is_whitespace()).is_some() {}
}
