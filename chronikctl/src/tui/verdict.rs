//! The answers to "is the cluster well?" and "are its consumers well?": one word each, with its cause and effect.

use std::cmp::Reverse;

use chronik_admin::v1::{GroupLag, Reason};
use chronik_admin::{FindingCode, Severity};

use super::data::Status;
use super::observed::Observed;
use super::rows::groups::rank_groups;
use super::series::{Unit, format_reading};
use super::state::State;
use crate::cluster::{Cluster, Node, NodeId, NodeState, Part, Reading};
use crate::diagnosis::{Finding, HEALTH_PARTS, Subject, restart};
use crate::output::{Tone, duration_ms, plural, with_invocation};
use crate::views::groups::status_tone;

pub(crate) struct Verdict {
    pub(crate) word: &'static str,
    pub(crate) tone: Tone,
    pub(crate) cause: String,
    pub(crate) effect: String,
    /// What to do; empty if nothing needs to be done.
    pub(crate) next: String,
}

impl Verdict {
    fn new(word: &'static str, tone: Tone, cause: impl Into<String>) -> Verdict {
        Verdict {
            word,
            tone,
            cause: cause.into(),
            effect: String::new(),
            next: String::new(),
        }
    }

    fn unknown(cause: &str) -> Verdict {
        Verdict::new("UNKNOWN", Tone::Dim, cause)
    }

    pub(crate) fn needs_attention(&self) -> bool {
        matches!(self.tone, Tone::Warn | Tone::Bad)
    }
}

const NOT_RESPONDING: &str = "the cluster does not respond";

pub(crate) fn assess_cluster(state: &State) -> Verdict {
    let mut verdict = assess_responses(state);
    verdict.next = with_invocation(&verdict.next, &state.options.program);
    verdict
}

fn assess_responses(state: &State) -> Verdict {
    let is_new = state.cluster().at_ms == 0;
    let age = duration_ms(state.age_ms());
    let mut verdict = match &state.failure {
        Some(why) => Verdict {
            next: "check that the nodes are running, and their addresses: chronikctl context show"
                .to_owned(),
            ..Verdict::new("UNREACHABLE", Tone::Bad, format!("no node responds: {why}"))
        },
        None if is_new => {
            Verdict::new("CONNECTING", Tone::Accent, "waiting for the first response")
        }
        None if state.is_stale() => {
            Verdict::new("STALE", Tone::Warn, format!("no response for {age}"))
        }
        None => return assess_health(state),
    };

    verdict.effect = if is_new {
        "nothing is known about this cluster yet; still trying".to_owned()
    } else {
        format!("what is shown is {age} old; still trying")
    };
    verdict
}

fn assess_health(state: &State) -> Verdict {
    let observed = state.observed();
    let health = &observed.health;
    // A node's problems come first, and explain those of the partitions.
    let Some((cause, effects)) = health.reasons.split_first() else {
        let mut verdict = Verdict::new(
            "HEALTHY",
            Tone::Good,
            "every node is up, and every replica is in sync",
        );
        verdict.effect = describe_contents(&observed.cluster);
        if is_partly_unchecked(observed) {
            verdict.tone = Tone::Dim;
            verdict.cause = "as far as could be checked; X lists what is unknown".to_owned();
        }
        if let Some(warning) = health.warnings.first() {
            verdict.cause = format!("but {}", warning.message);
            verdict.next.clone_from(&warning.hint);
        }
        if state.frozen_for().is_some() {
            verdict.word = "WAS HEALTHY";
            verdict.tone = Tone::Dim;
        }
        return verdict;
    };

    let is_available = health.reasons.iter().all(is_tolerable);
    let under_min_isr = observed.count_under_min_isr();
    let mut effect = Vec::new();
    if under_min_isr > 0 {
        effect.push(format!(
            "writes with acks=all fail on {}",
            plural(under_min_isr, "partition")
        ));
    }
    if is_available && accepts_all_writes(&observed.cluster) {
        effect.push("still writable".to_owned());
    }
    let mut others: Vec<&Reason> = effects
        .iter()
        .filter(|reason| reason.code != FindingCode::UnderMinIsr.name())
        .collect();
    others.sort_by_key(|reason| (is_tolerable(reason), Reverse(reason.count)));
    effect.extend(others.iter().map(|reason| reason.message.clone()));

    Verdict {
        word: "UNHEALTHY",
        tone: if is_available { Tone::Warn } else { Tone::Bad },
        cause: cause.message.clone(),
        effect: effect.join("; "),
        next: cause.hint.clone(),
    }
}

/// Chronik's nodes judge their own health. Elsewhere a missing right or response leaves some checks undone.
fn is_partly_unchecked(observed: &Observed) -> bool {
    let mut statuses = HEALTH_PARTS.into_iter().map(|part| observed.status(part));
    observed.cluster.admin.is_none()
        && statuses.any(|status| matches!(status, Status::Denied | Status::Failed(_)))
}

fn is_tolerable(reason: &Reason) -> bool {
    matches!(
        FindingCode::from_name(&reason.code),
        FindingCode::NodeUnreachable
            | FindingCode::NodeNotReady
            | FindingCode::UnderReplicated
            | FindingCode::Lagging
    )
}

/// Kafka names a dead broker as a leader until its session expires. And without the configs, nothing says whether an
/// ISR is below its minimum.
fn accepts_all_writes(cluster: &Cluster) -> bool {
    if cluster.admin.is_some() {
        return true;
    }
    let mut lost = cluster
        .nodes
        .iter()
        .filter(|node| node.state != NodeState::Up);
    cluster.why_unavailable(Part::Configs).is_none()
        && lost.all(|node| node.leaders.get().unwrap_or(0) == 0)
}

fn describe_contents(cluster: &Cluster) -> String {
    let topics = cluster.topics.iter().filter(|topic| !topic.is_internal);
    let mut parts = vec![
        plural(topics.count() as u64, "topic"),
        plural(cluster.partitions().count() as u64, "partition"),
    ];

    let size: Reading<u64> = cluster.topics.iter().map(|topic| topic.size_bytes).sum();
    if size.known().is_some() {
        let size = format_reading(Unit::Bytes, size.map(|bytes| bytes as f64));
        parts.push(format!("{size} in all replicas"));
    }
    parts.push(format!("cluster id {}", cluster.id));
    parts.join(" · ")
}

/// The verdict on all consumer groups is that of the worst.
pub(crate) fn assess_consumers(state: &State) -> Verdict {
    if state.is_stale() {
        return Verdict::unknown(NOT_RESPONDING);
    }

    let observed = state.observed();
    let ranked = rank_groups(&observed.cluster);
    let worst = ranked.first().map(|row| {
        let mut verdict = assess_group(observed, row);
        verdict.cause = format!("{}: {}", row.group, verdict.cause);
        verdict
    });

    let mut verdict = match (worst, observed.status(Part::Groups)) {
        (Some(worst), _) if worst.needs_attention() => worst,
        (_, Status::Loading) => Verdict::unknown("loading the consumer groups"),
        (_, Status::Denied) => Verdict::unknown("this user may not see all consumer groups"),
        (_, Status::Failed(why) | Status::NotOffered(why)) => Verdict::unknown(why),
        _ if matches!(observed.status(Part::HiddenGroups), Status::Denied) => {
            Verdict::unknown("there may be groups that this user may not see")
        }
        _ if !observed.cluster.groups.unreachable_nodes.is_empty() => {
            Verdict::unknown("the groups of a node that does not respond may be missing")
        }
        (None, Status::Current) => Verdict::new("NONE", Tone::Dim, "no consumer groups"),
        (Some(worst), Status::Current) if worst.tone == Tone::Good => {
            Verdict::new("OK", Tone::Good, "every group keeps up or is catching up")
        }
        (Some(worst), Status::Current) => worst,
    };
    if !ranked.is_empty() {
        verdict.effect = format!(
            "{}: {}",
            plural(ranked.len() as u64, "group"),
            count_statuses(&ranked)
        );
    }
    verdict
}

/// `1 stalled · 2 slow · 7 ok`.
fn count_statuses(ranked: &[&GroupLag]) -> String {
    let mut counts: Vec<(&str, usize)> = Vec::new();
    for row in ranked {
        let status = row.status().name();
        match counts.iter_mut().find(|(name, _)| *name == status) {
            Some((_, count)) => *count += 1,
            None => counts.push((status, 1)),
        }
    }

    let parts: Vec<String> = counts
        .iter()
        .map(|(name, count)| format!("{count} {}", name.to_lowercase().replace('_', " ")))
        .collect();
    parts.join(" · ")
}

pub(crate) fn assess_group(observed: &Observed, row: &GroupLag) -> Verdict {
    let message = row.verdict.as_ref().map_or("", |verdict| &verdict.message);
    let mut verdict = Verdict::new(row.status().name(), status_tone(row), message);

    let subject = Subject::Group(row.group.clone());
    if let Some(finding) = observed
        .findings
        .iter()
        .find(|finding| finding.subject == subject)
    {
        verdict.next.clone_from(&finding.advice);
    }
    verdict
}

/// Whether a node can be restarted now, as `node restart-check` would say.
pub(crate) fn assess_restart(state: &State, node: NodeId) -> Verdict {
    if state.is_stale() {
        return Verdict::unknown(NOT_RESPONDING);
    }

    if state.cluster().admin.is_some() && state.observed().status(Part::Raft) == Status::Loading {
        return Verdict::unknown("loading the Raft groups");
    }

    let check = restart::check(state.cluster(), node);
    let reasons: Vec<&str> = check
        .reasons
        .iter()
        .map(|reason| reason.message.as_str())
        .collect();
    match check.safe {
        Some(true) => Verdict::new(
            "SAFE",
            Tone::Good,
            "every partition stays writable without this node",
        ),
        Some(false) => Verdict::new("NOT SAFE", Tone::Warn, reasons.join("; ")),
        None => Verdict::unknown(&reasons.join("; ")),
    }
}

/// Why a node is not up.
pub(crate) fn assess_lost_node(node: &Node) -> Verdict {
    let cause = node.error.clone().unwrap_or_default();
    match node.state {
        NodeState::Down => Verdict::new("DOWN", Tone::Bad, cause),
        NodeState::UnreachableFromHere => Verdict::new(
            "NO RESPONSE",
            Tone::Warn,
            format!("the cluster lists it, but it is unreachable from here: {cause}"),
        ),
        NodeState::NotReady | NodeState::Up => Verdict::new("NOT READY", Tone::Warn, cause),
    }
}

pub(crate) fn finding_tone(finding: &Finding) -> Tone {
    match finding.severity() {
        Severity::Critical => Tone::Bad,
        Severity::Warning => Tone::Warn,
        Severity::Note => Tone::Dim,
    }
}

/// Returns a finding with its evidence and its remedy.
pub(super) fn explain_finding(finding: &Finding) -> Vec<(Tone, String)> {
    let mut lines = vec![(
        finding_tone(finding),
        format!("{}: {}", finding.code, finding.message),
    )];
    let consequences = finding
        .consequences
        .iter()
        .map(|consequence| &consequence.message);
    for line in finding.evidence.iter().chain(consequences) {
        lines.push((Tone::Plain, format!("    {line}")));
    }
    lines.extend(finding.remedy_lines("    "));
    lines
}
