//! Groups the writes of a batch into requests, in an order in which it is safe to stop after any of them.

use std::collections::BTreeMap;

use chronik_admin::v1::{Acl, AclFilter, AlterQuotaRequest, CreateAclsRequest, DeleteAclsRequest};

use crate::args;
use crate::change::offsets::Move;
use crate::change::topics::NewTopic;
use crate::change::{Change, Target, Value};
use crate::cluster::configs::Resource;
use crate::cluster::definitions::TopicDefinitions;
use crate::exit::Failure;

/// These keep a request within the brokers' limits and within the default timeout.
const ACLS_PER_REQUEST: usize = 200;
const NEW_PARTITIONS_PER_REQUEST: i64 = 500;

/// One request, and the writes that it makes.
pub(super) struct Step {
    pub(super) request: Request,
    pub(super) writes: Vec<Change>,
}

pub(super) enum Request {
    CreateTopics(Vec<NewTopic>),
    /// All settings of a resource go together, because the cluster validates some of them against each other.
    AlterConfigs {
        resource: Resource,
        set: Vec<(String, String)>,
        reset: Vec<String>,
    },
    AddPartitions {
        topic: String,
        total: i32,
    },
    MoveOffsets {
        group: String,
        moves: Vec<Move>,
    },
    AlterQuota(AlterQuotaRequest),
    CreateAcls(CreateAclsRequest),
    DeleteAcls(DeleteAclsRequest),
    DeleteTopics(Vec<String>),
}

/// The order of the steps.
///
/// All new ACLs exist before an old one goes, so no client loses a right in between that it has before and after. Denials
/// come first and go last, so no client gains a right in between either.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    CreateTopics,
    Alter,
    AddPartitions,
    CreateDenials,
    CreateGrants,
    DeleteGrants,
    DeleteDenials,
    DeleteTopics,
}

/// `definitions` has the replication factor and the settings of the topics that the writes create. The writes of one
/// resource must be adjacent.
pub(super) fn group_writes(
    mut writes: Vec<Change>,
    definitions: &TopicDefinitions,
) -> Result<Vec<Step>, Failure> {
    writes.sort_by_key(find_phase);

    let mut steps: Vec<Step> = Vec::new();
    for write in writes {
        let mut request = Request::for_write(&write, definitions)?;
        if let Some(last) = steps.last_mut()
            && last.request.try_merge(&mut request)
        {
            last.writes.push(write);
        } else {
            steps.push(Step {
                request,
                writes: vec![write],
            });
        }
    }
    Ok(steps)
}

fn find_phase(write: &Change) -> Phase {
    match (&write.target, &write.after) {
        (Target::Topic { .. }, Value::Absent) => Phase::DeleteTopics,
        (Target::Topic { .. }, _) if write.before == Value::Absent => Phase::CreateTopics,
        (Target::Topic { .. }, _) => Phase::AddPartitions,
        (Target::Acl { acl }, Value::Flag(true)) if acl.permission == "deny" => {
            Phase::CreateDenials
        }
        (Target::Acl { .. }, Value::Flag(true)) => Phase::CreateGrants,
        (Target::Acl { acl }, _) if acl.permission == "deny" => Phase::DeleteDenials,
        (Target::Acl { .. }, _) => Phase::DeleteGrants,
        _ => Phase::Alter,
    }
}

impl Request {
    fn for_write(write: &Change, definitions: &TopicDefinitions) -> Result<Request, Failure> {
        Ok(match (write.target.clone(), &write.after) {
            (Target::Topic { topic }, Value::Absent) => Request::DeleteTopics(vec![topic]),
            (Target::Topic { topic }, _) if write.before == Value::Absent => {
                let definition = &definitions[&topic];
                Request::CreateTopics(vec![NewTopic {
                    name: topic,
                    partitions: Some(definition.partitions),
                    replicas: definition.replicas,
                    configs: Vec::from_iter(definition.overrides.clone()),
                }])
            }
            (Target::Topic { topic }, Value::Number(total)) => Request::AddPartitions {
                topic,
                total: *total as i32,
            },
            (Target::Config { resource, name }, Value::Text(value)) => Request::AlterConfigs {
                resource,
                set: vec![(name, value.clone())],
                reset: Vec::new(),
            },
            (Target::Config { resource, name }, Value::Absent | Value::Inherited { .. }) => {
                Request::AlterConfigs {
                    resource,
                    set: Vec::new(),
                    reset: vec![name],
                }
            }
            (
                Target::Offset { group, partition },
                Value::Absent | Value::Number(_) | Value::Commit { .. },
            ) => {
                let (topic, partition) = args::partition(&partition).map_err(Failure::usage)?;
                let moves = vec![Move {
                    topic,
                    partition,
                    from: write.before.number(),
                    to: write.after.number(),
                    metadata: write.after.metadata(),
                }];
                Request::MoveOffsets { group, moves }
            }
            (Target::Quota { entity, key }, Value::Limit(limit)) => {
                Request::AlterQuota(AlterQuotaRequest {
                    entity,
                    set: BTreeMap::from([(key, *limit)]),
                    ..Default::default()
                })
            }
            (Target::Quota { entity, key }, Value::Absent) => {
                Request::AlterQuota(AlterQuotaRequest {
                    entity,
                    remove: vec![key],
                    ..Default::default()
                })
            }
            (Target::Acl { acl }, Value::Flag(true)) => Request::CreateAcls(CreateAclsRequest {
                acls: vec![acl],
                ..Default::default()
            }),
            (Target::Acl { acl }, Value::Flag(false)) => Request::DeleteAcls(DeleteAclsRequest {
                filters: vec![exact_filter(acl)],
                ..Default::default()
            }),
            // Only a journal that was edited by hand has such a write.
            _ => {
                return Err(Failure::usage(format!(
                    "this is not a valid change: {}",
                    write.describe_in_full()
                )));
            }
        })
    }

    /// Moves the contents of `next` into this request, if one request can carry both.
    fn try_merge(&mut self, next: &mut Request) -> bool {
        match (self, next) {
            (Request::CreateTopics(topics), Request::CreateTopics(more))
                if count_partitions(topics) + count_partitions(more)
                    <= NEW_PARTITIONS_PER_REQUEST =>
            {
                topics.append(more)
            }
            (
                Request::AlterConfigs {
                    resource,
                    set,
                    reset,
                },
                Request::AlterConfigs {
                    resource: next_resource,
                    set: more_set,
                    reset: more_reset,
                },
            ) if *resource == *next_resource => {
                set.append(more_set);
                reset.append(more_reset);
            }
            (
                Request::MoveOffsets { group, moves },
                Request::MoveOffsets {
                    group: next_group,
                    moves: more,
                },
            ) if *group == *next_group => moves.append(more),
            (Request::AlterQuota(request), Request::AlterQuota(more))
                if request.entity == more.entity =>
            {
                request.set.append(&mut more.set);
                request.remove.append(&mut more.remove);
            }
            (Request::CreateAcls(request), Request::CreateAcls(more))
                if request.acls.len() < ACLS_PER_REQUEST =>
            {
                request.acls.append(&mut more.acls);
            }
            (Request::DeleteAcls(request), Request::DeleteAcls(more))
                if request.filters.len() < ACLS_PER_REQUEST =>
            {
                request.filters.append(&mut more.filters);
            }
            (Request::DeleteTopics(topics), Request::DeleteTopics(more)) => topics.append(more),
            _ => return false,
        }
        true
    }
}

fn count_partitions(topics: &[NewTopic]) -> i64 {
    topics
        .iter()
        .filter_map(|topic| topic.partitions)
        .map(i64::from)
        .sum()
}

fn exact_filter(acl: Acl) -> AclFilter {
    AclFilter {
        principal: Some(acl.principal),
        host: Some(acl.host),
        resource_type: Some(acl.resource_type),
        pattern_type: Some(acl.pattern_type),
        resource_name: Some(acl.resource_name),
        operation: Some(acl.operation),
        permission: Some(acl.permission),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change_acl(permission: &str, is_new: bool) -> Change {
        let acl = Acl {
            permission: permission.to_owned(),
            ..Acl::default()
        };
        Change::new(Target::Acl { acl }, !is_new, is_new)
    }

    #[test]
    fn grants_go_before_revocations_and_deletions_go_last() {
        let expected = [
            vec![change_acl("deny", true), change_acl("allow", true)],
            vec![change_acl("allow", false), change_acl("deny", false)],
            vec![Change::new(
                Target::Topic {
                    topic: "old".to_owned(),
                },
                1_i64,
                Value::Absent,
            )],
        ];
        let mut writes = expected.concat();
        writes.reverse();

        let steps = group_writes(writes, &TopicDefinitions::new()).unwrap();
        assert_eq!(
            Vec::from_iter(steps.into_iter().map(|step| step.writes)),
            expected
        );
    }
}
