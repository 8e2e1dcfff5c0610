//! `chronikctl group delete`: deletes an empty consumer group and all its committed offsets.

use crate::args::Consent;
use crate::change::items::{Item, items};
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
    let members = described.members.len();
    plan.check(
        "GROUP_NOT_EMPTY",
        members == 0,
        super::describe_members(group, members),
    );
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
