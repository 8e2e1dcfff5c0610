//! `canary`: probes every node until it is stopped, or for a while in order to give a verdict.

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use chronik_context::{
    Access, Context, ContextFile, Interaction, Login, Port, Target, contexts_path,
};

use crate::canary::{Metrics, Operation, Probes, Settings, Shared, start_exporter};
use crate::error::BenchError;
use crate::exit::Exit;
use crate::signals::Signals;
use crate::slo::{Observed, Slo};
use crate::summary::latency_of;
use crate::{output, units};

/// A topic with this in its name cannot be an application's by accident.
const TOPIC_MARK: &str = "chronik-canary";
const POLL_INTERVAL: Duration = Duration::from_millis(100);

const EXAMPLES: &str = "\
Examples:
  Export availability and latency by node to Prometheus
    chronik-bench canary -c prod --listen :9400
  Check whether the cluster works right now
    chronik-bench canary -b localhost:9092 --for 10s
  Stop a rolling restart at the first node that comes back slow
    chronikctl -c prod cluster rolling-restart --exec 'ssh $NODE_HOST sudo systemctl restart chronik' \\
      --gate 'chronik-bench canary -c prod --confirm prod --for 2m --slo \"p99<250ms\"'

With --for, the exit code is 0 if every node meets the goal, 1 if not, and 5 if a record was lost.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct CanaryArguments {
    /// Bootstrap brokers; the canary also starts while none of them responds
    #[arg(short, long, value_name = "HOST:PORT,..", value_delimiter = ',', required_unless_present = "context", value_parser = parse_broker)]
    bootstrap_servers: Vec<String>,
    /// A context of chronikctl, for its addresses, credentials and protection; the current one is never used by default
    #[arg(short, long, value_name = "NAME", conflicts_with_all = ["bootstrap_servers", "client_config", "token_from"])]
    context: Option<String>,
    /// The context's name, to probe a protected context in scripts
    #[arg(long, value_name = "CONTEXT", requires = "context")]
    confirm: Option<String>,
    /// A file with the TLS and SASL properties of librdkafka or the Java client
    #[arg(long, value_name = "FILE")]
    client_config: Option<String>,
    /// Where a token for OAUTHBEARER is: file:PATH, env:NAME or command:LINE
    #[arg(long, value_name = "SOURCE")]
    token_from: Option<String>,
    /// The topic to create and keep, and the prefix of its consumer groups; it must contain `chronik-canary`
    #[arg(short, long, default_value = TOPIC_MARK, value_parser = parse_topic)]
    topic: String,
    /// Serve /metrics on this address, without TLS or a login; `:9400` is on every IPv4 interface
    #[arg(long, value_name = "[IP]:PORT", value_parser = parse_listen)]
    listen: Option<SocketAddr>,
    /// Time between two attempts of a probe
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse_period)]
    interval: Duration,
    /// An attempt is retried for this long, and then counts as a failure
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_period)]
    timeout: Duration,
    /// Measure for this long, print a verdict and exit
    #[arg(long = "for", value_name = "TIME", value_parser = units::duration)]
    duration: Option<Duration>,
    /// A goal for each operation on each node, such as 'p99<250ms,errors<3'; unless it names errors, none is allowed
    #[arg(long, requires = "duration", default_value = "errors=0", value_parser = parse_slo)]
    slo: Slo,
    /// Maximum time before the measurement, which begins once every probe succeeds and every node leads a partition
    #[arg(long, value_name = "TIME", requires = "duration", default_value = "30s", value_parser = units::duration)]
    warmup: Duration,
}

/// The work of the main thread while the probes run.
struct Supervisor<'a> {
    shared: Arc<Shared>,
    probes: Probes,
    login: Login,
    signals: &'a Signals,
}

pub(crate) fn run(arguments: &CanaryArguments, signals: &Signals) -> Result<Exit, BenchError> {
    let context = read_context(arguments)?;
    let login = Login::new(context.access);
    login.load(Interaction::Allowed)?;
    let settings = Settings {
        bootstrap: context.bootstrap,
        cluster_id: context.cluster_id,
        topic: arguments.topic.clone(),
        interval: arguments.interval,
        timeout: arguments.timeout,
    };
    output::note(&format!(
        "probing the cluster at {} with topic {}",
        settings.bootstrap.join(","),
        settings.topic
    ));
    let shared = Arc::new(Shared::new(settings, login.connector(Port::Kafka)?));

    if let Some(address) = arguments.listen {
        let bound = start_exporter(address, Arc::clone(&shared)).map_err(|error| {
            BenchError::CouldNotRun(format!(
                "cannot listen on {address}: {error}; choose another address with --listen"
            ))
        })?;
        output::note(&format!("serving http://{bound}/metrics"));
    }

    let mut supervisor = Supervisor {
        shared: Arc::clone(&shared),
        probes: Probes::new(Arc::clone(&shared)),
        login,
        signals,
    };
    let Some(duration) = arguments.duration else {
        shared.start_counting();
        supervisor.run_until(|| false)?;
        supervisor.await_last_commits();
        print_table(&shared);
        return Ok(Exit::Pass);
    };

    supervisor.measure(arguments.warmup, duration)?;
    print_table(&shared);
    if signals.is_interrupted() {
        supervisor.await_last_commits();
        return Err(BenchError::Interrupted);
    }
    Ok(print_verdict(&shared.metrics(), &arguments.slo))
}

impl Supervisor<'_> {
    fn measure(&mut self, warmup: Duration, duration: Duration) -> Result<(), BenchError> {
        let shared = Arc::clone(&self.shared);
        let began = Instant::now();
        self.run_until(|| shared.is_warm() || began.elapsed() >= warmup)?;

        output::note(&format!(
            "measuring for {}",
            humantime::format_duration(duration)
        ));
        shared.start_counting();
        let began = Instant::now();
        self.run_until(|| began.elapsed() >= duration)?;

        // A node that hangs in the last second must still fail.
        shared.stop();
        self.run_until(|| shared.is_done())
    }

    /// After a signal, gives the groups a few seconds to commit the last record. Otherwise they would keep a lag of one,
    /// and be reported as stopped consumers. A second signal ends the wait.
    fn await_last_commits(&self) {
        self.shared.stop();
        self.signals.take_interrupt();
        while !self.shared.is_done() && !self.signals.is_over() {
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Also returns at a signal.
    fn run_until(&mut self, is_met: impl Fn() -> bool) -> Result<(), BenchError> {
        while !is_met() && !self.signals.is_interrupted() {
            self.shared
                .replace_connector(self.login.connector(Port::Kafka)?);
            self.probes.start_missing()?;
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}

/// Unlike the other commands, this sends no request to a deployed cluster: the canary has to start during an outage too.
fn read_context(arguments: &CanaryArguments) -> Result<Context, BenchError> {
    let Some(name) = &arguments.context else {
        return Ok(Context {
            bootstrap: arguments.bootstrap_servers.clone(),
            access: Access {
                command_config: arguments.client_config.clone(),
                token_from: arguments.token_from.clone(),
                ..Access::default()
            },
            ..Context::default()
        });
    };

    Target::confirm_change(name, arguments.confirm.as_deref())?;
    let context = ContextFile::read(&contexts_path())?.get(name)?;
    if context.bootstrap.is_empty() {
        return Err(BenchError::Usage(format!(
            "context {name} has no Kafka address; repeat `chronikctl context add {name}` with -b HOST:PORT"
        )));
    }

    // A local cluster that does not respond has no outage to measure: the user has yet to start it.
    if context.start_command().is_some() {
        Target::connect(name, "chronik-bench", Interaction::Allowed)?;
    }
    Ok(context)
}

fn print_table(shared: &Shared) {
    output::line("NODE   OPERATION   ATTEMPTS  FAILURES       P50       P99       MAX");
    for (labels, series) in shared.metrics().attempted() {
        if labels.operation == Operation::Setup && series.failures == 0 {
            continue;
        }

        let [p50, p99, max] = [0.5, 0.99, 1.0].map(|quantile| {
            if series.latency_us.is_empty() {
                "-".to_owned()
            } else {
                units::latency(series.latency_us.value_at_quantile(quantile) as f64)
            }
        });
        output::line(&format!(
            "{:<6} {:<10} {:>9} {:>9} {p50:>9} {p99:>9} {max:>9}",
            labels.node_name(),
            labels.operation.name(),
            series.attempts,
            series.failures
        ));
    }

    for (node, count) in shared.topology().count_led_partitions() {
        if count == 0 {
            output::line(&format!(
                "node {node} leads none of the canary's partitions, so no record goes through it"
            ));
        }
    }
}

fn print_verdict(metrics: &Metrics, slo: &Slo) -> Exit {
    let misses = list_misses(metrics, slo);
    for miss in &misses {
        output::line(&format!("FAIL {miss}"));
    }

    let lost = metrics.count_lost_records();
    if lost > 0 {
        output::line(&format!(
            "FAIL the cluster has lost {lost} of the acknowledged records"
        ));
        return Exit::Integrity;
    }
    if !misses.is_empty() {
        return Exit::Fail;
    }
    output::line("PASS every node meets the goal, and no record was lost");
    Exit::Pass
}

/// Each node is judged alone, so that many good nodes cannot hide a bad one.
fn list_misses(metrics: &Metrics, slo: &Slo) -> Vec<String> {
    let mut misses = Vec::new();
    for (labels, series) in metrics.attempted() {
        let latency = latency_of(&series.latency_us);
        let observed = Observed {
            errors: series.failures,
            per_second: f64::NAN,
            latency: Some(&latency),
        };
        let mut missed = slo.missed_by(&observed);
        if missed.is_empty() {
            continue;
        }

        if let Some(error) = &series.last_error {
            missed.push(format!("last error: {error}"));
        }
        misses.push(format!("{labels}: {}", missed.join("; ")));
    }

    let has_read_back = metrics.attempted().any(|(labels, series)| {
        labels.operation == Operation::EndToEnd && series.attempts > series.failures
    });
    if !has_read_back {
        misses.push("no record was written and read back".to_owned());
    }
    misses
}

fn parse_broker(text: &str) -> Result<String, &'static str> {
    match text.trim().rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => {
            Ok(text.trim().to_owned())
        }
        _ => Err("expected HOST:PORT, such as localhost:9092"),
    }
}

fn parse_topic(text: &str) -> Result<String, String> {
    if !text.contains(TOPIC_MARK) {
        return Err(format!(
            "the name must contain {TOPIC_MARK}, as in ops.{TOPIC_MARK}, so that no application's topic gets test records"
        ));
    }
    Ok(text.to_owned())
}

fn parse_listen(text: &str) -> Result<SocketAddr, &'static str> {
    let address = if text.starts_with(':') {
        format!("0.0.0.0{text}")
    } else {
        text.to_owned()
    };
    address
        .parse()
        .map_err(|_| "expected an address such as :9400 or 127.0.0.1:9400")
}

fn parse_period(text: &str) -> Result<Duration, String> {
    let period = units::duration(text).map_err(|error| error.to_string())?;
    if !(Duration::from_millis(50)..=Duration::from_secs(300)).contains(&period) {
        return Err("expected a time between 50ms and 5m".to_owned());
    }
    Ok(period)
}

/// Only successes have a latency, so a dead node would meet a goal that does not limit errors.
fn parse_slo(text: &str) -> Result<Slo, String> {
    if text.contains("throughput") {
        return Err(
            "the canary measures no throughput; use a goal such as 'p99<250ms,errors<3'".to_owned(),
        );
    }
    let slo = text.parse::<Slo>().map_err(|error| error.to_string())?;
    Ok(slo.with_error_limit())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_goal_allows_no_errors_unless_it_says_so() {
        assert_eq!(
            parse_slo("p99<1s").unwrap(),
            "p99<1s,errors=0".parse().unwrap()
        );
        assert_eq!(parse_slo("errors<3").unwrap(), "errors<3".parse().unwrap());
    }

    #[test]
    fn a_gate_that_has_measured_nothing_fails() {
        let slo = parse_slo("errors=0").unwrap();
        assert_eq!(list_misses(&Metrics::default(), &slo).len(), 1);
    }

    proptest! {
        #[test]
        fn flags_never_panic(text in "(:|p99<|errors=|1e)?.{0,12}") {
            _ = parse_broker(&text);
            _ = parse_listen(&text);
            _ = parse_period(&text);
            _ = parse_slo(&text);
        }
    }
}
