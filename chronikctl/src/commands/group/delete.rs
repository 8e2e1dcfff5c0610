//! `chronikctl group delete`: deletes an empty consumer group and all its committed offsets.

use chronik_admin::Code;

use crate::args::Consent;
use crate::change::items::{Item, items};
use crate::change::offsets::check_no_members;
use crate::change::topics::PlannedTopics;
use crate::change::verify::{self, VERIFY_TIMEOUT};
use crate::change::{self, Plan, Target, Value};
use crate::cluster::groups::requests::{self, committed, find_and_describe};
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::output::{Report, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The consumer group
    group: String,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let cluster_id = kafka.cluster_id.clone();
    let group = &args.group;
    let (coordinator, described) = find_and_describe(&mut kafka, group).await?;
    let positions = committed(&mut kafka, coordinator, group).await?;
    if !requests::exists(&described) {
        return Err(requests::unknown_group(group));
    }

    let count: usize = positions.values().map(|offsets| offsets.len()).sum();
    let mut plan = Plan::new(session, &cluster_id, format!("delete group {group}"));
    let topics: Vec<String> = positions.keys().cloned().collect();
    plan.topics = PlannedTopics::read(&mut kafka, &topics).await?;
    check_no_members(&mut plan, &described);
    plan.change(format!(
        "delete group {group} and its {}",
        plural(count as u64, "committed offset")
    ));

    for (topic, offsets) in &positions {
        for (number, offset) in offsets {
            let target = Target::Offset {
                group: group.clone(),
                partition: format!("{topic}/{number}"),
            };
            plan.record(target, *offset, Value::Absent);
        }
    }

    let act = async {
        // An undo would otherwise restore older offsets than those that were deleted.
        if committed(&mut kafka, coordinator, group).await? != positions {
            let message =
                format!("nothing was deleted: group {group} has committed since the plan was made");
            return Err(Failure::new(Code::Stale, message)
                .hint("stop the group's consumers, and run the command again"));
        }
        requests::delete(&mut kafka, coordinator, group).await?;

        let late = verify::poll_brokers(
            &mut kafka,
            VERIFY_TIMEOUT,
            async |kafka: &mut Kafka, broker: i32| {
                let known = requests::list_on_broker(kafka, broker).await?;
                let left = known.into_iter().filter(|known| known.group == *group);
                Ok(left
                    .map(|left| (left.group, "still exists".to_owned()))
                    .collect())
            },
        );
        let item = Item::accepted(group, late.await?.remove(group));
        Ok(items(&cluster_id, "group", "deleted", vec![item]))
    };
    change::execute(session, &args.consent, plan, act).await
}
