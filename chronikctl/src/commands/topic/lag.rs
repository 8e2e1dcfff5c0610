//! Replica lag, which only the admin API exposes: with any other Kafka cluster these columns stay empty.

use chronik_admin::v1::{Progress, RaftGroup};

use crate::cluster::admin;
use crate::output::Warning;
use crate::session::Session;

/// Fetches the partitions' Raft groups: all, or only those with a problem. Sends no request if none of the columns is
/// shown; on failure, the warning names the empty columns and the reason.
pub(super) async fn groups(
    session: &Session,
    columns: &[&str],
    all: bool,
) -> Result<Option<Vec<RaftGroup>>, Warning> {
    let printer = &session.settings.printer;
    if !columns.iter().any(|column| printer.shows(column)) {
        return Ok(None);
    }
    match admin::raft_status(session, "", all).await {
        Ok((_, status)) => Ok(Some(status.groups)),
        Err(failure) => Err(Warning::columns_empty(columns, &failure)),
    }
}

/// The replica of a partition that is farthest behind, as its leader sees it.
pub(super) fn slowest<'a>(
    groups: &'a [RaftGroup],
    topic: &str,
    partition: i32,
) -> Option<&'a Progress> {
    let name = format!("{topic}/{partition}");
    let group = groups.iter().find(|group| group.name == name)?;
    let replicas = group.views.iter().flat_map(|view| &view.progress);
    replicas.max_by_key(|replica| (replica.lag_entries, replica.lag_ms))
}
