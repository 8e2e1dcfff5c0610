//! The faults of a run on a deployed cluster: when each begins and ends, and which nodes it can hit. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::nemesis::Victims;
use crate::scenario::{CLIENTS, Cluster, Fault, Scenario};
use crate::schedule::{Edge, FaultTarget, Planned, When};
use crate::seed::Rng;
use crate::span::Span;

/// How often a target such as `one` is drawn in search of nodes that are not protected.
const REDRAWS: u32 = 64;
/// The number of random placements of leaders and coordinators that a forecast tries, for each node of the cluster.
const DRAWS_PER_NODE: u32 = 40;

/// From this loss on, TCP backs off until an established connection stalls, although a new one may get through.
const HEAVY_LOSS_PERCENT: f64 = 20.0;

/// Node numbers.
type Numbers = BTreeSet<u32>;

/// What the steps can do, wherever leaders and coordinators may be by then.
#[derive(Debug, Default)]
pub(super) struct Forecast {
    /// For each step, the nodes that it can hit.
    pub(super) candidates: Vec<Numbers>,
    /// The sets of nodes that can be victims at the same time.
    pub(super) combinations: BTreeSet<Numbers>,
    pub(super) cuts: Cuts,
}

/// The victims whose links drop all packets, or too many for a client.
#[derive(Debug, Default)]
pub(super) struct Cuts {
    /// These lose all other brokers. The cluster replaces them as leaders only if they lose their controllers too.
    pub(super) isolated: Numbers,
    /// The isolated ones that keep their clients for longer than a partition may pause. On Kafka they do not step down.
    pub(super) with_only_clients: Numbers,
    /// These lose only their clients, and for longer than a partition may pause. The cluster does not notice that.
    pub(super) without_clients: Numbers,
}

impl Cuts {
    pub(super) fn add(&mut self, step: &Planned, victims: &Victims, nodes: u32, pause_max: Span) {
        let is_heavy_loss =
            step.fault == Fault::Loss && step.with.percent >= Some(HEAVY_LOSS_PERCENT);
        if !drops_all_packets(step) && !is_heavy_loss {
            return;
        }
        let is_long = step.lasts >= Some(pause_max);
        for &victim in &victims.nodes {
            let loses_clients = victims.has_link(victim, CLIENTS);
            if drops_all_packets(step) && victims.isolates(victim, nodes) {
                self.isolated.insert(victim);
                if is_long && !loses_clients {
                    self.with_only_clients.insert(victim);
                }
            } else if is_long && loses_clients {
                self.without_clients.insert(victim);
            }
        }
    }
}

pub(super) fn drops_all_packets(step: &Planned) -> bool {
    step.fault == Fault::Partition
        || (step.fault == Fault::Loss && step.with.percent >= Some(100.0))
}

/// Gives each step a start time and a duration, and orders the steps. An agent needs the duration, to end the fault by
/// itself.
pub(super) fn fix_times(
    planned: Vec<Planned>,
    scenario: &Scenario,
    is_replay: bool,
) -> Vec<Planned> {
    let mut steps: Vec<Planned> = Vec::new();
    for mut step in planned {
        let start = match &step.when {
            When::At(at) => *at,
            When::After { id, edge, plus } => {
                let Some(earlier) = steps.iter().find(|earlier| earlier.id == *id) else {
                    continue;
                };
                match edge {
                    Edge::Started => start_of(earlier) + *plus,
                    Edge::Healed => end_of(earlier) + *plus,
                }
            }
        };

        // The times of a replay include the waits of the original run, so they may lie beyond the duration.
        let may_overrun = scenario.expect.all_steps || is_replay;
        let left = Span(scenario.duration.0.saturating_sub(start));
        if left.0.is_zero() && !may_overrun {
            continue;
        }

        step.when = When::At(start);
        step.lasts = match step.lasts {
            _ if step.fault.is_instant() => None,
            Some(lasts) if may_overrun || lasts < left => Some(lasts),
            _ => Some(left),
        };
        if scenario.soak.is_some() {
            // The soak's schedule assumes the ids of our own nodes.
            step.target = FaultTarget::Expression("one".into());
        }
        steps.push(step);
    }

    steps.sort_by_key(start_of);
    steps
}

pub(super) fn start_of(step: &Planned) -> Duration {
    match step.when {
        When::At(at) => at,
        When::After { .. } => unreachable!("the times of the steps have been fixed"),
    }
}

fn end_of(step: &Planned) -> Duration {
    start_of(step) + step.lasts.unwrap_or_default().0
}

/// Resolves a step's target so that it leaves the `spared` nodes alone. The result is empty if that is impossible.
pub(crate) fn choose_victims(
    step: &Planned,
    cluster: &Cluster,
    spared: &[u32],
    rng: &mut Rng,
) -> Victims {
    let mut victims = Victims::default();
    for _ in 0..REDRAWS {
        victims = step.resolve(cluster, rng);
        if !victims.links.is_empty() {
            victims.nodes = find_losing_side(&victims.links);
        }

        // A replay may come from a larger cluster.
        let ends = victims.links.iter().flat_map(|(from, to)| [from, to]);
        if ends.chain(&victims.nodes).any(|host| *host > cluster.nodes) {
            return Victims::default();
        }
        if !victims.nodes.iter().any(|node| spared.contains(node)) {
            return victims;
        }
    }

    if !victims.links.is_empty() {
        return Victims::default();
    }
    victims.nodes.retain(|node| !spared.contains(node));
    victims
}

/// Of the two nodes of a broken link, the cluster drops the one that has lost more peers. In a tie it may drop either,
/// and not the same one for every partition, so both are victims.
fn find_losing_side(links: &[(u32, u32)]) -> Vec<u32> {
    let mut victims = Numbers::new();
    let mut lost_peers: BTreeMap<u32, Numbers> = BTreeMap::new();
    for &(from, to) in links {
        if from == CLIENTS || to == CLIENTS {
            victims.insert(from.max(to));
        } else {
            lost_peers.entry(from).or_default().insert(to);
            lost_peers.entry(to).or_default().insert(from);
        }
    }

    for (node, peers) in &lost_peers {
        if peers
            .iter()
            .any(|peer| lost_peers[peer].len() <= peers.len())
        {
            victims.insert(*node);
        }
    }
    victims.into_iter().collect()
}

/// Plays the schedule many times with random roles. In a large cluster this may miss a combination of overlapping
/// faults. That is safe, because the gate admits only the outage that the plan has listed.
pub(super) fn forecast(
    steps: &[Planned],
    cluster: &Cluster,
    spared: &[u32],
    pause_max: Span,
) -> Forecast {
    let mut rng = Rng::new(1, "forecast");
    let mut forecast = Forecast {
        candidates: vec![Numbers::new(); steps.len()],
        ..Forecast::default()
    };

    for _ in 0..DRAWS_PER_NODE * cluster.nodes {
        // The victims so far, and when their faults end.
        let mut active: Vec<(u32, Duration)> = Vec::new();
        for (step, candidates) in steps.iter().zip(&mut forecast.candidates) {
            let roles = with_random_roles(cluster, &mut rng);
            let victims = choose_victims(step, &roles, spared, &mut rng);
            forecast.cuts.add(step, &victims, cluster.nodes, pause_max);
            let nodes = victims.nodes;
            candidates.extend(&nodes);

            // A random fault and its neighbours wait for each other if the cluster does not tolerate both.
            let mut others = Numbers::new();
            if !step.is_random() {
                active.retain(|(_, end)| *end > start_of(step));
                others.extend(active.iter().map(|(node, _)| *node));
                active.extend(nodes.iter().map(|node| (*node, end_of(step))));
            }

            let at_once = if step.fault == Fault::Restart {
                1
            } else {
                nodes.len().max(1)
            };
            for together in nodes.chunks(at_once) {
                forecast
                    .combinations
                    .insert(others.iter().chain(together).copied().collect());
            }
        }
    }
    forecast
}

fn with_random_roles(cluster: &Cluster, rng: &mut Rng) -> Cluster {
    let mut draw = || Some(rng.below(u64::from(cluster.nodes)) as u32 + 1);
    let mut roles = cluster.clone();
    roles.leaders.fill_with(&mut draw);
    roles.metadata_leader = draw();
    roles.coordinator = draw();
    roles.transaction_coordinator = draw();
    roles
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::NodeIds;
    use crate::schedule;

    fn steps(toml: &str) -> Vec<Planned> {
        let scenario =
            Scenario::parse("x", &format!("name = 'x'\nduration = '60s'\n{toml}")).unwrap();
        fix_times(schedule::plan(&scenario, 1).unwrap(), &scenario, false)
    }

    const PAUSE_MAX: Span = Span::from_ms(10_000);

    fn cluster() -> Cluster {
        Cluster {
            nodes: 3,
            ids: NodeIds::new(vec![0, 1, 7]),
            leaders: vec![None],
            ..Cluster::default()
        }
    }

    /// The victims that the steps can have at once among brokers 0, 1 and 7.
    fn combinations(toml: &str, spared: &[u32]) -> String {
        let cluster = cluster();
        let sets = forecast(&steps(toml), &cluster, spared, PAUSE_MAX)
            .combinations
            .into_iter();
        let names: Vec<String> = sets
            .map(|set| cluster.ids.describe(&Vec::from_iter(set), &[]))
            .collect();
        names.join(", ")
    }

    #[test]
    fn targets_use_broker_ids_and_spare_protected_nodes() {
        // The victims of one step, without and with protection for broker 0.
        let rows = [
            ("kill", "n0", "n0", ""),
            ("kill", "n7", "n7", "n7"),
            ("kill", "n3", "", ""),
            ("kill", "one", "n0, n1, n7", "n1, n7"),
            ("kill", "all", "n0 n1 n7", "n1 n7"),
            ("restart", "all", "n0, n1, n7", "n1, n7"),
            ("partition", "isolate(leader(0))", "n0, n1, n7", "n1, n7"),
            ("partition", "isolate(n1 | n7)", "n0", ""),
            ("partition", "isolate_all(n1)", "n1", "n1"),
            ("partition", "one_way(n0, n1)", "n0 n1", ""),
            ("delay", "clients(n7)", "n7", "n7"),
            ("loss", "everywhere", "n0 n1 n7", ""),
        ];

        for (fault, target, expected, with_protection) in rows {
            let toml = format!("step = [{{ at = '1s', fault = '{fault}', target = '{target}' }}]");
            assert_eq!(combinations(&toml, &[]), expected, "{toml}");
            assert_eq!(combinations(&toml, &[1]), with_protection, "{toml}");
        }
    }

    #[test]
    fn the_forecast_knows_which_victims_lose_their_peers_or_only_their_clients() {
        // A step, and how many nodes it can isolate, and leave without clients for too long.
        let rows = [
            ("'partition', target = 'isolate(leader(0))'", 3, 0),
            ("'partition', target = 'isolate_all(n1)'", 1, 0),
            ("'partition', target = 'one_way(n0, n1)'", 0, 0),
            ("'partition', target = 'clients(n1)'", 0, 1),
            ("'partition', target = 'clients(n1)', for = '5s'", 0, 0),
            ("'loss', target = 'isolate(n1)'", 0, 0),
            ("'loss', target = 'clients(n1)', with.percent = 10.0", 0, 0),
            ("'loss', target = 'clients(n1)', with.percent = 50.0", 0, 1),
            ("'loss', target = 'isolate(n1)', with.percent = 100.0", 1, 0),
        ];

        for (step, isolated, without_clients) in rows {
            let planned = steps(&format!("step = [{{ at = '1s', fault = {step} }}]"));
            let cuts = forecast(&planned, &cluster(), &[], PAUSE_MAX).cuts;
            assert_eq!(cuts.isolated.len(), isolated, "{step}");
            assert_eq!(cuts.without_clients.len(), without_clients, "{step}");
        }
    }

    #[test]
    fn overlapping_steps_add_up_unless_they_are_random() {
        for (edge, expected) in [("started", "n0, n0 n1"), ("healed", "n0, n1")] {
            let toml = format!(
                "step = [{{ id = 'a', at = '1s', fault = 'kill', target = 'n0', for = '5s' }},
                         {{ after = 'a.{edge}', fault = 'pause', target = 'n1' }}]"
            );
            assert_eq!(combinations(&toml, &[]), expected);
        }

        let random = "random = [{ from = '1s', every = '1s', pick = [{ fault = 'kill', target = 'one', for = '9s' }] }]";
        assert_eq!(combinations(random, &[]), "n0, n1, n7");
    }

    #[test]
    fn every_fault_ends_with_the_run() {
        let steps = steps(
            "step = [{ at = '50s', fault = 'kill', target = 'one', for = '1h' },
                     { at = '20s', fault = 'pause', target = 'one' },
                     { at = '70s', fault = 'kill', target = 'all' }]",
        );
        let durations: Vec<u64> = steps
            .iter()
            .map(|step| step.lasts.unwrap().0.as_secs())
            .collect();
        assert_eq!(durations, [40, 10]);
    }
}
