//! Human-readable reports: Markdown to paste, and one self-contained HTML page.

mod charts;
mod csv;
mod html;
mod markdown;
mod tables;

pub(crate) use html::{Section, comparison, page, sheet};
pub(crate) use markdown::text;
pub(crate) use tables::threads;

use std::fs;
use std::path::Path;

use crate::collect::Row;
use crate::error::BenchError;
use crate::model::BenchResult;
use crate::sampling::HostRow;
use crate::store;

/// A result with the samples that plots are made of.
pub(crate) struct RunData {
    pub(crate) result: BenchResult,
    pub(crate) rows: Vec<Row>,
    pub(crate) hosts: Vec<HostRow>,
}

impl RunData {
    pub(crate) fn read(dir: &Path) -> Result<Self, BenchError> {
        Ok(Self {
            result: store::read_result(dir)?,
            rows: store::read_rows(dir, "intervals.ndjson").unwrap_or_default(),
            hosts: store::read_rows(dir, "hosts.ndjson").unwrap_or_default(),
        })
    }

    pub(crate) fn label(&self) -> &str {
        self.result.label()
    }
}

/// Writes the per-second rows of a result as CSV.
pub(crate) fn write_csv(dir: &Path) -> Result<(), BenchError> {
    let rows: Vec<Row> = store::read_rows(dir, "intervals.ndjson")?;
    let path = dir.join("intervals.csv");
    fs::write(&path, csv::intervals(&rows)).map_err(BenchError::file("write", &path))
}

/// Writes both reports into the folder of a result.
pub(crate) fn write(dir: &Path, overlays: &[RunData]) -> Result<(), BenchError> {
    let data = RunData::read(dir)?;
    let markdown = dir.join("report.md");
    fs::write(&markdown, text(&data.result)).map_err(BenchError::file("write", &markdown))?;
    let html = dir.join("report.html");
    let title = format!("{} {}", data.result.name, data.result.time.started_utc);
    let runs: Vec<&RunData> = std::iter::once(&data).chain(overlays).collect();
    fs::write(&html, page(&title, &runs)).map_err(BenchError::file("write", &html))
}
