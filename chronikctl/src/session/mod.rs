//! One command's session with a cluster: finds a responsive node and checks the cluster ID.

mod broker;

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::time::{Duration, Instant};

use chronik_admin::client::{self, Client};
use chronik_admin::v1::{ClusterView, Identity, KafkaListener, NodeStatusRequest, WhoAmIRequest};
use chronik_admin::{AdminError, Code, lag};
use chronik_context::{Login, Port};
use chronik_security::credentials::Credentials;
use chronik_security::tls::names_refusal;
use tokio::sync::{mpsc, oneshot};

use crate::config::Settings;
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::output::Tone;
use broker::Discovery;

pub(crate) use broker::Broker;

/// Settings, and access to the cluster.
pub(crate) struct Session {
    pub(crate) settings: Settings,
    /// Set if the command is an action of the dashboard.
    pub(crate) dashboard: Option<Dashboard>,
    /// What the lag engine has seen of each consumer group. It is kept here so that it outlasts a frame of `--watch`.
    pub(crate) lag_histories: RefCell<BTreeMap<String, lag::History>>,
    /// The cluster that has responded first. It is pinned for the session even if no context pins it.
    cluster_id: OnceCell<String>,
    discovery: RefCell<Option<Discovery>>,
    /// Left by the discovery, so that the command does not log in again, or wait for the same timeout again.
    spare: RefCell<Option<Attempt>>,
    /// The brokers that the cluster has listed, through which a session outlives its bootstrap broker.
    known_brokers: RefCell<Vec<String>>,
}

/// The dashboard shows the plan of a command that it runs, and asks for confirmation.
pub(crate) struct Dashboard {
    pub(crate) command_line: Vec<String>,
    pub(crate) proposals: mpsc::Sender<Proposal>,
}

/// A plan that waits for confirmation; dropping it declines it.
#[derive(Debug)]
pub(crate) struct Proposal {
    pub(crate) lines: Vec<(Tone, String)>,
    pub(crate) confirm: oneshot::Sender<()>,
}

/// The outcome of connecting to the bootstrap addresses.
struct Attempt {
    ended_at: Instant,
    kafka: Result<Box<Kafka>, Failure>,
}

/// How long an [`Attempt`] stands in for a new one.
const SPARE_LIFETIME: Duration = Duration::from_millis(200);

impl Session {
    pub(crate) fn new(settings: Settings) -> Session {
        Session {
            settings,
            dashboard: None,
            lag_histories: RefCell::default(),
            cluster_id: OnceCell::new(),
            discovery: RefCell::default(),
            spare: RefCell::default(),
            known_brokers: RefCell::default(),
        }
    }

    /// Starts another session, which accepts only the cluster of this one.
    pub(crate) fn for_same_cluster(&self) -> Session {
        Session {
            cluster_id: self.cluster_id.clone(),
            known_brokers: self.known_brokers.clone(),
            ..Session::new(self.settings.clone())
        }
    }

    /// Says what the cluster is. Admin addresses that were given are taken on trust, also while they are down.
    pub(crate) async fn broker(&self) -> Result<Broker, Failure> {
        if !self.settings.context.admin.is_empty() {
            return Ok(Broker::Chronik);
        }
        Ok(self.discovery().await?.broker)
    }

    /// Whether the cluster has an admin API that this session uses.
    pub(crate) async fn has_admin(&self) -> bool {
        self.require_admin().await.is_ok()
    }

    /// The admin addresses that were given or discovered; none without an admin API.
    pub(crate) async fn admin_addresses(&self) -> Vec<String> {
        self.require_admin().await.unwrap_or_default()
    }

    /// Returns the admin addresses, or fails with the one sentence of a command that needs Chronik.
    pub(crate) async fn require_admin(&self) -> Result<Vec<String>, Failure> {
        let context = &self.settings.context;
        if context.is_admin_off {
            return Err(broker::admin_port_off());
        }
        if !context.admin.is_empty() {
            return Ok(context.admin.clone());
        }
        Ok(vec![self.discovery().await?.admin?])
    }

    async fn discovery(&self) -> Result<Discovery, Failure> {
        let known = self.discovery.borrow().clone();
        if let Some(known) = known.filter(Discovery::is_current) {
            return Ok(known);
        }

        let discovery = Box::pin(self.discover()).await?;
        self.discovery.replace(Some(discovery.clone()));
        Ok(discovery)
    }

    async fn discover(&self) -> Result<Discovery, Failure> {
        let attempt = self.spare_or_new_attempt().await;
        let discovery = match &attempt.kafka {
            Ok(kafka) => {
                self.check_cluster(&kafka.cluster_id)?;
                Ok(Discovery::run(&self.settings, kafka).await)
            }
            Err(failure) => Err(failure.clone()),
        };
        self.spare.replace(Some(attempt));
        discovery
    }

    async fn spare_or_new_attempt(&self) -> Attempt {
        if let Some(spare) = self.spare.take()
            && spare.ended_at.elapsed() < SPARE_LIFETIME
        {
            return spare;
        }
        let kafka = Box::pin(self.connect_to_bootstrap()).await.map(Box::new);
        Attempt {
            ended_at: Instant::now(),
            kafka,
        }
    }

    /// Looks for another node, after the one whose admin address was discovered has failed.
    async fn rediscover_admin(&self, failed: &[String]) -> Option<String> {
        if !self.settings.context.admin.is_empty() {
            return None;
        }

        self.spare.take();
        let discovery = Box::pin(self.discover()).await.ok()?;
        let address = discovery.admin.clone().ok()?;
        if failed.contains(&address) {
            return None;
        }
        self.discovery.replace(Some(discovery));
        Some(address)
    }

    /// Queries the context's nodes until one responds; an unreachable node adds little delay if others are up.
    pub(crate) async fn query<T, F>(
        &self,
        request: impl Fn(Client) -> F,
    ) -> Result<(Client, T), Failure>
    where
        F: Future<Output = Result<T, AdminError>>,
    {
        let mut addresses = self.require_admin().await?;
        let login = &self.settings.login;
        let connector = login.connector(Port::Admin)?;
        let timeouts = self.settings.timeouts;

        let mut response = client::first_response(&addresses, timeouts, &connector, &request).await;
        let is_node_lost = response
            .as_ref()
            .is_err_and(|errors| errors.iter().all(|error| error.retryable));
        if is_node_lost && let Some(other) = self.rediscover_admin(&addresses).await {
            addresses = vec![other];
            response = client::first_response(&addresses, timeouts, &connector, &request).await;
        }

        let response = response.map_err(|errors| match errors.first() {
            Some(first) if errors.iter().all(|error| names_refusal(&error.message)) => {
                Failure::from(login.tls_failure(&first.message))
            }
            _ => combine(errors, &addresses).report_refusal(login, Port::Admin),
        });
        let (client, answer) = response.map_err(|failure| self.suggest_start(failure))?;
        Box::pin(self.check_local_node(&client)).await?;
        Ok((client, answer))
    }

    /// The ports of a stopped local cluster go to the next one, and not every response names its cluster. So this asks
    /// the node once. With TLS, the cluster's own CA has identified it already.
    async fn check_local_node(&self, client: &Client) -> Result<(), Failure> {
        let is_local = self.settings.context.start_command().is_some();
        if !is_local || self.settings.login.uses_tls() || self.cluster_id.get().is_some() {
            return Ok(());
        }

        let status = client
            .with_timeout(client.node().status(NodeStatusRequest {}))
            .await?;
        self.check_cluster(&status.cluster_id)
    }

    /// Connects to the admin API of one node.
    pub(crate) async fn connect(&self, address: &str) -> Result<Client, Failure> {
        let connector = self.settings.login.connector(Port::Admin)?;
        Ok(Client::connect_with(address, self.settings.timeouts, &connector).await?)
    }

    /// Asks who the caller is, which needs no role.
    pub(crate) async fn identify(&self) -> Result<Identity, Failure> {
        let call = |client: Client| async move {
            client
                .with_timeout(client.security().who_am_i(WhoAmIRequest {}))
                .await
        };
        Ok(self.query(call).await?.1)
    }

    /// Rejects a response from a cluster other than the context's, and pins the cluster ID on first contact.
    pub(crate) fn check_cluster(&self, cluster_id: &str) -> Result<(), Failure> {
        let file = &self.settings.paths.contexts;
        self.settings.context.check_cluster(cluster_id, file)?;
        if cluster_id.is_empty() {
            return Ok(());
        }

        let first = self.cluster_id.get_or_init(|| cluster_id.to_owned());
        if first != cluster_id {
            let message = format!(
                "the addresses have led to two clusters, first {first} and now {cluster_id}"
            );
            return Err(
                Failure::new(Code::WrongCluster, message).hint("chronikctl context validate")
            );
        }
        Ok(())
    }

    /// Connects a Kafka client to the context's addresses, or to the Kafka listeners that the admin API reports.
    pub(crate) async fn kafka(&self) -> Result<Kafka, Failure> {
        let context = &self.settings.context;
        if !context.bootstrap.is_empty() || context.admin.is_empty() {
            return Ok(*self.spare_or_new_attempt().await.kafka?);
        }

        let (bootstrap, login) = Box::pin(self.discover_kafka()).await?;
        let connected = Kafka::connect(&bootstrap, self.settings.timeouts, &login).await;
        connected.map_err(|failure| self.name_context(failure))
    }

    async fn connect_to_bootstrap(&self) -> Result<Kafka, Failure> {
        let settings = &self.settings;
        let mut addresses = settings.context.bootstrap.clone();
        for known in self.known_brokers.borrow().iter() {
            if !addresses.contains(known) {
                addresses.push(known.clone());
            }
        }

        let connected = Kafka::connect(&addresses, settings.timeouts, &settings.login).await;
        let kafka = connected.map_err(|failure| self.name_context(failure))?;
        if settings.context.start_command().is_some() {
            self.check_cluster(&kafka.cluster_id)?;
        }
        self.known_brokers.replace(kafka.addresses());
        Ok(kafka)
    }

    /// Connects a Kafka client and checks that the cluster is the context's.
    pub(crate) async fn verified_kafka(&self) -> Result<Kafka, Failure> {
        let kafka = self.kafka().await?;
        self.check_cluster(&kafka.cluster_id)?;
        Ok(kafka)
    }

    /// Returns the addresses of one Kafka listener, and the part of the login that it takes.
    async fn discover_kafka(&self) -> Result<(Vec<String>, Login), Failure> {
        let view = |client: Client| async move {
            let cluster = client.cluster();
            let call = cluster.view(chronik_admin::v1::ClusterViewRequest {});
            client.with_timeout(call).await
        };
        let response = self.query(view).await;
        let (_, view) = response.map_err(|failure| self.name_context(failure))?;
        let login = &self.settings.login;
        let listeners = reachable_listeners(view);
        let wanted = self.settings.context.access.kafka_listener.as_deref();
        let chosen = choose_listener(
            &listeners,
            wanted,
            login.connector(Port::Kafka)?.credentials(),
        )?;
        let same = listeners.iter().filter(|listener| {
            (&listener.name, &listener.protocol) == (&chosen.name, &chosen.protocol)
        });
        Ok((
            same.map(|listener| listener.address.clone()).collect(),
            login.for_listener(&chosen.protocol),
        ))
    }

    /// Says which context supplied the addresses that did not respond.
    fn name_context(&self, mut failure: Failure) -> Failure {
        let context = &self.settings.context;
        let error = &mut failure.error;
        if !context.is_ad_hoc && matches!(error.code, Code::Unreachable | Code::Deadline) {
            error.message = format!("context {}: {}", context.name, error.message);
        }
        self.suggest_start(failure)
    }

    /// If a local cluster does not respond, the next step is to start it.
    fn suggest_start(&self, failure: Failure) -> Failure {
        match self.settings.context.start_command() {
            Some(command) if failure.error.code == Code::Unreachable => failure.hint(command),
            _ => failure,
        }
    }
}

fn reachable_listeners(view: ClusterView) -> Vec<KafkaListener> {
    let nodes = view.nodes.into_iter().filter(|node| node.reachable);
    let listeners = nodes.flat_map(|node| {
        if node.kafka_listeners.is_empty() {
            // An older node has only this one.
            vec![KafkaListener {
                name: "default".to_owned(),
                address: node.kafka_address,
                protocol: "plaintext".to_owned(),
            }]
        } else {
            node.kafka_listeners
        }
    });
    listeners.collect()
}

/// Returns the named listener, or else the first that fits the credentials. TLS is given up only for a named one.
fn choose_listener<'a>(
    listeners: &'a [KafkaListener],
    wanted: Option<&str>,
    credentials: &Credentials,
) -> Result<&'a KafkaListener, Failure> {
    let exact = credentials.protocol();
    let mut all = listeners.iter();
    let speaking = |protocol: &str| {
        listeners
            .iter()
            .find(|listener| listener.protocol == protocol)
    };
    let found = match wanted {
        Some(name) => all.find(|listener| listener.name == name),
        None => speaking(exact).or_else(|| speaking(exact.trim_start_matches("sasl_"))),
    };

    found.ok_or_else(|| {
        let offered = listeners.iter().map(|listener| format!("{} ({})", listener.name, listener.protocol));
        let offered = Vec::from_iter(offered.collect::<BTreeSet<_>>()).join(", ");
        match wanted {
            _ if offered.is_empty() => Failure::new(Code::Unreachable, "no reachable node has a Kafka listener").hint("chronikctl status"),
            Some(name) => Failure::usage(format!("there is no Kafka listener {name:?}; the cluster has {offered}")),
            None => Failure::new(Code::Unauthenticated, format!("these credentials need a Kafka listener with {exact}, but the cluster has {offered}"))
                .hint("for SASL, log in with --sasl-user NAME or a JWT (an API token is for the admin API only); or name one with --kafka-listener"),
        }
    })
}

/// Combines the errors of all nodes into one failure.
fn combine(mut errors: Vec<AdminError>, addresses: &[String]) -> Failure {
    let hint = "check that the cluster is running and the addresses in chronikctl context show; chronikctl cluster up starts a local cluster";
    match errors.len() {
        0 => Failure::usage("the context has no admin address").hint("chronikctl context show"),
        1 => {
            let mut only = errors.remove(0);
            if only.hint.is_empty() && only.retryable {
                only.hint = hint.to_owned();
            }
            only.into()
        }
        _ => {
            // An error from a node that responds, even if only that it is not ready, is more informative than an
            // unreachable one.
            let index = errors
                .iter()
                .position(|error| error.code != Code::Unreachable);
            let code = index.map_or(Code::Unreachable, |index| errors[index].code);
            let messages: Vec<&str> = errors.iter().map(|error| error.message.as_str()).collect();
            let count = addresses.len();
            let node_errors = messages.join("; ");
            let message = format!("the request failed on all {count} nodes: {node_errors}");

            // A node that is not ready is running, and knows the next step better.
            let advising = errors
                .iter()
                .find(|error| error.code == Code::NotReady && !error.hint.is_empty());
            let mut failure = Failure::new(code, message);
            failure.node_errors = Some(node_errors.into());
            failure.hint(advising.map_or(hint, |error| error.hint.as_str()))
        }
    }
}

#[cfg(test)]
mod tests {
    use chronik_security::credentials::Sasl;
    use chronik_security::tls::TlsFiles;

    use super::*;

    #[test]
    fn the_listener_fits_the_credentials_and_drops_tls_only_if_it_is_named() {
        let choose = |protocols: &[&str], wanted| {
            let listener = |protocol: &&str| KafkaListener {
                name: protocol.to_uppercase(),
                address: String::new(),
                protocol: (*protocol).to_owned(),
            };
            let listeners = Vec::from_iter(protocols.iter().map(listener));
            let credentials = Credentials {
                tls: Some(TlsFiles::default()),
                sasl: Some(Sasl::scram("alice", "secret".into())),
            };
            let chosen = choose_listener(&listeners, wanted, &credentials);
            chosen
                .map(|listener| listener.protocol.clone())
                .unwrap_or_default()
        };
        assert_eq!(choose(&["plaintext", "ssl", "sasl_ssl"], None), "sasl_ssl");
        assert_eq!(choose(&["plaintext", "ssl"], None), "ssl");
        assert_eq!(choose(&["plaintext", "sasl_plaintext"], None), "");
        assert_eq!(
            choose(&["plaintext", "sasl_ssl"], Some("PLAINTEXT")),
            "plaintext"
        );
        assert_eq!(choose(&["sasl_ssl"], Some("other")), "");
    }
}
