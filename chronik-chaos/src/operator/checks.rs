//! The operator's checks of majorities, service, `health` and data.
//!
//! A violation needs an answer of the cluster that is wrong, and stays wrong when it is asked again. If the cluster
//! only fails to get somewhere in time, that is reported as a timeout, which a slow machine can cause as well.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use chronik_check::history::Invariant;

use super::ctl::exit_code;
use super::groups::Group;
use super::{Operator, Reported, nodes};
use crate::cluster::admin::is_ready;
use crate::nemesis::World;
use crate::sys::now_ms;
use crate::workload::{Audit, IDLE_GROUP, OPERATED_PARTITIONS, OPERATED_TOPICS, TOPIC};

/// The names of the invariants in histories and reports.
pub(crate) const LOST_BEFORE_RETENTION: &str = "lost-before-retention";
pub(crate) const NO_LIVE_MAJORITY: &str = "no-live-majority";
pub(crate) const HEALTH_UNTRUE: &str = "health-untrue";

/// Generous, because many nodes share a machine that may be busy.
pub(super) const TIMEOUT: Duration = Duration::from_secs(90);
/// How long a wrong answer must persist. Replicas answer at different moments, and a new leader may still be loading.
const CONFIRMATION: Duration = Duration::from_secs(10);
const CONFIRMATION_SAMPLES: u32 = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The number of Raft groups that a finding names.
const EXAMPLES_MAX: usize = 3;

pub(super) fn report_violation(world: &mut World, kind: &str, text: String) -> Reported {
    world.violations.push(Invariant {
        node: None,
        kind: kind.to_owned(),
        text,
    });
    Reported
}

pub(super) fn report_timeout(world: &mut World, text: &str) -> Reported {
    world.liveness_failures.push(format!("timeout: {text}"));
    Reported
}

/// Repeats an attempt until it succeeds, and returns its last complaint if the time runs out.
pub(super) fn retry<T>(
    timeout: Duration,
    mut attempt: impl FnMut() -> Result<T, String>,
) -> Result<T, String> {
    let begun = Instant::now();
    loop {
        let is_last = begun.elapsed() >= timeout;
        match attempt() {
            Err(_) if !is_last => sleep(POLL_INTERVAL),
            result => return result,
        }
    }
}

/// Returns a problem only if every sample shows one, for the whole time of confirmation.
fn confirm_problem(mut sample: impl FnMut() -> Option<String>) -> Option<String> {
    let mut problem = sample()?;
    let begun = Instant::now();
    let mut samples = 1;
    while samples < CONFIRMATION_SAMPLES || begun.elapsed() < CONFIRMATION {
        sleep(POLL_INTERVAL);
        problem = sample()?;
        samples += 1;
    }
    Some(problem)
}

/// Names the first few of the groups that match, or returns `None` if none does.
fn describe_matching(groups: &[Group], matches: impl Fn(&Group) -> bool) -> Option<String> {
    let found: Vec<String> = groups
        .iter()
        .filter(|group| matches(group))
        .map(Group::to_string)
        .collect();
    if found.is_empty() {
        return None;
    }

    let examples = found[..found.len().min(EXAMPLES_MAX)].join(", ");
    Some(format!(
        "{} of {} Raft groups: {examples}",
        found.len(),
        groups.len()
    ))
}

fn describe_situation(operator: &Operator, world: &World) -> String {
    let live = operator.live_members(world);
    let nodes = format!("members {:?}, live {live:?}", operator.members);
    match &operator.outage {
        Some(outage) => format!("{nodes}, during {}", outage.fault),
        None => nodes,
    }
}

/// Checks that a majority of each Raft group's voters is among the nodes that the tool knows to be running.
pub(super) fn check_majorities(
    operator: &Operator,
    world: &mut World,
    restarting: Option<u32>,
) -> Result<(), Reported> {
    let live = operator.live_members(world);
    let mut live_but_for_restart = live.clone();
    live_but_for_restart.extend(restarting);

    let lacks_majority = |group: &Group| {
        if !group.is_known() {
            return false;
        }
        if group.tolerates_a_fault() {
            return !group.has_majority_among(&live);
        }

        // A smaller group is exempt from what a fault or a restart costs it, but not from what other commands do.
        match &operator.outage {
            Some(outage) if !outage.survivors.contains(&group.id) => {
                !group.has_majority_among(&operator.members)
            }
            _ => !group.has_majority_among(&live_but_for_restart),
        }
    };

    let problem =
        confirm_problem(|| describe_matching(&operator.read_groups(world)?, lacks_majority));
    let Some(groups) = problem else {
        return Ok(());
    };
    let situation = describe_situation(operator, world);
    let text = format!("no majority of the voters runs ({situation}) in {groups}");
    Err(report_violation(world, NO_LIVE_MAJORITY, text))
}

/// Checks that no command has made one of these Raft groups depend on a node that was declared safe to stop.
pub(super) fn check_independence(
    operator: &Operator,
    world: &mut World,
    node: u32,
    ids: &BTreeSet<u64>,
) -> Result<(), Reported> {
    let mut others = operator.members.clone();
    others.retain(|member| *member != node);
    let is_dependent = |group: &Group| {
        ids.contains(&group.id) && group.is_known() && !group.has_majority_among(&others)
    };

    let problem =
        confirm_problem(|| describe_matching(&operator.read_groups(world)?, is_dependent));
    let Some(groups) = problem else {
        return Ok(());
    };
    let text = format!(
        "n{node} is in maintenance and was declared safe to stop, but there is no majority without it in {groups}"
    );
    Err(report_violation(world, NO_LIVE_MAJORITY, text))
}

/// Waits until every member is ready and every voter is in sync. Reassignments may still be in progress.
pub(super) fn await_settled(
    operator: &mut Operator,
    world: &mut World,
) -> Result<Vec<Group>, Reported> {
    let settled = retry(TIMEOUT, || {
        nodes::retire_removed(operator, world);
        for node in &operator.members {
            let admin = &world.target.nodes[*node as usize - 1].admin;
            if !world.on_client_host(|_| is_ready(admin)) {
                return Err(format!("n{node} is not ready"));
            }
        }

        let groups = operator.read_groups(world).ok_or("no node answers")?;
        match describe_matching(&groups, |group| !group.has_all_voters_in_sync()) {
            Some(behind) => Err(format!("a voter is not in sync in {behind}")),
            None => Ok(groups),
        }
    });

    settled.or_else(|problem| {
        check_majorities(operator, world, None)?;
        let situation = describe_situation(operator, world);
        let text = format!("after {TIMEOUT:?} without a fault ({situation}), {problem}");
        Err(report_timeout(world, &text))
    })
}

pub(super) fn await_reassignments(operator: &Operator, world: &mut World) -> Result<(), Reported> {
    let finished = retry(TIMEOUT, || {
        if operator.is_placement_final(world) {
            return Ok(());
        }
        Err(format!(
            "reassignments did not finish within {TIMEOUT:?} without a fault or a throttle"
        ))
    });

    finished.map_err(|text| {
        operator.run(world, "rebalance status");
        report_timeout(world, &text)
    })
}

/// Waits until every Raft group that the active fault does not excuse has a leader, and acknowledges a new write.
pub(super) fn await_service(operator: &Operator, world: &mut World) -> Result<(), Reported> {
    let since_ms = now_ms();
    let since_ns = operator.clock.now_ns();
    let is_degraded =
        operator.outage.is_some() || operator.live_members(world).len() < operator.members.len();

    let is_stalled = |group: &Group| {
        if is_degraded && !group.tolerates_a_fault() {
            return false;
        }
        let Some((topic, index)) = group.partition() else {
            return !group.has_majority_in_sync();
        };

        if topic == TOPIC {
            return !operator.progress.has_acked_after(index as i32, since_ns);
        }
        match operator.topics.write_status(topic, index) {
            Some(status) => status.acked_ms < since_ms,
            None => !group.has_majority_in_sync(),
        }
    };
    let find_stalled = |world: &World| match operator.read_groups(world) {
        Some(groups) => describe_matching(&groups, is_stalled),
        None => Some("any Raft group: no node answers".to_owned()),
    };

    let mut refusal = None;
    let served = retry(TIMEOUT, || {
        let Some(stalled) = find_stalled(world) else {
            return Ok(());
        };
        refusal = confirm_problem(|| find_refusal(operator, world));
        if refusal.is_some() {
            return Ok(());
        }
        Err(stalled)
    });

    let situation = describe_situation(operator, world);
    if let Some(groups) = refusal {
        let text = format!(
            "a majority is in sync ({situation}), but every write fails with NOT_ENOUGH_REPLICAS in {groups}"
        );
        return Err(report_violation(world, NO_LIVE_MAJORITY, text));
    }
    let Err(stalled) = served else {
        return Ok(());
    };

    let lie = confirm_problem(|| {
        if !operator.run(world, "health").is_accepted() {
            return None;
        }
        find_stalled(world)
    });
    if let Some(stalled) = lie {
        let text = format!(
            "`health` says healthy ({situation}), but for {TIMEOUT:?} nothing was committed in {stalled}"
        );
        return Err(report_violation(world, HEALTH_UNTRUE, text));
    }

    let text = format!("for {TIMEOUT:?} ({situation}), nothing was committed in {stalled}");
    Err(report_timeout(world, &text))
}

/// Finds partitions that demand more replicas than a majority, although the operator never set `min.insync.replicas`.
fn find_refusal(operator: &Operator, world: &World) -> Option<String> {
    describe_matching(&operator.read_groups(world)?, |group| {
        let Some((topic, index)) = group.partition() else {
            return false;
        };
        let status = operator.topics.write_status(topic, index);
        let is_refused = status.is_some_and(|status| status.is_refused);
        is_refused && group.tolerates_a_fault() && group.has_majority_in_sync()
    })
}

/// Checks that `health` does not say healthy while a voter is down or frozen.
pub(super) fn check_health_admits_outage(
    operator: &Operator,
    world: &mut World,
) -> Result<(), Reported> {
    let live = operator.live_members(world);
    let Some(down) = operator.members.iter().find(|node| !live.contains(node)) else {
        return Ok(());
    };

    let lie = confirm_problem(|| {
        if !operator.run(world, "health").is_accepted() {
            return None;
        }
        describe_matching(&operator.read_groups(world)?, |group| {
            group.has_voter(*down)
        })
    });
    let Some(groups) = lie else {
        return Ok(());
    };
    let text = format!("`health` says healthy while n{down} is down, which votes in {groups}");
    Err(report_violation(world, HEALTH_UNTRUE, text))
}

/// Waits until `health` says healthy, if the settled cluster has no single point of failure that it could report.
pub(super) fn await_healthy(
    operator: &Operator,
    world: &mut World,
    groups: &[Group],
) -> Result<(), Reported> {
    if !groups.iter().all(Group::tolerates_a_fault) {
        return Ok(());
    }

    let healthy = retry(TIMEOUT, || {
        let reply = operator.run(world, "health -o json");
        match reply.code {
            Some(exit_code::SUCCESS) => Ok(()),
            Some(exit_code::NEGATIVE) => Err(reply.data()["reasons"].to_string()),
            _ => Err(reply.describe()),
        }
    });
    healthy.map_err(|reasons| {
        let text = format!("all voters are in sync, but for {TIMEOUT:?} `health` said: {reasons}");
        report_timeout(world, &text)
    })
}

pub(super) fn commit_idle_offset(operator: &Operator, world: &mut World) -> Result<(), Reported> {
    let committed = retry(TIMEOUT, || {
        if world.on_client_host(|_| operator.topics.commit_idle_offset()) {
            return Ok(());
        }
        Err(format!("{IDLE_GROUP} could not commit within {TIMEOUT:?}"))
    });
    committed.map_err(|text| report_timeout(world, &text))
}

/// Compares all operated partitions and the idle group's offset with what the cluster has acknowledged.
pub(super) fn check_data(operator: &Operator, world: &mut World) -> Result<(), Reported> {
    for topic in OPERATED_TOPICS {
        for partition in 0..OPERATED_PARTITIONS {
            let name = format!("{topic}/{partition}");
            judge_audit(world, LOST_BEFORE_RETENTION, &name, || {
                operator.topics.audit_partition(topic, partition)
            })?;
        }
    }
    judge_audit(world, LOST_BEFORE_RETENTION, IDLE_GROUP, || {
        operator.topics.audit_idle_offset()
    })
}

pub(super) fn judge_audit(
    world: &mut World,
    invariant: &str,
    name: &str,
    audit: impl Fn() -> Audit + Sync,
) -> Result<(), Reported> {
    let mut timeout = None;
    let loss = confirm_problem(|| {
        let answer = retry(TIMEOUT, || match world.on_client_host(|_| audit()) {
            Audit::Intact => Ok(None),
            Audit::Lost(text) => Ok(Some(text)),
            Audit::Unanswered => Err(format!("{name} could not be read within {TIMEOUT:?}")),
        });
        answer.unwrap_or_else(|text| {
            timeout = Some(text);
            None
        })
    });

    if let Some(text) = loss {
        return Err(report_violation(world, invariant, text));
    }
    match timeout {
        Some(text) => Err(report_timeout(world, &text)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_that_goes_away_is_not_confirmed() {
        let mut samples = vec![None, Some("stale".to_owned())];
        assert_eq!(confirm_problem(|| samples.pop().unwrap()), None);
    }
}
