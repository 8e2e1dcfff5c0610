//! The admin service: handles operator requests from any transport, and queries other nodes on the operator's behalf.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use chronik_admin::v1::peer_request::Request as Question;
use chronik_admin::v1::peer_response::Response as Answer;
use chronik_admin::v1::{
    ClusterEvent, EventsRequest, Expect, LeaderHold, NodeReport, NodeReportRequest, PeerRequest,
    PeerResponse,
};
use chronik_admin::{AdminError, Code};
use chronik_core::ids::{GroupUid, NodeId};
use futures_util::Stream;
use prost::Message;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use super::Readiness;
use super::endpoints::AdminEndpoints;
use super::events::{Events, Signs};
use crate::backup::Snapshots;
use crate::broker::{Broker, View};
use crate::clock;
use crate::config::Setting;
use crate::coordinator::CoordinatorHandle;
use crate::limits;
use crate::peer::{CallError, Peers};
use crate::rpc::{Reply, Request};
use crate::shard::ShardRouter;
use crate::shard::inspect::{Inspection, NodeLiveness};
use crate::telemetry::logging::LogControl;
use crate::telemetry::metrics::Metrics;

/// Sends a request to another node and expects a response of one specific kind.
macro_rules! ask_there {
    ($desk:expr, $node:expr, $question:ident($request:expr) -> $answer:ident) => {
        match $desk.forward($node, Question::$question($request)).await? {
            Answer::$answer(answer) => Ok(answer),
            _ => Err($crate::admin::desk::strange($node)),
        }
    };
}

/// Runs a leader-only operation locally, or forwards it to the Raft group's leader.
macro_rules! at_leader {
    ($desk:expr, $here:ident, $question:ident($request:expr) -> $answer:ident) => {
        match $desk.$here(&$request).await {
            Err(error) if error.code == chronik_admin::Code::NotLeader => {
                match $desk.other_leader_of(&$request.group).await? {
                    Some(leader) => $crate::admin::desk::ask_there!($desk, leader, $question($request) -> $answer),
                    None => $desk.$here(&$request).await,
                }
            }
            outcome => outcome,
        }
    };
}

pub(super) use {ask_there, at_leader};

/// What a node knows about itself before it has read its log.
#[derive(Clone, Debug)]
pub struct About {
    pub node: NodeId,
    pub kafka_address: String,
    pub peer_address: String,
    pub admin_address: String,
    pub rack: Option<String>,
    pub data_dir: PathBuf,
    /// The effective value of every configuration key.
    pub settings: Vec<Setting>,
}

/// Serves admin requests for this node, and aggregates the responses of all nodes.
pub struct Desk {
    pub(super) about: About,
    pub(super) started: Instant,
    pub(super) metrics: Arc<Metrics>,
    pub(super) readiness: watch::Receiver<Readiness>,
    pub(super) log: LogControl,
    pub(super) endpoints: AdminEndpoints,
    events: Events,
    services: OnceLock<Services>,
}

/// The components that exist once the log has been read.
pub(super) struct Services {
    pub(super) shard: ShardRouter,
    pub(super) broker: Broker,
    pub(super) peers: Peers,
    pub(super) groups: CoordinatorHandle,
    pub(super) snapshots: Snapshots,
}

/// The outcome of requesting another member's report.
#[derive(Clone, Debug)]
pub(super) struct Asked {
    pub(super) answered_in: Duration,
    pub(super) outcome: Result<NodeReport, String>,
}

/// Another member's response, or the reason why there is none.
pub(super) struct Heard {
    pub(super) answer: Result<Answer, String>,
    pub(super) answered_in: Duration,
    /// When the request completed, by this node's wall clock.
    pub(super) at_ms: i64,
}

/// Request timeout for a node that is believed to be alive.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);
/// Request timeout for a node that is believed to be dead.
const SUSPECT_TIMEOUT: Duration = Duration::from_millis(200);
/// Timeout for a forwarded command.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(2);

impl Desk {
    pub fn new(
        about: About,
        metrics: Arc<Metrics>,
        readiness: watch::Receiver<Readiness>,
        log: LogControl,
    ) -> Desk {
        Desk {
            about,
            started: Instant::now(),
            metrics,
            readiness,
            log,
            endpoints: AdminEndpoints::default(),
            events: Events::default(),
            services: OnceLock::new(),
        }
    }

    /// Attaches the components; from then on, Raft groups and other nodes can be queried.
    pub(crate) fn open(
        &self,
        shard: ShardRouter,
        broker: Broker,
        peers: Peers,
        groups: CoordinatorHandle,
        snapshots: Snapshots,
    ) {
        // The components are created only once per process.
        _ = self.services.set(Services {
            shard,
            broker,
            peers,
            groups,
            snapshots,
        });
    }

    pub(super) fn services(&self) -> Result<&Services, AdminError> {
        self.services.get().ok_or_else(|| {
            AdminError::new(Code::NotReady, "the node starts: it reads its log")
                .hint("chronikctl health --wait")
        })
    }

    /// Streams past events, if requested, and then all new events.
    pub(super) fn follow(
        &self,
        request: &EventsRequest,
    ) -> impl Stream<Item = ClusterEvent> + Send + 'static {
        if let Ok(services) = self.services() {
            self.events.look(&services.broker, None);
        }
        self.events.follow(request)
    }

    /// Polls for new events until the node stops.
    pub(crate) async fn watch(self: Arc<Desk>, mut stopping: watch::Receiver<bool>) {
        let mut ticks = tokio::time::interval(limits::EVENTS_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = stopping.wait_for(|stopping| *stopping) => return,
                _ = ticks.tick() => {}
            }
            let Ok(services) = self.services() else {
                continue;
            };
            let sights = match services.broker.view().catalog.nodes.len() {
                // There are no other nodes to observe.
                1 => Ok(Vec::new()),
                _ => self.sights().await,
            };
            if let Ok(sights) = sights {
                let signs = Signs::of(&sights, services.peers.open_breakers());
                self.events.look(&services.broker, Some(signs));
                tokio::select! {
                    _ = stopping.wait_for(|stopping| *stopping) => return,
                    () = self.learn_endpoints(&sights) => {}
                }
            }
        }
    }

    /// The state of the cluster as this node knows it, if it knows any.
    pub(super) fn view(&self) -> Option<Arc<View>> {
        self.services.get().map(|services| services.broker.view())
    }

    pub(super) async fn inspect(&self) -> Result<Inspection, AdminError> {
        let busy = || AdminError::new(Code::Overloaded, "the node has too much to do, or stops");
        self.services()?.shard.inspect().await.ok_or_else(busy)
    }

    /// Returns the liveness of the other nodes.
    pub(super) async fn sights(&self) -> Result<Vec<NodeLiveness>, AdminError> {
        let busy = || AdminError::new(Code::Overloaded, "the node has too much to do, or stops");
        self.services()?
            .shard
            .node_liveness()
            .await
            .ok_or_else(busy)
    }

    /// Queries all members concurrently, including this node; an unresponsive one costs its timeout only once.
    pub(super) async fn ask_all(&self) -> Result<BTreeMap<NodeId, Asked>, AdminError> {
        let own = self.snapshot().await?;
        let question = Question::Report(NodeReportRequest {});
        let others = self.ask_others(question).await?.into_iter();
        let others = others.map(|(node, heard)| {
            let answered_in = heard.answered_in;
            let outcome = match heard.answer {
                Ok(Answer::Report(snapshot)) => Ok(snapshot),
                Ok(_) => Err("it answered something else".to_owned()),
                Err(why) => Err(why),
            };
            (
                node,
                Asked {
                    answered_in,
                    outcome,
                },
            )
        });
        let mut asked: BTreeMap<NodeId, Asked> = others.collect();
        let answered = Asked {
            answered_in: Duration::ZERO,
            outcome: Ok(own),
        };
        asked.insert(self.about.node, answered);
        Ok(asked)
    }

    /// Sends the same request to all other members concurrently.
    pub(super) async fn ask_others(
        &self,
        question: Question,
    ) -> Result<Vec<(NodeId, Heard)>, AdminError> {
        self.ask_these(question, &|_| true).await
    }

    /// Sends the same request to a subset of the other members concurrently.
    pub(super) async fn ask_these(
        &self,
        question: Question,
        is_asked: &(dyn Fn(NodeId) -> bool + Sync),
    ) -> Result<Vec<(NodeId, Heard)>, AdminError> {
        let services = self.services()?;
        let inspection = self.inspect().await?;
        let is_dead = |node: NodeId| {
            let mut sights = inspection.liveness.iter();
            sights.any(|sight| sight.node == node && !sight.is_alive)
        };
        let is_order = matches!(question, Question::CreateSnapshot(_));
        let ask = |node: NodeId| {
            let bound = match is_dead(node) {
                true => SUSPECT_TIMEOUT,
                false if is_order => FORWARD_TIMEOUT,
                false => NODE_TIMEOUT,
            };
            let question = question.clone();
            async move {
                let begun = Instant::now();
                let answer = self.ask(services, node, question, bound).await;
                let answer = answer.map_err(|error| {
                    let why = error.message.strip_prefix(&format!("node {node}: "));
                    why.unwrap_or(&error.message).to_owned()
                });
                let heard = Heard {
                    answer,
                    answered_in: begun.elapsed(),
                    at_ms: clock::wall_ms(),
                };
                (node, heard)
            }
        };
        let others = self.members().into_iter();
        let others = others.filter(|node| *node != self.about.node && is_asked(*node));
        let others = others.map(ask);
        Ok(futures_util::future::join_all(others).await)
    }

    /// Rejects a command that was meant for another cluster.
    pub(super) fn check_cluster(&self, expect: Option<&Expect>) -> Result<(), AdminError> {
        let Some(expected) = expect.and_then(|expect| expect.cluster_id.as_deref()) else {
            return Ok(());
        };
        let view = self.services()?.broker.view();
        let present = &*view.catalog.cluster_id;
        match expected == present {
            true => Ok(()),
            false => {
                let message = format!("this is cluster {present}, not {expected}");
                Err(AdminError::new(Code::WrongCluster, message).hint("chronikctl context list"))
            }
        }
    }

    /// Returns the target node if it is not this node.
    pub(super) fn other(&self, node: Option<u64>) -> Result<Option<NodeId>, AdminError> {
        let meant = node.map(NodeId);
        let Some(other) = meant.filter(|node| *node != self.about.node) else {
            return Ok(None);
        };
        self.services()?;
        match self.members().contains(&other) {
            true => Ok(Some(other)),
            false => {
                let message = format!("there is no node {other}");
                Err(AdminError::new(Code::NotFound, message).hint("chronikctl node list"))
            }
        }
    }

    /// Forwards a command to another node, without retries.
    pub(super) async fn forward(
        &self,
        node: NodeId,
        question: Question,
    ) -> Result<Answer, AdminError> {
        self.forward_within(node, question, FORWARD_TIMEOUT).await
    }

    /// Forwards a command with a custom timeout, for slow operations.
    pub(super) async fn forward_within(
        &self,
        node: NodeId,
        question: Question,
        bound: Duration,
    ) -> Result<Answer, AdminError> {
        self.ask(self.services()?, node, question, bound).await
    }

    /// Serves a request that another node sends on an operator's behalf. It is never forwarded further, so requests do
    /// not cascade.
    pub(crate) async fn answer(&self, question: &[u8]) -> Vec<u8> {
        let answer = match PeerRequest::decode(question) {
            Ok(PeerRequest {
                request: Some(question),
            }) => self.answer_question(question).await,
            _ => Err(AdminError::new(
                Code::InvalidArgument,
                "a question that this version does not know",
            )),
        };
        let answer = answer.unwrap_or_else(|error| Answer::Error(error.to_json()));
        let answer = PeerResponse {
            response: Some(answer),
        };
        answer.encode_to_vec()
    }

    async fn answer_question(&self, question: Question) -> Result<Answer, AdminError> {
        Ok(match question {
            Question::Report(_) => Answer::Report(self.snapshot().await?),
            Question::LeaderHold(hold) => {
                self.services()?.shard.pin_leader(GroupUid(hold.group_id));
                Answer::LeaderHold(LeaderHold {})
            }
            Question::History(_) => Answer::History(self.history_here().await?),
            Question::StepDown(request) => Answer::Transfer(self.step_down_here(&request).await?),
            Question::Transfer(request) => Answer::Transfer(self.transfer_here(&request).await?),
            Question::SetLogLevel(request) => Answer::LogLevel(self.set_log_level_here(&request)?),
            Question::AdminEndpoint(_) => Answer::AdminEndpoint(self.endpoint_here()),
            Question::Config(_) => Answer::Config(self.node_config_here()),
            Question::System(_) => Answer::System(self.system_here().await),
            Question::Clock(_) => Answer::Clock(self.clock_here()),
            Question::LogDigest(request) => Answer::LogDigest(self.log_digest_here(&request)),
            Question::OffsetBounds(request) => {
                Answer::OffsetBounds(self.edges_here(&request).await)
            }
            Question::Producers(request) => Answer::Producers(self.producers_here(&request).await?),
            Question::Trim(request) => Answer::Trimmed(self.trim_here(&request).await?),
            Question::Groups(_) => Answer::Groups(self.group_list_here().await?),
            Question::Group(request) => Answer::Group(self.group_here(&request.group).await?),
            Question::Seek(request) => Answer::Group(self.group_seek_once(&request).await?),
            Question::DeleteGroup(request) => {
                Answer::GroupDeleted(self.group_delete_here(&request).await?)
            }
            Question::ListSnapshots(_)
            | Question::InspectSnapshot(_)
            | Question::VerifySnapshot(_)
            | Question::SnapshotChunk(_)
            | Question::CreateSnapshot(_)
            | Question::DeleteSnapshot(_) => self.answer_about_snapshots(question).await?,
        })
    }

    async fn ask(
        &self,
        services: &Services,
        node: NodeId,
        question: Question,
        bound: Duration,
    ) -> Result<Answer, AdminError> {
        let question = PeerRequest {
            request: Some(question),
        };
        let request = Request::Admin(question.encode_to_vec().into()).encode();
        let answer = services.peers.call(node, request, bound).await;
        let answer = answer.map_err(|error| unreachable_node(node, &error))?;
        let answer = match Reply::decode(&answer) {
            Ok(Reply::Admin(answer)) => PeerResponse::decode(answer).map_err(|_| strange(node))?,
            _ => {
                return Err(AdminError::new(
                    Code::NotReady,
                    format!("node {node} starts"),
                ));
            }
        };
        match answer.response {
            Some(Answer::Error(error)) => {
                Err(serde_json::from_str(&error).unwrap_or_else(|_| strange(node)))
            }
            Some(answer) => Ok(answer),
            None => Err(strange(node)),
        }
    }

    /// Returns all known members, from the catalog or, before there is one, from the configuration.
    pub(super) fn members(&self) -> Vec<NodeId> {
        let Some(services) = self.services.get() else {
            return Vec::new();
        };
        let view = services.broker.view();
        let catalog = &view.catalog;
        let known = catalog.nodes.keys().copied();
        // A bootstrap voter may never have registered; a permanently removed node is still in the configuration but is
        // not a member.
        let expected = match catalog.cluster_id.is_empty() {
            true => &services.broker.settings().peers,
            false => &catalog.meta_voters,
        };
        let mut members: Vec<NodeId> = known.chain(expected.iter().copied()).collect();
        members.sort_unstable();
        members.dedup();
        members
    }
}

/// Error for a response of the wrong kind: a node of another version may not know the request.
pub(super) fn strange(node: NodeId) -> AdminError {
    let message = format!("node {node} answers something else than it was asked");
    AdminError::new(Code::Internal, message).hint("chronikctl version --nodes")
}

fn unreachable_node(node: NodeId, error: &CallError) -> AdminError {
    let why = match error {
        CallError::TimedOut => "it did not answer in time",
        CallError::Open | CallError::Unreachable => "it is not connected",
        CallError::Overloaded => "too many questions wait for it already",
        CallError::Rejected(why) => why,
    };
    AdminError::new(Code::Unreachable, format!("node {node}: {why}"))
        .hint(format!("look at the process and the log of node {node}"))
}
