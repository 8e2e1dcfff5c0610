//! Finds the consumer groups that a deletion of records would affect.

use chronik_admin::Code;
use chronik_admin::v1::Group;

use super::describe::describe_groups;
use super::requests::{self, DEAD};
use crate::cluster::kafka::lookup;
use crate::cluster::visibility::require_all_groups;
use crate::kafka::Kafka;

const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// All groups, with their assignments and commits.
#[derive(Default)]
pub(crate) struct Readers {
    pub(crate) groups: Vec<Group>,
    /// Why some groups could not be read, although the user may read them.
    pub(crate) outage: Option<String>,
    /// Whether ACLs may hide further groups from this user.
    pub(crate) are_some_hidden: bool,
}

impl Readers {
    pub(crate) async fn load(kafka: &mut Kafka) -> Readers {
        let mut readers = Readers::default();
        let mut list = requests::list(kafka).await;

        // The coordinators are the leaders of this topic. A dead broker that leads none of it has no groups.
        if let Ok(topic) = lookup::find(kafka, OFFSETS_TOPIC).await {
            let leaders = lookup::leaders(&topic);
            list.failures
                .retain(|node, _| leaders.values().any(|leader| leader == node));
            if leaders.len() < topic.partitions.len() {
                readers.outage = Some(format!("a partition of {OFFSETS_TOPIC} has no leader"));
            }
        }

        let mut failures = Vec::from_iter(list.failures.into_values());
        for described in Box::pin(describe_groups(kafka, &list.groups)).await {
            match described {
                Ok(group) => readers.groups.push(group),
                Err(failure) => failures.push(failure),
            }
        }
        failures.extend(require_all_groups(kafka).await.err());

        for failure in failures {
            if failure.error.code == Code::PermissionDenied {
                readers.are_some_hidden = true;
            } else {
                readers.outage = Some(failure.error.message);
            }
        }
        readers
    }

    /// Returns the groups that have a live member for this topic.
    pub(crate) fn find_consuming(&self, topic: &str) -> Vec<&str> {
        let consuming = self
            .groups
            .iter()
            .filter(|group| is_consuming(group, topic));
        consuming.map(|group| group.group.as_str()).collect()
    }
}

fn is_consuming(group: &Group, topic: &str) -> bool {
    if matches!(group.state.as_str(), "Empty" | DEAD) {
        return false;
    }

    // The assignment is unknown during a rebalance and in a streams group. Then the commits show what the group reads.
    let is_assignment_known = group.state == "Stable" && !group.members.is_empty();
    group
        .offsets
        .iter()
        .any(|offset| offset.topic == topic && (offset.member.is_some() || !is_assignment_known))
}

#[cfg(test)]
mod tests {
    use chronik_admin::v1::{GroupMember, GroupOffset};

    use super::*;

    #[test]
    fn a_group_consumes_a_topic_also_while_it_rebalances() {
        for (state, member, expected) in [
            ("Stable", Some(0), true),
            ("Stable", None, false),
            ("PreparingRebalance", None, true),
            ("Empty", None, false),
        ] {
            let group = Group {
                state: state.to_owned(),
                members: vec![GroupMember::default()],
                offsets: vec![GroupOffset {
                    topic: "orders".to_owned(),
                    member,
                    ..GroupOffset::default()
                }],
                ..Group::default()
            };
            assert_eq!(is_consuming(&group, "orders"), expected, "{state}");
            assert!(!is_consuming(&group, "payments"));
        }
    }
}
