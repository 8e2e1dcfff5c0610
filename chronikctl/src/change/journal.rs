//! The append-only journal of changes made from this machine.
//!
//! A change has two JSON lines with the same request id. The first has its writes and is on disk before any of them is
//! sent, so the old values survive a crash. The second has the outcome.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use chronik_admin::Code;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::change::topics::PlannedTopics;
use crate::change::{Change, Plan};
use crate::clock;
use crate::cluster::configs::{SECRET, is_secret};
use crate::exit::Failure;
use crate::output::note;
use crate::session::Session;

/// The outcome of a command that is still running, or was killed.
const UNFINISHED: &str = "unfinished";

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
    #[serde(skip_serializing_if = "PlannedTopics::is_empty")]
    pub(crate) topic_ids: PlannedTopics,
    /// The request id of the change that this one undoes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) undoes: Option<String>,
    pub(crate) outcome: String,
}

impl Entry {
    /// The start of the request id, which is short enough to type.
    pub(crate) fn id(&self) -> &str {
        self.request_id.get(..8).unwrap_or(&self.request_id)
    }
}

/// Returns all changes, oldest first. A missing journal is empty, and a damaged line is skipped.
pub(crate) fn read(path: &Path) -> Result<Vec<Entry>, Failure> {
    let unreadable = |error: io::Error| {
        Failure::new(
            Code::Internal,
            format!("the journal {} cannot be read: {error}", path.display()),
        )
    };
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        opened => opened.map_err(unreadable)?,
    };

    let mut entries: Vec<Entry> = Vec::new();
    for line in BufReader::new(file).split(b'\n') {
        let Ok(entry) = serde_json::from_slice::<Entry>(&line.map_err(unreadable)?) else {
            continue;
        };
        if entry.outcome != UNFINISHED
            && let Some(begun) = entries
                .iter_mut()
                .rfind(|begun| begun.request_id == entry.request_id)
        {
            begun.outcome = entry.outcome;
        } else {
            entries.push(entry);
        }
    }
    Ok(entries)
}

/// Records a change that is about to be sent.
pub(super) fn begin(session: &Session, plan: &Plan) -> Entry {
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
        topic_ids: plan.topics.clone(),
        undoes: plan.undoes.clone(),
        outcome: UNFINISHED.to_owned(),
    };
    append_or_warn(
        session,
        &entry,
        "this change cannot be undone with journal undo",
    );
    entry
}

pub(super) fn finish(session: &Session, begun: Entry, outcome: String) {
    let entry = Entry {
        writes: Vec::new(),
        topic_ids: PlannedTopics::default(),
        outcome,
        ..begun
    };
    append_or_warn(session, &entry, "it lacks the outcome of this change");
}

/// A full disk or a read-only home directory must not keep an operator from repairing a cluster.
fn append_or_warn(session: &Session, entry: &Entry, consequence: &str) {
    let path = &session.settings.paths.journal;
    if let Err(error) = append(path, entry) {
        note(&format!(
            "warning: the journal {} cannot be written: {error}; {consequence}",
            path.display()
        ));
    }
}

fn append(path: &Path, entry: &Entry) -> io::Result<()> {
    path.parent().map(fs::create_dir_all).transpose()?;
    let mut file = OpenOptions::new()
        .create(true)
        .read(true)
        .append(true)
        .mode(0o600)
        .open(path)?;

    // A line that a full disk has cut short must not swallow this one.
    let mut last_byte = [b'\n'];
    file.read_at(&mut last_byte, file.metadata()?.len().saturating_sub(1))?;
    let separator = if last_byte == [b'\n'] { "" } else { "\n" };

    let line = serde_json::to_string(entry).expect("an entry serializes to JSON");
    file.write_all(format!("{separator}{line}\n").as_bytes())?;
    if entry.outcome == UNFINISHED {
        file.sync_data()?;
    }
    Ok(())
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
    fn interleaved_and_damaged_lines_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");
        fs::write(&path, b"{\"ts\":\"\xff").unwrap();
        for (id, outcome) in [("a", UNFINISHED), ("b", UNFINISHED), ("a", "exit 0")] {
            let entry = Entry {
                request_id: id.to_owned(),
                outcome: outcome.to_owned(),
                ..Entry::default()
            };
            append(&path, &entry).unwrap();
        }

        let outcomes = read(&path).unwrap().into_iter().map(|entry| entry.outcome);
        assert_eq!(Vec::from_iter(outcomes), ["exit 0", UNFINISHED]);
    }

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
