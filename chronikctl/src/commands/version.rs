//! `chronikctl version`: prints the version of this program.

use schemars::JsonSchema;
use serde::Serialize;

use crate::output::{Column, Report, Table};

/// The version of this program.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Version {
    chronikctl: &'static str,
}

pub(crate) fn run() -> Report {
    let version = Version {
        chronikctl: env!("CARGO_PKG_VERSION"),
    };
    let mut table = Table::new(&[Column::text("component"), Column::text("version")]);
    table.row(vec!["chronikctl".into(), version.chronikctl.into()]);

    let mut report = Report::of("Version", "", &version);
    report.tables.push(table);
    report
}
