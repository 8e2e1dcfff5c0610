//! Reports invalid command lines in the requested output format, wherever on the line that was given.

use std::process::ExitCode;

use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, Command, CommandFactory, ValueEnum};

use crate::cli::Cli;
use crate::commands::check;
use crate::config::{self, Environment};
use crate::exit::Failure;
use crate::output::{Format, Printer};

/// What can be recovered from a command line that does not parse.
#[derive(Debug, Default, PartialEq, Eq)]
struct PartialCommand {
    /// The subcommand path, as far as it is valid.
    path: Vec<String>,
    /// The requested output format.
    format: Option<Format>,
}

/// Prints help or version output, which are not errors, or a usage error.
pub(crate) fn report_clap_error(error: &clap::Error, environment: &Environment) -> ExitCode {
    if !error.use_stderr() {
        // A reader that closes the pipe early is not an error.
        _ = error.print();
        return ExitCode::SUCCESS;
    }

    let words: Vec<String> = std::env::args().skip(1).collect();
    let partial = parse_leniently(words.iter().cloned());
    let format = config::format(partial.format, environment).unwrap_or_default();
    let printer = Printer {
        format,
        ..Printer::default()
    };
    if let Some(failure) = explain_rpk_syntax(error, &partial.path, &words) {
        printer.failure(&failure);
        return ExitCode::from(failure.code());
    }

    let failure = failure(error, &partial.path);
    if partial.path.first().is_some_and(|noun| noun == check::NAME) {
        return ExitCode::from(check::report_failure(&printer, &failure));
    }

    match format {
        // Text formats get clap's own message, with usage and colours.
        Format::Table | Format::Wide | Format::Tsv => _ = error.print(),
        Format::Json | Format::Jsonl | Format::Yaml => printer.failure(&failure),
    }
    ExitCode::from(failure.code())
}

/// Builds a failure from clap's message without the usage, with a hint to the help.
fn failure(error: &clap::Error, path: &[String]) -> Failure {
    let message = match error.kind() {
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => "a command is missing".to_owned(),
        _ => sentence(&error.render().to_string()),
    };
    let words = [&["chronikctl".to_owned()], path, &["--help".to_owned()]].concat();
    Failure::usage(message).hint(words.join(" "))
}

/// Names the equivalent of a command line that was written for rpk. It replaces clap's tips, which would mislead.
fn explain_rpk_syntax(error: &clap::Error, path: &[String], words: &[String]) -> Option<Failure> {
    let kinds = [
        ContextKind::InvalidValue,
        ContextKind::InvalidSubcommand,
        ContextKind::InvalidArg,
    ];
    let rejected = kinds
        .into_iter()
        .filter_map(|kind| error.get(kind))
        .map(ToString::to_string)
        .find(|word| !word.is_empty())?;
    let word_after = |flag: &str| {
        let pair = words.windows(2).find(|pair| pair[0] == flag);
        pair.map_or("", |pair| pair[1].as_str())
    };
    let output = word_after("-o");
    let is_offset = ["start", "end", "oldest", "newest"].contains(&output)
        || output.contains(':')
        || output.contains(|letter: char| letter.is_ascii_digit());
    let is_extra_operand = error.kind() == ErrorKind::UnknownArgument && !rejected.starts_with('-');
    let (advice, hint) = match (path.join(" ").as_str(), rejected.as_str()) {
        ("topic", "consume") => ("consume is a top-level command", "chronikctl consume TOPIC"),
        ("topic", "produce") => ("produce is a top-level command", "chronikctl produce TOPIC"),
        ("security", "user" | "acl" | "role") => ("it is a top-level command", "chronikctl --help"),
        ("user create" | "user set-password", "-p" | "--password") => (
            "a password is never a flag: it comes from a prompt or from --password-file",
            "chronikctl user create --help",
        ),
        ("", "client" | "clients" | "connections")
        | ("cluster", "connections")
        | ("top", "producers" | "consumers") => (
            "`top clients` shows who is connected, and what each client produces and consumes",
            "chronikctl top clients",
        ),
        (_, "undo" | "revert") => (
            "the journal undoes changes",
            "chronikctl journal undo --dry-run",
        ),
        ("topic" | "acl" | "quota" | "config", "export" | "import" | "apply") | ("", "import") => (
            "`export` and `apply` keep topics, ACLs and quotas in one file",
            "chronikctl apply --help",
        ),
        ("group", "skip" | "reset" | "reset-offsets" | "import") => (
            "`group seek` moves committed offsets",
            "chronikctl group seek --help",
        ),
        ("group", "lag") | ("top", "groups") => (
            "`group list` shows the lag and the rates of consumer groups",
            "chronikctl group list --sort lag",
        ),
        ("group", "offset-delete" | "delete-offsets") => (
            "`group delete --topic` deletes a group's offsets in one topic",
            "chronikctl group delete --help",
        ),
        ("cluster", "quotas") => ("quota is a top-level command", "chronikctl quota --help"),
        ("cluster", "health") => ("health is a top-level command", "chronikctl health"),
        ("top", "topics" | "topic") => (
            "`topic list` shows the traffic of each topic",
            "chronikctl topic list --sort rate",
        ),
        ("node maintenance", "status") => (
            "`node list` shows which nodes are in maintenance",
            "chronikctl node list",
        ),
        ("consume" | "produce" | "top keys" | "topic trim" | "group seek", "-p") => (
            "--partition chooses a partition",
            "chronikctl consume TOPIC --partition 0",
        ),
        ("apply" | "diff", "-f" | "--file") => ("the file needs no flag", "chronikctl diff FILE"),
        ("cluster", "info" | "metadata" | "status") => (
            "`status` shows the cluster and its nodes",
            "chronikctl status",
        ),
        ("quota", "alter") => ("`quota set` changes quotas", "chronikctl quota set --help"),
        ("topic", "analyze") => (
            "`top clients` shows the rates and batch sizes of a topic's producers",
            "chronikctl top clients --topic TOPIC",
        ),
        ("cluster" | "", "maintenance") => (
            "maintenance is a command of `node`",
            "chronikctl node maintenance --help",
        ),
        ("cluster", "logdirs") => (
            "`topic list` shows the size of each topic",
            "chronikctl topic list --sort size",
        ),
        ("consume", ":end") if output == ":end" => (
            "-o is the output format; without --follow, consume stops at the end",
            "chronikctl consume TOPIC",
        ),
        // Of `-o -10m`, clap rejects only `-1`.
        ("consume", word) if is_offset && output.starts_with(word) => (
            "-o is the output format; to choose where to start, use --from start|end|OFFSET|AGE|@EPOCH_MS or --last COUNT",
            "chronikctl consume TOPIC --last 5",
        ),
        ("consume", _) if is_extra_operand && word_after("-f").contains('%') => (
            "-f is --follow; the template goes to --format",
            r"chronikctl consume TOPIC --format '%p %o %v\n'",
        ),
        // rpk's -c and -s are global flags here, which then lack their value.
        (
            "topic describe",
            "-p" | "-a" | "--context <NAME>" | "--bootstrap-server <HOST:PORT,..>",
        ) if error.kind() != ErrorKind::ArgumentConflict => (
            "partitions and config overrides are shown by default, and `config get` lists all settings",
            "chronikctl config get --topic TOPIC",
        ),
        _ => return None,
    };
    let rendered = error.render().to_string();
    let problem = sentence(rendered.lines().next()?);
    Some(Failure::usage(format!("{problem}; {advice}")).hint(hint))
}

/// Returns the text before the usage, on one line.
fn sentence(rendered: &str) -> String {
    let parts = rendered.split("\n\n");
    let parts =
        parts.take_while(|part| !part.starts_with("Usage:") && !part.starts_with("For more"));
    let parts = parts
        .map(|part| part.split_whitespace().collect::<Vec<_>>().join(" "))
        .collect::<Vec<_>>()
        .join("; ");
    parts.trim_start_matches("error: ").to_owned()
}

/// Parses leniently, skipping invalid arguments.
fn parse_leniently(mut words: impl Iterator<Item = String>) -> PartialCommand {
    let root = Cli::command();
    let mut command = &root;
    let mut partial = PartialCommand::default();
    let mut is_known = true;
    while let Some(word) = words.next() {
        if word == "--" {
            break;
        }
        if word.starts_with('-') {
            let Some((flag, value)) = flag_with_value(&word, command, &root) else {
                continue;
            };
            let is_apart = value.is_none() && !flag.is_require_equals_set();
            let value = if is_apart { words.next() } else { value };
            if flag.get_id() == "output"
                && let Some(name) = value
                && let Ok(format) = Format::from_str(&name, true)
            {
                partial.format = Some(format);
            }
        } else if is_known && let Some(sub) = command.find_subcommand(&word) {
            partial.path.push(sub.get_name().to_owned());
            command = sub;
        } else {
            // The remaining words belong to an unknown subcommand.
            is_known = false;
        }
    }

    partial
}

/// Returns the value-taking flag in a word, and its value if that is in the same word.
fn flag_with_value<'a>(
    word: &str,
    command: &'a Command,
    root: &'a Command,
) -> Option<(&'a Arg, Option<String>)> {
    let find = |is_match: &dyn Fn(&&Arg) -> bool| {
        let known = command.get_arguments().chain(root.get_arguments());
        known
            .filter(|flag| flag.get_action().takes_values())
            .find(is_match)
    };

    if let Some(long) = word.strip_prefix("--") {
        let (name, value) = match long.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (long, None),
        };
        return Some((
            find(&|flag| {
                flag.get_long() == Some(name)
                    || flag.get_all_aliases().unwrap_or_default().contains(&name)
            })?,
            value,
        ));
    }

    // Flags without values may precede it in the same word.
    word.char_indices().skip(1).find_map(|(place, letter)| {
        let flag = find(&|flag| {
            flag.get_short() == Some(letter)
                || flag
                    .get_all_short_aliases()
                    .unwrap_or_default()
                    .contains(&letter)
        })?;
        let rest = &word[place + letter.len_utf8()..];
        let value = rest.strip_prefix('=').unwrap_or(rest);
        Some((
            flag,
            Some(value.to_owned()).filter(|value| !value.is_empty()),
        ))
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn read(line: &str) -> (String, Option<Format>) {
        let partial = parse_leniently(line.split(' ').map(str::to_owned));
        (partial.path.join(" "), partial.format)
    }

    #[test]
    fn the_format_flag_is_found_before_and_after_an_invalid_argument() {
        let json = Some(Format::Json);
        for line in [
            "-o json raft step-down --colour",
            "raft step-down --colour -o json",
            "raft --colour step-down --output=json",
            "raft step-down --watch -ojson --colour red",
            "-c check raft step-down -yo json",
        ] {
            assert_eq!(read(line), ("raft step-down".to_owned(), json), "{line}");
        }

        assert_eq!(
            read("check raft --colour -o json"),
            ("check".to_owned(), json)
        );
        assert_eq!(read("consume a --format json").1, None);
        assert_eq!(read("status -- -o json").1, None);
        assert_eq!(read("topics lst -o xml"), ("topic".to_owned(), None));
        assert_eq!(read("chek check raft"), (String::new(), None));
    }

    fn explain(line: &str) -> Option<String> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let typed = std::iter::once("chronikctl").chain(line.split(' '));
        let error = Cli::try_parse_from(typed).unwrap_err();
        let partial = parse_leniently(words.iter().cloned());
        let failure = explain_rpk_syntax(&error, &partial.path, &words)?;
        Some(format!("{}\n{}", failure.error.message, failure.error.hint))
    }

    #[test]
    fn rpk_syntax_gets_a_hint_to_the_equivalent() {
        for (line, expected) in [
            ("topic consume a -o start", "chronikctl consume TOPIC"),
            ("topic produce a", "chronikctl produce TOPIC"),
            ("cluster logdirs describe", "topic list --sort size"),
            ("security acl list", "top-level"),
            ("cluster maintenance enable 3", "node maintenance"),
            ("user create a -p secret", "--password-file"),
            ("consume a -o start", "--from"),
            ("consume a -o end", "--from"),
            ("consume a -o :end", "stops at the end"),
            ("cluster info", "chronikctl status"),
            ("cluster health", "chronikctl health"),
            ("top topics", "topic list --sort rate"),
            ("node maintenance status", "node list"),
            ("consume a -p 1", "--partition"),
            ("apply -f a.toml", "needs no flag"),
            ("quota alter", "quota set"),
            ("consume a -o 17", "--from"),
            ("consume a -o @1764331200000", "--from"),
            ("consume a -o -5", "--last"),
            ("consume a -f %p -o start", "-f is --follow"),
            ("consume -f %p a", "--format"),
            ("topic describe a -p", "config get --topic"),
            ("topic describe a -a", "config get --topic"),
            ("topic describe a -c", "config get --topic"),
            ("topic describe a -s", "config get --topic"),
        ] {
            let text = explain(line).unwrap_or_default();
            assert!(text.contains(expected), "{line}: {text}");
            assert!(!text.contains("tip:"), "{line}: {text}");
        }
        for line in [
            "topic lst",
            "consume a -o xml",
            "consume a --from -5",
            "consume a -f b",
            "topic describe a -x",
            "topic list -p",
        ] {
            assert_eq!(explain(line), None, "{line}");
        }
    }

    #[test]
    fn a_usage_error_is_one_line_with_a_hint() {
        let failure_of = |line: &str| {
            let error = Cli::try_parse_from(line.split(' ')).unwrap_err();
            let partial = parse_leniently(line.split(' ').skip(1).map(str::to_owned));
            let failure = failure(&error, &partial.path);
            assert_eq!(failure.code(), 2, "{line}");
            (failure.error.message, failure.error.hint)
        };
        let (message, hint) = failure_of("chronikctl stats");
        let expected =
            "unrecognized subcommand 'stats'; tip: a similar subcommand exists: 'status'";
        assert_eq!(
            (message.as_str(), hint.as_str()),
            (expected, "chronikctl --help")
        );

        let (message, hint) = failure_of("chronikctl raft step-down");
        let expected = "the following required arguments were not provided: <RAFT_GROUP>";
        let help = "chronikctl raft step-down --help";
        assert_eq!((message.as_str(), hint.as_str()), (expected, help));
        assert_eq!(failure_of("chronikctl raft").0, "a command is missing");
    }
}
