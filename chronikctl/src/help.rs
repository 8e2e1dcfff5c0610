//! The top-level `--help`, which groups the commands by task.

use clap::Command;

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

/// Replaces clap's single list of commands with the groups.
pub(crate) fn group_commands(root: Command) -> Command {
    let header = *root.get_styles().get_header();
    let literal = *root.get_styles().get_literal();

    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (heading, names) in GROUPS {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for name in names {
            template += &format!(
                "  {literal}{name:<10}{literal:#} {}\n",
                summarize(&root, name)
            );
        }
    }
    template += &format!(
        "\n{header}For scripts:{header:#} {}\n",
        FOR_SCRIPTS.join(", ")
    );
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template)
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
