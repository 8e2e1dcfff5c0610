//! The append-only journal of changes made from this machine, one JSON line per change.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::change::{Change, Plan};
use crate::clock;
use crate::cluster::configs::{SECRET, is_secret};
use crate::output::note;
use crate::session::Session;

/// One command that changed a cluster, or tried to.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Entry {
    pub(crate) ts: String,
    pub(crate) who: String,
    pub(crate) context: String,
    pub(crate) cluster_id: String,
    pub(crate) request_id: String,
    pub(crate) command: Vec<String>,
    /// The writes of the plan. Unless the outcome is `exit 0`, only some of them may have been applied.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) writes: Vec<Change>,
    pub(crate) outcome: String,
}

/// Records a change and its outcome. A failure to write the journal is reported but is not fatal.
pub(super) fn write(session: &Session, plan: &Plan, outcome: &str) {
    let command = match &session.dashboard {
        Some(dashboard) => dashboard.command_line.clone(),
        None => std::env::args().collect::<Vec<String>>(),
    };
    let entry = Entry {
        ts: clock::now(),
        who: session.settings.user.clone(),
        context: plan.context.clone(),
        cluster_id: plan.cluster_id.clone(),
        request_id: plan.request_id.clone(),
        command: command.iter().map(|word| hide_secret(word)).collect(),
        writes: plan.writes.clone(),
        outcome: outcome.to_owned(),
    };
    let entry = serde_json::to_string(&entry).expect("an entry serializes to JSON");

    let file = &session.settings.paths.journal;
    let append = || {
        file.parent().map(fs::create_dir_all).transpose()?;
        let mut journal = OpenOptions::new()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(file)?;
        journal.write_all(format!("{entry}\n").as_bytes())
    };

    if let Err(error) = append() {
        note(&format!(
            "warning: the journal {} cannot be written: {error}",
            file.display()
        ));
    }
}

/// Hides the value in a word like `ssl.key.password=x` or `--set=ssl.key.password=x`.
fn hide_secret(word: &str) -> String {
    for (position, _) in word.match_indices('=') {
        let name = &word[..position];
        if is_secret(name) {
            return format!("{name}={SECRET}");
        }
    }
    word.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_on_the_command_line_are_not_kept() {
        for (word, kept) in [
            ("ssl.key.password=a=b", "ssl.key.password=(secret)"),
            ("-X=sasl.jaas.config=a", "-X=sasl.jaas.config=(secret)"),
            ("--password-file=a", "--password-file=a"),
            ("retention.ms=1d", "retention.ms=1d"),
        ] {
            assert_eq!(hide_secret(word), kept);
        }
    }
}
