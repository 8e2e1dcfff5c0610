//! Prometheus and Alertmanager with the shipped files, and a receiver that stands in for PagerDuty.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;
use std::time::Duration;

use chronik_local::{Launch, Process, free_port, probe, wait};
use reqwest::Url;
use reqwest::blocking::Client;
use serde_json::Value;

use super::{ALERTS, CANARY_ALERTS, RULES, read};

/// Makes a minute two seconds, and the scrape interval half a second.
pub(super) const FAST: u64 = 30;
/// Upper bound for a condition, even on a busy machine.
pub(super) const BOUND: Duration = Duration::from_secs(180);
/// Nothing changes between two scrapes.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const EVENTS_MAX: usize = 10_000;
const ALERTMANAGER: &str = "deploy/prometheus/alertmanager.yml";
const ROUTING_KEY: &str = "test-key";

/// How Prometheus scrapes a secured cluster.
pub(super) struct Login {
    pub(super) ca: PathBuf,
    pub(super) token: String,
}

pub(super) struct Stack {
    prometheus: SocketAddr,
    alertmanager: SocketAddr,
    client: Client,
    events: Receiver<Value>,
    /// By deduplication key: the last event that triggered the incident, until one resolves it.
    incidents: BTreeMap<String, Value>,
    /// A selector of the alerts that say something about Chronik rather than about the test machine.
    alerts: String,
    _processes: [Process; 2],
}

impl Stack {
    /// Changes nothing in the shipped files but addresses, the login, and durations, which are divided by `speedup`.
    pub(super) fn start(dir: &Path, nodes: &[String], login: Option<Login>, speedup: u64) -> Stack {
        Stack::launch(dir, nodes, None, login, speedup)
    }

    /// Scrapes only a canary.
    pub(super) fn start_for_canary(dir: &Path, canary: SocketAddr, speedup: u64) -> Stack {
        Stack::launch(dir, &[], Some(canary), None, speedup)
    }

    fn launch(
        dir: &Path,
        nodes: &[String],
        canary: Option<SocketAddr>,
        login: Option<Login>,
        speedup: u64,
    ) -> Stack {
        let dir = dir.join("monitoring");
        fs::create_dir(&dir).unwrap();
        let [prometheus, alertmanager, receiver] =
            [(); 3].map(|()| SocketAddr::from((Ipv4Addr::LOCALHOST, free_port().unwrap())));
        let install = |path: &str, changes: &[(&str, String)]| {
            let mut text = shorten(&read(path), speedup);
            for (shipped, ours) in changes {
                assert!(text.contains(shipped), "{path} lacks {shipped}");
                text = text.replace(shipped, ours);
            }
            fs::write(dir.join(Path::new(path).file_name().unwrap()), text).unwrap();
        };
        install(RULES, &[]);
        install(ALERTS, &[]);
        let targets = r#"["chronik-1:9292", "chronik-2:9292", "chronik-3:9292"]"#;
        let mut changes = vec![
            (targets, format!("{nodes:?}")),
            ("localhost:9093", alertmanager.to_string()),
        ];
        if let Some(login) = login {
            fs::copy(login.ca, dir.join("chronik-ca.crt")).unwrap();
            fs::write(dir.join("chronik-token"), login.token).unwrap();
            let lines = ["# scheme:", "# tls_config:", "# authorization:"];
            changes.extend(lines.map(|line| (line, line.replace("# ", ""))));
            changes.push(("/etc/prometheus/", String::new()));
        }
        if let Some(canary) = canary {
            install(CANARY_ALERTS, &[]);
            let lines = [
                "# - canary-alerts.yml",
                "# - job_name:",
                "#   static_configs:",
            ];
            changes.extend(lines.map(|line| (line, line.replace("# ", ""))));
            changes.push(("canary-host:9400", canary.to_string()));
        }
        install("deploy/prometheus/prometheus.yml", &changes);
        let pagerduty = [
            ("https://events.pagerduty.com", format!("http://{receiver}")),
            ("/etc/prometheus/pagerduty-key", "key".to_owned()),
        ];
        install(ALERTMANAGER, &pagerduty);
        fs::write(dir.join("key"), ROUTING_KEY).unwrap();

        let events = start_receiver(receiver);
        let processes = [
            format!(
                "prometheus --config.file=prometheus.yml --web.listen-address={prometheus} \
                 --storage.tsdb.path=samples --rules.alert.resend-delay=2s"
            ),
            format!(
                "prometheus-alertmanager --config.file=alertmanager.yml --web.listen-address={alertmanager} \
                 --storage.path=notifications --cluster.listen-address="
            ),
        ];
        let space = rustix::fs::statvfs(&dir).unwrap();
        // Other tests write to the same file system.
        let margin = (20 << 30) / space.f_frsize;
        let usable = space.f_blocks - space.f_bfree + space.f_bavail;
        let disk = if space.f_bavail < usable / 4 + margin {
            "|ChronikDiskFilling"
        } else {
            ""
        };
        Stack {
            prometheus,
            alertmanager,
            client: probe::http_client(BOUND).unwrap(),
            events,
            incidents: BTreeMap::new(),
            alerts: format!(r#"alertname!~".*Latency{disk}""#),
            _processes: processes.map(|line| spawn(&line, &dir)),
        }
    }

    /// Returns the series of an instant query; none while Prometheus starts.
    pub(super) fn query(&self, query: &str) -> Vec<Value> {
        let url = format!("http://{}/api/v1/query", self.prometheus);
        let url = Url::parse_with_params(&url, [("query", query)]).unwrap();
        let response = self.get(url.as_str());
        assert!(response["error"].is_null(), "{query}: {response}");
        let series = response["data"]["result"].as_array();
        series.cloned().unwrap_or_default()
    }

    pub(super) fn await_data(&mut self, query: &str, bound: Duration) {
        self.await_condition(query, bound, |stack| !stack.query(query).is_empty());
    }

    /// Returns a query for the alerts that were in one of these states within the last `period`.
    pub(super) fn alerts_query(&self, states: &str, period: &str) -> String {
        let alerts = &self.alerts;
        format!(r#"count_over_time(ALERTS{{{alerts}, alertstate=~"{states}"}}[{period}])"#)
    }

    /// Waits until every rule is evaluated without an error, and no alert was even pending within `period`.
    pub(super) fn await_no_alerts(&mut self, period: &str) {
        let alerts = self.alerts_query("pending|firing", period);
        let recorded = format!("count_over_time(cluster:chronik_kafka_requests:rate2m[{period}])");
        self.await_data(&format!("{recorded} >= 3 unless on () {alerts}"), BOUND);
        self.await_condition("healthy rules", BOUND, |stack| {
            let response = stack.get(&format!("http://{}/api/v1/rules", stack.prometheus));
            let groups = response["data"]["groups"].as_array().unwrap().iter();
            let mut rules = groups.flat_map(|group| group["rules"].as_array().unwrap());
            rules.all(|rule| rule["health"] == "ok")
        });
    }

    /// Waits for an open incident of this alert whose details contain `detail`.
    pub(super) fn await_page(&mut self, alert: &str, detail: &str) {
        let find = |stack: &Stack| {
            let mut events = stack.incidents_of(alert);
            let details = |event: &Value| event["payload"]["custom_details"]["firing"].to_string();
            events
                .find(|event| details(event).contains(detail))
                .cloned()
        };
        self.await_condition(alert, BOUND, |stack| find(stack).is_some());

        let event = find(self).unwrap();
        println!("{event}");
        assert_eq!(event["routing_key"], ROUTING_KEY);
        let text = |pointer| event.pointer(pointer).and_then(Value::as_str).unwrap();
        assert!(matches!(text("/payload/severity"), "warning" | "critical"));
        assert!(!text("/payload/source").is_empty());

        let summary = text("/payload/summary").strip_prefix("production: ");
        let rules = [ALERTS, CANARY_ALERTS].map(read).concat();
        assert!(rules.contains(&format!("summary: {}\n", summary.unwrap())));
        assert!(!text("/payload/custom_details/firing").contains("<error"));
        let (_, runbook) = text("/links/0/href").split_once("/main/").unwrap();
        read(runbook.split('#').next().unwrap());
    }

    /// Alertmanager drops the end of an inhibited alert, and on a busy machine the metadata leader may miss some scrapes.
    pub(super) fn await_resolved(&mut self, alert: &str) {
        let config = read(ALERTMANAGER);
        let symptom = alert.trim_start_matches("Chronik");
        let is_symptom = config.split(['(', '|', ')']).any(|name| name == symptom);
        let cause = r#"ALERTS{alertname="ChronikNoMetadataLeader", alertstate="firing"}[1h]"#;
        self.await_condition(&format!("the resolution of {alert}"), BOUND, |stack| {
            stack.incidents_of(alert).count() == 0 || (is_symptom && !stack.query(cause).is_empty())
        });
    }

    pub(super) fn await_inhibited(&mut self, alert: &str) {
        let url = format!("http://{}/api/v2/alerts?active=false", self.alertmanager);
        self.await_condition(&format!("the inhibition of {alert}"), BOUND, |stack| {
            let inhibited = stack.get(&url);
            let mut inhibited = inhibited.as_array().into_iter().flatten();
            inhibited.any(|found| found["labels"]["alertname"] == alert)
        });
    }

    fn incidents_of(&self, alert: &str) -> impl Iterator<Item = &Value> {
        let events = self.incidents.values();
        events.filter(move |event| event["payload"]["class"] == alert)
    }

    fn await_condition(&mut self, what: &str, bound: Duration, is_met: impl Fn(&Stack) -> bool) {
        let met = wait::until("a condition", bound, || {
            for event in self.events.try_iter() {
                let key = event["dedup_key"].as_str().unwrap().to_owned();
                match event["event_action"].as_str() {
                    Some("trigger") => self.incidents.insert(key, event),
                    Some("resolve") => self.incidents.remove(&key),
                    _ => panic!("{event}"),
                };
            }
            let is_met = is_met(self);
            if !is_met {
                thread::sleep(POLL_INTERVAL);
            }
            is_met.then_some(())
        });
        if met.is_err() {
            let alerts = Value::from(self.query("ALERTS"));
            panic!("waited {bound:?} for {what}; the alerts are {alerts:#}");
        }
    }

    /// Returns null while the program starts.
    fn get(&self, url: &str) -> Value {
        let body = self.client.get(url).send().and_then(|got| got.text());
        serde_json::from_str(&body.unwrap_or_default()).unwrap_or_default()
    }
}

fn spawn(line: &str, dir: &Path) -> Process {
    let (program, arguments) = line.split_once(' ').unwrap();
    let launch = Launch {
        name: program.to_owned(),
        program: program.into(),
        args: arguments.split(' ').map(OsString::from).collect(),
        environment: Vec::new(),
        working_dir: dir.to_owned(),
        log: dir.join(format!("{program}.log")),
    };
    launch.spawn().unwrap()
}

/// Divides every duration, and every threshold that is marked `# seconds`.
fn shorten(text: &str, speedup: u64) -> String {
    let is_separator = |letter: char| !letter.is_alphanumeric() && letter != '_';
    let shorten_word = |piece: &str| {
        let word = piece.trim_end_matches(is_separator);
        let units = [("s", 1), ("m", 60), ("h", 3600)];
        let seconds = units.into_iter().find_map(|(unit, seconds)| {
            Some(word.strip_suffix(unit)?.parse::<u64>().ok()? * seconds)
        });
        match seconds {
            Some(seconds) => format!("{}ms{}", seconds * 1000 / speedup, &piece[word.len()..]),
            None => piece.to_owned(),
        }
    };
    let text = text.replace(" # seconds\n", &format!(" / {speedup}\n"));
    let pieces = text.split_inclusive(is_separator);
    pieces.map(shorten_word).collect()
}

/// Accepts requests of PagerDuty's Events API v2 until the test process exits.
fn start_receiver(address: SocketAddr) -> Receiver<Value> {
    let listener = TcpListener::bind(address).unwrap();
    let (sender, events) = sync_channel(EVENTS_MAX);
    thread::spawn(move || {
        let received = listener.incoming().flatten().flat_map(receive_event);
        received.for_each(|event| _ = sender.try_send(event));
    });
    events
}

fn receive_event(mut stream: TcpStream) -> io::Result<Value> {
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    let mut reader = BufReader::new(&stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let mut lines = head.iter();
    let is_event = lines
        .next()
        .is_some_and(|line| line.starts_with("POST /v2/enqueue "));
    let length = lines.find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
    let length = length
        .filter(|_| is_event)
        .ok_or(io::ErrorKind::InvalidData)?;
    let event = serde_json::from_reader(reader.take(length))?;
    stream.write_all(b"HTTP/1.1 202 Accepted\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")?;
    Ok(event)
}

#[test]
fn only_durations_are_shortened() {
    assert_eq!(
        shorten("a:rate2m[10m:15s] > 0.5 for: 1h\nb > 60 # seconds\n", FAST),
        "a:rate2m[20000ms:500ms] > 0.5 for: 120000ms\nb > 60 / 30\n"
    );
}
