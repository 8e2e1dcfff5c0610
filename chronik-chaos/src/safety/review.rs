//! Checks a run against a deployed cluster and its agents before anything is changed.

use std::collections::{BTreeMap, BTreeSet};
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::abort_if::AbortIf;
use super::leftovers::{is_group_taken, is_run_topic};
use super::steps::{self, Cuts, Forecast};
use super::survey::{Answer, Nodes, Outage, Survey};
use super::surveyor::{Scope, Surveyor};
use super::watchdog::{Impact, unavailable_max};
use super::{Mark, Refusal, list_some, summary};
use crate::cluster::{AttachError, Attachment, Target};
use crate::nemesis::Victims;
use crate::output;
use crate::remote::{Controllers, in_parallel};
use crate::run::Plan;
use crate::scenario::{CLIENTS, Cluster, Fault};
use crate::schedule::Planned;
use crate::span::Span;
use crate::workload::GROUP;

/// A healthy cluster has passing problems, such as the election for a new topic. The review waits this long for them.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(500);

/// A run that has passed the review. It still needs the user's consent.
#[derive(Debug)]
pub(crate) struct Admission {
    /// With the agents that the steps need.
    pub(crate) target: Target,
    pub(crate) rules: Rules,
    /// The plan as the user reads it.
    pub(crate) summary: String,
}

/// What a run on a deployed cluster may do.
#[derive(Debug)]
pub(crate) struct Rules {
    pub(crate) steps: Vec<Planned>,
    /// The numbers of the nodes that no fault may hit.
    pub(crate) spared: Vec<u32>,
    /// The number of the node that a soak watches for leaks. It is spared too.
    pub(crate) steady_node: Option<u32>,
    pub(crate) mark: Mark,
    pub(super) baseline: Survey,
    pub(super) permitted: Outage,
    pub(super) abort_if: Option<String>,
    pub(super) surveyor: Surveyor,
    /// How long a partition may go without being served.
    pause_max: Span,
    /// The numbers of the nodes that cannot be cut off from their controllers, with the reason.
    inseparable: BTreeMap<u32, String>,
}

impl Rules {
    pub(crate) fn predict_impact(
        &self,
        step: &Planned,
        victims: &Victims,
        target: &Target,
    ) -> Impact {
        let ids = target.ids();
        let mut cuts = Cuts::default();
        cuts.add(step, victims, target.nodes.len() as u32, self.pause_max);

        let mut impact = Impact {
            victims: victims.nodes.iter().map(|node| ids.id_of(*node)).collect(),
            stuck_leaders: self.find_stuck_leaders(&cuts, target).into_keys().collect(),
            ..Impact::default()
        };
        let is_cut = steps::drops_all_packets(step);
        for &(from, to) in &victims.links {
            if from == CLIENTS || to == CLIENTS {
                impact.cuts_clients = is_cut;
                impact.slows_clients = !is_cut;
            } else if is_cut {
                // TCP needs both directions.
                impact.cut_links.insert((ids.id_of(from), ids.id_of(to)));
                impact.cut_links.insert((ids.id_of(to), ids.id_of(from)));
            }
        }
        impact
    }

    /// Returns the ids of the brokers that stay leaders although they cannot serve, each with an explanation.
    fn find_stuck_leaders(&self, cuts: &Cuts, target: &Target) -> BTreeMap<i32, String> {
        let mut stuck = BTreeMap::new();
        for node in &target.nodes {
            let id = node.id;
            if cuts.isolated.contains(&node.number)
                && let Some(reason) = self.inseparable.get(&node.number)
            {
                stuck.insert(id, format!("node {id} cannot be cut off from its controllers, and stays a leader when it is isolated ({reason})"));
            } else if cuts.with_only_clients.contains(&node.number) && !self.baseline.needs_majority
            {
                stuck.insert(id, format!("node {id} is isolated for {} or more, and an isolated Kafka broker keeps telling its clients that it is their leader", self.pause_max));
            } else if cuts.without_clients.contains(&node.number) {
                stuck.insert(id, format!("node {id} stays a leader while it is cut off from its clients for {} or more", self.pause_max));
            }
        }
        stuck
    }
}

/// Returns a few lines about the cluster for `doctor`, and whether it passes the health gate.
pub(crate) fn describe_cluster(attachment: &Attachment) -> (String, bool) {
    let name = summary::name_cluster(attachment);
    let surveyed = attachment.log_in().and_then(|user| {
        let surveyor = Surveyor::new(attachment, &user, attachment.find_admin_ports(&user)?);
        Ok::<_, AttachError>(survey_settled(&surveyor, true))
    });

    match surveyed {
        Ok((survey, problems)) if problems.is_empty() => (
            format!(
                "{name}\nIt is healthy, and tolerates {}.",
                survey.describe_tolerance()
            ),
            true,
        ),
        Ok((_, problems)) => (
            format!("{name}\nIt is not healthy: {}.", list_some(problems, "; ")),
            false,
        ),
        Err(error) => (format!("{name}\n{}", output::chain(&error)), false),
    }
}

/// Changes nothing in the cluster. The agents that it starts end with the returned admission.
pub(crate) fn review(
    plan: &Plan,
    attachment: &Attachment,
    planned: Vec<Planned>,
) -> Result<Admission, Refusal> {
    let scenario = &plan.scenario;
    let options = &plan.safety;
    if !options.dry_run {
        options.consent.check_context(attachment)?;
    }
    let steps = steps::fix_times(planned, scenario, plan.schedule.is_some());

    let user = attachment.log_in()?;
    let health = attachment.find_admin_ports(&user)?;
    let surveyor = Surveyor::new(attachment, &user, health.clone());
    let (baseline, problems) = survey_settled(&surveyor, !steps.is_empty());
    if let Some(name) = baseline.topics.keys().find(|name| is_run_topic(name)) {
        return Err(Refusal::Occupied(format!("the topic `{name}`")));
    }
    if !problems.is_empty() {
        return Err(Refusal::Unhealthy(list_some(problems, "; ")));
    }

    let needed_mib = scenario.estimate_stored_mib();
    if let Some(free_mib) = surveyor.read_least_free_bytes().map(|bytes| bytes >> 20)
        && needed_mib > free_mib / 2
    {
        return Err(Refusal::NoSpace {
            needed_mib,
            free_mib,
        });
    }

    let mut target = Target::attach(attachment, user, health)?;
    if scenario.uses_group() && is_group_taken(&target.bootstrap()).map_err(Refusal::Unhealthy)? {
        return Err(Refusal::GroupTaken(GROUP));
    }

    let mut spared = list_protected(attachment, &target)?;
    let mut steady_node = None;
    if scenario.soak.is_some() {
        steady_node = target
            .nodes
            .iter()
            .map(|node| node.number)
            .find(|number| !spared.contains(number));
        spared.extend(steady_node);
    }

    let cluster = Cluster {
        nodes: target.nodes.len() as u32,
        ids: target.ids(),
        leaders: vec![None; scenario.cluster.partitions as usize],
        ..Cluster::default()
    };
    let pause_max = unavailable_max(&scenario.expect);
    let forecast = steps::forecast(&steps, &cluster, &spared, pause_max);
    let mut outage = Outage::default();
    for numbers in &forecast.combinations {
        let victims: Nodes = numbers
            .iter()
            .map(|number| cluster.ids.id_of(*number))
            .collect();
        outage.add(baseline.predict_outage(&victims));
    }
    if !outage.is_empty() && !options.allow_outage {
        return Err(Refusal::Outage(outage.to_string()));
    }

    if let Some(command) = &options.abort_if {
        AbortIf::new(command)
            .check_once()
            .map_err(Refusal::AbortIf)?;
    }

    let mut rules = Rules {
        steps,
        spared,
        steady_node,
        mark: Mark::fresh(),
        baseline,
        permitted: outage,
        abort_if: options.abort_if.clone(),
        surveyor,
        pause_max,
        inseparable: BTreeMap::new(),
    };
    let run_time = bound_run_time(plan, &forecast);
    connect_agents(&mut target, attachment, &rules, &forecast, run_time)?;
    let mut caveats = check_steps(&mut target, &rules.steps, &forecast)?;
    if !attachment.is_chronik {
        find_controllers(&mut target, &mut rules, &forecast, &mut caveats);
    }

    for (id, reason) in rules.find_stuck_leaders(&forecast.cuts, &target) {
        let outage = rules.baseline.predict_stuck_leaders(&Nodes::from([id]));
        if !outage.is_empty() && !options.allow_outage {
            return Err(Refusal::Outage(format!("{outage}, because {reason}")));
        }
        rules.permitted.add(outage);
        caveats.insert(reason);
    }

    // Shorter cuts need no consent to an outage, but their effect is known beforehand too.
    let cuts = steps::forecast(&rules.steps, &cluster, &rules.spared, Span::default()).cuts;
    if !cuts.without_clients.is_empty()
        || (!attachment.is_chronik && !cuts.with_only_clients.is_empty())
    {
        caveats.insert("your writes to the partitions that a cut-off broker leads can stop for the whole fault".to_owned());
    }

    let summary = summary::describe_plan(plan, attachment, &rules, &caveats);
    Ok(Admission {
        target,
        rules,
        summary,
    })
}

/// Returns a survey and its problems. A run without faults needs only that all nodes are up.
fn survey_settled(surveyor: &Surveyor, has_faults: bool) -> (Survey, Vec<String>) {
    let scope = Scope {
        is_thorough: has_faults,
        ..Scope::default()
    };
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    loop {
        let survey = surveyor.survey(&scope);
        let problems = if has_faults || survey.listed.is_empty() {
            survey.find_problems(&Nodes::new(), &Outage::default())
        } else {
            survey
                .find_failed_nodes(&Nodes::new(), &Outage::default())
                .into_values()
                .collect()
        };

        let is_node_down = survey
            .answers
            .values()
            .any(|answer| *answer == Answer::Down);
        if problems.is_empty() || is_node_down || Instant::now() >= deadline {
            return (survey, problems);
        }
        sleep(PAUSE);
    }
}

fn list_protected(attachment: &Attachment, target: &Target) -> Result<Vec<u32>, Refusal> {
    let inventory = &attachment.inventory;

    // With a typing error in an id, the intended node would lose its protection.
    if let Some(id) = inventory
        .listed_ids()
        .find(|id| target.ids().number_of(*id).is_none())
    {
        return Err(Refusal::Impossible(format!(
            "the inventory names node {id}, which the cluster does not have"
        )));
    }

    let protected = target
        .nodes
        .iter()
        .filter(|node| inventory.is_protected(node.id));
    Ok(protected.map(|node| node.number).collect())
}

/// The health gate can prolong a run by `recover_max` for each node that a step hits, and once more at the end.
fn bound_run_time(plan: &Plan, forecast: &Forecast) -> Duration {
    let scenario = &plan.scenario;
    let injections = forecast.candidates.iter().flatten().count() as u32;
    let waiting = scenario.expect.recover_max.0.saturating_mul(injections + 1);
    scenario.duration.0.saturating_add(waiting)
}

fn connect_agents(
    target: &mut Target,
    attachment: &Attachment,
    rules: &Rules,
    forecast: &Forecast,
    run_time: Duration,
) -> Result<(), Refusal> {
    let mut needed: BTreeSet<u32> = rules.steady_node.into_iter().collect();
    for (step, candidates) in rules.steps.iter().zip(&forecast.candidates) {
        if step.fault != Fault::Storm {
            needed.extend(candidates);
        }
    }

    let nodes = target
        .nodes
        .iter_mut()
        .filter(|node| needed.contains(&node.number));
    let failures = in_parallel(nodes, |node| {
        let failure = node.connect_agent(&attachment.cluster_id, run_time).err()?;
        Some(format!("node {} has no agent: {failure}", node.id))
    });

    let failures: Vec<String> = failures.into_iter().flatten().collect();
    if !failures.is_empty() {
        return Err(Refusal::Impossible(list_some(failures, "; ")));
    }
    Ok(())
}

/// Tells each Kafka broker that a network fault can hit which controllers it has, or notes why it cannot lose them.
fn find_controllers(
    target: &mut Target,
    rules: &mut Rules,
    forecast: &Forecast,
    caveats: &mut BTreeSet<String>,
) {
    let mut candidates: BTreeSet<u32> = BTreeSet::new();
    for (step, numbers) in rules.steps.iter().zip(&forecast.candidates) {
        if step.fault.is_between_hosts() {
            candidates.extend(numbers);
        }
    }

    let voters = &rules.baseline.voters;
    for number in candidates {
        let node = target.node(number);
        // Among brokers that are also controllers, the rules for the peers cover the controllers' port.
        if voters.contains(&node.id) && voters.is_subset(&rules.baseline.listed) {
            continue;
        }

        let found = Controllers::read(&node.endpoint, node.id, voters).and_then(|controllers| {
            let addresses = controllers.addresses.join(", ");
            node.remote_mut().set_controllers(controllers)?;
            Ok(addresses)
        });
        match found {
            Ok(addresses) => {
                caveats.insert(format!(
                    "isolating a broker includes its links to {addresses}"
                ));
            }
            Err(reason) => {
                rules.inseparable.insert(number, reason);
            }
        }
    }
}

/// Checks every step against every node that it can hit. Returns what the user should know about the faults.
fn check_steps(
    target: &mut Target,
    steps: &[Planned],
    forecast: &Forecast,
) -> Result<BTreeSet<String>, Refusal> {
    let mut caveats = BTreeSet::new();
    for (step, candidates) in steps.iter().zip(&forecast.candidates) {
        let fault = step.fault;
        let impossible =
            |reason: String| Refusal::Impossible(format!("step {}: {reason}", step.id));
        if candidates.is_empty() {
            return Err(impossible(format!(
                "`{}` selects no node that a fault may hit; the broker ids are {}",
                step.target.describe(&target.ids()),
                list_some(target.nodes.iter().map(|node| node.id), ", ")
            )));
        }

        for number in candidates {
            let node = target.node(*number);
            if let Some(reason) = node.refusal(fault, &step.with) {
                return Err(impossible(format!(
                    "node {} does not allow {fault}: {reason}",
                    node.id
                )));
            }
            caveats.extend(
                node.caveat(fault)
                    .map(|caveat| format!("{fault}: {caveat}")),
            );
        }
    }
    Ok(caveats)
}
