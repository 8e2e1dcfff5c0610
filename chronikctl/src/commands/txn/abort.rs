//! `chronikctl txn abort`: has the coordinator abort an open transaction, and waits for its markers.

use chronik_admin::{CheckCode, Code, Override};

use crate::args::{Consent, override_flags, partition};
use crate::change::items::{Item, items};
use crate::change::transactions::{abort, abort_hanging};
use crate::change::{self, Plan, Target};
use crate::cluster::kafka::lookup::{find, leaders};
use crate::cluster::transactions::{self, ONGOING};
use crate::exit::Failure;
use crate::output::{Report, duration_ms, escape, operand, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
#[command(args = override_flags(&[Override::ChecksWarn]))]
pub(crate) struct Args {
    /// The transactional id
    #[arg(required_unless_present = "hanging")]
    id: Option<String>,
    /// Instead, abort the transactions that are open in this partition although no coordinator knows them
    #[arg(long, value_name = "TOPIC/PARTITION", value_parser = partition, conflicts_with = "id")]
    hanging: Option<(String, i32)>,
    #[command(flatten)]
    consent: Consent,
}

const ABORTED: &str = "CompleteAbort";

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    match &args.hanging {
        Some((topic, number)) => abort_in_partition(session, topic, *number, &args.consent).await,
        None => {
            abort_by_id(
                session,
                args.id.as_deref().unwrap_or_default(),
                &args.consent,
            )
            .await
        }
    }
}

async fn abort_by_id(session: &Session, id: &str, consent: &Consent) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let planned = transactions::describe(&mut kafka, id).await?;
    if planned.state != ONGOING {
        let message =
            "TRANSACTION_NOT_OPEN: only a transaction in the state Ongoing can be aborted";
        return Err(Failure::new(Code::Blocked, message).hint("chronikctl txn list"));
    }

    let shown = escape(id, &[]);
    let mut plan = Plan::new(
        session,
        &kafka.cluster_id,
        format!("abort the transaction of {shown}"),
    );
    plan.status_command = format!("chronikctl txn describe {}", operand(&shown));
    plan.change(format!(
        "discard what it has written to {} in the last {}",
        plural(planned.partitions.len() as u64, "partition"),
        duration_ms(planned.age_ms.unwrap_or_default())
    ));
    plan.change(format!(
        "fence producer {}: its commit fails, and it must start again",
        planned.producer_id
    ));
    let producer_id = planned.producer_id;
    plan.record(Target::Transaction { producer_id }, ONGOING, ABORTED);

    let act = async {
        let item = Item::accepted(id, abort(&mut kafka, &planned).await?);
        Ok(items(&kafka.cluster_id, "id", "aborted", vec![item]))
    };
    change::execute(session, consent, plan, act).await
}

async fn abort_in_partition(
    session: &Session,
    topic: &str,
    number: i32,
    consent: &Consent,
) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let name = format!("{topic}/{number}");
    if !leaders(&find(&mut kafka, topic).await?).contains_key(&number) {
        let message = format!("{name} does not exist, or has no leader");
        return Err(Failure::new(Code::NoLeader, message)
            .hint(format!("chronikctl topic describe {}", operand(topic))));
    }

    let mut hanging = transactions::producers(&mut kafka, topic).await?;
    hanging.retain(|producer| producer.partition == number);
    transactions::retain_forgotten(&mut kafka, &mut hanging).await?;
    if hanging.is_empty() {
        let message = format!("{name} has no transaction that its coordinator has forgotten");
        return Err(Failure::new(Code::NotFound, message)
            .hint(format!("chronikctl txn list --topic {topic}")));
    }

    let mut plan = Plan::new(
        session,
        &kafka.cluster_id,
        format!("abort the hanging transactions in {name}"),
    );
    plan.status_command = "chronikctl doctor".to_owned();
    for producer in &hanging {
        let producer_id = producer.producer_id;
        if !producer.is_overdue() {
            let message = format!(
                "producer {producer_id} has written in the last 15 minutes, so its transaction may still end by itself"
            );
            plan.check(CheckCode::ProducerActive, false, message);
        }

        let start = producer.transaction_start_offset.unwrap_or_default();
        plan.change(format!("discard what producer {producer_id} has written to {name} from offset {start} on; its other partitions are not changed"));
        plan.record(Target::Transaction { producer_id }, ONGOING, ABORTED);
    }

    let act = async {
        let mut outcomes = Vec::new();
        for producer in &hanging {
            let id = producer.producer_id.to_string();
            outcomes.push(match abort_hanging(&mut kafka, producer).await {
                Ok(mismatch) => Item::accepted(&id, mismatch),
                Err(failure) => Item::of(&id, Err(failure)),
            });
        }
        Ok(items(&kafka.cluster_id, "producer", "aborted", outcomes))
    };
    change::execute(session, consent, plan, act).await
}
