//! The append-only journal of changes made from this machine, one JSON line per change.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;

use serde_json::json;

use crate::clock;
use crate::output::note;
use crate::session::Session;

/// Records a change and its outcome. A failure to write the journal is reported but is not fatal.
pub(crate) fn write(session: &Session, cluster_id: &str, request_id: &str, outcome: &str) {
    let command = match &session.dashboard {
        Some(dashboard) => dashboard.command_line.clone(),
        None => std::env::args().collect::<Vec<String>>(),
    };
    let entry = json!({
        "ts": clock::now(),
        "who": session.settings.user,
        "context": session.settings.context.name,
        "cluster_id": cluster_id,
        "request_id": request_id,
        "command": command,
        "outcome": outcome,
    });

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
