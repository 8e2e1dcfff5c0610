//! The connections from which the model is filled, and the choice between the admin API and the Kafka protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use chronik_admin::client::Client;
use chronik_admin::v1::NodeStatusRequest;
use chronik_admin::{AdminError, Code};
use kafka_protocol::messages::MetadataResponse;

use super::schedule::REFUSED_MS;
use super::{Admin, Cluster, NodeId, Part, Want, Why, admin, kafka};
use crate::clock;
use crate::exit::Failure;
use crate::kafka::{Kafka, Versioned};
use crate::session::Session;

/// Partition numbers by topic.
pub(crate) type PartitionSet = BTreeMap<String, BTreeSet<i32>>;

pub(crate) struct Sources<'a> {
    pub(crate) session: &'a Session,
    admin: Option<Client>,
    /// Present while the Kafka protocol stands in for an admin API that has failed.
    admin_outage: Option<Outage>,
    kafka: Option<Kafka>,
    /// Brokers that have cost a timeout, and are left out for a while so that each step does not wait for them again.
    silent_brokers: BTreeMap<NodeId, Outage>,
    /// See [`Want::is_client_view`].
    is_client_view: bool,
    started: Instant,
    started_at_ms: u64,
}

struct Outage {
    failure: Failure,
    until_ms: u64,
}

const OUTAGE_MS: u64 = 10_000;
/// A failure that took this long was a timeout, and not a refused or closed connection.
const SLOW_FAILURE_MS: u64 = 1_000;
const MAX_THROTTLE: Duration = Duration::from_secs(60);

impl<'a> Sources<'a> {
    pub(super) fn new(session: &'a Session) -> Sources<'a> {
        Sources {
            session,
            admin: None,
            admin_outage: None,
            kafka: None,
            silent_brokers: BTreeMap::new(),
            is_client_view: false,
            started: Instant::now(),
            started_at_ms: clock::wall_ms(),
        }
    }

    /// Milliseconds since 1970. Setting the machine's clock does not change them, so their differences are durations.
    pub(crate) fn now_ms(&self) -> u64 {
        self.started_at_ms + self.started.elapsed().as_millis() as u64
    }

    pub(crate) fn admin(&self) -> Option<Client> {
        self.admin.clone()
    }

    pub(crate) async fn kafka(&mut self) -> Result<&mut Kafka, Failure> {
        let kafka = match self.kafka.take() {
            Some(kafka) => kafka,
            None => Box::pin(self.session.verified_kafka()).await?,
        };
        Ok(self.kafka.insert(kafka))
    }

    /// Whether the topics, with their settings and offsets, come from the admin API.
    pub(super) fn has_admin_topics(&self, cluster: &Cluster) -> bool {
        cluster.admin.is_some() && !self.is_client_view
    }

    /// Makes sure that a source responds. Afterwards `cluster.admin` is present if the admin API is in use.
    pub(super) async fn connect(
        &mut self,
        cluster: &mut Cluster,
        want: &Want,
    ) -> Result<(), Failure> {
        // The monotonic clock stands still while a laptop sleeps. Without this, all later polls would look that old.
        self.started_at_ms += clock::wall_ms().saturating_sub(self.now_ms());

        self.is_client_view = want.is_client_view();
        if self.is_client_view {
            self.kafka().await?;
        }

        let now_ms = self.now_ms();
        self.admin_outage
            .take_if(|outage| outage.until_ms <= now_ms);
        let is_undecided = self.admin.is_none() && self.admin_outage.is_none();
        if is_undecided && want.can_use_admin() && Box::pin(self.session.has_admin()).await {
            self.connect_admin(cluster).await?;
        }

        if let Some(client) = &self.admin {
            cluster.is_chronik = true;
            cluster.admin.get_or_insert_with(Admin::default).address = client.address().to_owned();
            return Ok(());
        }

        let kafka = self.kafka().await?;
        cluster.id.clone_from(&kafka.cluster_id);
        cluster.is_chronik = kafka.is_chronik();
        cluster.admin = None;
        Ok(())
    }

    async fn connect_admin(&mut self, cluster: &mut Cluster) -> Result<(), Failure> {
        let call = |client: Client| async move {
            let node = client.node();
            client.with_timeout(node.status(NodeStatusRequest {})).await
        };
        let failure = match Box::pin(self.session.query(call)).await {
            Ok((client, status)) => {
                self.check_cluster(cluster, &status.cluster_id)?;
                self.admin = Some(client);
                return Ok(());
            }
            Err(failure) => failure,
        };

        if !self.may_do_without_admin(&failure) || self.metadata(cluster, Some(&[])).await.is_err()
        {
            return Err(failure);
        }
        let wait_ms = if Why::of(&failure) == Why::Denied {
            REFUSED_MS
        } else {
            OUTAGE_MS
        };
        self.admin_outage = Some(Outage {
            failure,
            until_ms: self.now_ms() + wait_ms,
        });
        Ok(())
    }

    /// At an admin address that the user has named, a wrong password or a node that is not ready remains an error.
    fn may_do_without_admin(&self, failure: &Failure) -> bool {
        let context = &self.session.settings.context;
        if self.is_client_view || context.admin.is_empty() {
            return true;
        }
        !context.bootstrap.is_empty()
            && matches!(
                failure.error.code,
                Code::PermissionDenied | Code::Unreachable
            )
    }

    /// Says why only the Kafka protocol is in use, although there is an admin API.
    pub(super) fn report_admin_outage(&self, cluster: &mut Cluster) {
        if let Some(Outage { failure, .. }) = &self.admin_outage {
            let message = format!(
                "using the Kafka port only, because the admin API failed: {}",
                failure.error.message
            );
            cluster.set_unavailable(Part::Raft, Why::of(failure), message);
        }
    }

    pub(super) fn check_cluster(&self, cluster: &mut Cluster, id: &str) -> Result<(), Failure> {
        if cluster.id != id {
            self.session.check_cluster(id)?;
            id.clone_into(&mut cluster.id);
        }
        Ok(())
    }

    /// Calls the admin API of the node that responded last or, if that fails, of any node.
    pub(crate) async fn query<T, F>(&mut self, request: impl Fn(Client) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, AdminError>>,
    {
        if let Some(client) = self.admin.clone()
            && let Ok(response) = Box::pin(request(client)).await
        {
            return Ok(response);
        }

        self.admin = None;
        let (client, response) = Box::pin(self.session.query(request)).await?;
        self.admin = Some(client);
        Ok(response)
    }

    /// Asks any broker for the metadata of these topics, or of all.
    pub(super) async fn metadata(
        &mut self,
        cluster: &mut Cluster,
        topics: Option<&[String]>,
    ) -> Result<MetadataResponse, Failure> {
        let mut outcome = self.kafka().await?.metadata(topics).await;
        if is_disconnected(&outcome) {
            // The client now moves on to another broker.
            outcome = self.kafka().await?.metadata(topics).await;
        }

        let metadata = outcome?;
        self.check_cluster(cluster, metadata.cluster_id.as_deref().unwrap_or_default())?;
        Ok(metadata)
    }

    /// Sends each broker its request, all in parallel.
    pub(super) async fn send_each<R: Versioned>(
        &mut self,
        requests: BTreeMap<NodeId, R>,
    ) -> Result<BTreeMap<NodeId, Result<R::Response, Failure>>, Failure> {
        let started_ms = self.now_ms();
        self.silent_brokers
            .retain(|_, outage| started_ms < outage.until_ms);

        let mut outcomes = BTreeMap::new();
        let mut to_send = Vec::new();
        for (node, request) in requests {
            if let Some(outage) = self.silent_brokers.get(&node) {
                outcomes.insert(node, Err(outage.failure.clone()));
            } else {
                to_send.push((node as i32, request));
            }
        }

        let responses = self.kafka().await?.send_each(to_send).await;
        let now_ms = self.now_ms();
        for (broker, outcome) in responses {
            let node = broker as NodeId;
            if let Err(failure) = &outcome
                && now_ms - started_ms >= SLOW_FAILURE_MS
            {
                let outage = Outage {
                    failure: failure.clone(),
                    until_ms: now_ms + OUTAGE_MS,
                };
                self.silent_brokers.insert(node, outage);
            }
            outcomes.insert(node, outcome);
        }
        Ok(outcomes)
    }

    /// Waits for as long as a broker has asked this client to.
    pub(super) async fn obey_throttle(&self) {
        let until = self.kafka.as_ref().and_then(Kafka::throttled_until);
        if let Some(wait) = until.and_then(|until| until.checked_duration_since(Instant::now())) {
            tokio::time::sleep(wait.min(MAX_THROTTLE)).await;
        }
    }

    /// Puts the present start and end offsets of these partitions into the model, or marks them as unknown.
    pub(crate) async fn refresh_offsets(
        &mut self,
        cluster: &mut Cluster,
        partitions: &PartitionSet,
    ) {
        if partitions.is_empty() {
            return;
        }
        if self.has_admin_topics(cluster) {
            admin::topics::load_offsets(self, cluster, partitions).await;
        } else {
            kafka::offsets::load(self, cluster, partitions).await;
        }
    }
}

pub(super) fn is_disconnected<T>(outcome: &Result<T, Failure>) -> bool {
    outcome
        .as_ref()
        .is_err_and(|failure| failure.error.code == Code::Unreachable)
}
