//! One observation of a deployed cluster, and what follows from it: the health gate and the tolerance. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use chronik_client::Partition;

use super::availability::Symptom;
use super::leftovers::is_run_topic;
use super::list_some;

/// Broker ids.
pub(super) type Nodes = BTreeSet<i32>;
/// Directed links between brokers, by their ids.
pub(super) type Links = BTreeSet<(i32, i32)>;

const QUORUM: &str = "the metadata quorum";

#[derive(Clone, Debug, Default)]
pub(super) struct Survey {
    /// Partitions are Raft groups, which need a majority of their replicas whatever `min.insync.replicas` says.
    pub(super) needs_majority: bool,
    /// How each member answered a request of our own.
    pub(super) answers: BTreeMap<i32, Answer>,
    /// The brokers that Metadata lists as alive; empty if Metadata could not be read.
    pub(super) listed: Nodes,
    /// A topic has no partitions if the broker withheld them. Observers are not among the replicas.
    pub(super) topics: BTreeMap<String, Vec<Partition>>,
    /// What the leaders have shown of their partitions, by the name of the partition.
    pub(super) symptoms: BTreeMap<String, Symptom>,
    /// What else forbids a fault: reassignments, hidden topics, and facts that could not be read.
    pub(super) obstacles: Vec<String>,
    /// This and the following fields are filled only by a thorough survey.
    pub(super) min_insync: BTreeMap<String, u32>,
    pub(super) voters: Nodes,
    /// The voters and observers that do not keep up with the metadata log.
    pub(super) lagging: Nodes,
    pub(super) quorum_leader: Option<i32>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Up,
    /// The node answers, but reaches no leader of the metadata quorum.
    CutOff,
    /// The node may merely be slow.
    Silent(String),
    /// Its port is closed, or the cluster gives no address for it.
    Down,
}

/// What stops while some nodes are gone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Outage {
    pub(super) stops_quorum: bool,
    pub(super) topics: BTreeSet<String>,
}

impl Survey {
    /// The health gate. Returns what is wrong with the cluster, apart from these victims and the outage that they cause.
    pub(super) fn find_problems(&self, victims: &Nodes, outage: &Outage) -> Vec<String> {
        let mut problems: Vec<String> = self
            .find_failed_nodes(victims, outage)
            .into_values()
            .collect();
        if outage.stops_quorum {
            // Without a quorum, what the brokers say about each other is outdated.
            return problems;
        }

        for id in self
            .listed
            .iter()
            .filter(|id| !self.answers.contains_key(id))
        {
            problems.push(format!("node {id} has joined since the plan was made"));
        }
        for id in self.lagging.difference(victims) {
            problems.push(format!("node {id} is behind in {QUORUM}"));
        }

        let mut leaderless = Vec::new();
        let mut out_of_sync: BTreeMap<i32, Vec<String>> = BTreeMap::new();
        for (name, partitions) in self.topics_outside(outage) {
            if partitions.is_empty() {
                leaderless.push(name.clone());
            }
            for partition in partitions {
                if partition.leader.is_none() {
                    leaderless.push(format!("{name}/{}", partition.index));
                }
                for id in &partition.replicas {
                    if !partition.in_sync.contains(id) && !victims.contains(id) {
                        out_of_sync
                            .entry(*id)
                            .or_default()
                            .push(format!("{name}/{}", partition.index));
                    }
                }
            }
        }

        if !leaderless.is_empty() {
            problems.push(format!(
                "there is no leader for {}",
                list_some(leaderless, ", ")
            ));
        }
        for (id, partitions) in out_of_sync {
            problems.push(format!(
                "node {id} is out of sync in {}",
                list_some(partitions, ", ")
            ));
        }
        problems.extend_from_slice(&self.obstacles);
        problems
    }

    /// Describes each node other than the victims that we or its peers cannot reach.
    pub(super) fn find_failed_nodes(
        &self,
        victims: &Nodes,
        outage: &Outage,
    ) -> BTreeMap<i32, String> {
        let mut failed = BTreeMap::new();
        for (id, answer) in &self.answers {
            let text = match answer {
                _ if victims.contains(id) => continue,
                Answer::Down => format!("node {id} is down"),
                // Even a login may need the quorum.
                _ if outage.stops_quorum => continue,
                Answer::CutOff => format!("node {id} has no contact with {QUORUM}"),
                Answer::Silent(error) => format!("node {id} does not answer ({error})"),
                Answer::Up if self.listed.is_empty() || self.listed.contains(id) => continue,
                Answer::Up => format!("node {id} has lost contact with the cluster"),
            };
            failed.insert(*id, text);
        }
        failed
    }

    /// Names the partitions that may not be taking writes, apart from this outage.
    pub(super) fn find_symptoms(
        &self,
        baseline: &Survey,
        cut_links: &Links,
        outage: &Outage,
    ) -> BTreeMap<String, Symptom> {
        let mut symptoms = BTreeMap::new();
        if outage.stops_quorum {
            return symptoms;
        }
        if self.listed.is_empty() {
            symptoms.insert("the cluster's metadata".to_owned(), Symptom::Unavailable);
        }

        for (topic, partitions) in self.topics_outside(outage) {
            if partitions.is_empty() {
                symptoms.insert(format!("topic {topic}"), Symptom::Unavailable);
            }
            for partition in partitions {
                let name = name_partition(topic, partition.index);
                if !self.has_working_leader(partition, cut_links)
                    || partition.in_sync.len() < baseline.required_replicas(topic, partition)
                {
                    symptoms.insert(name, Symptom::Unavailable);
                } else if let Some(symptom) = self.symptoms.get(&name) {
                    symptoms.insert(name, *symptom);
                }
            }
        }
        symptoms
    }

    fn has_working_leader(&self, partition: &Partition, cut_links: &Links) -> bool {
        let Some(leader) = partition.leader else {
            return false;
        };
        // Kafka commits only what the whole ISR has. An idle partition would not show that in its offsets.
        let awaits_follower = !self.needs_majority
            && partition
                .in_sync
                .iter()
                .any(|follower| cut_links.contains(&(leader, *follower)));
        self.answers.get(&leader) == Some(&Answer::Up) && !awaits_follower
    }

    /// Returns what can stop if these nodes stay leaders without serving. Any replica may be the leader by then.
    pub(super) fn predict_stuck_leaders(&self, stuck: &Nodes) -> Outage {
        let mut outage = Outage::default();
        for (name, partitions) in &self.topics {
            let mut replicas = partitions.iter().flat_map(|partition| &partition.replicas);
            if replicas.any(|id| stuck.contains(id)) {
                outage.topics.insert(name.clone());
            }
        }
        outage
    }

    /// Returns what would stop without these nodes, in a cluster that has passed the gate.
    pub(super) fn predict_outage(&self, victims: &Nodes) -> Outage {
        let voters_left = self.voters.difference(victims).count();
        let stops_quorum = !self.voters.is_empty() && voters_left < majority(self.voters.len());

        let mut topics = BTreeSet::new();
        for (name, partitions) in &self.topics {
            let stops = partitions.iter().any(|partition| {
                let left = partition
                    .replicas
                    .iter()
                    .filter(|id| !victims.contains(id))
                    .count();
                left < self.required_replicas(name, partition)
            });
            // Without the quorum, Kafka elects no leader and Chronik gives clients no metadata.
            if stops || stops_quorum {
                topics.insert(name.clone());
            }
        }
        Outage {
            stops_quorum,
            topics,
        }
    }

    /// Says how many nodes may fail, whichever they are, and what sets that limit.
    pub(super) fn describe_tolerance(&self) -> String {
        let mut limits: BTreeMap<usize, Vec<&str>> = BTreeMap::new();

        // Faults never hit a controller that is not a broker.
        let spare_voters = self
            .voters
            .len()
            .saturating_sub(majority(self.voters.len()));
        if self.voters.intersection(&self.listed).count() > spare_voters {
            limits.entry(spare_voters).or_default().push(QUORUM);
        }
        for (name, partitions) in &self.topics {
            let spare = partitions.iter().map(|partition| {
                partition
                    .replicas
                    .len()
                    .saturating_sub(self.required_replicas(name, partition))
            });
            if let Some(spare) = spare.min() {
                limits.entry(spare).or_default().push(name);
            }
        }

        match limits.pop_first() {
            None => "any loss, because it has no topics".to_owned(),
            Some((0, names)) => format!(
                "not even one lost node, because of {}",
                list_some(names, ", ")
            ),
            Some((count, names)) => format!(
                "the loss of any {count} of {} nodes; the limit comes from {}",
                self.answers.len(),
                list_some(names, ", ")
            ),
        }
    }

    fn required_replicas(&self, topic: &str, partition: &Partition) -> usize {
        let replicas = partition.replicas.len();
        let min_insync = self
            .min_insync
            .get(topic)
            .map_or(1, |count| *count as usize);
        let least = if self.needs_majority {
            majority(replicas)
        } else {
            1
        };
        min_insync.min(replicas).max(least)
    }

    fn topics_outside<'a>(
        &'a self,
        outage: &'a Outage,
    ) -> impl Iterator<Item = (&'a String, &'a Vec<Partition>)> {
        self.topics
            .iter()
            .filter(|(name, _)| !outage.topics.contains(*name))
    }
}

impl Outage {
    pub(super) fn is_empty(&self) -> bool {
        !self.stops_quorum && self.topics.is_empty()
    }

    pub(super) fn add(&mut self, other: Outage) {
        self.stops_quorum |= other.stops_quorum;
        self.topics.extend(other.topics);
    }

    /// Returns the part that the user has not agreed to. The run's own topics need no consent. The run may also cause
    /// the creation of internal topics, which its plan could not list; consent to any outage covers those.
    pub(super) fn beyond(mut self, permitted: &Outage) -> Outage {
        self.stops_quorum &= !permitted.stops_quorum;
        self.topics.retain(|name| {
            let is_internal = matches!(name.as_str(), "__consumer_offsets" | "__transaction_state");
            let is_permitted =
                permitted.topics.contains(name) || (is_internal && !permitted.is_empty());
            !is_permitted && !is_run_topic(name)
        });
        self
    }

    pub(super) fn names(&self) -> Vec<&str> {
        let mut names = Vec::new();
        if self.stops_quorum {
            names.push(QUORUM);
        }
        names.extend(self.topics.iter().map(String::as_str));
        names
    }
}

impl fmt::Display for Outage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&list_some(self.names(), ", "))
    }
}

pub(super) fn name_partition(topic: &str, index: i32) -> String {
    format!("partition {topic}/{index}")
}

fn majority(members: usize) -> usize {
    members / 2 + 1
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Brokers and voters 0 to 4, and the topic `orders` with these replicas.
    pub(in crate::safety) fn healthy(replicas: &[i32], min_insync: u32) -> Survey {
        let partition = Partition {
            index: 0,
            error: 0,
            leader: Some(replicas[0]),
            leader_epoch: 1,
            replicas: replicas.to_vec(),
            in_sync: replicas.to_vec(),
        };
        Survey {
            answers: (0..5).map(|id| (id, Answer::Up)).collect(),
            listed: (0..5).collect(),
            voters: (0..5).collect(),
            topics: BTreeMap::from([("orders".to_owned(), vec![partition])]),
            min_insync: BTreeMap::from([("orders".to_owned(), min_insync)]),
            ..Survey::default()
        }
    }

    pub(in crate::safety) fn orders(survey: &mut Survey) -> &mut Partition {
        &mut survey.topics.get_mut("orders").unwrap()[0]
    }

    #[test]
    fn a_partition_needs_its_min_insync_replicas_and_on_chronik_a_majority() {
        let everything = "the metadata quorum, orders";
        // Replicas, min.insync.replicas, victims, and what stops on Kafka and on Chronik.
        let rows = [
            (vec![0, 1, 2], 2, vec![0], "", ""),
            (vec![0, 1, 2], 2, vec![0, 4], "", ""),
            (vec![0, 1, 2], 2, vec![0, 1], "orders", "orders"),
            (vec![0, 1, 2], 1, vec![0, 1], "", "orders"),
            (vec![0, 1, 2], 3, vec![2], "orders", "orders"),
            (vec![0, 1], 1, vec![1], "", "orders"),
            (vec![0], 1, vec![0], "orders", "orders"),
            (vec![0], 2, vec![1], "", ""),
            (vec![0], 1, vec![2, 3, 4], everything, everything),
        ];

        for (replicas, min_insync, victims, on_kafka, on_chronik) in rows {
            let victims = Nodes::from_iter(victims);
            let mut survey = healthy(&replicas, min_insync);
            assert_eq!(
                survey.predict_outage(&victims).to_string(),
                on_kafka,
                "{replicas:?} {victims:?}"
            );
            survey.needs_majority = true;
            assert_eq!(
                survey.predict_outage(&victims).to_string(),
                on_chronik,
                "{replicas:?} {victims:?}"
            );
        }
    }

    #[test]
    fn the_gate_excuses_only_what_our_own_fault_explains() {
        type Damage = fn(&mut Survey);
        // The damage, the gate's complaint, and whether a fault on node 1 explains it.
        let rows: [(Damage, &str, bool); 10] = [
            (
                |survey| _ = survey.answers.insert(1, Answer::Down),
                "node 1 is down",
                true,
            ),
            (
                |survey| _ = survey.answers.insert(4, Answer::Silent("timeout".into())),
                "node 4 does not answer",
                false,
            ),
            (
                |survey| _ = survey.listed.remove(&1),
                "node 1 has lost contact",
                true,
            ),
            (
                |survey| _ = survey.listed.insert(9),
                "node 9 has joined",
                false,
            ),
            (
                |survey| _ = survey.lagging.insert(100),
                "node 100 is behind",
                false,
            ),
            (
                |survey| orders(survey).in_sync = vec![0, 2],
                "node 1 is out of sync in orders/0",
                true,
            ),
            (
                |survey| orders(survey).in_sync = vec![0, 1],
                "node 2 is out of sync",
                false,
            ),
            (
                |survey| orders(survey).leader = None,
                "no leader for orders/0",
                false,
            ),
            (
                |survey| _ = survey.topics.insert("withheld".into(), Vec::new()),
                "no leader for withheld",
                false,
            ),
            (
                |survey| survey.obstacles.push("a reassignment".into()),
                "a reassignment",
                false,
            ),
        ];

        for (damage, expected, is_explained) in rows {
            let mut survey = healthy(&[0, 1, 2], 2);
            damage(&mut survey);
            let problems = survey.find_problems(&Nodes::new(), &Outage::default());
            assert!(
                problems.len() == 1 && problems[0].contains(expected),
                "{problems:?}"
            );

            let problems = survey.find_problems(&Nodes::from([1]), &Outage::default());
            assert_eq!(problems.is_empty(), is_explained, "{expected}");
        }
    }

    #[test]
    fn consent_covers_the_listed_topics_and_no_newer_ones() {
        let outage = |names: &[&str]| Outage {
            stops_quorum: false,
            topics: names.iter().map(|name| (*name).to_owned()).collect(),
        };
        let predicted = outage(&["__consumer_offsets", "chaos", "newer", "orders"]);
        assert_eq!(
            predicted.clone().beyond(&outage(&["orders"])),
            outage(&["newer"])
        );
        assert_eq!(
            predicted.beyond(&outage(&[])),
            outage(&["__consumer_offsets", "newer", "orders"])
        );
    }
}
