//! `chronikctl txn list`: the unfinished transactions of all coordinators.

use std::time::Duration;

use chronik_admin::client::Client;
use chronik_admin::v1::{TransactionList, TransactionListRequest};

use crate::args::duration;
use crate::cluster::transactions::{is_old, time_left_ms};
use crate::exit::{Failure, Verdict};
use crate::output::{
    Cell, Column, Report, Rows, Table, Tone, Warning, duration_ms, nodes_are, note,
};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Only transactions with a partition of this topic
    #[arg(long)]
    topic: Option<String>,
    /// Only transactions that began longer ago than this
    #[arg(long, value_name = "TIME", value_parser = duration)]
    older_than: Option<Duration>,
}

const COLUMNS: [Column; 7] = [
    Column::text("id"),
    Column::text("state"),
    Column::number("age"),
    Column::number("timeout-in"),
    Column::number("coordinator"),
    Column::number("producer").wide(),
    Column::number("epoch").wide(),
];

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let request = TransactionListRequest {
        topic: args.topic.clone().unwrap_or_default(),
        older_than_ms: args
            .older_than
            .map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
    };
    let list = fetch(session, &request).await?;
    let mut table = Table::new(&COLUMNS);
    for transaction in &list.transactions {
        let age = transaction.age_ms.map(duration_ms);
        table.row(vec![
            transaction.transactional_id.as_str().into(),
            transaction.state.as_str().into(),
            match age {
                Some(age) if is_old(transaction) => Cell::toned(Tone::Warn, age),
                age => Cell::maybe(age),
            },
            Cell::maybe(time_left_ms(transaction).map(duration_ms)),
            transaction.coordinator.into(),
            transaction.producer_id.into(),
            transaction.producer_epoch.into(),
        ]);
    }

    if list.transactions.is_empty() {
        note("no open transactions");
    }
    let mut report = Report::of("TransactionList", &list.cluster_id, &list);
    report.rows = Rows::Field("transactions");
    report.tables.push(table);

    if !list.unreachable_nodes.is_empty() {
        report.verdict = Verdict::SomeFailed;
        report.warnings.push(Warning {
            code: "TRANSACTIONS_MISSING".to_owned(),
            message: format!(
                "{} not responding, so the list may be incomplete",
                nodes_are(&list.unreachable_nodes)
            ),
        });
    }

    Ok(report)
}

pub(crate) async fn fetch(
    session: &Session,
    request: &TransactionListRequest,
) -> Result<TransactionList, Failure> {
    let query = |client: Client| {
        let request = request.clone();
        async move {
            let mut transactions = client.transactions();
            client.with_timeout(transactions.list(request)).await
        }
    };
    let (_, list) = session.query(query).await?;
    session.check_cluster(&list.cluster_id)?;
    Ok(list)
}
