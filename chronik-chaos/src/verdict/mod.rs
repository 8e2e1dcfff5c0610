//! The verdict of a run: safety violations, liveness failures, or an inconclusive result.

mod checks;
mod timeline;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use chronik_check::history::{ReadError, Reader};
use chronik_check::{Checker, Contract, Finding, HistoryError, Report, Severity};
use serde::{Deserialize, Serialize};

pub(crate) use checks::{Check, Status};
pub(crate) use timeline::Timeline;

use self::checks::{Coverage, Limit, Miss};
use crate::cluster::ATTACHED;
use crate::scenario::{Expect, Fault, NodeIds};
use crate::schedule::Injection;

/// What the run knows that is not in the history.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Facts {
    pub(crate) scenario: String,
    pub(crate) target: String,
    /// The tool secured the cluster.
    #[serde(default)]
    pub(crate) secure: bool,
    #[serde(default)]
    pub(crate) has_operator: bool,
    pub(crate) seed: u64,
    pub(crate) injections: Vec<Injection>,
    /// Number of planned faults that were skipped because of a violation or an abort.
    #[serde(default)]
    pub(crate) skipped_faults: usize,
    /// Why a run on a deployed cluster ended early.
    #[serde(default)]
    pub(crate) aborted: Option<String>,
    /// What was seen of all topics of a deployed cluster, including the user's.
    #[serde(default)]
    pub(crate) all_topics: Option<String>,
    #[serde(default)]
    pub(crate) ids: NodeIds,
    #[serde(default)]
    pub(crate) lacks_admin_api: bool,
    pub(crate) healed_ns: u64,
    pub(crate) recovered_ns: Option<u64>,
    /// The consumer group committed nothing after the heal.
    #[serde(default)]
    pub(crate) group_stalled: bool,
    pub(crate) load_end_ns: u64,
    pub(crate) unreached: Vec<i32>,
    /// Replicas that had not caught up by the end.
    #[serde(default)]
    pub(crate) behind: Vec<String>,
    /// Recoveries that a fault timed out waiting for.
    #[serde(default)]
    pub(crate) recovery_timeouts: Vec<String>,
    /// Worst scheduling delay of the tool itself.
    #[serde(default)]
    pub(crate) stall_ms: u64,
    pub(crate) final_records: u64,
}

impl Facts {
    pub(crate) fn write(&self, run_dir: &Path) -> io::Result<()> {
        let text = serde_json::to_vec_pretty(self).expect("facts always serialize");
        fs::write(run_dir.join("facts.json"), text)
    }

    pub(crate) fn read(run_dir: &Path) -> Result<Facts, VerdictError> {
        let path = run_dir.join("facts.json");
        let text = fs::read(&path).map_err(|source| VerdictError::Open {
            path: path.clone(),
            source,
        })?;
        serde_json::from_slice(&text).map_err(|source| VerdictError::Facts { path, source })
    }
}

/// The four outcomes of a run, from best to worst; the worst one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Outcome {
    Pass,
    /// The run proves neither correctness nor a bug.
    Inconclusive,
    /// Safety held, but progress came too late.
    Liveness,
    Safety,
}

impl Outcome {
    pub(crate) fn exit_code(self) -> u8 {
        match self {
            Outcome::Pass => 0,
            Outcome::Liveness => 1,
            Outcome::Inconclusive => 4,
            Outcome::Safety => 5,
        }
    }

    /// Whether the cluster misbehaved; an inconclusive run is not a failure of the cluster.
    pub(crate) fn is_failure(self) -> bool {
        matches!(self, Outcome::Liveness | Outcome::Safety)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Outcome::Pass => "pass",
            Outcome::Inconclusive => "inconclusive",
            Outcome::Liveness => "liveness",
            Outcome::Safety => "safety",
        }
    }
}

/// A violation, as it is displayed and stored.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Violation {
    pub(crate) anomaly: String,
    pub(crate) severity: String,
    pub(crate) partition: Option<String>,
    pub(crate) offset: Option<u64>,
    pub(crate) lines: Vec<u64>,
    pub(crate) detail: String,
}

/// All that is known at the end: `result.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Verdict {
    pub(crate) outcome: Outcome,
    pub(crate) scenario: String,
    pub(crate) target: String,
    /// The tool secured the cluster.
    #[serde(default)]
    pub(crate) secure: bool,
    pub(crate) seed: u64,
    pub(crate) violations: Vec<Violation>,
    pub(crate) totals: BTreeMap<String, u64>,
    pub(crate) counted: BTreeMap<String, u64>,
    pub(crate) liveness_failures: Vec<String>,
    pub(crate) inconclusive_reasons: Vec<String>,
    #[serde(default)]
    pub(crate) checks: Vec<Check>,
    pub(crate) events: u64,
    pub(crate) acked_batches: u64,
    pub(crate) acked_records: u64,
    pub(crate) final_records: u64,
    /// The longest time without an acknowledgement, over all partitions.
    pub(crate) gap_ms: u64,
    /// The same for each black-box producer alone, by its position in the scenario's list.
    #[serde(default)]
    pub(crate) black_box_gaps_ms: BTreeMap<u32, u64>,
    pub(crate) recovery_ms: Option<u64>,
    /// The longest time to a new leader after one was killed, stopped, frozen or cut off.
    #[serde(default)]
    pub(crate) election_ms: Option<u64>,
    #[serde(default)]
    pub(crate) leader_changes: u64,
    pub(crate) latency_p50_ms: f64,
    pub(crate) latency_p99_ms: f64,
    pub(crate) injections: Vec<Injection>,
    #[serde(default)]
    pub(crate) skipped_faults: usize,
    /// Why a run on a deployed cluster ended early.
    #[serde(default)]
    pub(crate) aborted: Option<String>,
    /// What was seen of all topics of a deployed cluster, including the user's.
    #[serde(default)]
    pub(crate) all_topics: Option<String>,
    #[serde(default)]
    pub(crate) contract: Option<Contract>,
}

/// Says in a few words which guarantees a run checks.
pub(crate) fn name_contract(contract: Contract) -> &'static str {
    match contract {
        Contract::Chronik => {
            "Chronik's contract: Kafka's guarantees, no holes in offsets, and identical replicas"
        }
        Contract::Kafka => "Kafka's contract: the guarantees that Apache Kafka documents",
    }
}

const LEADER_CHURN: &str = "leaders changed";

impl Verdict {
    /// Whether leaders changed more often than was justified.
    pub(crate) fn has_leader_churn(&self) -> bool {
        self.liveness_failures
            .iter()
            .any(|failure| failure.starts_with(LEADER_CHURN))
    }
}

/// The run's files cannot be checked.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VerdictError {
    #[error("cannot open {path}")]
    Open {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("cannot parse {path}")]
    Facts {
        path: PathBuf,
        #[source]
        source: serde_json::Error,
    },
    #[error("the history cannot be read")]
    Read(#[from] ReadError),
    #[error("the history is inconsistent; this is a bug in chronik-chaos")]
    History(#[from] HistoryError),
}

/// Checks a run directory against the current rules.
pub(crate) fn compute_verdict(
    run_dir: &Path,
    contract: Contract,
    expect: &Expect,
) -> Result<(Verdict, Timeline), VerdictError> {
    let facts = Facts::read(run_dir)?;
    let (report, timeline, coverage) = check_history(&run_dir.join("history.jsonl"), contract)?;
    let mut missed = liveness_failures(&facts, expect, &timeline);
    let mut unreliable = Vec::new();
    let stall_ms = facts.stall_ms;
    for (limit, text) in exceeded_time_limits(&facts, expect, &timeline) {
        // If the tool itself was stalled, it cannot blame the cluster for being late.
        if stall_ms > STALL_MAX_MS {
            unreliable.push((
                limit,
                format!("{text}; but chronik-chaos itself was stalled for {stall_ms} ms"),
            ))
        } else {
            missed.push((limit, text))
        }
    }

    let election_ns = longest_election_ns(&facts, &timeline);
    let is_attached = facts.target == ATTACHED;
    let mut checks = checks::safety_checks(&report, &coverage, contract, is_attached);
    checks.push(checks::health_check(&report, &coverage, &facts));
    checks.extend(checks::security_checks(&report, &coverage, &facts));
    checks.extend(checks::operator_checks(&report, &facts));
    checks.extend(checks::liveness_checks(
        &facts,
        expect,
        &coverage,
        election_ns.is_some(),
        &missed,
        &unreliable,
    ));

    let mut inconclusive_reasons = inconclusive_reasons(&facts, expect, &timeline, &report);
    inconclusive_reasons.extend(unreliable.into_iter().map(|(_, text)| text));
    let mut verdict = Verdict {
        outcome: Outcome::Pass,
        scenario: facts.scenario.clone(),
        target: facts.target.clone(),
        secure: facts.secure,
        seed: facts.seed,
        violations: report.findings.iter().map(violation).collect(),
        totals: named(&report.totals),
        counted: named(&report.counted),
        liveness_failures: missed.into_iter().map(|(_, text)| text).collect(),
        inconclusive_reasons,
        checks,
        events: report.events,
        acked_batches: timeline.acked_batches(),
        acked_records: timeline.acked_records,
        final_records: facts.final_records,
        gap_ms: timeline.longest_gap_ns(facts.load_end_ns).0 / 1_000_000,
        black_box_gaps_ms: timeline.black_box_gaps_ms(
            facts
                .injections
                .first()
                .map_or(u64::MAX, |first| first.at_ns),
        ),
        recovery_ms: timeline
            .recovery_ns(facts.healed_ns)
            .map(|recovery| recovery / 1_000_000),
        election_ms: election_ns.map(|ns| ns / 1_000_000),
        leader_changes: timeline.leader_changes(),
        latency_p50_ms: timeline.latency_ms(0.5),
        latency_p99_ms: timeline.latency_ms(0.99),
        injections: facts.injections.clone(),
        skipped_faults: facts.skipped_faults,
        aborted: facts.aborted.clone(),
        all_topics: facts.all_topics.clone(),
        contract: Some(contract),
    };

    let has_error = report
        .findings
        .iter()
        .any(|finding| finding.severity == Severity::Error);
    verdict.outcome = if has_error {
        Outcome::Safety
    } else if !verdict.liveness_failures.is_empty() {
        Outcome::Liveness
    } else if !verdict.inconclusive_reasons.is_empty() {
        Outcome::Inconclusive
    } else {
        Outcome::Pass
    };
    Ok((verdict, timeline))
}

/// Reads a history once, feeding the checker, the timeline and the coverage.
fn check_history(
    path: &Path,
    contract: Contract,
) -> Result<(Report, Timeline, Coverage), VerdictError> {
    const BUFFER_BYTES: usize = 1 << 20;

    let file = File::open(path).map_err(|source| VerdictError::Open {
        path: path.to_owned(),
        source,
    })?;
    let mut checker = Checker::offline(contract);
    let mut timeline = Timeline::default();
    let mut coverage = Coverage::default();
    for event in Reader::new(BufReader::with_capacity(BUFFER_BYTES, file)) {
        let (line, event) = event?;
        checker.feed(line, &event)?;
        timeline.observe(&event);
        coverage.observe(&event);
    }

    Ok((checker.finish(), timeline, coverage))
}

pub(crate) fn violation(finding: &Finding) -> Violation {
    Violation {
        anomaly: finding.anomaly.name().to_owned(),
        severity: if finding.severity == Severity::Error {
            "error"
        } else {
            "warning"
        }
        .to_owned(),
        partition: finding.place.as_ref().map(ToString::to_string),
        offset: finding.offset,
        lines: finding.lines.clone(),
        detail: finding.detail.clone(),
    }
}

fn named(counts: &BTreeMap<chronik_check::Anomaly, u64>) -> BTreeMap<String, u64> {
    counts
        .iter()
        .map(|(anomaly, count)| (anomaly.name().to_owned(), *count))
        .collect()
}

/// If the tool was stalled for longer than this, its timings are unreliable.
const STALL_MAX_MS: u64 = 250;

/// Returns the time limits that were exceeded.
fn exceeded_time_limits(facts: &Facts, expect: &Expect, timeline: &Timeline) -> Vec<Miss> {
    let mut missed = Vec::new();
    if let Some(limit) = expect.gap_max {
        let (gap_ns, partition) = timeline.longest_gap_ns(facts.load_end_ns);
        if gap_ns > limit.ns() {
            missed.push((
                Limit::Gap,
                format!(
                    "{partition} acknowledged nothing for {} ms, at most {limit} are allowed",
                    gap_ns / 1_000_000
                ),
            ));
        }
    }

    let limit = expect.recover_max;
    if let Some(recovery) = timeline.recovery_ns(facts.healed_ns)
        && recovery > limit.ns()
    {
        missed.push((Limit::Recovery, format!(
            "every partition accepted writes again {} ms after the heal, at most {limit} are allowed",
            recovery / 1_000_000
        )));
    }

    if let Some(limit) = expect.elect_max
        && let Some(longest) = longest_election_ns(facts, timeline)
        && longest > limit.ns()
    {
        missed.push((
            Limit::Election,
            format!(
                "electing a new leader took {} ms, at most {limit} are allowed",
                longest / 1_000_000
            ),
        ));
    }

    if let Some(at_most) = expect.leader_changes_max
        && timeline.leader_changes() > at_most
    {
        missed.push((
            Limit::LeaderChanges,
            format!(
                "{LEADER_CHURN} {} times, at most {at_most} are expected",
                timeline.leader_changes()
            ),
        ));
    }

    for (id, at_least) in &expect.progress_during {
        for (id, acked) in acked_during(facts, id) {
            if acked < *at_least {
                missed.push((Limit::Progress, format!(
                    "{acked} batches were acknowledged during {id}, at least {at_least} are expected"
                )));
            }
        }
    }

    missed
}

/// Returns the liveness failures that do not depend on timing accuracy.
fn liveness_failures(facts: &Facts, expect: &Expect, timeline: &Timeline) -> Vec<Miss> {
    let behind = facts
        .behind
        .iter()
        .map(|text| (Limit::CatchUp, text.clone()));
    let timeouts = facts
        .recovery_timeouts
        .iter()
        .map(|text| (Limit::FaultTimeout, text.clone()));
    let mut missed: Vec<Miss> = behind.chain(timeouts).collect();

    if facts.recovered_ns.is_none() {
        let limit = expect.recover_max;
        missed.push((
            Limit::Recovery,
            format!("not every partition accepted a write within {limit} after the heal"),
        ));
    }

    if facts.group_stalled {
        let limit = expect.recover_max;
        missed.push((
            Limit::GroupRecovery,
            format!("the consumer group committed nothing within {limit} after the heal"),
        ));
    }

    for partition in &facts.unreached {
        missed.push((
            Limit::FinalRead,
            format!("the final read did not reach the end of partition {partition}"),
        ));
    }

    // Without a fault, no node has a reason to campaign. The user may have restarted the nodes of a deployed cluster.
    let storm = timeline.leaders.values().map(Vec::len).max().unwrap_or(0);
    if facts.injections.is_empty() && facts.target != ATTACHED && storm > LEADERS_WITHOUT_FAULT_MAX
    {
        missed.push((
            Limit::LeaderChanges,
            format!("{storm} leaders of one partition without any fault"),
        ));
    }

    for (id, at_most) in &expect.acked_max_during {
        for (id, acked) in acked_during(facts, id) {
            if acked > *at_most {
                missed.push((Limit::NoProgress, format!(
                    "{acked} batches were acknowledged during {id}, at most {at_most} are allowed"
                )));
            }
        }
    }

    for (id, at_most) in &expect.memory_mib_max_during {
        if let Some(peak_mib) = peak_memory_mib_during(facts, id)
            && peak_mib > *at_most
        {
            missed.push((
                Limit::Memory,
                format!("a node used {peak_mib} MiB during {id}, at most {at_most} are allowed"),
            ));
        }
    }

    missed
}

/// Allows for the initial leader and for leader rebalancing; more is an election storm.
const LEADERS_WITHOUT_FAULT_MAX: usize = 4;

/// The longest election over all faults that remove a leader while the other nodes can elect a new one.
fn longest_election_ns(facts: &Facts, timeline: &Timeline) -> Option<u64> {
    let waits = facts.injections.iter().flat_map(|injection| {
        // A killed node is no longer the leader, even if it restarts before another one is elected.
        let until_ns = match injection.fault {
            Fault::Kill | Fault::Stop | Fault::PowerLoss => facts.load_end_ns,
            _ => injection.healed_ns.unwrap_or(facts.load_end_ns),
        };
        let unavailable: Vec<u32> = unavailable_nodes(injection)
            .into_iter()
            .map(|node| facts.ids.id_of(node).cast_unsigned())
            .collect();
        timeline.elections_ns(injection.at_ns..until_ns, &unavailable)
    });
    let longest_ns = waits.max()?;

    // A remote fault begins an unknown time after the tool has asked for it, and that time is not the cluster's.
    // Writes need a leader, so no election can have outlasted their longest gap.
    if facts.target == ATTACHED && facts.recovered_ns.is_some() {
        let (gap_ns, _) = timeline.longest_gap_ns(facts.load_end_ns);
        return Some(longest_ns.min(gap_ns));
    }
    Some(longest_ns)
}

/// The nodes that a fault takes away from the rest.
fn unavailable_nodes(injection: &Injection) -> Vec<u32> {
    use Fault::{Kill, Partition, Pause, PowerLoss, Stop};
    match injection.fault {
        Kill | Stop | Pause | PowerLoss => injection.nodes.clone(),
        Partition => {
            // A node is isolated if it has lost more than half of its peers; each of those peers has lost only one.
            let peers_of = |node: u32| {
                let ends = injection
                    .links
                    .iter()
                    .filter(move |(from, to)| *from == node || *to == node);
                let peers = ends.map(move |(from, to)| if *from == node { *to } else { *from });
                peers
                    .filter(|peer| *peer > 0)
                    .collect::<BTreeSet<u32>>()
                    .len()
            };

            let ends = injection.links.iter().flat_map(|(from, to)| [*from, *to]);
            let nodes: BTreeSet<u32> = ends.filter(|host| *host > 0).collect();
            let most = nodes.iter().map(|node| peers_of(*node)).max().unwrap_or(0);
            nodes
                .into_iter()
                .filter(|node| most > 1 && peers_of(*node) == most)
                .collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the injections of a step, its repetitions included.
fn injections_of<'a>(facts: &'a Facts, id: &'a str) -> impl Iterator<Item = &'a Injection> {
    facts.injections.iter().filter(move |injection| {
        injection
            .id
            .strip_prefix(id)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    })
}

fn peak_memory_mib_during(facts: &Facts, id: &str) -> Option<u64> {
    injections_of(facts, id)
        .filter_map(|injection| injection.peak_memory_mib)
        .max()
}

/// Returns the injections of a step with the batches that were acknowledged meanwhile.
fn acked_during<'a>(facts: &'a Facts, id: &'a str) -> impl Iterator<Item = (&'a str, u64)> {
    injections_of(facts, id).map(|injection| {
        let at_heal = injection.acked_at_heal.unwrap_or(injection.acked_before);
        (injection.id.as_str(), at_heal - injection.acked_before)
    })
}

/// Returns the reasons why a run without violations may still be inconclusive.
fn inconclusive_reasons(
    facts: &Facts,
    expect: &Expect,
    timeline: &Timeline,
    report: &Report,
) -> Vec<String> {
    let mut inconclusive_reasons: Vec<String> =
        report.incomplete.iter().map(ToString::to_string).collect();
    if let Some(reason) = &facts.aborted {
        inconclusive_reasons.push(format!("aborted: {reason}"));
    }

    let unproven = facts
        .injections
        .iter()
        .filter(|injection| injection.proof.is_none() && !injection.may_miss);
    for injection in unproven {
        let why = injection
            .no_effect
            .as_deref()
            .unwrap_or("it was never healed");
        let reason = format!("{} had no proven effect: {why}", injection.id);
        if facts.aborted.as_ref() != Some(&reason) {
            inconclusive_reasons.push(reason);
        }
    }

    let awaited = expect.progress_during.keys();
    let awaited = awaited.chain(expect.acked_max_during.keys());
    let never_injected = awaited.filter(|id| acked_during(facts, id).next().is_none());
    inconclusive_reasons.extend(never_injected.map(|id| format!("{id} was never injected")));

    for id in expect.memory_mib_max_during.keys() {
        if peak_memory_mib_during(facts, id).is_none() {
            inconclusive_reasons.push(format!("no memory was measured during {id}"));
        }
    }

    if timeline.acked_batches() < expect.acked_min {
        inconclusive_reasons.push(format!(
            "only {} batches were acknowledged, {} are needed for a verdict",
            timeline.acked_batches(),
            expect.acked_min
        ));
    }

    inconclusive_reasons
}
