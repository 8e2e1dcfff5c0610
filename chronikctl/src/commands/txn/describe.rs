//! `chronikctl txn describe`: the state of a transactional id, and the last stable offset of its partitions.

use chronik_admin::v1::Transaction;

use crate::cluster::transactions::{self, is_old, time_left_ms};
use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Rows, Table, Tone, duration_ms, escape};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The transactional id
    id: String,
}

const COLUMNS: [Column; 5] = [
    Column::text("partition"),
    Column::number("leader"),
    Column::number("last-stable"),
    Column::number("end"),
    Column::number("held-back"),
];

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let mut transaction = transactions::describe(&mut kafka, &args.id).await?;
    transactions::add_offsets(&mut kafka, &mut transaction).await;

    let mut report = Report::of("Transaction", &kafka.cluster_id, &transaction);
    report.rows = Rows::Field("partitions");
    report.headlines = headlines(&transaction);

    let mut table = Table::new(&COLUMNS);
    for partition in &transaction.partitions {
        let held_back = match (partition.last_stable_offset, partition.high_watermark) {
            (Some(stable), Some(end)) => Some(end.saturating_sub(stable)),
            _ => None,
        };
        table.row(vec![
            partition.partition.as_str().into(),
            Cell::maybe(partition.leader),
            Cell::maybe(partition.last_stable_offset),
            Cell::maybe(partition.high_watermark),
            Cell::maybe(held_back),
        ]);
    }

    report.tables.push(table);
    Ok(report)
}

fn headlines(transaction: &Transaction) -> Vec<(Tone, String)> {
    let Transaction {
        state,
        producer_id,
        producer_epoch,
        coordinator,
        ..
    } = transaction;

    let id = escape(&transaction.transactional_id, &[]);
    let mut lines = vec![
        (Tone::Strong, format!("transactional id {id}: {state}")),
        (
            Tone::Plain,
            format!("producer {producer_id}, epoch {producer_epoch}, coordinator {coordinator}"),
        ),
    ];

    if let Some(age_ms) = transaction.age_ms {
        let next = match time_left_ms(transaction) {
            Some(left_ms) => format!("it times out in {}", duration_ms(left_ms)),
            None => "it is decided, and waits for its markers".to_owned(),
        };
        let tone = if is_old(transaction) {
            Tone::Warn
        } else {
            Tone::Plain
        };
        lines.push((tone, format!("open for {}; {next}", duration_ms(age_ms))));
    }

    lines
}
