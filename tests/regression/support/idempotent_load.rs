//! Idempotent producers in other processes, and the log of their acknowledgements.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;

use chronik_local::Cluster;
use chronik_security::credentials::Credentials;

use crate::support::{JAVA_CLIENTS, java, python};

/// Records per second, partition and client.
const RATE: &str = "50";
/// Clients give up after two minutes, and closing waits for that.
const BOUND: Duration = Duration::from_secs(200);
/// Number of acknowledgements that may queue up while a test thread starts a node.
const LINES: usize = 1 << 20;

/// A producer in another process.
pub(crate) struct Load {
    pub(crate) name: &'static str,
    child: Child,
    input: ChildStdin,
    lines: Receiver<String>,
    ack_log: AckLog,
}

/// A producer's final report.
#[derive(Default)]
pub(crate) struct AckLog {
    pub(crate) name: &'static str,
    /// The offset of each acknowledged record, by partition and number.
    pub(crate) acks: HashMap<(i32, u64), i64>,
    pub(crate) sent: u64,
}

impl Load {
    /// Starts one producer per library, and waits until each has had a record acknowledged.
    pub(crate) fn of_all(cluster: &Cluster, topic: &str, partitions: i32) -> Vec<Load> {
        let libraries = ["librdkafka", "java", "kafka-python"];
        let bootstrap = cluster.bootstrap();
        let plaintext = Credentials::default();
        Load::of_all_with(libraries, &bootstrap, &plaintext, topic, partitions)
    }

    /// The same with TLS and SCRAM. A name is that of a library, and may go on after a slash.
    pub(crate) fn of_all_with(
        names: [&'static str; 3],
        bootstrap: &str,
        credentials: &Credentials,
        topic: &str,
        partitions: i32,
    ) -> Vec<Load> {
        let mut loads =
            names.map(|name| Load::spawn(name, bootstrap, credentials, topic, partitions));
        loads.iter_mut().for_each(Load::await_first_ack);
        loads.into()
    }

    pub(crate) fn start(
        name: &'static str,
        cluster: &Cluster,
        topic: &str,
        partitions: i32,
    ) -> Load {
        Load::spawn(
            name,
            &cluster.bootstrap(),
            &Credentials::default(),
            topic,
            partitions,
        )
    }

    pub(crate) fn spawn(
        name: &'static str,
        bootstrap: &str,
        credentials: &Credentials,
        topic: &str,
        partitions: i32,
    ) -> Load {
        let (mut command, properties) = match name.split('/').next().unwrap() {
            "java" => {
                let properties = credentials.java_properties().unwrap();
                (
                    java(JAVA_CLIENTS[1], "IdempotentLoad"),
                    properties.expose().to_owned(),
                )
            }
            library => {
                let mut script = python("idempotent_load.py");
                script.arg(library.replace("librdkafka", "confluent"));
                let properties = credentials.kafka_properties().into_iter();
                let lines =
                    properties.map(|(key, value)| [key, "=", value.expose(), "\n"].concat());
                (script, lines.collect())
            }
        };

        let mut child = command
            .args([bootstrap, topic, &partitions.to_string(), RATE])
            .arg(name)
            .env("CLIENT_PROPERTIES", properties)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("the client starts");
        let input = child.stdin.take().expect("a pipe");
        let output = child.stdout.take().expect("a pipe");
        let (sender, lines) = sync_channel(LINES);
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    return;
                }
            }
        });

        Load {
            name,
            child,
            input,
            lines,
            ack_log: AckLog {
                name,
                ..AckLog::default()
            },
        }
    }

    pub(crate) fn await_first_ack(&mut self) {
        while self.ack_log.acks.is_empty() {
            self.read_output_line();
        }
    }

    /// Waits for further acknowledgements: about a second's worth with six partitions.
    pub(crate) fn await_progress(&mut self) {
        while let Ok(line) = self.lines.try_recv() {
            self.record(&line);
        }
        (0..300).for_each(|_| self.read_output_line());
    }

    /// Ends the load; nothing may have failed, and everything that was sent is acknowledged.
    pub(crate) fn stop(mut self) -> AckLog {
        writeln!(self.input, "stop").expect("the client reads its input");
        while self.ack_log.sent == 0 {
            self.read_output_line();
        }

        let _ = self.child.wait();
        println!(
            "{}: {} sent, {} acknowledged",
            self.name,
            self.ack_log.sent,
            self.ack_log.acks.len()
        );
        assert_eq!(
            self.ack_log.acks.len() as u64,
            self.ack_log.sent,
            "{}",
            self.name
        );
        std::mem::take(&mut self.ack_log)
    }

    fn read_output_line(&mut self) {
        let line = self
            .lines
            .recv_timeout(BOUND)
            .unwrap_or_else(|late| panic!("{}: {late}", self.name));
        self.record(&line);
    }

    fn record(&mut self, line: &str) {
        let words: Vec<&str> = line.split(' ').collect();
        match words[..] {
            ["ack", partition, number, offset] => {
                let place = (partition.parse().unwrap(), number.parse().unwrap());
                let before = self.ack_log.acks.insert(place, offset.parse().unwrap());
                assert_records_eq!(before, None, "{}: {line} again", self.name);
            }
            ["sent", sent, "failed", failed] => {
                assert_eq!(failed, "0", "{}: {line}", self.name);
                self.ack_log.sent = sent.parse().unwrap();
            }
            _ => panic!("{}: {line}", self.name),
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        // It has ended, unless the test has failed.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
