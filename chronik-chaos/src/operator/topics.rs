//! The operator's commands for the settings and the life of the operated topics. Each keeps the topic's ledger current.

use super::checks::{TIMEOUT, report_timeout, retry};
use super::commands::{choose, describe};
use super::ctl::Reply;
use super::{Operator, Reported};
use crate::nemesis::{Proof, World};
use crate::seed::Rng;
use crate::sys::now_ms;
use crate::workload::{OPERATED_PARTITIONS, OPERATED_TOPICS, Policy};

const FOREVER_MS: i64 = i64::MAX;
const WEEK_MS: i64 = 7 * 24 * 3_600_000;
/// The first end within a run, and the others do not.
const SHORT_RETENTIONS_MS: [i64; 3] = [1_000, 2_000, 5_000];
const LONG_RETENTIONS_MS: [i64; 4] = [3_600_000, WEEK_MS, WEEK_MS, FOREVER_MS];

/// Compaction runs within seconds once it is enabled, and a leader whose clock is behind still accepts records.
const FIXED_SETTINGS: &str = "--config max.compaction.lag.ms=1000 --config min.cleanable.dirty.ratio=0.01 \
    --config message.timestamp.after.max.ms=9223372036854775807";

/// None of these allows a record to be lost. The last is refused while records exist only in the bucket.
const TIERING_CHANGES: [&str; 5] = [
    "--set remote.storage.enable=true",
    "--set remote.storage.enable=true --set remote.log.copy.disable=false --set local.retention.ms=1000",
    "--set remote.storage.enable=true --set remote.log.copy.disable=false --set local.retention.ms=1000",
    "--set remote.log.copy.disable=true --reset local.retention.ms",
    "--set remote.storage.enable=false",
];

fn choose_retention(rng: &mut Rng, is_short: bool) -> i64 {
    if is_short {
        choose(rng, &SHORT_RETENTIONS_MS)
    } else {
        choose(rng, &LONG_RETENTIONS_MS)
    }
}

fn format_retention(retention_ms: i64) -> String {
    if retention_ms == FOREVER_MS {
        "retention.ms=-1".to_owned()
    } else {
        format!("retention.ms={retention_ms}")
    }
}

pub(super) fn create_all(
    operator: &mut Operator,
    world: &mut World,
    rng: &mut Rng,
) -> Result<(), Reported> {
    for topic in OPERATED_TOPICS {
        let mut is_recreated = false;
        let created = retry(TIMEOUT, || {
            // An attempt that has timed out may have created the topic.
            if is_recreated {
                delete(operator, world, topic);
            }
            let text = create(operator, world, topic, rng, is_recreated);
            is_recreated = true;

            if operator.topics.is_tracked(topic) {
                Ok(())
            } else {
                Err(text)
            }
        });
        created.map_err(|text| report_timeout(world, &text))?;
    }
    Ok(())
}

fn create(
    operator: &Operator,
    world: &mut World,
    topic: &'static str,
    rng: &mut Rng,
    is_recreated: bool,
) -> String {
    // Every run begins with both kinds of retention.
    let is_short =
        topic == OPERATED_TOPICS[0] || (topic == OPERATED_TOPICS[1] && rng.below(2) == 0);
    let policy = Policy {
        retention_ms: choose_retention(rng, is_short),
        deletes: true,
        compacts: false,
    };
    let usable_nodes = operator.members.len() - operator.drained.len();
    let replicas = choose(rng, &[1, 3, 3, 3, 3, 5]).min(usable_nodes.max(1));

    let arguments = format!(
        "topic create {topic} --partitions {OPERATED_PARTITIONS} --replicas {replicas} --config {}",
        format_retention(policy.retention_ms)
    );
    let reply = operator.run(world, &format!("{arguments} {FIXED_SETTINGS} --yes"));
    if reply.is_accepted() {
        operator.topics.track_topic(topic, policy, is_recreated);
    }
    describe(&arguments, &reply)
}

pub(super) fn delete(operator: &mut Operator, world: &mut World, topic: &str) -> Reply {
    let reply = operator.run(world, &format!("topic delete {topic} --checks=warn --yes"));
    if !reply.is_refused() {
        operator.topics.forget_topic(topic);
        operator.backups.forget_restore(topic);
    }
    reply
}

pub(super) fn recreate(
    operator: &mut Operator,
    world: &mut World,
    topic: &'static str,
    rng: &mut Rng,
) -> String {
    let deleted = describe(
        &format!("topic delete {topic}"),
        &delete(operator, world, topic),
    );
    if operator.topics.is_tracked(topic) {
        return deleted;
    }

    let created = create(operator, world, topic, rng, true);
    format!("{deleted}; {created}")
}

pub(super) fn set_retention(operator: &Operator, world: &mut World, rng: &mut Rng) -> Proof {
    let topic = choose(rng, &OPERATED_TOPICS);
    // Only a change from a short retention to a long one, or back, has an effect within a run.
    let old = operator.topics.with_ledger(topic, |ledger| ledger.policy());
    let was_short = old.is_some_and(|old| SHORT_RETENTIONS_MS.contains(&old.retention_ms));
    let retention_ms = choose_retention(rng, !was_short);

    let setting = format_retention(retention_ms);
    change_policy(operator, world, topic, &setting, |policy| Policy {
        retention_ms,
        ..policy
    })
}

pub(super) fn set_cleanup_policy(operator: &Operator, world: &mut World, rng: &mut Rng) -> Proof {
    let topic = choose(rng, &OPERATED_TOPICS);
    let value = choose(rng, &["delete", "compact", "compact,delete"]);
    let setting = format!("cleanup.policy={value}");
    change_policy(operator, world, topic, &setting, |policy| Policy {
        deletes: value.contains("delete"),
        compacts: value.contains("compact"),
        ..policy
    })
}

fn change_policy(
    operator: &Operator,
    world: &mut World,
    topic: &str,
    setting: &str,
    change: impl FnOnce(Policy) -> Policy,
) -> Proof {
    if !operator.topics.is_tracked(topic) {
        return Err(format!("{topic} may not exist"));
    }

    let arguments = format!("topic alter {topic} --set {setting}");
    let reply = operator.run(world, &format!("{arguments} --accept-data-loss --yes"));

    // Ledgers are judged only between commands, so it is early enough to note the change now.
    operator.topics.with_ledger(topic, |ledger| {
        let wanted = change(ledger.policy());
        if reply.is_accepted() {
            ledger.confirm_policy(wanted, now_ms());
        } else if !reply.is_refused() {
            ledger.allow_policy(wanted);
        }
    });
    Ok(describe(&arguments, &reply))
}

pub(super) fn set_tiering(operator: &Operator, world: &mut World, rng: &mut Rng) -> String {
    let topic = choose(rng, &OPERATED_TOPICS);
    let arguments = format!("topic alter {topic} {}", choose(rng, &TIERING_CHANGES));
    let reply = operator.run(world, &format!("{arguments} --yes"));
    describe(&arguments, &reply)
}
