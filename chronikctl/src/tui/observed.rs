//! What the polls have found, and what follows from it. Freezing the display keeps a copy of this.

use std::cmp::Reverse;
use std::collections::VecDeque;

use chronik_admin::v1::{ClusterEvent, Health};
use chronik_admin::{FindingCode, Severity};

use super::charts::Charts;
use super::data::{PolledDetail, Status};
use super::map::PartitionMap;
use crate::cluster::{Cluster, History, Part, Why};
use crate::diagnosis::{self, Finding, Subject};
use crate::output::Tone;
use crate::views;

#[derive(Clone, Debug, Default)]
pub(crate) struct Observed {
    pub(crate) cluster: Cluster,
    pub(crate) health: Health,
    /// The most severe first.
    pub(crate) findings: Vec<Finding>,
    pub(crate) charts: Charts,
    pub(crate) map: PartitionMap,
    /// Oldest first, like the marks.
    pub(crate) events: VecDeque<ClusterEvent>,
    pub(crate) marks: Vec<Mark>,
    pub(crate) detail: Option<PolledDetail>,
    history: History,
}

/// Events that happened together, as one mark on the time axis of the charts.
#[derive(Clone, Debug)]
pub(crate) struct Mark {
    pub(crate) at_ms: u64,
    /// The tone and the message of the most important event.
    pub(crate) tone: Tone,
    pub(crate) message: String,
    pub(crate) events: u64,
}

/// Something that `n` leads to.
pub(crate) struct Problem {
    /// The code of the finding, and the name of its subject.
    pub(crate) title: String,
    pub(crate) subject: Subject,
}

/// The kind of the event that records an action of the dashboard itself.
pub(super) const ACTION_EVENT: &str = "ACTION";
/// The kinds of events that become marks, the most important first.
const MARKED_EVENTS: [&str; 9] = [
    "NODE_UNREACHABLE",
    "NODE_LEFT",
    ACTION_EVENT,
    "NODE_REACHABLE",
    "NODE_JOINED",
    "CONFIG_CHANGED",
    "REASSIGNMENT_STARTED",
    "LEADER_CHANGED",
    "LEADER_LOST",
];
/// Events share a mark unless more than this lies between them.
const MARK_GAP_MS: u64 = 1_500;
const MAX_EVENTS: usize = 10_000;

impl Observed {
    pub(super) fn record_poll(&mut self, cluster: Cluster) {
        let events = self.history.record(&cluster);
        self.record_events(events);
        self.charts.record(&self.cluster, &cluster);
        self.map.record(&cluster);

        self.health = diagnosis::health(&cluster);
        self.findings = diagnosis::diagnose(&cluster, &self.history);
        self.cluster = cluster;
    }

    pub(super) fn record_events(&mut self, events: Vec<ClusterEvent>) {
        if events.is_empty() {
            return;
        }

        self.events.extend(events);
        // One poll finds a failure and all its effects. The most important of them counts as the newest, so that it is listed first.
        self.events
            .make_contiguous()
            .sort_by_key(|event| (event.at_ms, rank_event(event).map(Reverse)));
        let surplus = self.events.len().saturating_sub(MAX_EVENTS);
        self.events.drain(..surplus);

        let marked: Vec<&ClusterEvent> = self
            .events
            .iter()
            .filter(|event| rank_event(event).is_some())
            .collect();
        self.marks = marked
            .chunk_by(|first, second| second.at_ms - first.at_ms <= MARK_GAP_MS)
            .filter_map(create_mark)
            .collect();
    }

    /// Whether a part of the model is there, or why it is not.
    pub(crate) fn status(&self, part: Part) -> Status<'_> {
        match self.cluster.why_unavailable(part) {
            Some(missing) => match missing.why {
                Why::Denied => Status::Denied,
                Why::NotOffered => Status::NotOffered(&missing.message),
                Why::Unreachable => Status::Failed(&missing.message),
                Why::NotLoaded => Status::Loading,
            },
            None if part == Part::Raft && !self.has_all_raft_groups() => Status::Loading,
            None if self.cluster.has(part) => Status::Current,
            None => Status::Loading,
        }
    }

    /// While no page wants them all, the model has only the Raft groups with a problem.
    fn has_all_raft_groups(&self) -> bool {
        let admin = self.cluster.admin.as_ref();
        admin.is_some_and(|admin| admin.raft.groups.len() as u64 >= admin.raft.total_groups)
    }

    /// Returns the nodes and partitions that make the cluster unhealthy, and then the groups and transactions that
    /// have a finding.
    pub(crate) fn list_problems(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        for reason in &self.health.reasons {
            for item in &reason.items {
                let subject = match item.parse() {
                    Ok(node) => Subject::Node(node),
                    Err(_) => Subject::Partition(item.clone()),
                };
                let title = format!("{} {item}", reason.code);
                problems.push(Problem { title, subject });
            }
        }

        for finding in &self.findings {
            if let Subject::Group(name) | Subject::Transaction(name) = &finding.subject
                && finding.severity() != Severity::Note
            {
                problems.push(Problem {
                    title: format!("{} {name}", finding.code),
                    subject: finding.subject.clone(),
                });
            }
        }

        problems
    }

    /// The number of partitions that reject writes with acks=all although they have a leader.
    pub(crate) fn count_under_min_isr(&self) -> u64 {
        let mut reasons = self.health.reasons.iter();
        let reason = reasons.find(|reason| reason.code == FindingCode::UnderMinIsr.name());
        reason.map_or(0, |reason| reason.count)
    }
}

pub(crate) fn event_tone(event: &ClusterEvent) -> Tone {
    if event.kind == ACTION_EVENT {
        Tone::Accent
    } else {
        views::events::tone(&event.kind)
    }
}

fn rank_event(event: &ClusterEvent) -> Option<usize> {
    MARKED_EVENTS.iter().position(|kind| *kind == event.kind)
}

fn create_mark(events: &[&ClusterEvent]) -> Option<Mark> {
    let main = events.iter().min_by_key(|event| rank_event(event))?;
    Some(Mark {
        at_ms: events.first()?.at_ms,
        tone: event_tone(main),
        message: main.message.clone(),
        events: events.len() as u64,
    })
}
