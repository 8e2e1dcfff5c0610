//! Golden files: command lines, and output normalized to be the same in every run.

use std::collections::BTreeMap;

/// Prefix of a command line.
pub(super) const PROMPT: &str = "$ ";

/// Prefix of a setup command line.
pub(super) const FIRST: &str = "# First: ";

/// Returns the setup command lines, which run first and whose output is not shown.
pub(super) fn preparations(golden: &str) -> impl Iterator<Item = &str> {
    golden.lines().filter_map(|line| line.strip_prefix(FIRST))
}

/// Returns the command lines of a golden file.
pub(super) fn typed(golden: &str) -> Vec<String> {
    let lines: Vec<&str> = golden.lines().collect();
    let mut typed = Vec::new();
    for (number, line) in lines.iter().enumerate() {
        // A command's output may end with a suggestion of what to run next, which has the same prompt.
        let follows_output = number >= 2
            && lines[number - 1].is_empty()
            && !lines[number - 2].starts_with("--- exit")
            && !lines[number - 2].starts_with(PROMPT);
        if let Some(command) = line.strip_prefix(PROMPT)
            && !follows_output
        {
            typed.push(command.to_owned());
        }
    }
    typed
}

/// Splits a line into words; text in single quotes is one word.
pub(super) fn words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut is_quoted = false;
    for character in line.chars() {
        match character {
            '\'' => {
                is_quoted = !is_quoted;
                word.get_or_insert_default();
            }
            ' ' if !is_quoted => words.extend(word.take()),
            other => word.get_or_insert_default().push(other),
        }
    }

    words.extend(word);
    words
}

/// Describes the first line that differs.
pub(super) fn difference(expected: &str, present: &str) -> Option<String> {
    if expected == present {
        return None;
    }

    let mut typed = "";
    let mut old = expected.lines();
    let mut new = present.lines();
    loop {
        let was = old.next();
        let is = new.next();
        if let Some(line) = is.filter(|line| line.starts_with(PROMPT)) {
            typed = line;
        }
        if was != is {
            let shown = |line: Option<&str>| line.unwrap_or("(the end)").to_owned();
            return Some(format!(
                "after `{typed}`\n  expected: {}\n  present:  {}",
                shown(was),
                shown(is)
            ));
        }
        was?;
    }
}

/// Replaces what differs from run to run with placeholders: ports, directories, current timestamps, newly generated
/// ids, and measured durations.
pub(super) fn normalized(text: &str, names: &BTreeMap<String, String>) -> String {
    let mut normalized = text.to_owned();
    for (present, name) in names {
        normalized = normalized.replace(present.as_str(), name);
    }

    let normalized = replace_shape(&normalized, "####-##-##T##:##:##.###Z", "NOW", is_now);
    let normalized = replace_shape(&normalized, "##:##:## UTC", "HH:MM:SS UTC", |_| true);
    let uuid = "xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx";
    let normalized = replace_shape(&normalized, uuid, "UUID", |_| true);
    let normalized = replace_shape(&normalized, "CA xxxxxxxxxxxxxxxx", "CA RANDOM", |_| true);
    let lines = normalized.lines().map(|line| spans(line) + "\n");
    lines.collect()
}

/// Removes lines like `23 of 33 requests, 9.1/s, about 1s left`, which appear only if the machine is slow.
pub(super) fn without_progress(text: &str) -> String {
    let lines = text.split_inclusive('\n');
    lines.filter(|line| !is_progress(line)).collect()
}

fn is_progress(line: &str) -> bool {
    let count = line.split([',', ';']).next().unwrap_or_default();
    let words: Vec<&str> = count.split_whitespace().collect();
    let [done, "of", total, _noun] = words[..] else {
        return false;
    };
    done.parse::<u64>().is_ok() && total.parse::<u64>().is_ok()
}

/// Fake timestamps are in other years.
fn is_now(time: &str) -> bool {
    !["2025-", "2100-"].iter().any(|year| time.starts_with(year))
}

/// Replaces text that matches a pattern: `#` stands for a digit, `x` for a hexadecimal one.
fn replace_shape(text: &str, shape: &str, name: &str, is_meant: impl Fn(&str) -> bool) -> String {
    let fits = |candidate: &str| {
        candidate.len() == shape.len()
            && candidate
                .bytes()
                .zip(shape.bytes())
                .all(|(byte, wanted)| match wanted {
                    b'#' => byte.is_ascii_digit(),
                    b'x' => byte.is_ascii_hexdigit(),
                    other => byte == other,
                })
    };

    let mut replaced = String::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        match rest.get(..shape.len()) {
            Some(candidate) if fits(candidate) && is_meant(candidate) => {
                replaced.push_str(name);
                rest = &rest[shape.len()..];
            }
            _ => {
                replaced.push(first);
                rest = &rest[first.len_utf8()..];
            }
        }
    }

    replaced
}

/// Masks measured durations, and sizes that depend on how well timestamps compress.
fn spans(line: &str) -> String {
    if line.starts_with("    \"bytes\": ") {
        return "    \"bytes\": SIZE,".to_owned();
    }

    let mut line = line.to_owned();
    if let Some((before, _)) = line.split_once(".tar.gz (") {
        line = format!("{before}.tar.gz (SIZE)");
    }

    for key in ["took_ms", "produced_per_second", "consumed_per_second"] {
        let key = format!("\"{key}\": ");
        if let Some((before, after)) = line.clone().split_once(&key) {
            // A rate is null until it has been sampled twice.
            let rest = after.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '.');
            line = format!("{before}{key}0{rest}");
        }
    }

    match line.split_once(", in ") {
        Some((before, after)) if after.starts_with(|c: char| c.is_ascii_digit()) => {
            let unit = after.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
            let rest = unit.trim_start_matches(['m', 's']);
            format!("{before}, in SPAN{rest}")
        }
        _ => line,
    }
}

#[test]
fn variable_output_is_replaced_with_placeholders() {
    let names = BTreeMap::from([("127.0.0.1:40001".to_owned(), "127.0.0.1:ADM_1".to_owned())]);
    let text = "node 1 at 127.0.0.1:40001 since 2026-11-28T12:00:00.123Z, not 2025-11-28T12:00:00.123Z\n\
                request 0a1b2c3d-0000-4000-8000-00000000000f\n\
                orders/0: leader node 1 -> node 2, term 7 -> 8, in 13ms\n  \"took_ms\": 13,\n";
    let expected = "node 1 at 127.0.0.1:ADM_1 since NOW, not 2025-11-28T12:00:00.123Z\n\
                    request UUID\n\
                    orders/0: leader node 1 -> node 2, term 7 -> 8, in SPAN\n  \"took_ms\": 0,\n";
    assert_eq!(normalized(text, &names), expected);
    assert_eq!(words("a 'b c' d''"), ["a", "b c", "d"]);
    assert_eq!(difference("a\nb\n", "a\nb\n"), None);
    assert!(
        difference("$ x\na\n", "$ x\nb\n")
            .unwrap()
            .contains("after `$ x`")
    );
}
