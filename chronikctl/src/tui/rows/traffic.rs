//! The rows about the clients whose traffic Chronik counts.

use chronik_admin::v1::{ClientList, ClientListRequest, ClientRow};

use crate::cluster::Part;
use crate::cluster::clients::{Grouping, last_write_ago_ms, request_for_topic};
use crate::output::Tone;
use crate::tui::data::Status;
use crate::tui::grid::{Cell, Grid, Row};
use crate::tui::screens::Screen;
use crate::tui::series::Unit;
use crate::tui::state::{Scope, State};
use crate::views::clients::{
    ago_text, batch_bytes, first_and_count, has_principals, name_text, topics_text,
};

/// The columns after those that name the client.
const FIGURES: [&str; 11] = [
    "in#",
    "out#",
    "requests#",
    "throttled#",
    "errors#",
    "topics",
    "batch#",
    "conns#",
    "software",
    "last error",
    "last write#",
];

/// Returns what the page asks the nodes, if it shows clients.
pub(crate) fn create_request(state: &State) -> Option<ClientListRequest> {
    match (state.page().screen, &state.page().scope) {
        (Screen::Clients, _) => Some(ClientListRequest {
            by: state.client_grouping.name().to_owned(),
            ..ClientListRequest::default()
        }),
        (Screen::Node, Some(Scope::Node(id))) => Some(ClientListRequest {
            node_id: Some(*id),
            ..ClientListRequest::default()
        }),
        (Screen::Topic, Some(Scope::Topic(topic))) => Some(request_for_topic(topic)),
        _ => None,
    }
}

/// The page's clients, once they have been polled.
pub(crate) fn find_list(state: &State) -> Option<&ClientList> {
    let counted = state.cluster().clients.known()?;
    if state.cluster().admin.is_some() && counted.request == create_request(state)? {
        Some(&counted.list)
    } else {
        None
    }
}

pub(crate) fn status(state: &State) -> Status<'_> {
    match state.observed().status(Part::Clients) {
        Status::Current if find_list(state).is_none() => Status::Loading,
        status => status,
    }
}

/// The client that is selected on the Clients tab.
pub(crate) fn find_selected(state: &State) -> Option<&ClientRow> {
    let id = state.selected_id()?;
    find_list(state)?
        .clients
        .iter()
        .find(|row| identify(row, state.client_grouping) == id)
}

pub(crate) fn list_clients(state: &State, grouping: Grouping) -> Grid {
    let rows = find_list(state).map(|list| list.clients.as_slice());
    create_grid(rows.unwrap_or_default(), grouping)
}

/// The clients that have written to the page's topic.
pub(crate) fn list_producers(state: &State) -> Grid {
    let mut rows = find_list(state)
        .map(|list| list.clients.clone())
        .unwrap_or_default();
    rows.retain(|row| last_write_ago_ms(row).is_some());
    create_grid(&rows, Grouping::Client)
}

fn create_grid(rows: &[ClientRow], grouping: Grouping) -> Grid {
    let names = [grouping.name(), "principal", "host"];
    let mut grid = Grid::new(&[names.as_slice(), FIGURES.as_slice()].concat());
    let shows_principals = grouping == Grouping::Client && has_principals(rows);

    for row in rows {
        let mut cells = vec![
            Cell::text(name_row(row, grouping)),
            show_if(
                shows_principals,
                Cell::text(name_text(row.principal.as_deref())),
            ),
            show_if(
                grouping == Grouping::Client,
                Cell::text(name_text(row.host.as_deref())).toned(Tone::Dim),
            ),
        ];
        cells.extend(list_figures(row, grouping));
        grid.rows.push(Row {
            is_problem: row.errors_per_second > 0.0
                || row.throttled_share > 0.0
                || !row.limits.is_empty(),
            link: row
                .topics
                .first()
                .map(|topic| Scope::Topic(topic.topic.clone())),
            ..Row::new(identify(row, grouping), cells)
        });
    }
    grid.offered()
}

fn list_figures(row: &ClientRow, grouping: Grouping) -> [Cell; 11] {
    let rates = row.per_second.unwrap_or_default();
    let software = first_and_count(&row.software).map_or_else(Cell::none, Cell::text);
    [
        Cell::quantity(Unit::BytesPerSecond, Some(rates.bytes_in)),
        Cell::quantity(Unit::BytesPerSecond, Some(rates.bytes_out)),
        Cell::quantity(Unit::PerSecond, Some(row.requests_per_second)),
        problem_cell(Unit::Percent, (row.throttled_share * 100.0).ceil()),
        problem_cell(Unit::PerSecond, row.errors_per_second),
        topics_text(row).map_or_else(Cell::none, Cell::text),
        Cell::quantity(Unit::Bytes, batch_bytes(row)),
        Cell::number(row.connections),
        show_if(grouping != Grouping::Software, software.toned(Tone::Dim)),
        Cell::text(row.last_error()).toned(Tone::Warn),
        last_write_cell(last_write_ago_ms(row)),
    ]
}

pub(super) fn last_write_cell(ago_ms: Option<u64>) -> Cell {
    ago_ms.map_or_else(Cell::none, |ms| Cell::measured(ms as f64, ago_text(ms)))
}

fn problem_cell(unit: Unit, value: f64) -> Cell {
    let cell = Cell::quantity(unit, Some(value));
    if value > 0.0 {
        cell.toned(Tone::Warn)
    } else {
        cell
    }
}

fn show_if(is_shown: bool, cell: Cell) -> Cell {
    if is_shown { cell } else { Cell::not_offered() }
}

fn name_row(row: &ClientRow, grouping: Grouping) -> String {
    name_text(list_key(row, grouping)[0])
}

/// The names are quoted, so that a client cannot choose an id that makes its row pass for another.
fn identify(row: &ClientRow, grouping: Grouping) -> String {
    let parts = list_key(row, grouping).into_iter();
    let parts: Vec<String> = parts
        .map(|part| part.map_or("*".to_owned(), |name| format!("{name:?}")))
        .collect();
    parts.join(" ")
}

fn list_key(row: &ClientRow, grouping: Grouping) -> Vec<Option<&str>> {
    match grouping {
        Grouping::Client => vec![
            row.client_id.as_deref(),
            row.principal.as_deref(),
            row.host.as_deref(),
        ],
        Grouping::Principal => vec![row.principal.as_deref()],
        Grouping::ClientId => vec![row.client_id.as_deref()],
        Grouping::Host => vec![row.host.as_deref()],
        Grouping::Software => vec![Some(row.software.first().map_or("", String::as_str))],
    }
}
