//! `chronikctl group delete`: deletes an empty consumer group and all its committed offsets.

use kafka_protocol::messages::{DeleteGroupsRequest, GroupId};

use super::describe::{committed, coordinator, describe};
use super::list;
use crate::args::Consent;
use crate::change::items::{Item, items};
use crate::change::verify::{self, VERIFY_TIMEOUT};
use crate::change::{self, Plan};
use crate::exit::Failure;
use crate::kafka::{Kafka, check, rejection, text};
use crate::output::{Report, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The consumer group
    group: String,
    #[command(flatten)]
    consent: Consent,
}

const DELETE_GROUPS: i16 = 1;

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let cluster_id = kafka.cluster_id.clone();
    let group = &args.group;
    let coordinator = coordinator(&mut kafka, group).await?;
    let described = describe(&mut kafka, coordinator, group).await?;
    let positions = committed(&mut kafka, coordinator, group).await?;
    if described.group_state.as_str() == "Dead" && positions.is_empty() {
        return Err(rejection(69, &format!("group {group}"), None));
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

    let act = async {
        let request = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(text(group))]);
        let response = kafka.call(coordinator, DELETE_GROUPS, &request).await?;
        for result in response.results {
            check(result.error_code, &format!("group {group}"), None)?;
        }

        let late = verify::poll_brokers(
            &mut kafka,
            VERIFY_TIMEOUT,
            async |kafka: &mut Kafka, broker: i32| {
                let known = list::of_broker(kafka, broker).await?;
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
