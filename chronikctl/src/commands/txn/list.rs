//! `chronikctl txn list`: the unfinished transactions of all coordinators.

use std::time::Duration;

use crate::args::duration;
use crate::cluster::kafka::lookup::find;
use crate::cluster::transactions::{self, is_old, time_left_ms};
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
    let mut kafka = session.verified_kafka().await?;
    let mut list = transactions::list_with_offline(&mut kafka).await?;

    if let Some(topic) = &args.topic {
        find(&mut kafka, topic).await?;
        let prefix = format!("{topic}/");
        list.transactions.retain(|transaction| {
            transaction
                .partitions
                .iter()
                .any(|row| row.partition.starts_with(&prefix))
        });
    }
    if let Some(age) = args.older_than {
        list.transactions.retain(|transaction| {
            transaction
                .age_ms
                .is_some_and(|age_ms| Duration::from_millis(age_ms) > age)
        });
    }
    // The partitions are left to `txn describe`, which also looks up their offsets.
    for transaction in &mut list.transactions {
        transaction.partitions.clear();
    }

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

    if list.transactions.is_empty() && list.unreachable_nodes.is_empty() {
        note("no open transactions among the transactional ids that you may describe");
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
