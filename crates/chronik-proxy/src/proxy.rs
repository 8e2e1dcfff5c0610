//! Starts and stops the proxy's thread, and accepts connections on it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use chronik_client::{ClientError, Connection};
use chronik_security::credentials::Connector;
use chronik_security::tls::{ClientAuth, TlsError};
use kafka_protocol::messages::{ApiVersionsRequest, MetadataResponse};
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio_rustls::TlsAcceptor;

use crate::brokers::{Brokers, CLIENT_ID, Listener, METADATA_VERSION, cluster_request};
use crate::connection::{self, Context};
use crate::failure::Failure;
use crate::frame::{FrameReader, Peer};
use crate::limits::{CONNECT_TIMEOUT, MAX_BROKERS, MAX_CONNECTIONS};
use crate::message::ResponseBody;
use crate::shared::{Origin, Shared};
use crate::{Config, Rule, RuleError, RuleId, rewrite};

/// Accepting fails again at once while the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A running proxy. Dropping it closes all connections and emits the requests that were still open.
pub struct Proxy {
    context: Arc<Context>,
    bootstrap: String,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The settings are unsafe, or do not work on this machine.
    #[error("{0}")]
    Config(String),
    /// The cluster is unreachable, refuses the login, or is not the expected one.
    #[error("{0}")]
    Cluster(String),
}

/// Limits and numbers the connections of all ports.
struct Admission {
    slots: Arc<Semaphore>,
    accepted: AtomicU64,
}

impl Proxy {
    /// Checks the settings and the cluster, and starts to serve on a thread of its own.
    pub fn start(config: Config) -> Result<Self, StartError> {
        let connector = (config.connector)().map_err(StartError::Config)?;
        config
            .check_addresses(connector.credentials())
            .map_err(StartError::Config)?;
        let tls = load_acceptor(&config).map_err(|error| StartError::Config(error.to_string()))?;

        let (new_listeners, listeners) = mpsc::channel(MAX_BROKERS + 1);
        let brokers = Brokers::new(&config, new_listeners);
        let bootstrap = brokers.bind_bootstrap().map_err(|error| {
            StartError::Config(format!(
                "cannot listen on {}: {error}; choose another address with --listen",
                config.listen
            ))
        })?;
        discover_brokers(&config, &connector, &brokers)
            .map_err(|failure| StartError::Cluster(failure.to_string()))?;

        let context = Arc::new(Context {
            shared: Arc::new(Shared::new(config.seed, config.observations)),
            brokers,
            tls,
            requests: FrameReader::new(Peer::Client),
            responses: FrameReader::new(Peer::Broker),
            rule_changes: watch::Sender::new(()),
        });
        let (stop, stopped) = oneshot::channel();
        let thread = spawn_thread(context.clone(), listeners, stopped).map_err(|error| {
            StartError::Config(format!("cannot start the proxy's thread: {error}"))
        })?;
        Ok(Self {
            context,
            bootstrap,
            stop: Some(stop),
            thread: Some(thread),
        })
    }

    /// The `HOST:PORT` that applications start from.
    pub fn bootstrap(&self) -> String {
        self.bootstrap.clone()
    }

    /// The proxy's address for each broker id. With SASL passthrough, brokers are known only once a client has logged in.
    pub fn brokers(&self) -> BTreeMap<i32, String> {
        self.context.brokers.proxy_addresses()
    }

    /// The clock of the observations.
    pub fn elapsed(&self) -> Duration {
        self.context.shared.elapsed()
    }

    /// Starts a fault. A request gets that of the oldest rule that selects it.
    pub fn add_rule(&self, rule: Rule) -> Result<RuleId, RuleError> {
        rule.validate()?;
        let id = self.context.shared.rules().add(rule);
        self.context.rule_changes.send_replace(());
        Ok(id)
    }

    /// Ends a fault. Requests that it has already selected still get it.
    pub fn remove_rule(&self, id: RuleId) {
        self.context.shared.rules().remove(id);
        self.context.rule_changes.send_replace(());
    }

    /// How often a rule has taken effect.
    pub fn injected(&self, id: RuleId) -> u64 {
        self.context.shared.rules().injected(id)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            _ = thread.join();
        }
    }
}

fn load_acceptor(config: &Config) -> Result<Option<TlsAcceptor>, TlsError> {
    let Some(files) = &config.tls else {
        return Ok(None);
    };
    let set = files.load()?;
    set.check_server(&[&config.advertised_host()])?;
    Ok(Some(set.server_config(ClientAuth::None, &[])?.into()))
}

/// Fails early if the cluster cannot be used, and gives the brokers their ports in the order of their ids.
fn discover_brokers(
    config: &Config,
    connector: &Connector,
    brokers: &Brokers,
) -> Result<(), Failure> {
    let mut causes = Vec::new();
    for address in &config.bootstrap {
        match probe_broker(address, connector, config.sasl_passthrough) {
            Ok(None) => return Ok(()),
            Ok(Some(mut metadata)) => {
                brokers.check_cluster(address, &metadata)?;
                metadata.brokers.sort_by_key(|broker| broker.node_id);
                for endpoint in rewrite::endpoints(&mut ResponseBody::Metadata(metadata)) {
                    brokers.redirect(endpoint)?;
                }
                return Ok(());
            }
            Err(ClientError::NotSent(error)) => causes.push(format!("{address}: {error}")),
            Err(error) => causes.push(format!("{address}: {error}")),
        }
    }

    let causes = causes.join("; ");
    Err(Failure::Problem(format!(
        "cannot reach the cluster ({causes}); check the address, and whether the listener needs TLS or a login"
    )))
}

/// With SASL passthrough the proxy has no login, so it can only check that the broker answers.
fn probe_broker(
    address: &str,
    connector: &Connector,
    sasl_passthrough: bool,
) -> Result<Option<MetadataResponse>, ClientError> {
    if sasl_passthrough {
        let mut connection = Connection::open_with(
            address,
            CLIENT_ID,
            CONNECT_TIMEOUT,
            &connector.without_login(),
        )?;
        connection.call(0, &ApiVersionsRequest::default(), CONNECT_TIMEOUT)?;
        return Ok(None);
    }

    let mut connection = Connection::open_with(address, CLIENT_ID, CONNECT_TIMEOUT, connector)?;
    connection
        .call(METADATA_VERSION, &cluster_request(), CONNECT_TIMEOUT)
        .map(Some)
}

fn spawn_thread(
    context: Arc<Context>,
    mut listeners: mpsc::Receiver<Listener>,
    stopped: oneshot::Receiver<()>,
) -> std::io::Result<JoinHandle<()>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(8)
        .build()?;
    let admission = Arc::new(Admission {
        slots: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
        accepted: AtomicU64::new(0),
    });
    runtime.spawn(async move {
        while let Some(listener) = listeners.recv().await {
            tokio::spawn(accept_connections(
                listener,
                context.clone(),
                admission.clone(),
            ));
        }
    });

    thread::Builder::new()
        .name("proxy".to_owned())
        .spawn(move || {
            _ = runtime.block_on(stopped);
            // This drops every connection, but does not wait for a name lookup or a token command.
            runtime.shutdown_background();
        })
}

async fn accept_connections(listener: Listener, context: Arc<Context>, admission: Arc<Admission>) {
    let origin = Origin {
        broker: listener.broker,
        ..Origin::default()
    };
    let report = |cause: String| {
        context.shared.report_problem(
            &origin,
            format!("the proxy cannot accept a connection: {cause}"),
        )
    };
    let socket = match TcpListener::from_std(listener.socket) {
        Ok(socket) => socket,
        Err(error) => return report(error.to_string()),
    };

    loop {
        let client = match socket.accept().await {
            Ok((client, _)) => client,
            Err(error) => {
                report(format!("{error}; check `ulimit -n`"));
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Ok(slot) = admission.slots.clone().try_acquire_owned() else {
            report(format!("it has reached its limit of {MAX_CONNECTIONS}"));
            continue;
        };

        let origin = Origin {
            connection: admission.accepted.fetch_add(1, Ordering::Relaxed) + 1,
            requested_us: context.shared.now_us(),
            ..origin.clone()
        };
        let context = context.clone();
        tokio::spawn(async move {
            if let Err(Failure::Problem(message)) =
                Box::pin(connection::serve(client, &origin, &context)).await
            {
                context.shared.report_problem(&origin, message);
            }
            drop(slot);
        });
    }
}
