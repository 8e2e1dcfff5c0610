//! The rows about topics and their settings.

use std::cmp::Reverse;

use crate::cluster::{Cluster, Part, Reading, Topic};
use crate::output::{Tone, readable_value};
use crate::tui::grid::{Cell, Grid, Row};
use crate::tui::observed::Observed;
use crate::tui::series::Unit;
use crate::tui::state::{Scope, State};

/// Returns the topics that are not internal, the busiest first.
pub(crate) fn rank_topics(cluster: &Cluster) -> Vec<&Topic> {
    let mut topics: Vec<&Topic> = cluster
        .topics
        .iter()
        .filter(|topic| !topic.is_internal)
        .collect();
    topics.sort_by_key(|topic| {
        let records = topic.rates.records_in.get().unwrap_or(0.0);
        let bytes_out = topic.rates.bytes_out.get().unwrap_or(0.0);
        Reverse((records as u64, bytes_out as u64, topic.size_bytes.get()))
    });
    topics
}

pub(super) fn list_all_topics(observed: &Observed) -> Grid {
    let mut topics: Vec<&Topic> = observed.cluster.topics.iter().collect();
    topics.sort_by_key(|topic| topic.is_internal);
    list_topics(observed, &topics)
}

pub(crate) fn list_topics(observed: &Observed, topics: &[&Topic]) -> Grid {
    let mut grid = Grid::new(&[
        "topic", "problems", "parts#", "rf#", "size#", "remote#", "rec in#", "in#", "out#",
        "traffic~",
    ]);
    grid.rows = topics
        .iter()
        .map(|topic| create_row(observed, topic))
        .collect();
    grid.offered()
}

fn create_row(observed: &Observed, topic: &Topic) -> Row {
    let offline = topic.leaderless();
    let under_replicated = topic.under_replicated();
    let problems = if offline > 0 {
        Cell::text(format!("{offline} offline")).toned(Tone::Bad)
    } else if under_replicated > 0 {
        Cell::text(format!("{under_replicated} under-repl.")).toned(Tone::Warn)
    } else {
        Cell::no_problem()
    };
    // The size lacks the replicas on nodes that did not respond.
    let size = match (
        topic.size_bytes,
        observed.cluster.why_unavailable(Part::Sizes),
    ) {
        (Reading::Measured(bytes), Some(_)) => Reading::Estimated(bytes),
        (size, _) => size,
    };
    let remote = match topic.remote_bytes.get() {
        Some(1..) => Cell::size(topic.remote_bytes),
        _ => Cell::not_offered(),
    };
    let bytes_out = match observed.cluster.admin {
        Some(_) => Cell::reading(Unit::BytesPerSecond, topic.rates.bytes_out),
        None => Cell::not_offered(),
    };

    let tone = if topic.is_internal {
        Tone::Dim
    } else {
        Tone::Plain
    };
    let cells = vec![
        Cell::text(&topic.name).toned(tone),
        problems,
        Cell::number(topic.partitions.len() as u64),
        Cell::number(topic.replication_factor() as u64),
        Cell::size(size),
        remote,
        Cell::reading(Unit::PerSecond, topic.rates.records_in),
        Cell::reading(Unit::BytesPerSecond, topic.rates.bytes_in),
        bytes_out,
        Cell::sparkline(observed.charts.topic(&topic.name)),
    ];

    Row {
        is_problem: offline + under_replicated > 0,
        link: Some(Scope::Topic(topic.name.clone())),
        ..Row::new(&topic.name, cells)
    }
}

/// The settings in which a topic differs from the cluster's defaults.
pub(crate) fn list_overrides(topic: &Topic) -> Grid {
    let mut grid = Grid::new(&["setting", "value"]);
    for (name, value) in topic
        .config
        .known()
        .into_iter()
        .flat_map(|config| &config.overrides)
    {
        let cells = vec![
            Cell::text(name),
            Cell::text(readable_value(name, value)).toned(Tone::Strong),
        ];
        grid.rows.push(Row::new(name, cells));
    }
    grid
}

/// All settings of the page's topic, those that it overrides first.
pub(super) fn list_settings(state: &State) -> Grid {
    let mut grid = Grid::new(&["setting", "value", "source"]);
    let mut settings: Vec<_> = state.settings().iter().collect();
    settings.sort_by_key(|setting| setting.source != "topic");

    for setting in settings {
        let (tone, source) = if setting.source == "topic" {
            (Tone::Strong, Tone::Accent)
        } else {
            (Tone::Plain, Tone::Dim)
        };
        let cells = vec![
            Cell::text(&setting.name).toned(tone),
            Cell::text(readable_value(&setting.name, &setting.value)).toned(tone),
            Cell::text(&setting.source).toned(source),
        ];
        grid.rows.push(Row::new(&setting.name, cells));
    }

    grid
}
