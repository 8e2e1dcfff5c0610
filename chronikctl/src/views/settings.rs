//! Renders settings with their defaults and sources.

use chronik_admin::v1::Setting;
use schemars::JsonSchema;
use serde::Serialize;

use crate::cluster::configs::Resource;
use crate::output::{Cell, Column, Report, Rows, Table, Tone, readable_value};

/// Settings of one topic or node.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Settings {
    /// `topic orders`, `node 2` or `cluster`.
    resource: String,
    settings: Vec<Setting>,
}

/// Formats settings for human and machine-readable output.
pub(crate) fn render(cluster_id: &str, of: &Resource, settings: Vec<Setting>) -> Report {
    let columns = [
        Column::text("setting"),
        Column::text("value"),
        Column::text("default"),
        Column::text("source"),
        Column::text("change requires").wide(),
        Column::text("description").wide(),
    ];
    let mut table = Table::new(&columns);

    for setting in &settings {
        let from = match setting.source.as_str() {
            "default" => Cell::toned(Tone::Dim, "default"),
            from => Cell::toned(Tone::Good, from),
        };
        let some = |text: &String| Cell::maybe(Some(text).filter(|text| !text.is_empty()));
        let value = |text: &String| match of {
            Resource::Topic(_) | Resource::Cluster => some(&readable_value(&setting.name, text)),
            Resource::Node(_) => some(text),
        };

        table.row(vec![
            setting.name.as_str().into(),
            value(&setting.value),
            value(&setting.default),
            from,
            some(&setting.change),
            some(&setting.description),
        ]);
    }

    let settings = Settings {
        resource: of.to_string(),
        settings,
    };
    let mut report = Report::of("Settings", cluster_id, &settings);
    report.rows = Rows::Field("settings");
    report.tables.push(table);
    report
}
