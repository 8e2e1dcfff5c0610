//! The operator's commands for backups. A backup whose command exited with 0 must verify and restore while it is kept.

use super::checks::{TIMEOUT, judge_audit, report_timeout, report_violation, retry};
use super::commands::describe;
use super::ctl::{Reply, exit_code};
use super::{Operator, Reported, topics};
use crate::nemesis::{Proof, World};
use crate::seed::Rng;
use crate::workload::{BackedUpTopic, OPERATED_PARTITIONS, TRANSFERS_PARTITIONS, TRANSFERS_TOPIC};

/// The name of the invariant in histories and reports.
pub(crate) const BACKUP_BROKEN: &str = "backup-broken";

const CREATE: &str = "backup create --within 20s";
const NO_BACKUP: &str = "there is no backup";

/// What the operator knows about its backups.
#[derive(Debug, Default)]
pub(super) struct Backups {
    /// Whether the run has tried to create one.
    is_used: bool,
    /// Whether the topic of the bank transfers is known to exist.
    has_transfers: bool,
    kept: Vec<Backup>,
    /// Restores that the cluster has accepted, and that go on during the next commands and faults.
    restores: Vec<Restore>,
    /// Numbers the restored topics.
    copies: usize,
}

#[derive(Clone, Debug)]
struct Backup {
    id: u64,
    address: String,
    topics: Vec<BackedUpTopic>,
    has_transfers: bool,
}

#[derive(Debug)]
struct Restore {
    name: &'static str,
    source: BackedUpTopic,
    arguments: String,
}

/// Where a topic is restored to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    BesideOriginal,
    /// The operator deletes the topic first.
    OwnName,
}

impl Backups {
    /// Expects nothing more of a restored topic that may have been deleted.
    pub(super) fn forget_restore(&mut self, topic: &str) {
        self.restores.retain(|restore| restore.name != topic);
    }

    fn name_next_copy(&mut self) -> &'static str {
        self.copies += 1;
        // The tool's clients take topic names that last as long as the run.
        format!("restored-{}", self.copies).leak()
    }

    fn plan_restore(&mut self, backup: &Backup, place: Place, rng: &mut Rng) -> Option<Restore> {
        let source = rng.pick(&backup.topics)?.clone();
        let mut name = source.name();
        let mut arguments = format!(
            "backup restore '{}' --backup {} --topic {name}",
            backup.address, backup.id
        );
        if place == Place::BesideOriginal {
            name = self.name_next_copy();
            arguments = format!("{arguments} --as {name}");
        }

        Some(Restore {
            name,
            source,
            arguments,
        })
    }
}

pub(super) fn create(operator: &mut Operator, world: &mut World) -> String {
    describe(CREATE, &run_create(operator, world))
}

fn run_create(operator: &mut Operator, world: &mut World) -> Reply {
    operator.backups.is_used = true;
    if !operator.backups.has_transfers {
        operator.backups.has_transfers = create_transfers_topic(operator, world);
    }

    let has_transfers = operator.backups.has_transfers;
    if has_transfers {
        operator.transfers.resume();
    }
    let (reply, topics) = operator
        .topics
        .record_backup(|| operator.run(world, &format!("{CREATE} --yes -o json")));
    operator.transfers.pause();

    if reply.is_accepted() {
        // Without these fields, the backup fails its verification.
        let data = reply.data();
        operator.backups.kept.push(Backup {
            id: data["backup_id"].as_u64().unwrap_or_default(),
            address: data["address"].as_str().unwrap_or_default().to_owned(),
            topics,
            has_transfers,
        });
    }
    reply
}

/// Returns whether the topic exists now. A leader whose clock is behind still accepts its records.
fn create_transfers_topic(operator: &Operator, world: &mut World) -> bool {
    let usable_nodes = operator.members.len() - operator.drained.len();
    let replicas = usable_nodes.clamp(1, 3);
    let arguments = format!(
        "topic create {TRANSFERS_TOPIC} --partitions {TRANSFERS_PARTITIONS} --replicas {replicas} \
         --config retention.ms=-1 --config message.timestamp.after.max.ms={} --yes",
        i64::MAX
    );
    if operator.run(world, &arguments).is_accepted() {
        return true;
    }

    // An attempt that has timed out may have created the topic.
    let described = operator.run(world, &format!("topic describe {TRANSFERS_TOPIC}"));
    described.is_accepted()
}

pub(super) fn verify(
    operator: &Operator,
    world: &mut World,
    rng: &mut Rng,
) -> Result<Proof, Reported> {
    let Some(backup) = rng.pick(&operator.backups.kept) else {
        return Ok(Err(NO_BACKUP.to_owned()));
    };

    let arguments = format!("backup verify --backup {}", backup.id);
    let reply = operator.run(world, &arguments);
    if !reply.is_accepted() && operator.outage.is_none() {
        check_verifies(operator, world, backup)?;
    }
    Ok(Ok(describe(&arguments, &reply)))
}

pub(super) fn delete(operator: &mut Operator, world: &mut World, rng: &mut Rng) -> Proof {
    let id = rng.pick(&operator.backups.kept).ok_or(NO_BACKUP)?.id;
    let arguments = format!("backup delete {id}");
    let reply = operator.run(world, &format!("{arguments} --yes"));
    if !reply.is_refused() {
        operator.backups.kept.retain(|backup| backup.id != id);
    }
    Ok(describe(&arguments, &reply))
}

pub(super) fn start_restore(
    operator: &mut Operator,
    world: &mut World,
    place: Place,
    rng: &mut Rng,
) -> Proof {
    let backup = rng.pick(&operator.backups.kept).ok_or(NO_BACKUP)?.clone();
    let Some(restore) = operator.backups.plan_restore(&backup, place, rng) else {
        return Err(format!("backup {} has no operated topic", backup.id));
    };

    if place == Place::OwnName {
        let reply = topics::delete(operator, world, restore.name);
        if !reply.is_accepted() {
            return Ok(describe(&format!("topic delete {}", restore.name), &reply));
        }
    }

    let reply = operator.run(world, &format!("{} --no-wait --yes", restore.arguments));
    let text = describe(&restore.arguments, &reply);
    if reply.is_accepted() {
        operator.backups.restores.push(restore);
    }
    Ok(text)
}

/// Checks the restores that were started, in a cluster without a fault.
pub(super) fn check_restores(operator: &mut Operator, world: &mut World) -> Result<(), Reported> {
    while let Some(restore) = operator.backups.restores.pop() {
        check_restored(operator, world, &restore)?;
    }
    Ok(())
}

/// Checks that the cluster at rest can be backed up, that every kept backup verifies, that a topic of each restores,
/// and that its transfers add up to zero.
pub(super) fn check_at_end(operator: &mut Operator, world: &mut World) -> Result<(), Reported> {
    if !operator.backups.is_used {
        return Ok(());
    }
    check_restores(operator, world)?;

    if let Err(reply) = repeat_until_accepted(|| run_create(operator, world)) {
        return Err(report_timeout(world, &describe_failure(CREATE, &reply)));
    }

    for backup in operator.backups.kept.clone() {
        check_verifies(operator, world, &backup)?;
        if backup.has_transfers {
            check_total(operator, world, &backup)?;
        }

        let Some(restore) =
            operator
                .backups
                .plan_restore(&backup, Place::BesideOriginal, &mut world.rng)
        else {
            continue;
        };
        run_restore(operator, world, &restore.arguments)?;
        check_restored(operator, world, &restore)?;
    }
    Ok(())
}

/// Restores the transfers of a backup, adds them up, and removes them.
fn check_total(
    operator: &mut Operator,
    world: &mut World,
    backup: &Backup,
) -> Result<(), Reported> {
    let name = operator.backups.name_next_copy();
    let arguments = format!(
        "backup restore '{}' --backup {} --topic {TRANSFERS_TOPIC} --as {name}",
        backup.address, backup.id
    );
    run_restore(operator, world, &arguments)?;

    let transfers = &operator.transfers;
    judge_audit(world, BACKUP_BROKEN, name, || transfers.audit_total(name))?;
    topics::delete(operator, world, name);
    Ok(())
}

/// Restores in a cluster without a fault, and waits for the end.
fn run_restore(operator: &Operator, world: &mut World, arguments: &str) -> Result<(), Reported> {
    let arguments = format!("{arguments} --within 30s --yes");
    let Err(reply) = repeat_until_accepted(|| operator.run(world, &arguments)) else {
        return Ok(());
    };

    let text = describe_failure(&arguments, &reply);
    Err(match reply.code {
        None | Some(exit_code::UNAVAILABLE | exit_code::NEGATIVE) => report_timeout(world, &text),
        Some(_) => report_violation(world, BACKUP_BROKEN, text),
    })
}

fn check_verifies(operator: &Operator, world: &mut World, backup: &Backup) -> Result<(), Reported> {
    let arguments = format!("backup verify --backup {}", backup.id);
    let Err(reply) = repeat_until_accepted(|| operator.run(world, &arguments)) else {
        return Ok(());
    };

    let text = describe_failure(&arguments, &reply);
    Err(match reply.code {
        None | Some(exit_code::UNAVAILABLE) => report_timeout(world, &text),
        Some(_) => report_violation(world, BACKUP_BROKEN, text),
    })
}

/// Waits until a restored topic can be read, compares it with its backup, and removes it.
fn check_restored(
    operator: &mut Operator,
    world: &mut World,
    restore: &Restore,
) -> Result<(), Reported> {
    for partition in 0..OPERATED_PARTITIONS {
        let name = format!("the restored {}/{partition}", restore.name);
        let judged = judge_audit(world, BACKUP_BROKEN, &name, || {
            operator
                .topics
                .audit_restored(restore.name, partition, &restore.source)
        });
        if judged.is_err() {
            operator.run(world, "backup restore-status");
            return judged;
        }
    }

    if restore.name == restore.source.name() {
        let rng = &mut Rng::new(world.rng.below(1_000_000), "restored topic");
        topics::recreate(operator, world, restore.name, rng);
    } else {
        topics::delete(operator, world, restore.name);
    }
    Ok(())
}

/// Returns the last reply if the time runs out.
fn repeat_until_accepted(mut command: impl FnMut() -> Reply) -> Result<(), Reply> {
    let mut reply = Reply::default();
    let accepted = retry(TIMEOUT, || {
        reply = command();
        if reply.is_accepted() {
            Ok(())
        } else {
            Err(reply.describe())
        }
    });
    accepted.map_err(|_| reply)
}

fn describe_failure(arguments: &str, reply: &Reply) -> String {
    format!(
        "for {TIMEOUT:?} without a fault, {}",
        describe(arguments, reply)
    )
}
