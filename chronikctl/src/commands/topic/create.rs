//! `chronikctl topic create`: creates topics with Kafka's terms and defaults; the cluster validates the plan.

use super::begin;
use crate::args::Consent;
use crate::change::configs::setting;
use crate::change::items::items;
use crate::change::topics::{self, NewTopic, list_notices};
use crate::change::verify::{self, VERIFY_TIMEOUT};
use crate::change::{self, Change, Target, Value};
use crate::exit::Failure;
use crate::output::{Report, Tone};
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

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let (mut kafka, mut plan) = begin(session, "create", &args.topics).await?;
    let cluster_id = plan.cluster_id.clone();
    let wanted = Vec::from_iter(args.topics.iter().map(|name| NewTopic {
        name: name.clone(),
        partitions: args.partitions,
        replicas: args.replicas,
        configs: args.config.clone(),
    }));
    let planned = topics::create(&mut kafka, &wanted, true).await?;

    // A single rejected topic fails the command with the cluster's error; with several, each reports its own.
    if let [only] = planned.as_slice() {
        only.outcome.clone()?;
    }

    let partitions = args
        .partitions
        .map_or(Value::Flag(true), |count| Value::Number(count.into()));
    let mut requested = Vec::new();
    for topic in &planned {
        let target = Target::Topic {
            topic: topic.name.clone(),
        };
        let write = Change::new(target, Value::Absent, partitions.clone());
        match &topic.outcome {
            Ok(()) => {
                plan.change(format!(
                    "topic {}: {}",
                    topic.name,
                    wanted[0].describe_layout()
                ));
                plan.writes.push(write.clone());
            }
            Err(rejected) => plan.change(format!("skipped: {}", rejected.error.message)),
        }
        requested.push(write);
    }
    plan.changes.extend(list_notices(&planned));

    let act = async {
        let results = topics::create(&mut kafka, &wanted, false).await?;
        let notices = list_notices(&results);
        let rejections = topics::list_rejections(results);
        let created =
            verify::await_items(&mut kafka, &requested, rejections, VERIFY_TIMEOUT).await?;

        let mut report = items(&cluster_id, "topic", "created", created);
        report
            .footers
            .extend(notices.into_iter().map(|notice| (Tone::Warn, notice)));
        Ok(report)
    };
    change::execute(session, &args.consent, plan, act).await
}
