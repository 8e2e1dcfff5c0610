//! `chronikctl group delete`: deletes an empty consumer group and all its committed offsets, or only its offsets in one topic.

use chronik_admin::lag::SHARE;
use chronik_admin::{Code, Override};

use crate::args::{Consent, override_flags};
use crate::change::items::{Item, items};
use crate::change::offsets::{self, Move};
use crate::change::topics::PlannedTopics;
use crate::change::verify::{self, VERIFY_TIMEOUT};
use crate::change::{self, Plan, Target, Value};
use crate::cluster::groups::requests::{self, Commits, find_and_describe, read_commits};
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::output::{Report, operand, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
#[command(args = override_flags(&[Override::ChecksWarn]))]
pub(crate) struct Args {
    /// The consumer group
    group: String,
    /// Delete only the group's offsets in this topic; its consumers of other topics may keep running
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let cluster_id = kafka.cluster_id.clone();
    let group = &args.group;
    let (coordinator, described) = find_and_describe(&mut kafka, group).await?;
    if !requests::exists(&described) {
        return Err(requests::unknown_group(group));
    }
    let only_topic = args.topic.as_deref();
    if only_topic.is_some() {
        offsets::refuse_share_group(&described)?;
    }

    let commits = read_commits(&mut kafka, coordinator, group).await?;
    let deletions = list_deletions(&commits, only_topic);
    let count = plural(deletions.len() as u64, "committed offset");
    let mut plan = match only_topic {
        Some(topic) if deletions.is_empty() => {
            let message = format!("group {group} has no committed offsets in topic {topic}");
            let hint = format!("chronikctl group describe {}", operand(group));
            return Err(Failure::new(Code::NotFound, message).hint(hint));
        }
        Some(topic) => Plan::new(
            session,
            &cluster_id,
            format!("delete the offsets of group {group} in topic {topic}"),
        ),
        None => Plan::new(session, &cluster_id, format!("delete group {group}")),
    };

    let mut topics: Vec<String> = deletions.iter().map(|step| step.topic.clone()).collect();
    topics.dedup();
    plan.topics = PlannedTopics::read(&mut kafka, &topics).await?;
    offsets::check_not_consuming(&mut plan, &mut kafka, &described, only_topic).await;
    plan.change(match only_topic {
        Some(topic) => format!("delete {count} of group {group} in topic {topic}"),
        None if described.protocol_type == SHARE => {
            format!("delete share group {group} and its offsets, which cannot be undone")
        }
        None => format!("delete group {group} and its {count}"),
    });
    for step in &deletions {
        let target = Target::Offset {
            group: group.clone(),
            partition: step.name(),
        };
        plan.record(
            target,
            offsets::find_value(&commits, &step.topic, step.partition),
            Value::Absent,
        );
    }

    let act = async {
        // An undo would otherwise restore older offsets than those that were deleted.
        let present = read_commits(&mut kafka, coordinator, group).await?;
        if list_deletions(&present, only_topic) != deletions {
            let message =
                format!("nothing was deleted: group {group} has committed since the plan was made");
            return Err(Failure::new(Code::Stale, message)
                .hint("stop the group's consumers, and run the command again"));
        }

        if only_topic.is_some() {
            let outcomes =
                Box::pin(offsets::execute(&mut kafka, coordinator, group, &deletions)).await?;
            return Ok(items(&cluster_id, "partition", "deleted", outcomes));
        }
        let outcome = Box::pin(delete_group(&mut kafka, coordinator, group)).await?;
        Ok(items(&cluster_id, "group", "deleted", vec![outcome]))
    };
    change::execute(session, &args.consent, plan, act).await
}

fn list_deletions(commits: &Commits, only_topic: Option<&str>) -> Vec<Move> {
    let mut deletions = Vec::new();
    for (topic, offsets) in &commits.offsets {
        if only_topic.is_some_and(|only| only != topic) {
            continue;
        }
        for (&partition, &offset) in offsets {
            deletions.push(Move {
                topic: topic.clone(),
                partition,
                from: Some(offset),
                to: None,
                metadata: None,
            });
        }
    }
    deletions
}

async fn delete_group(kafka: &mut Kafka, coordinator: i32, group: &str) -> Result<Item, Failure> {
    requests::delete(kafka, coordinator, group).await?;

    let late = verify::poll_brokers(
        kafka,
        VERIFY_TIMEOUT,
        async |kafka: &mut Kafka, broker: i32| {
            let known = requests::list_on_broker(kafka, broker).await?;
            let left = known.into_iter().filter(|known| known.group == group);
            Ok(left
                .map(|left| (left.group, "still exists".to_owned()))
                .collect())
        },
    );
    Ok(Item::accepted(group, late.await?.remove(group)))
}
