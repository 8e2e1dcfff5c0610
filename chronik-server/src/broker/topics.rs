//! Topic creation and changes: validated once here, then submitted as one proposal per operation.

use std::sync::Arc;
use std::time::Duration;

use chronik_core::catalog::name::{self, InvalidTopicName};
use chronik_core::catalog::topic_config::{self, ConfigKey, InvalidConfig};
use chronik_core::catalog::zones::LEADER_ZONES;
use chronik_core::catalog::{CatalogError, Command, NewTopic, Outcome, Owner, Topic, TopicOutcome};
use chronik_core::ids::{NodeId, TopicId};
use chronik_core::plan::growth;
use chronik_core::plan::placement::{self, Placer};
use tracing::{info, warn};

use super::{MetadataWatch, Proposals, ProposeError, Settings, View};
use crate::telemetry::metrics::{Limit, Metrics, Pool, report_limit};
use crate::traffic::Meter;

/// A topic as a client asks for it.
#[derive(Clone, Debug, Default)]
pub struct TopicSpec {
    pub name: String,
    /// None takes the broker's default; ignored when `assignments` are given.
    pub partitions: Option<u32>,
    pub replication_factor: Option<u32>,
    /// Explicit replicas per partition, in the order of partitions.
    pub assignments: Vec<Vec<NodeId>>,
    pub configs: Vec<(String, String)>,
    pub internal: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CreateTopicError {
    #[error(transparent)]
    Name(#[from] InvalidTopicName),
    #[error("the partition count must be between 1 and {MAX_PARTITIONS}, not {0}")]
    Partitions(u32),
    #[error(
        "replication factor {wanted} needs {wanted} nodes that are not drained; the cluster has {nodes}"
    )]
    ReplicationFactor { wanted: u32, nodes: usize },
    #[error(
        "the assignment must list the same number of distinct, existing nodes for each partition"
    )]
    Assignment,
    #[error(transparent)]
    Config(#[from] InvalidConfig),
    #[error("the request names {0:?} more than once")]
    Repeated(String),
    #[error(transparent)]
    Catalog(#[from] CatalogError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddPartitionsError {
    #[error("a topic has at most {MAX_PARTITIONS} partitions, not {0}")]
    Partitions(u32),
    #[error(
        "the assignment must list as many distinct, existing nodes for each new partition as the topic has replicas"
    )]
    Assignment,
    #[error(transparent)]
    Catalog(#[from] CatalogError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

pub(super) const MAX_PARTITIONS: u32 = 10_000;
/// Placing this many partitions takes less time than serving one large produce request.
const MAX_INLINE_PLACEMENT: usize = 128;
/// The only topic config whose default comes from the node's configuration.
const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";

/// Creates, changes and deletes topics.
#[derive(Clone)]
pub struct Topics {
    settings: Arc<Settings>,
    metadata: MetadataWatch,
    proposals: Proposals,
    metrics: Arc<Metrics>,
    /// Who is charged for what this handle adds to the catalog.
    owner: Owner,
}

impl Topics {
    pub(super) fn new(
        settings: Arc<Settings>,
        metadata: MetadataWatch,
        proposals: Proposals,
        metrics: Arc<Metrics>,
    ) -> Self {
        Topics {
            settings,
            metadata,
            proposals,
            metrics,
            owner: Owner::Cluster,
        }
    }

    /// Returns a handle whose changes count towards the limits of `owner`.
    #[must_use]
    pub fn charged_to(&self, owner: Owner) -> Topics {
        Topics {
            owner,
            ..self.clone()
        }
    }

    /// Returns a handle that shows the limits which refuse its changes in the list of clients.
    #[must_use]
    pub(crate) fn metered_by(mut self, meter: Arc<Meter>) -> Topics {
        self.proposals.set_meter(meter);
        self
    }

    /// Validates a topic creation and fills in defaults, without executing it.
    pub async fn plan(&self, spec: &TopicSpec) -> Result<NewTopic, CreateTopicError> {
        let mut plans = self.plan_all(std::slice::from_ref(spec)).await;
        plans.pop().expect("one plan for one topic")
    }

    /// Plans all topics of a request together, so that their replicas are balanced across the nodes.
    pub async fn plan_all(&self, specs: &[TopicSpec]) -> Vec<Result<NewTopic, CreateTopicError>> {
        let default = self.settings.default_partitions;
        let counts = specs
            .iter()
            .map(|spec| spec.partitions.unwrap_or(default) as usize);
        let partitions = counts.sum();

        let topics = self.clone();
        let specs = specs.to_vec();
        run_placement(partitions, move || {
            let view = topics.metadata.view();
            let mut placer = Placer::new(&view.catalog);
            specs
                .iter()
                .map(|spec| topics.plan_with(&view, &mut placer, spec))
                .collect()
        })
        .await
    }

    fn plan_with(
        &self,
        view: &View,
        placer: &mut Placer<'_>,
        spec: &TopicSpec,
    ) -> Result<NewTopic, CreateTopicError> {
        name::check(&spec.name)?;
        if let Some(topic) = view.catalog.topic(&spec.name) {
            return Err(CatalogError::TopicExists(topic.name.clone()).into());
        }

        if !spec.internal && name::is_reserved(&spec.name) {
            return Err(InvalidTopicName::Reserved.into());
        }
        if let Some(other) = view.catalog.collision(&spec.name) {
            return Err(CatalogError::NameCollides(other.clone()).into());
        }

        for (key, value) in &spec.configs {
            topic_config::check(key, value)?;
        }
        let configs = spec.configs.iter();
        let configs = configs.map(|(key, value)| (key.as_str(), Some(value.as_str())));
        let configs = view.catalog.changed_configs(None, configs)?;

        let partitions = if spec.assignments.is_empty() {
            self.place(view, placer, spec)?
        } else {
            check_assignments(view, &spec.assignments).ok_or(CreateTopicError::Assignment)?
        };
        self.check_partition_cap(view, &spec.name, spec.internal, partitions.len())?;

        Ok(NewTopic {
            name: spec.name.clone(),
            id: new_topic_id(),
            internal: spec.internal,
            partitions,
            // A request may repeat a key. Only its last value goes into the metadata log.
            configs: configs
                .iter()
                .map(|(key, value)| (key.to_string(), value.to_string()))
                .collect(),
        })
    }

    /// Creates topics with one proposal; each has its own result, and success means that leaders exist.
    pub async fn create(
        &self,
        specs: &[TopicSpec],
        timeout: Duration,
    ) -> Vec<Result<Arc<Topic>, CreateTopicError>> {
        let plans = self.plan_all(specs).await;
        let wanted: Vec<NewTopic> = plans
            .iter()
            .filter_map(|plan| plan.as_ref().ok().cloned())
            .collect();
        let mut created = if wanted.is_empty() {
            Ok(Vec::new().into_iter())
        } else {
            self.propose_topics(
                Command::CreateTopics {
                    owner: self.owner.clone(),
                    topics: wanted,
                    max_partitions: self.settings.max_partitions,
                },
                timeout,
            )
            .await
            .map(Vec::into_iter)
        };

        let mut results = Vec::with_capacity(plans.len());
        for plan in plans {
            results.push(match (plan, &mut created) {
                (Err(error), _) => Err(error),
                (Ok(_), Err(error)) => Err(error.clone().into()),
                (Ok(_), Ok(outcomes)) => match outcomes.next() {
                    Some(TopicOutcome::Created(topic)) => Ok(topic),
                    Some(TopicOutcome::Rejected(error)) => Err(error.into()),
                    other => unreachable!("unexpected result for creation: {other:?}"),
                },
            });
        }

        for (spec, result) in specs.iter().zip(&results) {
            if let Ok(topic) = result {
                self.log_deviations(spec, topic);
            }
        }
        results
    }

    /// The explanation for a topic that got more `replicas` per partition than it asked for.
    pub fn raised_factor_notice(&self, spec: &TopicSpec, replicas: usize) -> Option<String> {
        let requested = self.requested_factor(spec);
        if !spec.assignments.is_empty() || replicas <= requested as usize {
            return None;
        }

        Some(format!(
            "replication factor raised from {requested} to {replicas}: under Raft, {requested} replicas tolerate \
                 no node failure (see topic.raise_replication_factor)"
        ))
    }

    /// Returns the replication factor that a topic gets if it asks for this one.
    pub fn raise_factor(&self, view: &View, requested: u32) -> u32 {
        if self.settings.raise_replication_factor {
            placement::fault_tolerant_factor(&view.catalog, requested)
        } else {
            requested
        }
    }

    fn requested_factor(&self, spec: &TopicSpec) -> u32 {
        let factor = spec
            .replication_factor
            .unwrap_or_else(|| self.default_replication_factor());
        if !spec.internal {
            return factor;
        }
        let catalog = &self.metadata.view().catalog;
        factor.max(growth::target_replicas(catalog, self.settings.metadata_replicas) as u32)
    }

    /// The replication factor of a new topic that does not specify one.
    pub fn default_replication_factor(&self) -> u32 {
        let configured = self.settings.default_replication_factor;
        configured.unwrap_or_else(|| growth::default_factor(&self.metadata.view().catalog) as u32)
    }

    /// The replication factor that a new internal topic asks for.
    pub fn internal_replication_factor(&self) -> u32 {
        self.requested_factor(&TopicSpec {
            internal: true,
            ..TopicSpec::default()
        })
    }

    /// Logs where a new topic differs from what was requested.
    fn log_deviations(&self, spec: &TopicSpec, topic: &Topic) {
        let replicas = topic
            .partitions
            .first()
            .map_or(0, |first| first.replicas.len());
        if let Some(notice) = self.raised_factor_notice(spec, replicas) {
            info!(topic = spec.name, "{notice}");
        }
        for (key, value) in &spec.configs {
            log_config_warning(&spec.name, key, value);
        }
    }

    /// Deletes topics; each has its own result.
    pub async fn delete(
        &self,
        ids: Vec<TopicId>,
        timeout: Duration,
    ) -> Result<Vec<Result<Arc<Topic>, CatalogError>>, ProposeError> {
        let outcomes = self
            .propose_topics(Command::DeleteTopics(ids), timeout)
            .await?;
        let result = |outcome| match outcome {
            TopicOutcome::Deleted(topic) => Ok(topic),
            TopicOutcome::Rejected(error) => Err(error),
            other => unreachable!("unexpected result for deletion: {other:?}"),
        };
        Ok(outcomes.into_iter().map(result).collect())
    }

    /// Checks what [`Topics::add_partitions`] would do.
    pub async fn plan_partitions(
        &self,
        topic: &Topic,
        total: u32,
        assignments: &[Vec<NodeId>],
    ) -> Result<Vec<Vec<NodeId>>, AddPartitionsError> {
        let present = topic.partitions.len();
        if total > MAX_PARTITIONS {
            return Err(AddPartitionsError::Partitions(total));
        }

        if total as usize <= present {
            return Err(CatalogError::NotMorePartitions {
                present,
                wanted: total as usize,
            }
            .into());
        }

        let added = total as usize - present;
        let view = self.metadata.view();
        self.check_partition_cap(&view, &topic.name, topic.internal, added)?;
        let factor = topic
            .partitions
            .first()
            .map_or(1, |partition| partition.replicas.len());
        if assignments.is_empty() {
            let zones = topic.config(LEADER_ZONES).map(str::to_owned);
            let placed = run_placement(added, move || {
                let is_unreachable = is_avoided(&view);
                Placer::new(&view.catalog)
                    .prefer_zones(zones.as_deref())
                    .place(is_unreachable, added, factor)
            });
            return placed.await.ok_or(AddPartitionsError::Assignment);
        }

        if assignments.len() != added || assignments[0].len() != factor {
            return Err(AddPartitionsError::Assignment);
        }
        check_assignments(&view, assignments).ok_or(AddPartitionsError::Assignment)
    }

    /// Brings a topic to `total` partitions.
    pub async fn add_partitions(
        &self,
        topic: &Topic,
        total: u32,
        assignments: &[Vec<NodeId>],
        timeout: Duration,
    ) -> Result<Arc<Topic>, AddPartitionsError> {
        let replicas = self.plan_partitions(topic, total, assignments).await?;
        let command = Command::AddPartitions {
            owner: self.owner.clone(),
            topic: topic.id,
            total,
            replicas,
            max_partitions: self.settings.max_partitions,
        };

        match self.propose_topics(command, timeout).await?.pop() {
            Some(TopicOutcome::Extended { topic, .. }) => Ok(topic),
            Some(TopicOutcome::Rejected(error)) => Err(error.into()),
            other => unreachable!("unexpected result for more partitions: {other:?}"),
        }
    }

    /// Sets (some) or resets (none) configs that [`topic_config::check`] has accepted.
    pub async fn set_configs(
        &self,
        topic: TopicId,
        changes: Vec<(String, Option<String>)>,
        timeout: Duration,
    ) -> Result<Result<(), CatalogError>, ProposeError> {
        if let Some(known) = self.metadata.view().catalog.topic_by_id(topic) {
            for (key, value) in &changes {
                log_config_warning(&known.name, key, value.as_deref().unwrap_or_default());
            }
        }
        self.proposals
            .propose_plain(
                Command::SetConfigs {
                    owner: self.owner.clone(),
                    topic,
                    changes,
                },
                timeout,
            )
            .await
    }

    pub async fn set_group_configs(
        &self,
        group: String,
        changes: chronik_core::catalog::GroupChanges,
        timeout: Duration,
    ) -> Result<Result<(), CatalogError>, ProposeError> {
        let command = Command::SetGroupConfigs {
            owner: self.owner.clone(),
            group,
            changes,
        };
        self.proposals.propose_plain(command, timeout).await
    }

    /// Like [`Topics::set_configs`], for the cluster's defaults.
    pub async fn set_defaults(
        &self,
        changes: Vec<(String, Option<String>)>,
        timeout: Duration,
    ) -> Result<Result<(), CatalogError>, ProposeError> {
        for (key, value) in &changes {
            log_config_warning("*", key, value.as_deref().unwrap_or_default());
        }
        self.proposals
            .propose_plain(Command::SetTopicDefaults(changes), timeout)
            .await
    }

    /// Returns the value that applies if neither the topic nor the cluster sets the key. `replicas` is the topic's
    /// replication factor; without one, the value is that of a new topic with the default replication factor.
    pub fn default_config(&self, key: &ConfigKey, replicas: Option<usize>) -> String {
        if key.name != MIN_INSYNC_REPLICAS {
            return key.default.to_owned();
        }
        if let Some(minimum) = self.settings.min_insync_replicas {
            return minimum.to_string();
        }

        let replicas = replicas.unwrap_or_else(|| self.default_replication_factor() as usize);
        (replicas / 2 + 1).to_string()
    }

    /// Rejects early what the catalog would reject. A Metadata response has no field for the reason, so it is also
    /// logged, with decreasing frequency because clients retry.
    fn check_partition_cap(
        &self,
        view: &View,
        topic: &str,
        is_internal: bool,
        added: usize,
    ) -> Result<(), CatalogError> {
        let checked = view.catalog.check_partition_cap(
            &self.owner,
            is_internal,
            added,
            self.settings.max_partitions,
        );
        checked.inspect_err(|error| {
            self.metrics.pool.refusals.at(Pool::Partitions).increment();
            let source = format!("the creator of topic {topic}: {error}");
            report_limit(&self.metrics, Limit::Partitions, source);
            self.proposals.list_limit(Limit::Partitions);
        })
    }

    async fn propose_topics(
        &self,
        command: Command,
        timeout: Duration,
    ) -> Result<Vec<TopicOutcome>, ProposeError> {
        match self.proposals.propose(command, timeout).await? {
            Outcome::Topics(outcomes) => Ok(outcomes),
            other => unreachable!("unexpected result for topics: {other:?}"),
        }
    }

    fn place(
        &self,
        view: &View,
        placer: &mut Placer<'_>,
        spec: &TopicSpec,
    ) -> Result<Vec<Vec<NodeId>>, CreateTopicError> {
        let count = spec.partitions.unwrap_or(self.settings.default_partitions);
        if count == 0 || count > MAX_PARTITIONS {
            return Err(CreateTopicError::Partitions(count));
        }

        let catalog = &view.catalog;
        let factor = self.raise_factor(view, self.requested_factor(spec));

        if catalog.nodes.is_empty() {
            // This node does not know its cluster yet.
            return Err(ProposeError::NotLeader(None).into());
        }

        let is_unreachable = is_avoided(view);
        let zones = spec.configs.iter().find(|(key, _)| key == LEADER_ZONES);
        placer.prefer_zones(zones.map(|(_, value)| value.as_str()));
        let placed = placer.place(is_unreachable, count as usize, factor as usize);
        let is_eligible = |node: &&NodeId| catalog.takes_voters(**node);
        placed.ok_or_else(|| CreateTopicError::ReplicationFactor {
            wanted: factor,
            nodes: catalog.nodes.keys().filter(is_eligible).count(),
        })
    }
}

/// Returns whether a node gets a new replica only if no other node can take it.
pub(crate) fn is_avoided(view: &View) -> impl Fn(&NodeId) -> bool {
    let missing = view.nodes_missing_their_volume();
    move |node| view.unreachable.contains_key(node) || missing.contains(node)
}

/// Places many partitions on a blocking thread, because the caller's thread may be serving Kafka clients.
async fn run_placement<T: Send + 'static>(
    partitions: usize,
    place: impl FnOnce() -> T + Send + 'static,
) -> T {
    if partitions <= MAX_INLINE_PLACEMENT {
        return place();
    }

    match tokio::task::spawn_blocking(place).await {
        Ok(placed) => placed,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down, which ends the caller too.
        Err(_) => std::future::pending().await,
    }
}

fn log_config_warning(topic: &str, key: &str, value: &str) {
    if let Some(warning) = topic_config::warning(key, value) {
        warn!(topic, "{warning}");
    }
}

fn check_assignments(view: &View, assignments: &[Vec<NodeId>]) -> Option<Vec<Vec<NodeId>>> {
    let factor = assignments.first()?.len();
    let is_valid = |replicas: &Vec<NodeId>| {
        // The search for a repeated node is quadratic, and a client can send a list of any length.
        if replicas.len() > view.catalog.nodes.len() {
            return false;
        }

        let distinct = replicas
            .iter()
            .enumerate()
            .all(|(at, node)| !replicas[..at].contains(node));
        let known = replicas
            .iter()
            .all(|node| view.catalog.nodes.contains_key(node));
        factor > 0 && replicas.len() == factor && distinct && known
    };

    if !assignments.iter().all(is_valid) {
        return None;
    }
    Some(assignments.to_vec())
}

pub(crate) fn new_topic_id() -> TopicId {
    TopicId(*uuid::Uuid::new_v4().as_bytes())
}
