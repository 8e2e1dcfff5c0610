//! `chronikctl topic create`: creates topics with Kafka's terms and defaults; the cluster validates the plan.

use kafka_protocol::messages::CreateTopicsRequest;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};

use super::{Outcomes, begin, setting, verified};
use crate::args::Consent;
use crate::change;
use crate::change::items::items;
use crate::change::verify::topic_unready_reason;
use crate::exit::Failure;
use crate::kafka::{Kafka, outcome, text, topic_name};
use crate::output::{Report, Tone, plural, readable_value};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The topics
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    /// Partitions per topic; the cluster's default if not given
    #[arg(short, long, value_name = "COUNT")]
    partitions: Option<i32>,
    /// Replication factor; the cluster's default if not given
    #[arg(short, long, value_name = "COUNT")]
    replicas: Option<i16>,
    /// A topic setting, such as retention.ms=1d or retention.bytes=10GiB; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = setting)]
    config: Vec<(String, String)>,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) const CREATE_TOPICS: i16 = 5;

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let (mut kafka, mut plan) = begin(session, "create", &args.topics).await?;
    let cluster_id = plan.cluster_id.clone();
    let (planned, notices) = create(&mut kafka, args, true).await?;
    // A single rejected topic fails the command with the cluster's error; with several, each reports its own.
    if let [(_, Err(rejected))] = planned.as_slice() {
        return Err(rejected.clone());
    }

    for (name, outcome) in &planned {
        plan.change(match outcome {
            Ok(()) => format!("topic {name}: {}", layout(args)),
            Err(rejected) => format!("skipped: {}", rejected.error.message),
        });
    }

    notices.into_iter().for_each(|notice| plan.change(notice));
    let act = async {
        let (outcomes, notices) = create(&mut kafka, args, false).await?;
        let unready_reason = |topic: &_| topic_unready_reason(topic, args.partitions);
        let created = verified(&mut kafka, outcomes, unready_reason).await?;
        let mut report = items(&cluster_id, "topic", "created", created);
        report
            .footers
            .extend(notices.into_iter().map(|notice| (Tone::Warn, notice)));
        Ok(report)
    };
    change::execute(session, &args.consent, plan, act).await
}

/// Also returns a line for each topic that gets a different replication factor than requested.
async fn create(
    kafka: &mut Kafka,
    args: &Args,
    is_dry_run: bool,
) -> Result<(Outcomes, Vec<String>), Failure> {
    let request = request(kafka, args, is_dry_run);
    let response = kafka.call_controller(CREATE_TOPICS, &request).await?;
    let accepted = response.topics.iter().filter(|topic| topic.error_code == 0);
    let notices = accepted.filter_map(|topic| {
        let notice = topic
            .error_message
            .as_ref()
            .filter(|notice| !notice.is_empty())?;
        Some(format!("topic {}: {notice}", topic.name.as_str()))
    });
    let notices = notices.collect();
    let items = response.topics.into_iter().map(|topic| {
        let name = topic.name.to_string();
        let message = topic.error_message.as_ref();
        let outcome = outcome(topic.error_code, "topic", &name, message);
        (name, outcome)
    });
    Ok((items.collect(), notices))
}

fn layout(args: &Args) -> String {
    let count = |count: Option<i32>, noun: &str| match count {
        Some(count) => plural(count.unsigned_abs().into(), noun),
        None => format!("the default number of {noun}s"),
    };
    let partitions = count(args.partitions, "partition");
    let replicas = count(args.replicas.map(i32::from), "replica");
    let settings = args.config.iter();
    let settings =
        settings.map(|(name, value)| format!(", {name}={}", readable_value(name, value)));
    format!("{partitions}, {replicas}{}", settings.collect::<String>())
}

fn request(kafka: &Kafka, args: &Args, is_dry_run: bool) -> CreateTopicsRequest {
    let config = |(name, value): &(String, String)| {
        CreatableTopicConfig::default()
            .with_name(text(name))
            .with_value(Some(text(value)))
    };
    let topic = |name: &String| {
        CreatableTopic::default()
            .with_name(topic_name(name))
            .with_num_partitions(args.partitions.unwrap_or(-1))
            .with_replication_factor(args.replicas.unwrap_or(-1))
            .with_configs(args.config.iter().map(config).collect())
    };

    CreateTopicsRequest::default()
        .with_topics(args.topics.iter().map(topic).collect())
        .with_timeout_ms(kafka.timeout_ms())
        .with_validate_only(is_dry_run)
}
