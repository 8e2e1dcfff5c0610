//! Scenario files (TOML): the cluster, the workload, the faults and the expectations of a run.

mod builtin;
mod fault;
mod node_ids;
mod operator;
mod selector;
mod soak;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

pub(crate) use builtin::BUILTIN;
pub(crate) use fault::{
    Damage, DataFile, Fault, Filler, MoveRule, MoveStage, Parameters, ProbeRequest,
};
pub(crate) use node_ids::NodeIds;
pub(crate) use operator::{Formation, OperatorCommand};
pub(crate) use selector::{CLIENTS, Cluster, Cut, NodeSet};
pub(crate) use soak::{AgingSpec, Soak};

use crate::span::Span;
use crate::workload::Library;

/// A whole scenario, as written in its file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Scenario {
    pub(crate) name: String,
    #[serde(default)]
    pub(crate) summary: String,
    #[serde(default)]
    pub(crate) tags: Vec<String>,
    /// 0 selects a random seed, which is printed.
    #[serde(default)]
    pub(crate) seed: u64,
    pub(crate) duration: Span,
    #[serde(default)]
    pub(crate) cluster: ClusterSpec,
    #[serde(default)]
    pub(crate) workload: Workload,
    #[serde(default)]
    pub(crate) step: Vec<Step>,
    #[serde(default)]
    pub(crate) random: Vec<RandomSteps>,
    #[serde(default)]
    pub(crate) expect: Expect,
    /// Replaces the topic, the workload and the faults with those of a soak.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) soak: Option<Soak>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct ClusterSpec {
    pub(crate) nodes: u32,
    /// Further nodes, which run only once an operator adds them.
    pub(crate) spares: u32,
    /// If set, the nodes use host names and the server's own defaults for replication.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) formation: Option<Formation>,
    pub(crate) partitions: u32,
    pub(crate) rf: u32,
    /// 0 leaves `min.insync.replicas` of the topic to the server.
    pub(crate) min_isr: u32,
    /// The same as `--secure`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) secure: bool,
    /// Keys of the server's configuration.
    pub(crate) settings: BTreeMap<String, String>,
}

impl ClusterSpec {
    /// The number of nodes including the spares.
    pub(crate) fn hosts(&self) -> u32 {
        self.nodes + self.spares
    }
}

impl Default for ClusterSpec {
    fn default() -> Self {
        Self {
            nodes: 3,
            spares: 0,
            formation: None,
            partitions: 6,
            rf: 3,
            min_isr: 2,
            secure: false,
            settings: BTreeMap::new(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Workload {
    /// Producers per partition, each with its own identity and connection.
    pub(crate) producers: u32,
    /// Batches per second, across all producers.
    pub(crate) rate: u32,
    /// Maximum number of records in a batch; the minimum is 1.
    pub(crate) batch: u32,
    pub(crate) body_bytes: u32,
    pub(crate) idempotent: bool,
    pub(crate) acks: i16,
    /// Consumers per partition that tail the log.
    pub(crate) assign: u32,
    /// Consumers per partition that restart from the beginning whenever they reach the end.
    pub(crate) reread: u32,
    /// Members of one consumer group.
    pub(crate) group: u32,
    /// Additional members that repeatedly stall for longer than the session timeout and then commit their stale
    /// offsets.
    pub(crate) zombies: u32,
    /// Maximum number of times a batch is sent before its producer gives up; 0 means that only time limits it.
    pub(crate) attempts: u32,
    /// Producers that use other client libraries, each in its own process.
    pub(crate) black_box: Vec<Library>,
    /// Records per second of each black-box producer.
    pub(crate) black_box_rate: u32,
    /// Whether every node is continuously asked for the end offsets of all partitions, including those it does not
    /// lead.
    pub(crate) probe_end_offsets: bool,
    /// Adds a consume-transform-produce loop for each partition.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) transactions: Option<Transactions>,
}

/// What happens to a transaction, in percent of all.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Transactions {
    /// Its producer aborts it after the last write.
    pub(crate) abort_percent: u32,
    /// Its producer is fenced after the first write, and carries on.
    pub(crate) zombie_percent: u32,
    /// Its producer stalls after the first write for longer than the timeout, and carries on.
    pub(crate) timeout_percent: u32,
    /// In the old dialect, a copy of its commit arrives on an older connection during the next transaction.
    pub(crate) delayed_commit_percent: u32,
}

impl Default for Transactions {
    fn default() -> Self {
        Self {
            abort_percent: 15,
            zombie_percent: 4,
            timeout_percent: 1,
            delayed_commit_percent: 0,
        }
    }
}

impl Default for Workload {
    fn default() -> Self {
        Self {
            producers: 1,
            rate: 300,
            batch: 5,
            body_bytes: 100,
            idempotent: true,
            acks: -1,
            assign: 1,
            reread: 0,
            group: 0,
            zombies: 0,
            attempts: 0,
            black_box: Vec::new(),
            black_box_rate: 100,
            probe_end_offsets: false,
            transactions: None,
        }
    }
}

/// One fault, at a time or after another one, once or several times.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Step {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) at: Option<Span>,
    /// `ID.started + 2s` or `ID.healed + 2s`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) after: Option<String>,
    pub(crate) fault: Fault,
    pub(crate) target: String,
    /// If unset, the fault lasts until the end.
    #[serde(default, rename = "for", skip_serializing_if = "Option::is_none")]
    pub(crate) lasts: Option<Span>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) repeat: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) every: Option<Span>,
    #[serde(default, skip_serializing_if = "Parameters::is_default")]
    pub(crate) with: Parameters,
}

/// Random faults, with a mean interval of `every`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RandomSteps {
    pub(crate) from: Span,
    pub(crate) every: Span,
    pub(crate) pick: Vec<Choice>,
}

/// One kind of random fault with its weight.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Choice {
    pub(crate) fault: Fault,
    pub(crate) target: String,
    /// The actual duration is between one and two times this.
    #[serde(rename = "for")]
    pub(crate) lasts: Span,
    #[serde(default = "one")]
    pub(crate) w: u32,
    #[serde(default, skip_serializing_if = "Parameters::is_default")]
    pub(crate) with: Parameters,
}

fn one() -> u32 {
    1
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Expect {
    /// Maximum time after the last heal until every partition accepts writes again.
    pub(crate) recover_max: Span,
    /// Maximum time for which a partition may reject all writes, including during faults.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) gap_max: Option<Span>,
    /// Maximum time to elect a new leader after a partition loses its leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) elect_max: Option<Span>,
    /// Maximum number of leader changes across all partitions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) leader_changes_max: Option<u64>,
    /// Minimum number of acknowledged batches; with fewer, the run is inconclusive.
    pub(crate) acked_min: u64,
    /// Maximum time for which consumers may lag behind the final end offset.
    pub(crate) final_max: Span,
    /// Minimum number of batches acknowledged while a fault is active.
    pub(crate) progress_during: BTreeMap<String, u64>,
    /// Maximum number of batches acknowledged while a fault is active: a minority must not acknowledge anything.
    pub(crate) acked_max_during: BTreeMap<String, u64>,
    /// Maximum resident memory, in MiB, that a target of a fault has reached when the fault heals.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) memory_mib_max_during: BTreeMap<String, u64>,
    /// The run goes on after its duration until every step has been injected and has expired.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) all_steps: bool,
}

impl Default for Expect {
    fn default() -> Self {
        Self {
            recover_max: Span::from_ms(60_000),
            gap_max: None,
            elect_max: None,
            leader_changes_max: None,
            acked_min: 50,
            final_max: Span::from_ms(200_000),
            progress_during: BTreeMap::new(),
            acked_max_during: BTreeMap::new(),
            memory_mib_max_during: BTreeMap::new(),
            all_steps: false,
        }
    }
}

/// Why a scenario could not be loaded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ScenarioError {
    #[error(
        "`{0}` is neither a built-in scenario nor a file; `chronik-chaos list` shows the built-in ones"
    )]
    Unknown(String),
    #[error("cannot read {path}")]
    Read {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("{name} is not a valid scenario")]
    Toml {
        name: String,
        #[source]
        source: Box<toml::de::Error>,
    },
    #[error("{name}: {what}")]
    Wrong { name: String, what: String },
}

impl Scenario {
    /// A built-in scenario by its name, or a file.
    pub(crate) fn find(name: &str) -> Result<Scenario, ScenarioError> {
        if let Some(builtin) = BUILTIN.iter().find(|builtin| builtin.name == name) {
            return Scenario::parse(name, builtin.text);
        }
        let path = Path::new(name);
        if !path.is_file() {
            return Err(ScenarioError::Unknown(name.to_owned()));
        }

        let text = std::fs::read_to_string(path).map_err(|source| ScenarioError::Read {
            path: path.to_owned(),
            source,
        })?;
        Scenario::parse(name, &text)
    }

    pub(crate) fn parse(name: &str, text: &str) -> Result<Scenario, ScenarioError> {
        let scenario: Scenario = toml::from_str(text).map_err(|source| ScenarioError::Toml {
            name: name.to_owned(),
            source: Box::new(source),
        })?;
        scenario.validate().map_err(|what| ScenarioError::Wrong {
            name: name.to_owned(),
            what,
        })?;
        Ok(scenario)
    }

    /// In a built-in scenario, `n1` means the first node, whatever its broker id. A user's own steps name broker ids.
    pub(crate) fn adapt_builtin_targets(&mut self, ids: &NodeIds) {
        let Some(builtin) = BUILTIN.iter().find(|builtin| builtin.name == self.name) else {
            return;
        };
        let original = Scenario::parse(builtin.name, builtin.text);
        if original.is_ok_and(|original| original.step == self.step) {
            for step in &mut self.step {
                step.target = ids.translate_target(&step.target);
            }
        }
    }

    pub(crate) fn to_toml(&self) -> String {
        toml::to_string(self).expect("a scenario always serializes")
    }

    /// Checks the constraints that the types alone do not enforce.
    fn validate(&self) -> Result<(), String> {
        let cluster = &self.cluster;
        if cluster.nodes == 0 || cluster.nodes > 9 {
            return Err("the cluster must have 1 to 9 nodes".into());
        }
        if cluster.partitions == 0 || cluster.partitions > 64 {
            return Err("the topic must have 1 to 64 partitions".into());
        }
        if cluster.rf == 0 || cluster.rf > cluster.nodes {
            return Err("rf must be between 1 and the number of nodes".into());
        }

        if cluster.spares > 9 || (cluster.spares > 0 && !self.has_operator()) {
            return Err(
                "`spares` needs a `command` step that adds them, and must be at most 9".into(),
            );
        }
        if self.has_operator() && self.step.iter().any(|step| step.after.is_some()) {
            return Err("with a `command` step, all steps need `at`; their times do not count how long commands take".into());
        }

        if let Some(soak) = &self.soak {
            if self.faults().next().is_some() || self.workload != Workload::default() {
                return Err("`soak` cannot be combined with `workload`, `step` or `random`".into());
            }
            soak.validate()?;
            if soak.aging.is_some() && !cluster.secure {
                return Err(
                    "`soak.aging` counts logins, so it needs `secure = true` in `[cluster]`".into(),
                );
            }
        }

        let workload = &self.workload;
        let numbers = [workload.producers, workload.rate, workload.batch];
        if numbers.contains(&0) || workload.black_box_rate == 0 {
            return Err("producers, rate, batch and black_box_rate must not be 0".into());
        }
        if workload.transactions.is_some() && workload.group + workload.zombies > 0 {
            return Err("`transactions` commits the offsets of the run's group, so that group cannot have members".into());
        }

        for step in &self.step {
            let id = step.id.as_deref().unwrap_or("a step");
            if step.at.is_some() == step.after.is_some() {
                return Err(format!("{id} needs either `at` or `after`"));
            }
            if step.with.rule.is_some() && step.with.stage.is_none() {
                return Err(format!("{id}: `rule` needs a `stage`"));
            }
            if step.with.damage == Some(Damage::Remove) && step.with.file != Some(DataFile::Cold) {
                return Err(format!("{id}: only cold files can be removed"));
            }
            step.fault
                .check_target(&step.target)
                .map_err(|fault| format!("{id}: {fault}"))?;
        }

        for choice in self.random.iter().flat_map(|random| &random.pick) {
            let fault = choice.fault;
            fault
                .check_target(&choice.target)
                .map_err(|wrong| format!("{fault}: {wrong}"))?;
        }
        Ok(())
    }

    /// Whether an operator runs commands, and keeps the faults within what the cluster should tolerate.
    pub(crate) fn has_operator(&self) -> bool {
        self.faults().any(|fault| fault == Fault::Command)
    }

    /// Roughly how much a node stores that has a replica of each of the run's partitions.
    pub(crate) fn estimate_stored_mib(&self) -> u64 {
        /// For our own header, and the framing of a record and its batch.
        const OVERHEAD_BYTES: f64 = 80.0;

        let bytes = if let Some(soak) = &self.soak {
            // Retention deletes whole segments, and only from time to time.
            let kept = self.duration.0.min(soak.retention.0 * 2);
            let records = soak.records_due(kept) as f64 * f64::from(soak.topics);
            records * (f64::from(soak.record_bytes) + OVERHEAD_BYTES)
        } else {
            let workload = &self.workload;
            let mean_batch = (f64::from(workload.batch) + 1.0) / 2.0;
            let records = f64::from(workload.rate) * mean_batch * self.duration.0.as_secs_f64();
            let copies = if workload.transactions.is_some() {
                2.0
            } else {
                1.0
            };
            records * copies * (f64::from(workload.body_bytes) + OVERHEAD_BYTES)
        };
        (bytes as u64).div_ceil(1 << 20)
    }

    /// Whether the workload commits offsets for the run's consumer group.
    pub(crate) fn uses_group(&self) -> bool {
        self.workload.group + self.workload.zombies > 0 || self.workload.transactions.is_some()
    }

    /// How the nodes find each other, if they do so by host names.
    pub(crate) fn formation(&self) -> Option<Formation> {
        let mut faults = self.faults();
        if faults.any(|fault| matches!(fault, Fault::Command | Fault::SlowResolver)) {
            return self.cluster.formation.or(Some(Formation::Peers));
        }
        self.cluster.formation
    }

    /// Whether a fault waits for a stage of a move, which needs a server built with the feature `chaos`.
    pub(crate) fn has_stages(&self) -> bool {
        let mut choices = self.random.iter().flat_map(|random| &random.pick);
        self.step.iter().any(|step| step.with.stage.is_some())
            || choices.any(|choice| choice.with.stage.is_some())
    }

    /// Returns the faults of all steps and random choices.
    pub(crate) fn faults(&self) -> impl Iterator<Item = Fault> + '_ {
        let steps = self.step.iter().map(|step| step.fault);
        steps.chain(
            self.random
                .iter()
                .flat_map(|random| &random.pick)
                .map(|choice| choice.fault),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn built_in_scenarios_are_valid_and_round_trip() {
        for builtin in BUILTIN {
            let scenario = Scenario::find(builtin.name).unwrap_or_else(|fault| panic!("{fault:?}"));
            assert_eq!(scenario.name, builtin.name);
            assert!(!scenario.tags.is_empty(), "{} has no tag", builtin.name);
            assert_eq!(
                Scenario::parse("again", &scenario.to_toml()).unwrap(),
                scenario
            );
        }
    }

    #[test]
    fn the_documented_example_is_valid() {
        let page = include_str!("../../../docs/chaos.md");
        let (_, example) = page.split_once("```toml,ignore\n").expect("an example");
        let (example, _) = example.split_once("```").expect("its end");
        let scenario = Scenario::parse("docs/chaos.md", example).unwrap();
        assert_eq!(scenario.step.len(), 2);
    }

    #[test]
    fn errors_name_their_cause() {
        let minimal = "name = \"x\"\nduration = \"5s\"\n";
        assert!(Scenario::parse("x", minimal).is_ok());
        let rows = [
            ("[cluster]\nnodes = 0\n", "1 to 9 nodes"),
            (
                "[[step]]\nfault = \"kill\"\ntarget = \"one\"\n",
                "either `at` or `after`",
            ),
            (
                "[[step]]\nat = \"1s\"\nfault = \"kill\"\ntarget = \"ring\"\n",
                "`ring`",
            ),
            (
                "[[step]]\nat = \"1s\"\nfault = \"partition\"\ntarget = \"half\"\n",
                "`half`",
            ),
        ];

        for (addition, expected) in rows {
            let invalid = Scenario::parse("x", &format!("{minimal}{addition}")).unwrap_err();
            assert!(invalid.to_string().contains(expected), "{invalid}");
        }
    }
}
