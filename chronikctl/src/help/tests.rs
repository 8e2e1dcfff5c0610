//! Keeps the command line small enough to learn: few verbs and flags, one meaning for each flag, and short help.

use std::collections::{BTreeMap, BTreeSet};

use clap::error::ErrorKind;
use clap::{Arg, Command, CommandFactory};

use super::{CONNECTION_FLAGS, arrange};
use crate::cli::Cli;
use crate::commands::catalog::COMMANDS;

const MAX_VERBS: usize = 140;
/// The global flags are not counted.
const MAX_FLAGS: usize = 140;
const SCREEN_COLUMNS: usize = 80;
const SCREEN_ROWS: usize = 40;

/// The one meaning of each flag that verbs describe in different words. A flag that means something else needs another name.
const MEANINGS: &[(&str, &str)] = &[
    ("accept-data-loss", "proceed although records are lost"),
    ("all", "everything, also what is left out by default"),
    ("backup", "the backup with this id"),
    ("cluster", "the cluster itself is the resource"),
    ("confirm", "the name of the protected context"),
    ("data-dir", "the directory for the nodes' data"),
    ("expires-in", "how long the new credential is valid"),
    ("follow", "keep printing what is new"),
    ("for", "how long to watch or read"),
    ("group", "a consumer group"),
    ("hash", "the hash of the deletions that --dry-run listed"),
    ("host", "the IP address of a client"),
    ("key", "the key of the records"),
    ("key-as", "the format of keys"),
    ("limit", "print at most this many"),
    ("no-wait", "exit once the change has started"),
    ("node", "the node to look at or act on"),
    ("node-config", "the configuration file of a node"),
    ("only", "only items of these kinds"),
    ("partition", "partitions of the topic, by number"),
    ("principal", "a user or a group of users, as in an ACL"),
    ("program", "the server binary"),
    ("prune", "include what the file does not list"),
    ("read-only", "refuse all changes"),
    ("regex", "the topics whose names match"),
    ("replicas", "the replication factor"),
    ("sample", "measure rates from now on, for this long"),
    ("save", "write the result to this file"),
    ("since", "how far to look back"),
    ("sort", "the order of the rows"),
    ("stale", "accept data that may be out of date"),
    ("throttle", "the rate limit of reassignments"),
    ("to-node", "the nodes that take over"),
    ("topic", "the topic to look at or act on"),
    ("user", "a user"),
    ("value-as", "the format of values"),
    ("within", "the maximum time to wait"),
];

/// The visible flags of each row in the table of verbs, with the verb.
fn list_flags(root: &Command) -> Vec<(&'static str, &Arg)> {
    let mut flags = Vec::new();
    for entry in COMMANDS {
        let mut verb = root;
        for name in entry.path.split(' ') {
            verb = verb.find_subcommand(name).unwrap();
        }
        for arg in verb.get_arguments() {
            if !arg.is_positional() && !arg.is_hide_set() {
                flags.push((entry.path, arg));
            }
        }
    }
    flags
}

/// What a flag takes. A list of values, or a value for certain topics, is of the same kind as one value.
fn describe_value(arg: &Arg) -> String {
    if !arg.get_action().takes_values() {
        return "nothing".to_owned();
    }
    if !arg.get_possible_values().is_empty() {
        return "a choice".to_owned();
    }
    let name = arg.get_value_names().unwrap()[0].as_str();
    let name = name.trim_end_matches(",..").trim_start_matches("PATTERN=");
    name.to_owned()
}

/// Describes each flag that has, or may have, two meanings.
fn find_ambiguous(flags: &[(&str, &Arg)]) -> Vec<String> {
    let mut names_by_letter: BTreeMap<char, BTreeSet<&str>> = BTreeMap::new();
    let mut uses_by_name: BTreeMap<&str, Vec<(&str, &Arg)>> = BTreeMap::new();
    for &(verb, arg) in flags {
        let name = arg.get_long().unwrap_or(arg.get_id().as_str());
        uses_by_name.entry(name).or_default().push((verb, arg));
        if let Some(letter) = arg.get_short() {
            names_by_letter.entry(letter).or_default().insert(name);
        }
    }

    let mut found = Vec::new();
    for (letter, names) in names_by_letter {
        if names.len() > 1 {
            found.push(format!("-{letter} stands for {names:?}"));
        }
    }
    for (name, uses) in uses_by_name {
        let mut verbs_by_value = BTreeMap::new();
        let mut descriptions = BTreeSet::new();
        for (verb, arg) in uses {
            verbs_by_value.insert(describe_value(arg), verb);
            descriptions.insert(arg.get_help().map(ToString::to_string));
        }
        if verbs_by_value.len() > 1 {
            found.push(format!("--{name} takes {verbs_by_value:?}"));
        } else if descriptions.len() > 1 && MEANINGS.iter().all(|(known, _)| *known != name) {
            found.push(format!("--{name} is not in MEANINGS: {descriptions:?}"));
        }
    }
    found
}

#[test]
fn no_flag_has_two_meanings() {
    let root = Cli::command();
    let mut flags = list_flags(&root);
    flags.extend(root.get_arguments().map(|arg| ("every verb", arg)));

    let ambiguous = find_ambiguous(&flags);
    assert!(ambiguous.is_empty(), "{ambiguous:#?}");
}

#[test]
fn a_second_meaning_of_a_flag_is_found() {
    let flag =
        |name: &'static str, value: &'static str| Arg::new(name).long(name).value_name(value);
    for (first, second, expected) in [
        (
            flag("file", "FILE").short('f'),
            flag("format", "NAME").short('f'),
            "-f stands for",
        ),
        (flag("to", "FILE"), flag("to", "NODE"), "--to takes"),
        (
            flag("as", "NAME").help("The new name"),
            flag("as", "NAME").help("The user"),
            "--as is not in MEANINGS",
        ),
    ] {
        let found = find_ambiguous(&[("one", &first), ("other", &second)]);
        assert!(found[0].starts_with(expected), "{found:?}");
    }
}

#[test]
fn the_verbs_and_flags_stay_few() {
    assert!(COMMANDS.len() <= MAX_VERBS, "{} verbs", COMMANDS.len());

    let root = Cli::command();
    let flags = list_flags(&root).into_iter();
    let names: BTreeSet<&str> = flags.filter_map(|(_, arg)| arg.get_long()).collect();
    assert!(names.len() <= MAX_FLAGS, "{} flags: {names:?}", names.len());
}

fn render_help(arranged: &mut Command, line: &str) -> String {
    let words = format!("chronikctl {line}");
    let error = arranged
        .try_get_matches_from_mut(words.split_whitespace())
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{line}: {error}");
    error.to_string()
}

#[test]
fn every_short_help_fits_one_screen() {
    // The top level, the nouns and the verbs.
    let mut paths = BTreeSet::from([""]);
    for entry in COMMANDS {
        paths.insert(entry.path);
        paths.extend(
            entry
                .path
                .match_indices(' ')
                .map(|(end, _)| &entry.path[..end]),
        );
    }

    let mut arranged = arrange(Cli::command().term_width(SCREEN_COLUMNS));
    for path in paths {
        let help = render_help(&mut arranged, &format!("{path} -h"));
        // Clap does not wrap the usage, but the terminal does.
        let rows: usize = help
            .lines()
            .map(|line| line.chars().count().div_ceil(SCREEN_COLUMNS).max(1))
            .sum();
        assert!(rows <= SCREEN_ROWS, "`{path} -h` has {rows} rows:\n{help}");
    }
}

#[test]
fn a_verb_names_only_the_global_flags_that_it_uses() {
    let mut arranged = arrange(Cli::command().term_width(SCREEN_COLUMNS));
    for (verb, connects, has_columns, repeats) in [
        ("topic list", true, true, true),
        ("topic delete", true, true, false),
        ("top", true, true, true),
        ("tui", true, false, false),
        ("context add", true, true, false),
        ("cert create-ca", false, true, false),
        ("completions", false, false, false),
    ] {
        for flag in ["-h", "--help"] {
            let help = render_help(&mut arranged, &format!("{verb} {flag}"));
            let has_connection = help.lines().any(|line| line == CONNECTION_FLAGS);
            assert_eq!(has_connection, connects, "{help}");
            assert_eq!(help.contains("--no-headers"), has_columns, "{help}");
            assert_eq!(help.contains("--watch"), repeats, "{help}");
            assert!(!help.contains("--sasl-mechanism"), "{help}");
        }
    }
}

#[test]
fn the_long_help_has_what_the_short_help_leaves_out() {
    // This is how the program parses, so the test also shows that users get the arranged help.
    let help_of = |line: &str| Cli::parse_words(line.split(' ')).unwrap_err().to_string();
    for (command, detail) in [
        ("chronikctl", "--sasl-mechanism"),
        ("chronikctl topic delete", "<CONTEXT>"),
        ("chronikctl consume", "orders.dlq"),
    ] {
        assert!(help_of(&format!("{command} --help")).contains(detail));
        assert!(!help_of(&format!("{command} -h")).contains(detail));
    }
}
