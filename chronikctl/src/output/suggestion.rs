//! Makes a suggested command reach the cluster that the user has asked about.
//!
//! Hints, also those of the server, are written as `chronikctl node list`. Pasted after `chronikctl status -b HOST`, that
//! would go to the current context, so the flags that selected the cluster are added on the way out.

use serde_json::Value;

const PROGRAM: &str = "chronikctl";

/// The first words of the commands that use the selected cluster. A test compares them with the table of all commands.
const CLUSTER_COMMANDS: &[&str] = &[
    "acl",
    "api",
    "apply",
    "backup",
    "bundle create",
    "can-i",
    "cert reload",
    "check",
    "cluster rolling-restart",
    "config",
    "consume",
    "context show",
    "context validate",
    "diff",
    "doctor",
    "events",
    "explain",
    "export",
    "group",
    "health",
    "journal undo",
    "leaders",
    "migrate",
    "node",
    "partition",
    "produce",
    "quota",
    "raft",
    "rebalance",
    "role",
    "security",
    "snapshot",
    "status",
    "storage",
    "token",
    "top",
    "topic",
    "tui",
    "txn",
    "upgrade",
    "user",
    "wait",
    "whoami",
];

/// The columns and JSON keys that hold advice. The others may hold names and values, which must stay as they are.
pub(super) const ADVICE_FIELDS: &[&str] = &[
    "advice", "change", "finding", "hint", "message", "next", "result",
];

/// Starts each command in the text with `invocation`, such as `chronikctl -c prod`, unless it starts with flags already.
pub(crate) fn with_invocation(text: &str, invocation: &str) -> String {
    let mut parts = text.split(PROGRAM);
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        if part.strip_prefix(' ').is_some_and(uses_cluster) {
            result.push_str(invocation);
        } else {
            result.push_str(PROGRAM);
        }
        result.push_str(part);
    }
    result
}

fn uses_cluster(arguments: &str) -> bool {
    CLUSTER_COMMANDS
        .iter()
        .filter_map(|command| arguments.strip_prefix(command))
        .any(|rest| !rest.starts_with(char::is_alphanumeric))
}

/// Applies [`with_invocation`] to the advice in a machine-readable result.
pub(super) fn set_invocation(data: &mut Value, invocation: &str) {
    match data {
        Value::Array(items) => {
            for item in items {
                set_invocation(item, invocation);
            }
        }
        Value::Object(fields) => {
            for (key, value) in fields {
                match value {
                    Value::String(text) if ADVICE_FIELDS.contains(&key.as_str()) => {
                        *text = with_invocation(text, invocation);
                    }
                    other => set_invocation(other, invocation),
                }
            }
        }
        _ => {}
    }
}
