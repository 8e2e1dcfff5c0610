//! Checks the command line against its catalogue: every listed command exists and has help text.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use clap::{CommandFactory, Parser};
use serde_json::{Value, json};

use crate::cli::Cli;
use crate::commands::catalog::{COMMANDS, KINDS, Needs};
use crate::commands::{help_json, output_schema};
use crate::exit::{EXITS, Failure};
use crate::output::{Report, with_invocation};

#[test]
fn the_clap_definition_is_valid() {
    Cli::command().debug_assert();
}

#[test]
fn the_help_lists_every_command_once() {
    let root = Cli::command();
    let visible = root
        .get_subcommands()
        .filter(|command| !command.is_hide_set());
    let mut names: Vec<&str> = visible.map(|command| command.get_name()).collect();
    names.sort_unstable();
    let mut listed = crate::help::listed_commands();
    listed.sort_unstable();
    assert_eq!(listed, names);
}

#[test]
fn every_command_has_a_catalog_entry_help_and_an_example() {
    let document = help_json::document(&Cli::command());
    let commands = document["commands"].as_array().unwrap();
    let listed: BTreeSet<&str> = commands
        .iter()
        .map(|command| command["path"].as_str().unwrap())
        .collect();
    let known: BTreeSet<&str> = COMMANDS.iter().map(|entry| entry.path).collect();
    assert_eq!(listed, known);

    for command in commands {
        let path = command["path"].as_str().unwrap();
        assert!(command["about"].is_string(), "{path} has no sentence");
        let examples = command["examples"].as_array().unwrap();
        assert!(!examples.is_empty(), "{path} has no example");
        for example in examples {
            let example = example.as_str().unwrap();
            assert!(
                example.contains(&format!("chronikctl {path}")),
                "{path}: {example}"
            );
        }
        for flag in command["flags"].as_array().unwrap() {
            assert!(flag["about"].is_string(), "{path}: {flag} has no help");
        }
    }
}

/// Parses the arguments after `chronikctl`, up to what a shell would not pass on. A word in capitals stands for a value.
fn check_arguments(arguments: &str) -> Result<(), clap::Error> {
    let mut words = vec!["chronikctl".to_owned()];
    for (place, part) in arguments.split('\'').enumerate() {
        if place % 2 == 1 {
            words.push(part.to_owned());
            continue;
        }
        let passed = part.split(['|', ')', '>', '&', '#']).next().unwrap();
        words.extend(passed.split_whitespace().map(fill_placeholders));
        if passed != part {
            break;
        }
    }

    Cli::try_parse_from(words).map(drop)
}

fn fill_placeholders(word: &str) -> String {
    let parts = word.split('/').map(|part| match part {
        "TIME" => "2020-01-01T00:00:00Z",
        "RATE" => "1MiB/s",
        _ if !part.is_empty() && part.chars().all(|letter| letter.is_ascii_uppercase()) => "1",
        _ => part,
    });
    parts.collect::<Vec<_>>().join("/")
}

/// Covers the commands in running text and in tables too, which no drill executes.
#[test]
fn every_command_in_a_runbook_or_the_security_guide_parses() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
    let mut count = 0;
    let mut invalid = Vec::new();
    let runbooks = fs::read_dir(docs.join("runbooks")).unwrap();
    let runbooks = runbooks.map(|file| file.unwrap().path());
    for path in runbooks.chain([docs.join("security.md")]) {
        let text = fs::read_to_string(&path).unwrap();
        // Backticks enclose both inline code and code blocks.
        let code = text.split('`').skip(1).step_by(2).flat_map(str::lines);
        let lines = code.map(|line| line.trim().trim_start_matches("$ "));
        for arguments in lines.filter_map(|line| line.strip_prefix("chronikctl ")) {
            count += 1;
            if let Err(error) = check_arguments(arguments) {
                invalid.push(format!("{}: {arguments}: {error}", path.display()));
            }
        }
    }

    assert!(invalid.is_empty(), "{}", invalid.join("\n"));
    assert!(count > 50, "only {count} commands were found");
    assert!(check_arguments("node add").is_err());
}

#[test]
fn every_example_parses() {
    let document = help_json::document(&Cli::command());
    for command in document["commands"].as_array().unwrap() {
        for example in command["examples"].as_array().unwrap() {
            let example = example.as_str().unwrap();
            let arguments = example.split_once("chronikctl").unwrap().1;
            check_arguments(arguments).unwrap_or_else(|error| panic!("{example}: {error}"));
        }
    }
}

#[test]
fn every_mutating_command_has_a_dry_run() {
    let document = help_json::document(&Cli::command());
    for command in document["commands"].as_array().unwrap() {
        // Changes that affect only this machine run immediately, unless a node depends on them or data is lost.
        let is_local = command["needs"] == "nothing"
            && command["impact"] != "destructive"
            && command["path"] != "snapshot restore";
        let writes = command["impact"] != "read" && !is_local;
        let flags = command["flags"].as_array().unwrap();
        let has_dry_run = flags.iter().any(|flag| flag["long"] == "--dry-run");
        let is_data = command["path"] == "produce";
        let can_resend = command["path"] == "consume";
        assert_eq!(
            (writes && !is_data) || can_resend,
            has_dry_run,
            "{}",
            command["path"]
        );
    }
}

#[test]
fn every_output_kind_has_a_valid_schema() {
    let kinds: BTreeSet<&str> = KINDS.iter().map(|(name, _)| *name).collect();
    for entry in COMMANDS {
        if let Some(kind) = entry.kind {
            assert!(kinds.contains(kind), "{} prints {kind}", entry.path);
        }
    }

    for kind in kinds {
        let schema = output_schema::of(kind).unwrap();
        jsonschema::meta::validate(&schema).unwrap_or_else(|error| panic!("{kind}: {error}"));
    }

    let health = chronik_admin::v1::Health::default();
    let mut envelope = json!(Report::of("Health", "c", &health).envelope());
    let validator = jsonschema::validator_for(&output_schema::of("Health").unwrap()).unwrap();
    assert!(validator.is_valid(&envelope), "{envelope}");

    envelope["data"].as_object_mut().unwrap().remove("healthy");
    assert!(!validator.is_valid(&envelope), "{envelope}");
    let error = json!({ "kind": "Error", "v": 1, "error": Failure::usage("no").body() });
    let validator = jsonschema::validator_for(&output_schema::of("Error").unwrap()).unwrap();
    assert!(validator.is_valid(&error), "{error}");
}

#[test]
fn schemas_list_required_fields() {
    fn examine(kind: &str, schema: &Value) {
        // A field may itself be named `properties`.
        if schema["type"] == "object"
            && let Some(fields) = schema["properties"].as_object()
        {
            let required = schema["required"].as_array();
            let is_empty = required.is_none_or(Vec::is_empty);
            assert!(fields.is_empty() || !is_empty, "{kind}: {schema}");
        }
        match schema {
            Value::Object(parts) => parts.values().for_each(|part| examine(kind, part)),
            Value::Array(parts) => parts.iter().for_each(|part| examine(kind, part)),
            _ => {}
        }
    }
    for (kind, _) in KINDS {
        examine(kind, &output_schema::of(kind).unwrap());
    }
}

#[test]
fn help_and_help_json_list_the_same_exit_codes() {
    let help = Cli::command().render_long_help().to_string();
    for (code, meaning) in EXITS {
        let is_there = help.lines().any(|line| {
            let words = line.trim().split_once(' ');
            words.is_some_and(|(number, rest)| {
                number == code.to_string()
                    && rest.trim().starts_with(&meaning[..meaning.len().min(12)])
            })
        });
        assert!(is_there, "{code}: {meaning}");
    }
}

#[test]
fn only_a_seek_takes_a_relative_number() {
    let parse = |line: &str| Cli::parse_words(format!("chronikctl {line}").split(' '));
    for line in [
        "topic add-partitions orders --total +2",
        "topic set-replication-factor orders --replicas +1",
        "topic trim orders --before +1",
        "consume orders --from +1",
        "consume orders --partition 0,+1",
        "explain node +1",
    ] {
        let error = parse(line).unwrap_err();
        assert_eq!(
            error.kind(),
            clap::error::ErrorKind::ValueValidation,
            "{line}"
        );
    }

    parse("topic add-partitions orders --total 2").unwrap();
    parse("group seek billing --to +1").unwrap();
    parse("group seek billing --to -1").unwrap();
}

#[test]
fn every_suggested_command_that_uses_a_cluster_keeps_the_target() {
    for entry in COMMANDS
        .iter()
        .filter(|entry| entry.needs != Needs::Nothing)
    {
        let path = entry.path;
        assert_eq!(
            with_invocation(
                &format!("run `chronikctl {path}`, or chronikctl {path}"),
                "chronikctl -b a:1"
            ),
            format!("run `chronikctl -b a:1 {path}`, or chronikctl -b a:1 {path}")
        );
    }

    for text in [
        "chronikctl cluster up",
        "chronikctl context add NAME -b HOST:PORT",
        "chronikctl -c other status",
        "another chronikctl waits",
    ] {
        assert_eq!(with_invocation(text, "chronikctl -b a:1"), text);
    }
}
