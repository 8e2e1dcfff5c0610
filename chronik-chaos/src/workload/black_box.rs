//! Producers that use third-party client libraries, each in its own process. Their individual attempts are hidden; the
//! final outcome that they report for a record is checked against both library and cluster.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use chronik_check::history::{Action, Outcome, SendEnd, SendInvoke, Value};
use chronik_local::{LocalError, foreign, kafka};
use serde::{Deserialize, Serialize};

use super::producer::payload;
use super::{Clients, Progress, TOPIC, sleep_until};
use crate::cluster::NO_DNS;
use crate::output::stderr_line;
use crate::seed::Rng;

const PYTHON_PROGRAM: &str = include_str!("black_box.py");
const JAVA_PROGRAM: &str = include_str!("BlackBox.java");
/// The versions that the tests of this repository use, too.
const PACKAGES: &str = "confluent-kafka==2.16.1\nkafka-python==3.0.12\n";
/// Maximum number of records in flight.
const IN_FLIGHT_MAX: usize = 1 << 14;
const CLUSTER_CHECK_EVERY: Duration = Duration::from_millis(10);
/// Far above the numbers of our own producers.
pub(crate) const FIRST_BLACK_BOX_PRODUCER: u32 = 10_000;

/// A client library whose individual requests are not visible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Library {
    Librdkafka,
    /// librdkafka with default timeouts and linger. Idempotence is on, because the checker cannot see retries.
    LibrdkafkaDefaults,
    KafkaPython,
    /// The Java producer with default settings.
    Java,
}

impl Library {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Library::Librdkafka => "librdkafka",
            Library::LibrdkafkaDefaults => "librdkafka-defaults",
            Library::KafkaPython => "kafka-python",
            Library::Java => "java",
        }
    }

    /// Installs the library and returns its producer's command line; there is no outside network access inside a run.
    pub(crate) fn install(self) -> Result<Vec<String>, LocalError> {
        if self != Library::Java {
            let python = foreign::venv::python("black-box", PACKAGES)?;
            let python = python.display().to_string();
            return Ok([&python, "-c", PYTHON_PROGRAM, self.name()]
                .map(String::from)
                .to_vec());
        }

        let artifacts = [
            ("org.apache.kafka", "kafka-clients", kafka::VERSION),
            ("org.slf4j", "slf4j-nop", "1.7.36"),
        ];
        let jars = foreign::maven::class_path("black-box-jars", &artifacts)?;
        let dir = foreign::install_dir("black-box-java")?;
        foreign::install_once(&dir, JAVA_PROGRAM, || {
            let source = dir.join("BlackBox.java");
            fs::write(&source, JAVA_PROGRAM).map_err(LocalError::file("write", &source))?;
            foreign::run(
                "javac",
                Command::new("javac").args(["-cp", &jars]).arg(&source),
            )
            .map(drop)
        })?;

        let class_path = format!("{}:{jars}", dir.display());
        Ok(["java", "-Xmx256m", NO_DNS, "-cp", &class_path, "BlackBox"]
            .map(String::from)
            .to_vec())
    }
}

/// One process that sends to all partitions in turn.
pub(super) struct BlackBox {
    clients: Clients,
    proc: u32,
    producer: u32,
    library: Library,
    child: Child,
    input: ChildStdin,
    output: ChildStdout,
}

/// A record that awaits its response.
struct InFlight {
    op: u64,
    partition: i32,
    invoked_ns: u64,
}

impl BlackBox {
    /// Starts the process in the calling thread's network namespace.
    pub(super) fn start(
        clients: Clients,
        library: Library,
        number: u32,
        command: &[String],
    ) -> io::Result<BlackBox> {
        let bootstrap: Vec<&str> = clients
            .bootstrap
            .iter()
            .map(|node| node.address.as_str())
            .collect();
        let user = &clients.bootstrap[0].user;
        let properties = match library {
            Library::Java => user
                .credentials()
                .java_properties()
                .map_err(io::Error::other)?,
            _ => user.librdkafka_properties(),
        };

        let mut child = Command::new(&command[0])
            .args(&command[1..])
            .args([&bootstrap.join(","), TOPIC])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()?;
        let mut input = child.stdin.take().expect("the pipe was requested");
        let output = child.stdout.take().expect("the pipe was requested");

        // Unlike its arguments, a process's input is private. One that has already exited is reported at the end.
        let _ = writeln!(input, "{}", properties.expose());
        Ok(BlackBox {
            proc: clients.journal.next_proc(),
            producer: FIRST_BLACK_BOX_PRODUCER + number,
            clients,
            library,
            child,
            input,
            output,
        })
    }

    /// Sends until the load ends, then waits for the last responses.
    pub(super) fn run(self) {
        let BlackBox {
            clients,
            proc,
            producer,
            library,
            mut child,
            input,
            output,
        } = self;

        let (open, opened) = sync_channel(IN_FLIGHT_MAX);
        let reader = OutcomeReader {
            clients: clients.clone(),
            proc,
            opened,
            open: HashMap::new(),
        };

        std::thread::scope(|scope| {
            let outcomes = scope.spawn(|| reader.read_outcomes(output));
            scope.spawn(|| {
                // A process that has exited accepts no more input; its in-flight records stay open, which the checker
                // allows.
                let _ = send_all(&clients, (proc, producer), input, &open);
                drop(open);
            });

            // No library lets us check the cluster id of each connection, and all would keep retrying their records.
            // The run's watchers poll the same addresses, and notice when one leads to another cluster.
            while !outcomes.is_finished() {
                if let Some(text) = clients.bootstrap[0].user.wrong_cluster() {
                    _ = child.kill();
                    stderr_line(format!(
                        "ended the producer with {}: {text}",
                        library.name()
                    ));
                    break;
                }
                std::thread::sleep(CLUSTER_CHECK_EVERY);
            }
        });

        // Its output is closed, so it is about to exit.
        let ended = child.wait();
        if !ended.is_ok_and(|status| status.success()) {
            let name = library.name();
            clients
                .journal
                .note("black_box", &format!("the producer with {name} failed"));
        }

        clients.journal.record(
            proc,
            Action::ProcExit {
                node: None,
                expected: true,
            },
        );
    }
}

fn send_all(
    clients: &Clients,
    (proc, producer): (u32, u32),
    mut input: ChildStdin,
    open: &SyncSender<InFlight>,
) -> io::Result<()> {
    let every = Duration::from_secs_f64(1.0 / f64::from(clients.workload.black_box_rate));
    let partitions = i32::try_from(clients.partitions).expect("a topic has few partitions");
    let mut rng = Rng::new(clients.seed, &format!("black box {producer}"));
    let mut due = Instant::now();
    for index in 0u64.. {
        sleep_until(due, || clients.progress.producers_stop());
        if clients.progress.producers_stop() {
            break;
        }

        due = (due + every).max(Instant::now());
        let partition = i32::try_from(index % partitions.cast_unsigned() as u64)
            .expect("a topic has few partitions");
        let value = Value {
            producer,
            incarnation: partition.cast_unsigned(),
            seq: index / partitions.cast_unsigned() as u64,
        };
        let op = clients.journal.next_operation();
        let invoked_ns = clients.journal.clock.now_ns();
        let bytes = payload(clients, partition, value, invoked_ns, &mut rng);
        let invoke = SendInvoke {
            op,
            partition: clients.name_of(partition),
            value,
            wire: None,
            count: 1,
            acks: -1,
            transaction: None,
        };
        clients.journal.record(proc, Action::SendInvoke(invoke));

        let waiting = InFlight {
            op,
            partition,
            invoked_ns,
        };

        // The listener ends only when the process has.
        if open.send(waiting).is_err() {
            break;
        }

        let mut line = format!("{op} {partition} ");
        for byte in bytes {
            let _ = write!(line, "{byte:02x}");
        }

        line.push('\n');
        input.write_all(line.as_bytes())?;
    }

    Ok(())
}

/// Whether the name of a library's error says that its user was refused. Java has such a name for a failed TLS handshake
/// too, which an expired certificate justifies.
fn is_refusal(error: &str) -> bool {
    let error = error.to_ascii_lowercase();
    (error.contains("authentication") || error.contains("authorization"))
        && !error.contains("sslauth")
}

/// Reads the outcome of each record from the process.
struct OutcomeReader {
    clients: Clients,
    proc: u32,
    opened: Receiver<InFlight>,
    open: HashMap<u64, InFlight>,
}

impl OutcomeReader {
    fn read_outcomes(mut self, output: ChildStdout) {
        let mut has_ack = false;
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            let mut fields = line.split(' ');
            let op = fields.next().and_then(|field| field.parse::<u64>().ok());
            let (Some(op), Some(outcome)) = (op, fields.next()) else {
                continue;
            };

            let detail = fields.next().unwrap_or_default();
            let offset = detail.parse::<u64>().ok();
            if is_refusal(detail) {
                let text = format!("a black-box producer got {detail}");
                self.clients.bootstrap[0].user.note_refusal(text);
            }

            let opened = self.opened.try_iter().map(|open| (open.op, open));
            self.open.extend(opened);
            if let Some(open) = self.open.remove(&op) {
                let acked_offset = if outcome == "ok" { offset } else { None };
                self.end(&open, acked_offset);
                if acked_offset.is_some() && !has_ack {
                    has_ack = true;
                    self.clients.progress.note_first_black_box_ack();
                }
            }
        }
    }

    /// A failed record may still be in the log: the library does not say whether it was ever sent.
    fn end(&self, open: &InFlight, offset: Option<u64>) {
        let outcome = match offset {
            Some(_) => Outcome::Ok,
            None => Outcome::Info,
        };

        if let Some(offset) = offset {
            let progress: &Progress = &self.clients.progress;
            progress
                .of(open.partition)
                .acked(open.invoked_ns, offset + 1);
        }

        let end = SendEnd {
            op: open.op,
            outcome,
            partition: None,
            offset,
            leader_epoch: None,
            node: None,
            attempts: Vec::new(),
        };
        self.clients.journal.record(self.proc, Action::SendEnd(end));
    }
}
