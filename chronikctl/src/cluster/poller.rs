//! Keeps the model current: runs the steps that are wanted and due, one at a time. A single load is its first round.

use std::time::Duration;

use chronik_admin::Code;
use chronik_admin::client::Client;

use super::admin::usage::Counters;
use super::schedule::{Attempt, REFUSED_MS, SMALL_CLUSTER, Scale, Schedule, Step};
use super::{
    Cluster, NodeId, NodeState, Part, PartitionSet, PastRates, Reading, Sources, Topic, Want, Why,
    admin, clients, groups, kafka, totals, transactions, visibility,
};
use crate::exit::Failure;
use crate::session::Session;

pub(crate) struct Poller<'a> {
    sources: Sources<'a>,
    cluster: Cluster,
    schedule: Schedule,
    /// What the last round wanted.
    want: Want,
    round_started_ms: u64,
    /// The pause after a round that has failed.
    backoff: Option<Duration>,
    /// The position of the topic with which the pass over all offsets continues.
    next_topic: usize,
    counters: Counters,
    groups: groups::Loader,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pace {
    /// The offsets of a large cluster are spread over several rounds.
    Bounded,
    AllAtOnce,
}

/// What is wrong with a cluster, according to two requests of the admin API.
#[derive(PartialEq, Eq)]
struct Trouble {
    /// The code and the count of each reason of the nodes' health verdict.
    reasons: Vec<(String, u64)>,
    /// These two are counted in the list of partitions.
    leaderless: usize,
    under_replicated: usize,
}

const MIN_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// Visible topics beyond this many partitions wait for the full pass.
const MAX_VISIBLE_PARTITIONS: usize = 2_000;

/// Loads what is wanted. It fails only if the nodes or the topics cannot be had from any source; every other gap is
/// listed in `Cluster::unavailable`.
pub(crate) async fn load(session: &Session, want: &Want) -> Result<Cluster, Failure> {
    let mut poller = Box::new(Poller::new(session));
    poller.refresh(want).await?;
    if want.has(Part::Rates) && !poller.cluster.topics.is_empty() {
        tokio::time::sleep(want.sample).await;
        Box::pin(poller.sample_again()).await?;
    }
    Ok(poller.cluster)
}

impl<'a> Poller<'a> {
    pub(crate) fn new(session: &'a Session) -> Poller<'a> {
        Poller {
            sources: Sources::new(session),
            cluster: Cluster::default(),
            schedule: Schedule::default(),
            want: Want::default(),
            round_started_ms: 0,
            backoff: None,
            next_topic: 0,
            counters: Counters::default(),
            groups: groups::Loader::default(),
        }
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Connects, and tells whether the admin API is the source. If not, the Kafka protocol is.
    pub(crate) async fn uses_admin(&mut self) -> Result<bool, Failure> {
        Ok(self.refresh(&Want::default()).await?.admin.is_some())
    }

    /// The connection to the admin API, if the last round has used it.
    pub(crate) fn admin(&self) -> Option<Client> {
        self.sources.admin()
    }

    /// Loads the parts that are due. After a failure the model keeps what it had.
    pub(crate) async fn poll(&mut self, want: &Want) -> Result<&Cluster, Failure> {
        let outcome = Box::pin(self.run_round(want, Pace::Bounded)).await;
        self.conclude(outcome)
    }

    /// Loads all parts now, except those that were denied a short while ago.
    pub(crate) async fn refresh(&mut self, want: &Want) -> Result<&Cluster, Failure> {
        self.schedule.reset();
        let outcome = Box::pin(self.run_round(want, Pace::AllAtOnce)).await;
        self.conclude(outcome)
    }

    /// The time until the next step is due. It is rounded up to seconds, so that steps which ran together stay together.
    pub(crate) fn pause(&self) -> Duration {
        if let Some(backoff) = self.backoff {
            return backoff;
        }

        let steps = self.plan(Pace::Bounded).into_iter();
        let due_ms = steps.map(|step| self.schedule.due_ms(step)).min();
        let wait_ms = due_ms.unwrap_or(0).saturating_sub(self.sources.now_ms());
        Duration::from_secs(wait_ms.div_ceil(1000).max(1))
    }

    /// Reconstructs the traffic before the first poll from the timestamps of records. With the admin API it is empty,
    /// because Chronik's nodes keep their own history.
    pub(crate) async fn past_rates(&mut self, span: Duration) -> PastRates {
        if self.cluster.admin.is_some() {
            return PastRates::default();
        }
        Box::pin(kafka::past::load(&mut self.sources, &self.cluster, span)).await
    }

    fn conclude(&mut self, outcome: Result<(), Failure>) -> Result<&Cluster, Failure> {
        self.backoff = match (&outcome, self.backoff) {
            (Ok(()), _) => None,
            (Err(failure), _) if failure.error.code == Code::PermissionDenied => {
                Some(Duration::from_millis(REFUSED_MS))
            }
            (Err(_), None) => Some(MIN_BACKOFF),
            (Err(_), Some(backoff)) => Some((backoff * 2).min(MAX_BACKOFF)),
        };
        outcome?;
        Ok(&self.cluster)
    }

    async fn run_round(&mut self, want: &Want, pace: Pace) -> Result<(), Failure> {
        let had_admin = self.cluster.admin.is_some();
        Box::pin(self.sources.connect(&mut self.cluster, want)).await?;
        if had_admin != self.cluster.admin.is_some() {
            // The other source has other gaps, and refuses other requests.
            self.schedule = Schedule::default();
            self.cluster.unavailable.clear();
            self.cluster.loaded_at_ms.clear();
        }
        self.set_want(want.with_dependencies(self.cluster.admin.is_some()));

        let nodes_before = self.live_nodes();
        let trouble_before = self.summarize_trouble();
        self.round_started_ms = self.sources.now_ms();
        for step in self.plan(pace) {
            if self.schedule.due_ms(step) <= self.sources.now_ms() {
                self.run_step(step, pace).await?;
            }
        }

        if pace == Pace::Bounded && had_admin && trouble_before != self.summarize_trouble() {
            Box::pin(self.align_health_and_partitions()).await?;
        }
        if !nodes_before.is_empty() && nodes_before != self.live_nodes() {
            for part in [Part::Topics, Part::Quorum, Part::Sizes, Part::NodeConfigs] {
                self.schedule.hasten(Step::Load(part));
            }
        }
        self.finish_round();
        Ok(())
    }

    fn summarize_trouble(&self) -> Trouble {
        let admin = self.cluster.admin.as_ref();
        let health = admin.and_then(|admin| admin.view.health.as_ref());
        let reasons = health.into_iter().flat_map(|health| &health.reasons);
        let topics = &self.cluster.topics;
        Trouble {
            reasons: reasons
                .map(|reason| (reason.code.clone(), reason.count))
                .collect(),
            leaderless: topics.iter().map(Topic::leaderless).sum(),
            under_replicated: topics.iter().map(Topic::under_replicated).sum(),
        }
    }

    /// The health verdict comes with the nodes, which have another schedule than the partitions. When either has changed,
    /// the other is loaded in the same round, so that the two do not contradict each other. A request that has just run,
    /// or that was slow, is not repeated yet.
    async fn align_health_and_partitions(&mut self) -> Result<(), Failure> {
        for part in [Part::Nodes, Part::Topics] {
            let step = Step::Load(part);
            self.schedule.hasten(step);
            if self.want.has(part) && self.schedule.due_ms(step) <= self.sources.now_ms() {
                self.run_step(step, Pace::Bounded).await?;
            }
        }
        Ok(())
    }

    /// Takes the second sample that rates need.
    async fn sample_again(&mut self) -> Result<(), Failure> {
        self.round_started_ms = self.sources.now_ms();
        for step in self.plan(Pace::AllAtOnce) {
            if matches!(step, Step::Load(Part::Offsets | Part::Rates)) {
                self.run_step(step, Pace::AllAtOnce).await?;
            }
        }
        self.finish_round();
        Ok(())
    }

    fn finish_round(&mut self) {
        self.cluster.at_ms = self.sources.now_ms();
        self.sources.report_admin_outage(&mut self.cluster);
        totals::update(&mut self.cluster, &self.want);
    }

    fn set_want(&mut self, want: Want) {
        if want.topics != self.want.topics || want.groups != self.want.groups {
            self.schedule.reset();
        }
        if has_new_rows(&self.want.visible_topics, &want.visible_topics) {
            self.schedule.hasten(Step::VisibleTopics);
        }
        if has_new_rows(&self.want.visible_groups, &want.visible_groups) {
            self.schedule.hasten(Step::VisibleGroups);
        }
        if want.clients != self.want.clients {
            self.schedule.hasten(Step::Load(Part::Clients));
        }
        if want.has(Part::Raft) != self.want.has(Part::Raft) {
            // Both fill the same list of Raft groups.
            self.schedule.hasten(Step::Load(Part::Raft));
            self.schedule.hasten(Step::Load(Part::ReplicaLag));
        }

        // A refusal is kept, because the request is not repeated when its part is wanted again.
        self.cluster
            .unavailable
            .retain(|gap| want.has(gap.part) || gap.why != Why::Unreachable);
        self.want = want;
    }

    fn live_nodes(&self) -> Vec<NodeId> {
        let live = self
            .cluster
            .nodes
            .iter()
            .filter(|node| node.state == NodeState::Up);
        live.map(|node| node.id).collect()
    }

    /// Returns the steps that load what is wanted, in order.
    fn plan(&self, pace: Pace) -> Vec<Step> {
        let want = &self.want;
        let own_steps = want
            .parts
            .iter()
            .filter(|part| self.carrier_of(**part) == **part);
        let mut steps: Vec<Step> = own_steps.map(|part| Step::Load(*part)).collect();
        if pace == Pace::AllAtOnce {
            return steps;
        }

        if steps.contains(&Step::Load(Part::Configs)) {
            steps.push(Step::NewConfigs);
        }
        if want.has(Part::Groups) && !want.visible_groups.is_empty() {
            steps.push(Step::VisibleGroups);
        }
        if want.has(Part::Topics) && !want.visible_topics.is_empty() {
            steps.push(Step::VisibleTopics);
        }
        steps
    }

    /// Returns the part whose request also brings this part.
    fn carrier_of(&self, part: Part) -> Part {
        let has_admin = self.cluster.admin.is_some();
        let has_admin_topics = self.sources.has_admin_topics(&self.cluster);
        match part {
            Part::Configs if has_admin_topics => Part::Topics,
            Part::Sizes if has_admin_topics && self.want.has(Part::Rates) => Part::Rates,
            Part::Rates if !has_admin => Part::Offsets,
            Part::ReplicaLag if has_admin && self.want.has(Part::Raft) => Part::Raft,
            part => part,
        }
    }

    /// Runs a step and schedules its next turn. Only a failure that leaves nothing to show is returned.
    async fn run_step(&mut self, step: Step, pace: Pace) -> Result<(), Failure> {
        self.sources.obey_throttle().await;
        if let Step::Load(part) = step {
            self.cluster
                .unavailable
                .retain(|missing| missing.part != part);
        }

        let started_ms = self.sources.now_ms();
        let mut covered = None;
        let outcome = match step {
            Step::Load(Part::Offsets) => {
                covered = Some(Box::pin(self.load_next_offsets(pace)).await);
                Ok(())
            }
            Step::Load(part) => Box::pin(self.load_part(part)).await,
            Step::NewConfigs => {
                Box::pin(kafka::configs::load_new_topics(
                    &mut self.sources,
                    &mut self.cluster,
                ))
                .await
            }
            Step::VisibleTopics => Box::pin(self.load_visible_topics()).await,
            Step::VisibleGroups => Box::pin(self.load_visible_groups()).await,
        };

        let failure = outcome.as_ref().err().map(Why::of);
        let mut is_degraded =
            failure.is_some() || self.live_nodes().len() < self.cluster.nodes.len();
        if let Step::Load(part) = step {
            self.record_outcome(part, outcome)?;
            is_degraded |= self
                .cluster
                .why_unavailable(part)
                .is_some_and(|missing| missing.why == Why::Unreachable);
        }

        let mut scale = self.scale();
        scale.partitions = covered.unwrap_or(scale.partitions);
        let ended_at_ms = self.sources.now_ms();
        let attempt = Attempt {
            ended_at_ms,
            took_ms: ended_at_ms - started_ms,
            failure,
            is_degraded,
        };
        self.schedule.record(step, scale, attempt);
        Ok(())
    }

    fn record_outcome(&mut self, part: Part, outcome: Result<(), Failure>) -> Result<(), Failure> {
        let Err(failure) = outcome else {
            for wanted in &self.want.parts {
                if self.carrier_of(*wanted) == part {
                    self.cluster
                        .loaded_at_ms
                        .insert(*wanted, self.sources.now_ms());
                }
            }
            return Ok(());
        };

        let is_essential = matches!(part, Part::Nodes | Part::Topics);
        if is_essential || failure.error.code == Code::WrongCluster {
            return Err(failure);
        }
        self.cluster.forget(part, Why::of(&failure));
        self.cluster.record_failure(part, &failure);
        Ok(())
    }

    fn scale(&self) -> Scale {
        let listed: usize = self
            .cluster
            .topics
            .iter()
            .map(|topic| topic.partitions.len())
            .sum();
        let counted = self
            .cluster
            .admin
            .as_ref()
            .map_or(0, |admin| admin.view.partitions);
        Scale {
            partitions: counted.max(listed as u64),
            has_admin: self.cluster.admin.is_some(),
            is_chronik: self.cluster.is_chronik,
        }
    }

    async fn load_part(&mut self, part: Part) -> Result<(), Failure> {
        let Poller {
            sources,
            cluster,
            want,
            ..
        } = self;
        let has_admin = cluster.admin.is_some();
        let has_admin_topics = sources.has_admin_topics(cluster);
        match part {
            Part::Topics if has_admin_topics => admin::topics::load(sources, cluster, want).await,
            Part::Topics => kafka::metadata::load_topics(sources, cluster, want).await,
            Part::Nodes if has_admin => admin::nodes::load(sources, cluster).await,
            Part::Nodes => kafka::metadata::load_nodes(sources, cluster).await,
            Part::Quorum if has_admin => admin::replication::load_quorum(sources, cluster).await,
            Part::Quorum => kafka::replication::load_quorum(sources, cluster).await,
            Part::Configs => kafka::configs::load_all_topics(sources, cluster).await,
            Part::NodeConfigs => kafka::configs::load_nodes(sources, cluster).await,
            Part::Groups => self.groups.refresh(sources, cluster, want).await,
            Part::Offsets => unreachable!("offsets are loaded in slices"),
            Part::Sizes if has_admin => {
                // The admin API gives the sizes of partitions only together with their offsets.
                if !has_admin_topics
                    && want.has(Part::Offsets)
                    && let Err(failure) = kafka::sizes::load(sources, cluster, want).await
                {
                    cluster.record_failure(part, &failure);
                }
                admin::usage::load_sizes(sources, cluster).await
            }
            Part::Sizes => kafka::sizes::load(sources, cluster, want).await,
            Part::Rates => self.counters.load_rates(sources, cluster).await,
            Part::ReplicaLag | Part::Raft if has_admin => {
                admin::replication::load_raft(sources, cluster, part == Part::Raft).await
            }
            Part::ReplicaLag => kafka::replication::load_lag(sources, cluster).await,
            Part::Raft => Err(Failure::not_offered(
                "only Chronik's admin API has Raft groups, and the lag of replicas in time",
            )),
            Part::Clients => clients::load_counted(sources, cluster, &want.clients).await,
            Part::Reassignments if has_admin => {
                admin::replication::load_operations(sources, cluster).await
            }
            Part::Reassignments => kafka::replication::load_reassignments(sources, cluster).await,
            Part::HiddenTopics if has_admin_topics => Ok(()),
            Part::HiddenTopics => visibility::require_all_topics(sources.kafka().await?).await,
            Part::HiddenGroups if has_admin => Ok(()),
            Part::HiddenGroups => visibility::require_all_groups(sources.kafka().await?).await,
            Part::HangingTransactions => {
                let names: Vec<String> = cluster
                    .topics
                    .iter()
                    .map(|topic| topic.name.clone())
                    .collect();
                let hanging = transactions::hanging(sources.kafka().await?, &names).await?;
                cluster.hanging_transactions = Reading::Measured(hanging);
                Ok(())
            }
            Part::Transactions => {
                cluster.transactions =
                    Reading::Measured(transactions::list(sources.kafka().await?).await?);
                Ok(())
            }
        }
    }

    /// Continues the pass over all offsets, and returns the number of partitions that it has covered.
    async fn load_next_offsets(&mut self, pace: Pace) -> u64 {
        // What was loaded for a consumer group or a visible row during this pass is not loaded again.
        let mut fresh_after_ms = self
            .round_started_ms
            .saturating_sub(self.scale().cover_offsets_ms());
        let mut limit = self.scale().slice();
        if pace == Pace::AllAtOnce {
            fresh_after_ms = self.round_started_ms;
            limit = u64::MAX;
            self.next_topic = 0;
        }

        let slice = next_slice(&self.cluster.topics, &mut self.next_topic, limit);
        let covered = slice
            .iter()
            .map(|topic| topic.partitions.len() as u64)
            .sum();
        let partitions = select_stale(slice, fresh_after_ms);
        self.sources
            .refresh_offsets(&mut self.cluster, &partitions)
            .await;
        covered
    }

    async fn load_visible_topics(&mut self) -> Result<(), Failure> {
        let mut room = MAX_VISIBLE_PARTITIONS;
        let mut visible = Vec::new();
        for name in &self.want.visible_topics {
            if let Some(topic) = self.cluster.topic(name)
                && topic.partitions.len() <= room
            {
                room -= topic.partitions.len();
                visible.push(topic);
            }
        }
        let partitions = select_stale(visible, self.round_started_ms);

        // The admin API sends the leaders along with the offsets.
        let has_admin_topics = self.sources.has_admin_topics(&self.cluster);
        if !has_admin_topics && self.scale().partitions > SMALL_CLUSTER {
            let names: Vec<String> = partitions.keys().cloned().collect();
            kafka::metadata::update_topics(&mut self.sources, &mut self.cluster, &names).await?;
        }
        if has_admin_topics || self.want.has(Part::Offsets) {
            self.sources
                .refresh_offsets(&mut self.cluster, &partitions)
                .await;
        }
        Ok(())
    }

    async fn load_visible_groups(&mut self) -> Result<(), Failure> {
        let loaded_at_ms = self.cluster.loaded_at_ms.get(&Part::Groups);
        if loaded_at_ms.is_none_or(|at_ms| *at_ms >= self.round_started_ms) {
            return Ok(());
        }

        let visible = Want {
            groups: Some(self.want.visible_groups.clone()),
            ..self.want.clone()
        };
        self.groups
            .refresh(&mut self.sources, &mut self.cluster, &visible)
            .await
    }
}

fn has_new_rows(before: &[String], now: &[String]) -> bool {
    now.iter().any(|name| !before.contains(name))
}

/// Returns the next topics of a pass with at most `limit` partitions, or one topic that has more, and advances `next`.
fn next_slice<'a>(topics: &'a [Topic], next: &mut usize, limit: u64) -> &'a [Topic] {
    let start = if *next < topics.len() { *next } else { 0 };
    let mut end = start;
    let mut partitions = 0;
    while let Some(topic) = topics.get(end) {
        partitions += topic.partitions.len() as u64;
        if partitions > limit && end > start {
            break;
        }
        end += 1;
    }

    *next = if end < topics.len() { end } else { 0 };
    &topics[start..end]
}

/// Leaves out the partitions whose offsets were loaded after this time.
fn select_stale<'a>(
    topics: impl IntoIterator<Item = &'a Topic>,
    fresh_after_ms: u64,
) -> PartitionSet {
    let mut selected = PartitionSet::new();
    for topic in topics {
        let stale = topic
            .partitions
            .iter()
            .filter(|partition| partition.offsets_at_ms <= fresh_after_ms);
        selected.insert(
            topic.name.clone(),
            stale.map(|partition| partition.index).collect(),
        );
    }
    selected.retain(|_, indexes| !indexes.is_empty());
    selected
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Partition;

    #[test]
    fn a_pass_covers_every_topic_in_bounded_slices_and_starts_again() {
        let topics = [4, 4, 4, 30, 1].map(|partitions| Topic {
            partitions: vec![Partition::default(); partitions],
            ..Topic::default()
        });

        let mut next = 0;
        let lengths = [(); 5].map(|()| next_slice(&topics, &mut next, 10).len());
        assert_eq!(lengths, [2, 1, 1, 1, 2]);
        assert!(
            next_slice(&[], &mut next, 10).is_empty(),
            "all topics were deleted"
        );
    }
}
