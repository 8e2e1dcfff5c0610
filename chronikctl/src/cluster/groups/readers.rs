//! Finds the consumer groups that a deletion of records would affect.

use std::collections::BTreeSet;

use chronik_admin::Code;
use chronik_admin::v1::Group;

use super::OFFSETS_TOPIC;
use super::describe::describe_groups;
use super::memberless::{Committer, find_committers};
use super::requests::{self, DEAD};
use crate::cluster::kafka::lookup;
use crate::cluster::visibility::require_all_groups;
use crate::kafka::Kafka;

/// All groups, with their assignments and commits.
#[derive(Default)]
pub(crate) struct Readers {
    pub(crate) groups: Vec<Group>,
    committers: Vec<Committer>,
    /// Why some groups that exist could not be read.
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
                Err(failure) => readers.outage = Some(failure.error.message),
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

    /// Also finds the groups that consume these topics without having members, which may take a few seconds.
    pub(crate) async fn load_for_topics(kafka: &mut Kafka, topics: &[String]) -> Readers {
        let mut readers = Box::pin(Readers::load(kafka)).await;
        readers.committers = Box::pin(find_committers(kafka, &readers.groups, topics)).await;
        readers
    }

    /// Returns the groups that have a live consumer of this topic.
    pub(crate) fn find_consuming(&self, topic: &str) -> Vec<&str> {
        let mut names = BTreeSet::new();
        for group in &self.groups {
            if is_consuming(group, topic) {
                names.insert(group.group.as_str());
            }
        }
        for committer in &self.committers {
            if committer.topic == topic {
                names.insert(committer.group.as_str());
            }
        }
        Vec::from_iter(names)
    }
}

/// Whether a member of the group reads this topic.
pub(crate) fn is_consuming(group: &Group, topic: &str) -> bool {
    if matches!(group.state.as_str(), "Empty" | DEAD) {
        return false;
    }

    // The assignment is unknown during a rebalance. Then the commits show what the group reads.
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
