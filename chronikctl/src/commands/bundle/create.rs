//! `chronikctl bundle create`: writes everything on the allowlist into one file, with a manifest of what is included
//! and what is not.

use std::path::PathBuf;
use std::time::Duration;

use chronik_admin::Code;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;

use crate::args::duration;
use crate::cluster::admin::archive;
use crate::cluster::admin::collect::{self, Collected, EXCLUDED};
use crate::exit::{Failure, Verdict};
use crate::output::{Cell, Column, Report, Rows, Table, Tone, bytes};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Output file; defaults to a timestamped name in the current directory
    #[arg(long = "save", value_name = "FILE")]
    to: Option<PathBuf>,
    /// How far back to collect events and logged warnings; defaults to one day
    #[arg(long, value_name = "TIME", value_parser = duration)]
    since: Option<Duration>,
}

/// A bundle that was written.
#[derive(Serialize, JsonSchema)]
pub(crate) struct BundleSummary {
    path: PathBuf,
    bytes: u64,
    files: Vec<Entry>,
    /// What a bundle never contains.
    excluded: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
struct Entry {
    name: String,
    bytes: u64,
    /// Why the file is missing.
    error: Option<String>,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let collected = collect::collect(session, args.since).await?;
    let name = collected.taken_at.replace([':', '.'], "-");
    let path = args
        .to
        .clone()
        .unwrap_or_else(|| PathBuf::from(format!("chronik-bundle-{name}.tar.gz")));
    let Collected {
        view,
        files,
        warnings,
        taken_at,
    } = collected;

    let entries = files.iter().map(|(name, content)| Entry {
        name: name.clone(),
        bytes: content.as_ref().map_or(0, |content| content.len() as u64),
        error: content.as_ref().err().cloned(),
    });
    let mut summary = BundleSummary {
        files: entries.collect(),
        excluded: EXCLUDED.map(str::to_owned).to_vec(),
        bytes: 0,
        path: path.clone(),
    };

    let manifest = json!({
        "bundle": 1,
        "ts": taken_at,
        "cluster_id": view.cluster_id,
        "chronikctl": env!("CARGO_PKG_VERSION"),
        "queried_node": view.queried_node,
        "files": summary.files,
        "excluded": summary.excluded,
    });
    let manifest = format!("{manifest:#}\n").into_bytes();
    let available = files
        .into_iter()
        .filter_map(|(name, content)| Some((name, content.ok()?)));
    let manifest = ("manifest.json".to_owned(), manifest);
    let contents: Vec<(String, Vec<u8>)> = std::iter::once(manifest).chain(available).collect();
    summary.bytes = archive::write(&path, &contents).map_err(|error| {
        let message = format!("cannot write {}: {error}", path.display());
        Failure::new(Code::Internal, message).hint("chronikctl bundle create --save FILE")
    })?;

    let mut report = render(&view.cluster_id, &summary);
    report.warnings = warnings;
    Ok(report)
}

fn render(cluster_id: &str, summary: &BundleSummary) -> Report {
    let columns = [
        Column::text("file"),
        Column::text("size"),
        Column::text("note"),
    ];
    let mut table = Table::new(&columns);
    for entry in &summary.files {
        let (size, note) = match &entry.error {
            None => (bytes(entry.bytes).into(), Cell::default()),
            Some(error) => (
                Cell::none(),
                Cell::toned(Tone::Bad, format!("MISSING: {error}")),
            ),
        };
        table.row(vec![entry.name.as_str().into(), size, note]);
    }

    let mut report = Report::of("Bundle", cluster_id, summary);
    report.rows = Rows::Field("files");
    let path = summary.path.display();
    let size = bytes(summary.bytes);
    report
        .headlines
        .push((Tone::Good, format!("wrote {path} ({size})")));

    let excluded = format!("never included: {}", summary.excluded.join("; "));
    let next = format!("chronikctl doctor {path}");
    report.footers = vec![(Tone::Plain, excluded), (Tone::Dim, next)];
    report.tables.push(table);

    let has_gap = summary.files.iter().any(|entry| entry.error.is_some());
    if has_gap {
        report.verdict = Verdict::SomeFailed;
    }
    report
}
