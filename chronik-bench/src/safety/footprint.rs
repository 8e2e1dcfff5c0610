//! What one command has created on one cluster, from its first load until the cleanup.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use chronik_client::BrokerError;
use rdkafka::error::RDKafkaErrorCode;
use rdkafka::producer::{BaseProducer, BaseRecord, DefaultProducerContext};

use super::broker::require_cluster;
use super::guard::BrokerGuard;
use super::periodic::PeriodicTask;
use super::topic_guard::TopicGuard;
use super::{Broker, Owner, consent, list_brokers, removal};
use crate::cli::Mode;
use crate::client::ClientSettings;
use crate::error::BenchError;
use crate::output;
use crate::plan::{Plan, configs_of_topic};
use crate::signals::Signals;
use crate::topic::{Cluster, TopicLayout};

pub(super) struct Footprint {
    owner: Owner,
    client: ClientSettings,
    brokers: Vec<Broker>,
    /// Noted before they are created, because a request that fails may still have had its effect.
    temporary_topics: BTreeSet<String>,
    /// The topics that may be written to and that stay afterwards. They are checked only once, because not every load
    /// leaves records that can be recognised: short payloads have no room for the header, and Kafka's tools write none.
    kept_topics: BTreeMap<String, TopicLayout>,
    may_have_groups: bool,
    is_disposable: bool,
    heartbeat: Option<PeriodicTask>,
    guards: Vec<PeriodicTask>,
    log_dirs: BTreeMap<i32, Vec<PathBuf>>,
}

impl Footprint {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            owner: plan.owner,
            client: plan.client.clone(),
            brokers: Vec::new(),
            temporary_topics: BTreeSet::new(),
            kept_topics: BTreeMap::new(),
            may_have_groups: false,
            is_disposable: plan.has_disposable_cluster,
            heartbeat: None,
            guards: Vec::new(),
            log_dirs: BTreeMap::new(),
        }
    }

    pub(super) fn log_dirs(&self, broker_id: i32) -> Vec<PathBuf> {
        self.log_dirs.get(&broker_id).cloned().unwrap_or_default()
    }

    /// Checks that the load may run, and creates its topics.
    pub(super) fn prepare_load(
        &mut self,
        plan: &Plan,
        cluster: &Cluster,
        signals: &Signals,
    ) -> Result<Vec<TopicLayout>, BenchError> {
        self.start_guards(plan, cluster, signals)?;
        self.may_have_groups |= plan.creates_groups;

        let needs_heartbeat = plan.topic_argument.is_none()
            || plan.mode == Mode::Metadata
            || (plan.creates_groups && plan.creates_topics);
        if needs_heartbeat && !self.is_disposable && self.heartbeat.is_none() {
            self.start_heartbeat(cluster)?;
        }

        // Unlike the other steps, a creation is not abandoned at a signal: the topic could appear after the cleanup.
        let mut layouts = Vec::new();
        for (number, name) in plan.topics.iter().enumerate() {
            if signals.is_over() {
                return Err(BenchError::Interrupted);
            }
            layouts.push(self.prepare_topic(plan, cluster, name, number, signals)?);
        }

        if plan.topic_argument.is_some() && plan.writes_records() && !self.is_disposable {
            let mut guard = TopicGuard::new(self.brokers.clone(), &layouts);
            let guard = signals.run_interruptible(move || {
                guard.check_topics()?;
                Ok(guard)
            })?;
            self.guards.push(guard.spawn(signals.clone()));
        }
        Ok(layouts)
    }

    fn start_guards(
        &mut self,
        plan: &Plan,
        cluster: &Cluster,
        signals: &Signals,
    ) -> Result<(), BenchError> {
        let plan = plan.clone();
        let cluster = cluster.clone();
        let (brokers, guards) = signals.run_interruptible(move || {
            let brokers = list_brokers(&cluster, &plan.client)?;
            consent::require_load_consent(&plan, &brokers)?;

            let min_free_percent = if plan.mode == Mode::Consume {
                0
            } else {
                plan.safety.min_free_disk
            };
            let mut guards = Vec::new();
            for broker in &brokers {
                let mut guard = BrokerGuard::new(broker.clone(), min_free_percent);
                guard.check_broker()?;
                guards.push(guard);
            }
            Ok((brokers, guards))
        })?;

        for (broker, guard) in brokers.iter().zip(&guards) {
            self.log_dirs.insert(broker.id, guard.log_dirs().to_vec());
        }
        self.brokers = brokers;
        self.guards = guards
            .into_iter()
            .map(|guard| guard.spawn(signals.clone()))
            .collect();
        Ok(())
    }

    /// Writes a record every second, which shows `clean` that this run is alive even while it only reads or waits.
    fn start_heartbeat(&mut self, cluster: &Cluster) -> Result<(), BenchError> {
        let topic = self.owner.heartbeat_topic();
        self.temporary_topics.insert(topic.clone());
        let created = cluster.ensure_topic(&topic, 1, None, &[], true);
        if let Err(BenchError::Rejected { code, .. }) = &created
            && *code == RDKafkaErrorCode::TopicAuthorizationFailed.to_string()
        {
            self.temporary_topics.remove(&topic);
            return Err(BenchError::CouldNotRun(format!(
                "this user may not create topic {topic}; grant it all rights on the topics and groups with the prefix \
                 chronik-bench-, or name a topic with --topic"
            )));
        }
        created?;

        let producer: Arc<BaseProducer> = self
            .client
            .create(&self.client.admin(), DefaultProducerContext)?;
        self.heartbeat = Some(PeriodicTask::every_second(move || {
            // If this heartbeat fails, the next one follows. It has a key in case the cluster compacts by default.
            let _ = producer.send(BaseRecord::to(&topic).key("run").payload("alive"));
            producer.poll(Duration::from_millis(10));
        }));
        Ok(())
    }

    fn prepare_topic(
        &mut self,
        plan: &Plan,
        cluster: &Cluster,
        name: &str,
        number: usize,
        signals: &Signals,
    ) -> Result<TopicLayout, BenchError> {
        let is_temporary = self.owner.owns(name) && !self.owner.keeps_topics();
        if is_temporary {
            self.temporary_topics.insert(name.to_owned());
        }
        let layout = cluster.ensure_topic(
            name,
            plan.partitions,
            plan.replication_factor,
            &configs_of_topic(&plan.topic_configs, number),
            plan.creates_topics,
        )?;

        if layout.was_created
            && number == 0
            && plan.replication_factor.is_none()
            && layout.replication_factor == 2
        {
            output::note(&format!(
                "warning: only two brokers are up, so topic {name} has two replicas; --replication-factor sets the number"
            ));
        }

        let is_changed = layout.was_created || plan.writes_records();
        if is_changed && !is_temporary && !self.kept_topics.contains_key(name) {
            let plan = plan.clone();
            let cluster = cluster.clone();
            let topic = layout.clone();
            signals.run_interruptible(move || {
                consent::require_topic_consent(&plan, &cluster, &topic)
            })?;
            self.kept_topics.insert(name.to_owned(), layout.clone());
        }
        Ok(layout)
    }

    /// Deletes the temporary topics and the groups, and says what stays.
    pub(super) fn remove(mut self) -> Result<(), BenchError> {
        self.guards.clear();
        // The heartbeat's producer must be gone before its topic is, and before the process unloads OpenSSL.
        if let Some(heartbeat) = self.heartbeat.take() {
            heartbeat.stop_and_wait();
        }
        if self.is_disposable {
            return Ok(());
        }

        // The topics hold the disk space, so they go first.
        if !self.temporary_topics.is_empty() {
            output::note(&format!("cleaning up after run {}", self.owner.name()));
            self.delete_topics()?;
        }
        if self.may_have_groups {
            removal::create_cleaner(&self.client, &self.brokers)?
                .delete_groups::<Owner>(|name| self.owner.owns(name))?;
        }
        self.report_kept_topics();
        Ok(())
    }

    fn delete_topics(&self) -> Result<(), BenchError> {
        let mut deleted = BTreeSet::new();
        if let Ok(mut cleaner) = removal::create_cleaner(&self.client, &self.brokers) {
            match cleaner.delete_topics::<Owner>(|topic| self.is_temporary(&topic.name)) {
                Ok(names) => deleted = names,
                Err(BrokerError::Unreachable(_)) => {}
                Err(failed) => return Err(failed.into()),
            }
        }
        if self.temporary_topics.is_subset(&deleted) {
            return Ok(());
        }

        // A topic whose creation timed out may not be listed yet, and librdkafka supports more kinds of credentials and
        // older brokers than the cleaner. So the client that has created the remaining topics deletes them.
        let cluster = Cluster::new(self.client.bootstrap(), &self.client)?;
        let mut names = cluster.list_topics()?;
        require_cluster(
            self.client.bootstrap(),
            self.brokers
                .first()
                .and_then(|broker| broker.cluster_id.as_deref()),
            cluster.id().as_deref(),
        )?;
        names.retain(|name| self.is_temporary(name));
        names.extend(self.temporary_topics.iter().cloned());
        names
            .difference(&deleted)
            .try_for_each(|name| cluster.delete_topic(name))
    }

    /// Includes the topics that mode metadata creates by itself, and may have failed to delete.
    fn is_temporary(&self, topic: &str) -> bool {
        self.owner.owns(topic) && !self.kept_topics.contains_key(topic)
    }

    fn report_kept_topics(&self) {
        let topics: Vec<TopicLayout> = self.kept_topics.values().cloned().collect();
        let names = match topics.as_slice() {
            [] => return,
            [topic] => topic.name.clone(),
            [first, others @ ..] => format!("{} and {} more", first.name, others.len()),
        };

        let sizes = removal::measure_topics(&self.brokers, &topics);
        let total = sizes.into_values().reduce(u64::saturating_add);
        output::note(&format!(
            "kept topic {names}: {}",
            removal::describe_size(total)
        ));
    }
}
