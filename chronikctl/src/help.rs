//! Arranges the help: the top level groups the commands by task, and `-h` of any command fits one screen.
//!
//! Only `chronikctl --help` describes the global flags. A verb names those that it uses, in one line for each kind.

use clap::{Arg, Command};

use crate::commands::catalog::{self, Entry, Needs, Printing};

/// Each heading with its commands.
const GROUPS: [(&str, &[&str]); 6] = [
    (
        "Look",
        &["tui", "status", "top", "doctor", "explain", "events"],
    ),
    (
        "Topics and records",
        &["topic", "consume", "produce", "partition", "txn"],
    ),
    ("Consumers", &["group"]),
    ("Access", &["context", "acl", "user", "quota"]),
    (
        "Operate",
        &[
            "node",
            "leaders",
            "rebalance",
            "config",
            "export",
            "diff",
            "apply",
            "migrate",
            "journal",
        ],
    ),
    (
        "Chronik only",
        &[
            "cluster", "raft", "storage", "snapshot", "backup", "upgrade", "bundle", "security",
            "cert", "role", "token", "whoami", "can-i",
        ],
    ),
];

/// These share the closing line.
const FOR_SCRIPTS: &[&str] = &[
    "health",
    "check",
    "wait",
    "api",
    "output-schema",
    "help-json",
    "completions",
    "man",
    "version",
];

/// These need no cluster, but take its addresses and login.
const CONTEXT_COMMANDS: [&str; 3] = ["context add", "context show", "context validate"];
const CONNECTION_FLAGS: &str =
    "Connection: -c CONTEXT, -b HOST:PORT, -F FILE; more in chronikctl --help";
const OUTPUT_FLAGS: &str = "Output: -o table|wide|json|jsonl|yaml|tsv, --columns, --no-headers";
/// `--help` shows all examples.
const SHORT_EXAMPLES: usize = 3;

/// Returns the command line with the help that users see. It parses as before.
pub(crate) fn arrange(root: Command) -> Command {
    let header = *root.get_styles().get_header();
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{{before-help}}{header}Options:{header:#}\n{{options}}{{after-help}}"
    );
    let described = describe_commands(&root);
    let globals: Vec<Arg> = root.get_arguments().cloned().collect();

    root.mut_subcommands(|command| arrange_command(command, "", &globals))
        .mut_args(|arg| arg.hide_short_help(true))
        .help_template(template)
        .before_help(name_commands())
        .before_long_help(described)
        .after_help(format!("{OUTPUT_FLAGS}\n{CONNECTION_FLAGS}"))
}

/// The top-level commands for `-h`, with one line for each group.
fn name_commands() -> String {
    let mut lines = Vec::new();
    for (heading, names) in GROUPS {
        lines.push(format!("{heading}: {}", names.join(", ")));
    }
    lines.push(format!("For scripts: {}", FOR_SCRIPTS.join(", ")));
    lines.join("\n")
}

/// The top-level commands for `--help`, each with its sentence.
fn describe_commands(root: &Command) -> String {
    let header = *root.get_styles().get_header();
    let literal = *root.get_styles().get_literal();

    let mut text = String::new();
    for (heading, names) in GROUPS {
        text += &format!("{header}{heading}:{header:#}\n");
        for name in names {
            text += &format!(
                "  {literal}{name:<10}{literal:#} {}\n",
                summarize(root, name)
            );
        }
        text.push('\n');
    }
    text += &format!("{header}For scripts:{header:#} {}", FOR_SCRIPTS.join(", "));
    text
}

/// Arranges the help of a command and its subcommands. `above` has the words before its name.
fn arrange_command(command: Command, above: &str, globals: &[Arg]) -> Command {
    let path = format!("{above} {}", command.get_name()).trim().to_owned();
    let mut short_lines = name_headed_flags(&command);

    // Clap adds a global flag only to the commands that lack it, so the hidden copies take its place.
    let command = command
        .mut_subcommands(|below| arrange_command(below, &path, globals))
        .mut_args(shorten)
        .args(globals.iter().map(|arg| arg.clone().hide(true)));
    let Some(entry) = catalog::entry(&path) else {
        return command;
    };

    let examples = command.get_after_help().map(ToString::to_string);
    let examples = examples.unwrap_or_default();
    let first_examples: Vec<&str> = examples.lines().take(1 + SHORT_EXAMPLES).collect();
    let global_lines = name_global_flags(entry);
    short_lines.extend(global_lines.clone());

    let short = format!(
        "{}\n\n{}",
        short_lines.join("\n"),
        first_examples.join("\n")
    );
    let long = format!("{}\n\n{examples}", global_lines.join("\n"));
    command
        .after_help(short.trim_start().to_owned())
        .after_long_help(long.trim_start().to_owned())
}

/// In `-h`, a flag keeps only the first clause of its help, and a flag under a heading is only named.
fn shorten(arg: Arg) -> Arg {
    if heading_of(&arg).is_some() {
        return arg.hide_short_help(true);
    }

    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    let ends = ["; ", ". "].into_iter().filter_map(|mark| help.find(mark));
    let Some(end) = ends.min() else {
        return arg;
    };
    let summary = help[..end].to_owned();
    let details = arg.get_long_help().map_or(help, ToString::to_string);
    arg.help(summary).long_help(details)
}

fn heading_of(arg: &Arg) -> Option<&str> {
    if arg.is_positional() || arg.is_hide_set() {
        return None;
    }
    arg.get_help_heading()
}

/// Returns a line for each heading, such as `Confirmation: --dry-run, --yes`.
fn name_headed_flags(command: &Command) -> Vec<String> {
    let mut sections: Vec<(&str, Vec<String>)> = Vec::new();
    for arg in command.get_arguments() {
        let Some(heading) = heading_of(arg) else {
            continue;
        };
        let flag = format!("--{}", arg.get_long().unwrap_or_default());
        match sections.iter_mut().find(|(known, _)| *known == heading) {
            Some((_, flags)) => flags.push(flag),
            None => sections.push((heading, vec![flag])),
        }
    }

    sections
        .iter()
        .map(|(heading, flags)| format!("{heading}: {}", flags.join(", ")))
        .collect()
}

/// Returns a line for each kind of global flags that a verb uses.
fn name_global_flags(entry: &Entry) -> Vec<String> {
    let mut lines = Vec::new();
    match entry.printing {
        Printing::Text => {}
        Printing::Stream => lines.push("Output: -o table|wide|jsonl".to_owned()),
        Printing::Once => lines.push(OUTPUT_FLAGS.to_owned()),
        Printing::Repeatable => lines.push(format!("{OUTPUT_FLAGS}, --watch")),
    }
    if entry.needs != Needs::Nothing || CONTEXT_COMMANDS.contains(&entry.path) {
        lines.push(CONNECTION_FLAGS.to_owned());
    }
    lines
}

/// A command's sentence without the details after its semicolon, which the command's own help has.
fn summarize(root: &Command, name: &str) -> String {
    let about = root.find_subcommand(name).and_then(Command::get_about);
    let about = about.map(ToString::to_string).unwrap_or_default();
    about.split(';').next().unwrap_or_default().to_owned()
}

/// All commands that the help lists.
#[cfg(test)]
pub(crate) fn listed_commands() -> Vec<&'static str> {
    let grouped = GROUPS.into_iter().flat_map(|(_, names)| names);
    grouped.chain(FOR_SCRIPTS).copied().collect()
}

#[cfg(test)]
mod tests;
