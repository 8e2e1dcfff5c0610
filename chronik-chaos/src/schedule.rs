//! Turns a scenario and its seed into a list of timed faults. Pure, so the same seed gives the same list.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::nemesis::Victims;
use crate::scenario::{
    CLIENTS, Choice, Cluster, Cut, Fault, NodeIds, NodeSet, Parameters, RandomSteps, Scenario, Soak,
};
use crate::seed::Rng;
use crate::span::Span;

/// A fault that is scheduled but not yet injected.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Planned {
    pub(crate) id: String,
    pub(crate) when: When,
    pub(crate) fault: Fault,
    pub(crate) target: FaultTarget,
    pub(crate) lasts: Option<Span>,
    pub(crate) with: Parameters,
    /// A random fault may hit a node that is already down, and an operator skips what the cluster need not tolerate.
    /// That does not invalidate the run.
    pub(crate) may_miss: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum When {
    At(Duration),
    After {
        id: String,
        edge: Edge,
        plus: Duration,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Edge {
    Started,
    Healed,
}

/// The fault's target: still an expression, or resolved by an earlier run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FaultTarget {
    Expression(String),
    Resolved {
        nodes: Vec<u32>,
        links: Vec<(u32, u32)>,
    },
}

const CHECKED: &str = "targets were checked when the scenario was read";

impl Planned {
    /// Whether chance, and not a step of the scenario or a replay, has scheduled it. This holds in runs without an operator.
    pub(crate) fn is_random(&self) -> bool {
        self.may_miss && matches!(self.target, FaultTarget::Expression(_))
    }

    /// Whether its target depends on the current leaders or coordinators.
    pub(crate) fn needs_roles(&self) -> bool {
        match &self.target {
            FaultTarget::Resolved { .. } => false,
            FaultTarget::Expression(text) if self.fault.is_between_hosts() => {
                !text.parse::<Cut>().expect(CHECKED).is_fixed()
            }
            FaultTarget::Expression(text) => !text.parse::<NodeSet>().expect(CHECKED).is_fixed(),
        }
    }

    pub(crate) fn resolve(&self, cluster: &Cluster, rng: &mut Rng) -> Victims {
        match &self.target {
            FaultTarget::Resolved { nodes, links } => Victims {
                nodes: nodes.clone(),
                links: links.clone(),
            },
            FaultTarget::Expression(text) if self.fault.is_between_hosts() => {
                let links = text.parse::<Cut>().expect(CHECKED).resolve(cluster, rng);
                let senders = links.iter().map(|(from, _)| *from);
                let mut nodes: Vec<u32> = senders.filter(|host| *host != CLIENTS).collect();
                nodes.dedup();
                Victims {
                    nodes,
                    links: links.into_iter().collect(),
                }
            }
            FaultTarget::Expression(text) => {
                let nodes = text
                    .parse::<NodeSet>()
                    .expect(CHECKED)
                    .resolve(cluster, rng);
                Victims {
                    nodes: nodes.into_iter().collect(),
                    links: Vec::new(),
                }
            }
        }
    }
}

impl FaultTarget {
    pub(crate) fn describe(&self, ids: &NodeIds) -> String {
        match self {
            FaultTarget::Expression(text) => text.clone(),
            FaultTarget::Resolved { nodes, links } => ids.describe(nodes, links),
        }
    }
}

/// An injected fault: one line of `schedule.jsonl`, and what a replay repeats.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Injection {
    pub(crate) id: String,
    pub(crate) fault: Fault,
    pub(crate) target: String,
    /// The nodes or links by broker id. The next two fields have the run's own node numbers.
    #[serde(default)]
    pub(crate) affected: String,
    pub(crate) nodes: Vec<u32>,
    pub(crate) links: Vec<(u32, u32)>,
    pub(crate) at_ns: u64,
    /// How much of the time before `at_ns` the schedule stood still, for an operator's commands and checks.
    #[serde(default)]
    pub(crate) paused_ns: u64,
    #[serde(default)]
    pub(crate) healed_ns: Option<u64>,
    #[serde(default)]
    pub(crate) lasts: Option<Span>,
    #[serde(default)]
    pub(crate) with: Parameters,
    /// Evidence that it had an effect.
    #[serde(default)]
    pub(crate) proof: Option<String>,
    /// Evidence that it had no effect.
    #[serde(default)]
    pub(crate) no_effect: Option<String>,
    #[serde(default)]
    pub(crate) may_miss: bool,
    /// Number of batches acknowledged before it took effect, and by the time it was healed.
    #[serde(default)]
    pub(crate) acked_before: u64,
    #[serde(default)]
    pub(crate) acked_at_heal: Option<u64>,
    /// The highest resident memory that the process of any target had reached by then, if the tool started it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) peak_memory_mib: Option<u64>,
}

impl Injection {
    /// The name of the fault, or of the operator's command.
    pub(crate) fn describe_fault(&self) -> String {
        match self.with.command {
            Some(command) => format!("{command:?}"),
            None => self.fault.to_string(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "`after = \"{0}\"` is not `ID.started + 2s` or `ID.healed + 2s` with an ID of an earlier step"
)]
pub(crate) struct NoSuchStep(String);

/// Plans all faults that are known before the run starts, in file order and time order.
pub(crate) fn plan(scenario: &Scenario, seed: u64) -> Result<Vec<Planned>, NoSuchStep> {
    let mut planned = Vec::new();
    let mut ids = BTreeSet::new();
    for (index, step) in scenario.step.iter().enumerate() {
        let id = step
            .id
            .clone()
            .unwrap_or_else(|| format!("{}{}", step.fault, index + 1));
        let first = match (&step.at, &step.after) {
            (Some(at), _) => When::At(at.0),
            (None, Some(after)) => parse_after(after, &ids)?,
            (None, None) => When::At(Duration::ZERO),
        };
        let every = step.every.map_or(Duration::ZERO, |every| every.0);

        for round in 0..step.repeat.unwrap_or(1) {
            planned.push(Planned {
                id: if round == 0 {
                    id.clone()
                } else {
                    format!("{id}.{}", round + 1)
                },
                when: first.later(every * round),
                fault: step.fault,
                target: FaultTarget::Expression(step.target.clone()),
                lasts: step.lasts,
                with: step.with.clone(),
                may_miss: scenario.has_operator(),
            });
        }

        ids.insert(id);
    }

    for (index, random) in scenario.random.iter().enumerate() {
        let rng = Rng::new(seed, &format!("schedule {index}"));
        let end = scenario.duration.0.as_secs_f64();
        add_random(&mut planned, random, rng, end);
    }

    if let Some(soak) = &scenario.soak {
        add_restarts(&mut planned, scenario, soak, Rng::new(seed, "restarts"));
    }
    Ok(planned)
}

/// One restart in the middle of each interval, by SIGTERM or SIGKILL, of any node but the one that is watched for leaks.
fn add_restarts(planned: &mut Vec<Planned>, scenario: &Scenario, soak: &Soak, mut rng: Rng) {
    let nodes = (1..=scenario.cluster.nodes).filter(|node| *node != Soak::STEADY_NODE);
    let nodes: Vec<u32> = nodes.collect();
    let every = soak.restart_every.0;
    let mut at = every / 2;
    while at < scenario.duration.0
        && let Some(node) = rng.pick(&nodes)
    {
        let fault = [Fault::Stop, Fault::Kill][rng.below(2) as usize];
        let down = (every / 30).mul_f64(rng.fraction());
        planned.push(Planned {
            id: format!("restart-{}", planned.len() + 1),
            when: When::At(at),
            fault,
            target: FaultTarget::Expression(format!("n{node}")),
            lasts: Some(Span(Duration::from_millis(down.as_millis() as u64))),
            with: Parameters::default(),
            may_miss: false,
        });
        at += every;
    }
}

/// Draws times, kinds and durations of random faults until the end of the run.
fn add_random(planned: &mut Vec<Planned>, random: &RandomSteps, mut rng: Rng, end: f64) {
    let weights: u32 = random.pick.iter().map(|choice| choice.w).sum();
    let mut at = random.from.0.as_secs_f64();
    loop {
        at += rng.exponential(random.every.0.as_secs_f64());
        if at >= end || weights == 0 {
            return;
        }

        let drawn = rng.below(u64::from(weights)) as u32;
        let stretch = 1.0 + rng.fraction();
        let Some(choice) = weighted(&random.pick, drawn) else {
            return;
        };

        let lasts = choice.lasts.0.mul_f64(stretch);
        planned.push(Planned {
            id: format!("{}-r{}", choice.fault, planned.len() + 1),
            when: When::At(Duration::from_millis((at * 1e3) as u64)),
            fault: choice.fault,
            target: FaultTarget::Expression(choice.target.clone()),
            lasts: Some(Span(Duration::from_millis(lasts.as_millis() as u64))),
            with: choice.with.clone(),
            may_miss: true,
        });
    }
}

/// Returns the choice whose share of the total weight contains the drawn number.
fn weighted(choices: &[Choice], mut drawn: u32) -> Option<&Choice> {
    choices.iter().find(|choice| {
        let is_it = drawn < choice.w;
        drawn = drawn.saturating_sub(choice.w);
        is_it
    })
}

/// Returns the faults at the times at which they were due, in that order. A run records them as they are healed.
pub(crate) fn in_schedule_time(injections: &[Injection]) -> Vec<Injection> {
    let mut injections = injections.to_vec();
    for injection in &mut injections {
        injection.at_ns -= std::mem::take(&mut injection.paused_ns);
    }
    injections.sort_by_key(|injection| injection.at_ns);
    injections
}

/// The same faults again, with the same times and targets.
pub(crate) fn repeat(injections: &[Injection]) -> Vec<Planned> {
    let again = |injection: &Injection| Planned {
        id: injection.id.clone(),
        when: When::At(Duration::from_nanos(injection.at_ns)),
        fault: injection.fault,
        target: FaultTarget::Resolved {
            nodes: injection.nodes.clone(),
            links: injection.links.clone(),
        },
        lasts: injection.lasts,
        with: injection.with.clone(),
        may_miss: true,
    };
    in_schedule_time(injections).iter().map(again).collect()
}

fn parse_after(text: &str, known: &BTreeSet<String>) -> Result<When, NoSuchStep> {
    let invalid = || NoSuchStep(text.to_owned());
    let (event, plus) = match text.split_once('+') {
        Some((event, plus)) => (
            event.trim(),
            plus.trim().parse::<Span>().map_err(|_| invalid())?,
        ),
        None => (text.trim(), Span::default()),
    };
    let (id, edge) = event.rsplit_once('.').ok_or_else(invalid)?;
    let edge = match edge {
        "started" => Edge::Started,
        "healed" => Edge::Healed,
        _ => return Err(invalid()),
    };
    if !known.contains(id) {
        return Err(invalid());
    }

    Ok(When::After {
        id: id.to_owned(),
        edge,
        plus: plus.0,
    })
}

impl When {
    pub(crate) fn later(&self, by: Duration) -> When {
        match self {
            When::At(at) => When::At(*at + by),
            When::After { id, edge, plus } => When::After {
                id: id.clone(),
                edge: *edge,
                plus: *plus + by,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"
name = "x"
duration = "60s"
step = [
  { id = "cut", at = "5s", fault = "partition", target = "isolate(n1)", for = "5s" },
  { after = "cut.healed + 2s", fault = "kill", target = "one", for = "1s", repeat = 3, every = "4s" },
]
random = [ { from = "10s", every = "2s", pick = [
  { fault = "pause", target = "one", for = "1s", w = 3 }, { fault = "kill", target = "all", for = "2s" } ] } ]
"#;

    fn planned(seed: u64) -> Vec<Planned> {
        plan(&Scenario::parse("x", TEXT).unwrap(), seed).unwrap()
    }

    #[test]
    fn the_same_seed_gives_the_same_faults() {
        assert_eq!(planned(7), planned(7));
        assert_ne!(planned(7), planned(8));
        assert_eq!(planned(7)[..4], planned(8)[..4]);
    }

    #[test]
    fn a_soak_stops_and_kills_every_node_but_the_first() {
        let planned = plan(&Scenario::find("soak").unwrap(), 1).unwrap();
        assert_eq!(planned.len(), 24 * 12);
        let kinds = planned.iter().map(|restart| match &restart.target {
            FaultTarget::Expression(node) => format!("{} {node}", restart.fault),
            FaultTarget::Resolved { .. } => unreachable!("only a replay has resolved targets"),
        });
        assert_eq!(
            Vec::from_iter(kinds.collect::<BTreeSet<String>>()),
            ["kill n2", "kill n3", "stop n2", "stop n3"]
        );
    }

    #[test]
    fn steps_repeat_and_refer_to_earlier_ones() {
        let planned = planned(1);
        assert_eq!(planned[3].id, "kill2.3");
        let expected = When::After {
            id: "cut".into(),
            edge: Edge::Healed,
            plus: Duration::from_secs(10),
        };
        assert_eq!(planned[3].when, expected);
        assert!(planned.len() > 10);

        for text in ["gone.healed", "cut.over", "cut.healed + 5", "cut"] {
            assert!(
                parse_after(text, &BTreeSet::from(["cut".to_owned()])).is_err(),
                "{text}"
            );
        }
    }
}
