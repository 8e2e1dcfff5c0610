//! `chronikctl whoami`: shows the caller's principal and role.

use chronik_admin::client::Client;
use chronik_admin::v1::Identity;

use crate::clock;
use crate::cluster::access::query;
use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Table, Tone};
use crate::session::Session;

const COLUMNS: [Column; 6] = [
    Column::text("principal"),
    Column::text("role"),
    Column::text("super-user"),
    Column::text("login"),
    Column::text("address"),
    Column::text("expires"),
];

pub(crate) async fn run(session: &Session) -> Result<Report, Failure> {
    let (cluster_id, caller) = identify(session).await?;
    let mut table = Table::new(&COLUMNS);
    table.row(vec![
        caller.principal.as_str().into(),
        Cell::maybe(caller.role.as_ref()),
        if caller.super_user { "yes" } else { "no" }.into(),
        caller.mechanism.as_str().into(),
        caller.address.as_str().into(),
        Cell::maybe(
            caller
                .expires_at_ms
                .map(|ms| clock::rfc3339(ms.cast_unsigned())),
        ),
    ]);

    let mut report = Report::of("Identity", &cluster_id, &caller);
    report.tables.push(table);
    if !caller.groups.is_empty() {
        let groups = format!("member of {}", caller.groups.join(", "));
        report.footers.push((Tone::Plain, groups));
    }
    Ok(report)
}

/// Returns the cluster's id too, which is empty for a caller without a role: that one may not read it.
pub(super) async fn identify(session: &Session) -> Result<(String, Identity), Failure> {
    let caller = session.identify().await?;
    let cluster_id = match caller.role {
        Some(_) => query(session, async |_: &Client| Ok(())).await?.0,
        None => String::new(),
    };
    Ok((cluster_id, caller))
}
