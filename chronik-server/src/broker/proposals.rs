//! Metadata proposals: any node sends one proposal per operation to the metadata leader, and completes it once it has
//! applied it locally.
//!
//! A proposal carries its origin, so resending it is safe: the first copy in the log determines the result.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use chronik_core::catalog::{CatalogError, Command, Origin, Outcome, Proposal, TopicOutcome};
use chronik_core::feature::LevelRange;
use chronik_core::ids::NodeId;
use chronik_fault::injected;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::{MetadataWatch, ProposeError, Settings};
use crate::peer::Peers;
use crate::rpc::{Reply, Request};
use crate::shard::ShardRouter;
use crate::shard::event::ControlEvent;
use crate::storage::DirectoryId;
use crate::telemetry::metrics::{Limit, Metrics, Pool, report_limit};
use crate::telemetry::traces::{ErrorName, Span, VariantName};
use crate::traffic::Meter;

/// A commit takes milliseconds; after this long the proposal may have been lost in a leader failure.
const RESEND_INTERVAL: Duration = Duration::from_secs(1);
/// Retry interval while no leader is known. A newly elected leader is tried at once; this covers a leader that only
/// other nodes know of.
const NO_LEADER_RETRY_INTERVAL: Duration = Duration::from_millis(250);
const FORWARD_TIMEOUT: Duration = Duration::from_secs(1);
const ADMIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of producer ids that one proposal allocates.
const PRODUCER_ID_BLOCK: u32 = 1000;

/// Submits commands to the metadata log.
#[derive(Clone)]
pub struct Proposals {
    settings: Arc<Settings>,
    shard: ShardRouter,
    peers: Peers,
    metadata: MetadataWatch,
    metrics: Arc<Metrics>,
    /// That of the Kafka connection which asks for the changes.
    meter: Option<Arc<Meter>>,
    next_number: Arc<AtomicU64>,
}

impl Proposals {
    pub(super) fn new(
        settings: Arc<Settings>,
        shard: ShardRouter,
        peers: Peers,
        metadata: MetadataWatch,
        metrics: Arc<Metrics>,
    ) -> Self {
        Proposals {
            settings,
            shard,
            peers,
            metadata,
            metrics,
            meter: None,
            // Proposal 0 bootstraps the cluster.
            next_number: Arc::new(AtomicU64::new(1)),
        }
    }

    pub(super) fn set_meter(&mut self, meter: Arc<Meter>) {
        self.meter = Some(meter);
    }

    /// Shows a limit in the list of clients, if this handle serves a Kafka client.
    pub(super) fn list_limit(&self, limit: Limit) {
        if let Some(meter) = &self.meter {
            meter.list_limit(limit);
        }
    }

    /// Proposes a command to the metadata group and returns once this node has applied it.
    pub async fn propose(
        &self,
        command: Command,
        timeout: Duration,
    ) -> Result<Outcome, ProposeError> {
        self.metadata.view().catalog.check_feature(&command)?;
        let deadline = Instant::now() + timeout;
        let origin = Origin {
            boot: self.settings.boot,
            number: self.next_number.fetch_add(1, Ordering::Relaxed),
        };
        let (reply, outcome) = oneshot::channel();
        self.shard.send(ControlEvent::AwaitProposal {
            number: origin.number,
            reply,
        });

        let proposal = Proposal { origin, command };
        let span = Span::for_operation("metadata/propose");
        span.set_text("chronik.metadata.command", VariantName(&proposal.command));
        let applied = timeout_at(deadline, self.send_until_applied(&proposal, outcome, &span));
        let result = span
            .run(applied)
            .await
            .unwrap_or(Err(ProposeError::TimedOut));
        self.record_failure(&span, &result);
        result
    }

    /// Proposes a command that either succeeds without a result or is rejected.
    pub(super) async fn propose_plain(
        &self,
        command: Command,
        timeout: Duration,
    ) -> Result<Result<(), CatalogError>, ProposeError> {
        match self.propose(command, timeout).await? {
            Outcome::Done => Ok(Ok(())),
            Outcome::Rejected(error) => Ok(Err(error)),
            other => unreachable!("unexpected result for plain change: {other:?}"),
        }
    }

    /// Allocates a producer id that is unique for all time.
    pub async fn new_producer_id(&self, timeout: Duration) -> Result<i64, ProposeError> {
        let (reply, response) = oneshot::channel();
        self.shard.send(ControlEvent::NextProducerId { reply });
        if let Some(id) = response.await.map_err(|_| ProposeError::Stopping)? {
            return Ok(id);
        }

        let count = PRODUCER_ID_BLOCK;
        match self
            .propose(Command::TakeProducerIds { count }, timeout)
            .await?
        {
            Outcome::ProducerIds { first } => {
                let rest = first + 1..first + i64::from(count);
                self.shard.send(ControlEvent::AddProducerIds(rest));
                Ok(first)
            }
            other => unreachable!("unexpected result for producer ids: {other:?}"),
        }
    }

    /// Accepts a proposal forwarded by another node, if this node leads the metadata group.
    pub(crate) async fn accept_forwarded(&self, proposal: Proposal) -> Reply {
        match self.propose_locally(proposal).await {
            Ok(()) => Reply::Accepted,
            Err(ProposeError::NotLeader(leader)) => Reply::NotLeader(leader),
            Err(error) => Reply::Rejected(error.to_string()),
        }
    }

    /// Admits a node with an empty data directory to the cluster.
    pub(crate) async fn admit(
        &self,
        node: NodeId,
        directory: DirectoryId,
        levels: LevelRange,
    ) -> Reply {
        let check_level = || {
            let level = self.metadata.view().catalog.feature_level;
            if levels.contains(level) {
                None
            } else {
                Some(Reply::UnsupportedLevel(level))
            }
        };

        if let Some(refusal) = check_level() {
            return refusal;
        }

        // A replica on the new node would lack the records that are only in this node's directory.
        let view = self.metadata.view();
        let is_alone = view.catalog.nodes.len() == 1;
        if is_alone && self.settings.has_private_bucket && view.catalog.bucket.marker().is_some() {
            let reason = "the only node has tiered records in its data directory; copy `bucket` from there to a \
                shared bucket, and set `object_store.url` on both nodes";
            return Reply::Rejected(reason.to_owned());
        }

        let admit = Command::Admit { node, directory };
        match self.propose(admit, ADMIT_TIMEOUT).await {
            // An upgrade may have been finalized meanwhile.
            Ok(Outcome::Admitted { incarnation }) => check_level().unwrap_or(Reply::Admitted {
                incarnation,
                cluster: self.metadata.view().catalog.cluster_history(),
            }),
            Ok(other) => unreachable!("unexpected result for admission: {other:?}"),
            Err(error) => Reply::Rejected(error.to_string()),
        }
    }

    async fn send_until_applied(
        &self,
        proposal: &Proposal,
        mut outcome: oneshot::Receiver<Outcome>,
        span: &Span,
    ) -> Result<Outcome, ProposeError> {
        let mut leaders = self.metadata.leader_changes();
        loop {
            leaders.mark_unchanged();
            span.start_phase("propose.send");
            let (pause, is_sent) = match self.send(proposal).await {
                Ok(()) | Err(ProposeError::TimedOut)
                    if injected!(CreationNotResent)
                        && matches!(proposal.command, Command::CreateTopics { .. }) =>
                {
                    return outcome.await.map_err(|_| ProposeError::Stopping);
                }
                Ok(()) => (RESEND_INTERVAL, true),
                Err(ProposeError::NotLeader(_) | ProposeError::TimedOut) => {
                    (NO_LEADER_RETRY_INTERVAL, false)
                }
                Err(error) => return Err(error),
            };

            span.start_phase(if is_sent {
                "propose.commit"
            } else {
                "propose.backoff"
            });
            tokio::select! {
                outcome = &mut outcome => return outcome.map_err(|_| ProposeError::Stopping),
                Ok(()) = leaders.changed(), if !is_sent => {}
                () = tokio::time::sleep(pause) => {}
            }

            // A large creation waits for its leaders long after it was applied. Topic ids are unique to a proposal.
            if let Command::CreateTopics { topics, .. } = &proposal.command {
                let view = self.metadata.view();
                if topics
                    .iter()
                    .any(|topic| view.catalog.topic_by_id(topic.id).is_some())
                {
                    return outcome.await.map_err(|_| ProposeError::Stopping);
                }
            }
        }
    }

    async fn send(&self, proposal: &Proposal) -> Result<(), ProposeError> {
        match self.propose_locally(proposal.clone()).await {
            Err(ProposeError::NotLeader(Some(leader))) if leader != self.settings.node => {
                match self.forward(leader, proposal).await {
                    Err(ProposeError::NotLeader(Some(other))) if other != self.settings.node => {
                        self.forward(other, proposal).await
                    }
                    result => result,
                }
            }
            Err(ProposeError::NotLeader(None)) => self.forward_via_peers(proposal).await,
            result => result,
        }
    }

    /// A node that just joined does not hear from the leader until it is registered, so it asks its peers.
    async fn forward_via_peers(&self, proposal: &Proposal) -> Result<(), ProposeError> {
        for node in self.peers.members() {
            match self.forward(node, proposal).await {
                Err(ProposeError::NotLeader(Some(leader))) if leader != self.settings.node => {
                    return self.forward(leader, proposal).await;
                }
                Err(_) => {}
                Ok(()) => return Ok(()),
            }
        }
        Err(ProposeError::NotLeader(None))
    }

    async fn propose_locally(&self, proposal: Proposal) -> Result<(), ProposeError> {
        let (taken, response) = oneshot::channel();
        let proposal = Box::new(proposal);
        self.shard.send(ControlEvent::Propose {
            proposal,
            reply: taken,
        });
        response.await.unwrap_or(Err(ProposeError::Stopping))
    }

    async fn forward(&self, leader: NodeId, proposal: &Proposal) -> Result<(), ProposeError> {
        let request = Request::Propose(proposal.clone());
        match request.send(&self.peers, leader, FORWARD_TIMEOUT).await {
            Some(Reply::Accepted) => Ok(()),
            Some(Reply::NotLeader(leader)) => Err(ProposeError::NotLeader(leader)),
            Some(Reply::Rejected(reason))
                if matches!(proposal.command, Command::FinalizeUpgrade { .. }) =>
            {
                Err(ProposeError::UpgradeBlocked(reason))
            }
            Some(Reply::Rejected(_)) => Err(ProposeError::DiskFull),
            _ => Err(ProposeError::TimedOut),
        }
    }

    fn record_failure(&self, span: &Span, result: &Result<Outcome, ProposeError>) {
        match result {
            Err(error) => span.fail(ErrorName(error)),
            Ok(Outcome::Rejected(error)) => self.record_rejection(span, error),
            Ok(Outcome::Topics(topics)) => {
                for topic in topics {
                    if let TopicOutcome::Rejected(error) = topic {
                        self.record_rejection(span, error);
                    }
                }
            }
            Ok(_) => {}
        }
    }

    fn record_rejection(&self, span: &Span, error: &CatalogError) {
        span.fail(ErrorName(error));
        if matches!(
            error,
            CatalogError::Full { .. } | CatalogError::ShareExceeded { .. }
        ) {
            self.metrics.pool.refusals.at(Pool::Catalog).increment();
            report_limit(&self.metrics, Limit::Catalog, error);
            self.list_limit(Limit::Catalog);
        }
    }
}
