//! The command line of `proxy`.

use std::net::SocketAddr;
use std::path::PathBuf;

use chronik_proxy::Rule;
use clap::{Args, ValueEnum};

use super::finding::Kind;
use crate::safety::Consent;
use crate::span::Span;

pub(crate) const EXAMPLES: &str = "\
Examples:
  chronik-chaos proxy -b localhost:9092 --scenario lost-acks -- ./my-app --brokers {bootstrap}
  chronik-chaos proxy -b localhost:9092 --fault 'duplicate count=3' --wait-for-exit --yes -- ./batch-job
  chronik-chaos proxy -c staging --listen 127.0.0.1:19092 --fault 'lose_response api=produce topic=orders percent=5'
  chronik-chaos proxy -c staging --scenario rebalances --dry-run

Faults:
  error code=NOT_ENOUGH_REPLICAS    answers with an error that is legal for the API
  lose_response                     lets the broker commit, and closes the connection instead of answering
  delay time=500ms                  holds the response back
  throttle time=1s                  reports a throttle time and mutes the connection
  disconnect                        resets a connection, or all connections of a broker
  blackhole                         makes a connection or a broker go silent
  duplicate                         sends a batch to the broker twice
  rebalance [redeliver=true]        removes a member from its group
  kill                              kills the application when a commit is stored, and starts it again
Narrow a fault with api=, topic=, client=, group= or broker=, and limit it with percent= or count=.";

const LISTENER: &str = "Listener";
const APPLICATION: &str = "Application";

#[derive(Debug, Args)]
pub(crate) struct ProxyArguments {
    /// Brokers of the cluster, separated by commas.
    #[arg(
        short,
        long,
        value_name = "HOST:PORT",
        required_unless_present = "context"
    )]
    pub(crate) bootstrap: Option<String>,
    /// The cluster of this context of chronikctl. The current context is never used by default.
    #[arg(short, long, value_name = "NAME", conflicts_with_all = ["bootstrap", "client_config"])]
    pub(crate) context: Option<String>,
    /// TLS and login for the brokers: a `client.properties` of Kafka's tools, or a file with librdkafka's properties.
    #[arg(long, value_name = "FILE")]
    pub(crate) client_config: Option<PathBuf>,
    /// A scenario file, or one of lost-acks, leader-change, broker-down, slow-broker, rebalances and restarts.
    #[arg(long, value_name = "NAME|FILE", conflicts_with = "fault")]
    pub(crate) scenario: Option<String>,
    /// A fault that is active from the start until its count is reached or --duration is over. May be repeated.
    #[arg(long)]
    pub(crate) fault: Vec<Rule>,
    /// Maximum time of the faults. By default the scenario's; otherwise 30s if the proxy stops the application, and
    /// unlimited if it does not.
    #[arg(long)]
    pub(crate) duration: Option<Span>,
    /// Time after the faults within which traffic must resume and refused records must be sent again. By default the
    /// scenario's, or 60s.
    #[arg(long, value_name = "DURATION")]
    pub(crate) recover_max: Option<Span>,
    /// Findings that are reported without failing the run.
    #[arg(long, value_name = "FINDING", value_delimiter = ',')]
    pub(crate) allow: Vec<Kind>,
    /// Warnings that fail the run.
    #[arg(long, value_name = "FINDING", value_delimiter = ',')]
    pub(crate) fail_on: Vec<Kind>,
    /// Random seed, which decides the requests that `percent` selects.
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Directory in which runs are stored.
    #[arg(long, default_value = ".chronik/chaos")]
    pub(crate) out: PathBuf,
    /// Prints the result as JSON on standard output.
    #[arg(long)]
    pub(crate) json: bool,
    /// Prints no progress while running.
    #[arg(long, short)]
    pub(crate) quiet: bool,
    /// Prints the plan, and stops.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// The bootstrap address for applications. Each broker gets one of the next ports; port 0 picks any free ones.
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:0", help_heading = LISTENER)]
    pub(crate) listen: SocketAddr,
    /// The host that applications are told to connect to, for those in containers.
    #[arg(long, value_name = "HOST", help_heading = LISTENER)]
    pub(crate) advertise: Option<String>,
    /// Which side logs in to the brokers.
    #[arg(long, value_enum, default_value_t = SaslMode::Proxy, help_heading = LISTENER)]
    pub(crate) sasl: SaslMode,
    /// Serves TLS to applications with this PEM certificate.
    #[arg(long, value_name = "FILE", requires = "tls_key", help_heading = LISTENER)]
    pub(crate) tls_cert: Option<PathBuf>,
    /// The private key of --tls-cert.
    #[arg(long, value_name = "FILE", requires = "tls_cert", help_heading = LISTENER)]
    pub(crate) tls_key: Option<PathBuf>,
    /// Lets the application finish by itself, instead of sending it SIGTERM once it has recovered.
    #[arg(long, requires = "command", help_heading = APPLICATION)]
    pub(crate) wait_for_exit: bool,
    /// Maximum time that the application may run with --wait-for-exit. It is then stopped, and the run cannot pass.
    #[arg(long, value_name = "DURATION", default_value = "30m", requires = "wait_for_exit", help_heading = APPLICATION)]
    pub(crate) run_max: Span,
    /// Maximum time until the application's first request, and also of the wait for its consumers to get partitions.
    #[arg(long, value_name = "DURATION", default_value = "2m", help_heading = APPLICATION)]
    pub(crate) start_max: Span,
    /// Time between SIGTERM and SIGKILL.
    #[arg(long, value_name = "DURATION", default_value = "30s", help_heading = APPLICATION)]
    pub(crate) stop_max: Span,
    #[command(flatten)]
    pub(crate) consent: Consent,
    /// The application and its arguments. The proxy's address replaces `{bootstrap}`, and is also in the variable
    /// `KAFKA_BOOTSTRAP_SERVERS`. A consumer reports its work by appending `TOPIC PARTITION OFFSET` to the file whose path
    /// replaces `{processed}`, and is also in `KAFKA_PROCESSED_FILE`.
    #[arg(last = true)]
    pub(crate) command: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum SaslMode {
    /// The proxy logs in, and the application needs no credentials.
    Proxy,
    /// The application's own PLAIN, SCRAM or OAUTHBEARER login is relayed.
    Passthrough,
}
