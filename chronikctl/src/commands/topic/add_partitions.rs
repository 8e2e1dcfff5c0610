//! `chronikctl topic add-partitions`: adds partitions, after warning that keys will map to different partitions.

use kafka_protocol::messages::CreatePartitionsRequest;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;

use super::verified;
use crate::args::Consent;
use crate::change::items::items;
use crate::change::verify::topic_unready_reason;
use crate::change::{self, Plan};
use crate::cluster::kafka::lookup;
use crate::exit::Failure;
use crate::kafka::{Kafka, outcome, topic_name};
use crate::output::Report;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The topic
    topic: String,
    /// New total number of partitions
    #[arg(long, value_name = "COUNT")]
    total: i32,
    #[command(flatten)]
    consent: Consent,
}

const CREATE_PARTITIONS: i16 = 1;

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let cluster_id = kafka.cluster_id.clone();
    let topic = lookup::find(&mut kafka, &args.topic).await?;
    add(&mut kafka, args, true).await?;

    let name = &args.topic;
    let total = args.total;
    let action = format!("increase topic {name} to {total} partitions");
    let mut plan = Plan::new(session, &cluster_id, action);
    plan.change(format!(
        "topic {name}: {} partitions -> {total}",
        topic.partitions.len()
    ));
    plan.change("records with the same key may go to another partition from then on");

    let act = async {
        add(&mut kafka, args, false).await?;
        let outcomes = vec![(name.clone(), Ok(()))];
        let unready_reason = |topic: &_| topic_unready_reason(topic, Some(total));
        let extended = verified(&mut kafka, outcomes, unready_reason).await?;
        Ok(items(&cluster_id, "topic", "extended", extended))
    };
    change::execute(session, &args.consent, plan, act).await
}

async fn add(kafka: &mut Kafka, args: &Args, is_dry_run: bool) -> Result<(), Failure> {
    let topic = CreatePartitionsTopic::default()
        .with_name(topic_name(&args.topic))
        .with_count(args.total)
        .with_assignments(None);
    let request = CreatePartitionsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(kafka.timeout_ms())
        .with_validate_only(is_dry_run);
    let response = kafka.call_controller(CREATE_PARTITIONS, &request).await?;
    let mut results = response.results.iter();
    results.try_for_each(|result| {
        let message = result.error_message.as_ref();
        outcome(result.error_code, "topic", &args.topic, message)
    })
}
