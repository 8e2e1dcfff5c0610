//! A broker process that can be stopped, killed, paused, restarted and asked whether it is ready.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::chronik::environment_name;
use crate::error::LocalError;
use crate::log_check;
use crate::probe::{self, Endpoint};
use crate::process::{Launch, Process, Sample};
use crate::wait;

/// Allows for draining, a final fsync and, for Kafka, a graceful shutdown of all its threads.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// A Chronik or Kafka node; dropping it kills the process but keeps its data.
#[derive(Debug)]
pub struct Node {
    launch: Launch,
    kafka: Endpoint,
    admin: Option<Endpoint>,
    data_dir: PathBuf,
    ready_timeout: Duration,
    process: Option<Process>,
    time_to_serve: Duration,
}

impl Node {
    /// Creates a node without starting it.
    pub(crate) fn new(
        launch: Launch,
        kafka: Endpoint,
        admin: Option<Endpoint>,
        data_dir: PathBuf,
        ready_timeout: Duration,
    ) -> Self {
        Self {
            launch,
            kafka,
            admin,
            data_dir,
            ready_timeout,
            process: None,
            time_to_serve: Duration::ZERO,
        }
    }

    /// Returns the `bootstrap.servers` value.
    pub fn bootstrap(&self) -> String {
        self.kafka.address.to_string()
    }

    pub fn kafka_address(&self) -> SocketAddr {
        self.kafka.address
    }

    /// Apache Kafka has no admin port.
    pub fn admin_address(&self) -> Option<SocketAddr> {
        self.admin.as_ref().map(|admin| admin.address)
    }

    /// The default Kafka listener, with the administrator's credentials if it is secured.
    pub fn kafka_endpoint(&self) -> &Endpoint {
        &self.kafka
    }

    /// The admin port, with the administrator's certificate if it is secured.
    pub fn admin_endpoint(&self) -> Option<&Endpoint> {
        self.admin.as_ref()
    }

    /// Changes how the node is probed, to follow a change of its settings.
    pub fn set_endpoints(&mut self, kafka: Endpoint, admin: Endpoint) {
        (self.kafka, self.admin) = (kafka, Some(admin));
    }

    /// The address of a named Kafka listener.
    pub fn listener(&self, name: &str) -> SocketAddr {
        let variable = environment_name(&format!("listener.{name}.listen"));
        let setting = self
            .launch
            .environment
            .iter()
            .rfind(|(known, _)| *known == variable);
        let address = setting.and_then(|(_, address)| address.parse().ok());
        address.expect("the node has this listener")
    }

    /// Sets a key of a Chronik node's configuration from the next start on.
    pub fn set(&mut self, key: &str, value: &str) {
        self.set_program(
            self.launch.program.clone(),
            &[(&environment_name(key), value)],
        );
    }

    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    pub fn log(&self) -> &Path {
        &self.launch.log
    }

    /// Replaces the program, and sets environment variables, from the next start on.
    pub fn set_program(&mut self, program: PathBuf, variables: &[(&str, &str)]) {
        self.launch.program = program;
        let environment = &mut self.launch.environment;
        for (name, value) in variables {
            environment.retain(|(known, _)| known != name);
            environment.push(((*name).to_owned(), (*value).to_owned()));
        }
    }

    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::pid)
    }

    /// Time from `exec` to the first Kafka response, for the latest start.
    pub fn time_to_serve(&self) -> Duration {
        self.time_to_serve
    }

    /// Waits for a condition on this node; fails immediately if its process exits meanwhile.
    pub fn await_condition(
        &mut self,
        condition: &'static str,
        is_met: impl Fn() -> bool,
    ) -> Result<(), LocalError> {
        let process = self.process.as_mut().expect("the node was started");
        let outcome = wait::until(condition, self.ready_timeout, || {
            if is_met() {
                return Some(None);
            }
            process.exit_status().map(Some)
        });

        let launch = &self.launch;
        match outcome {
            Ok(None) => Ok(()),
            Ok(Some(status)) => Err(LocalError::Died {
                name: launch.name.clone(),
                condition,
                status,
                log: launch.log.clone(),
                tail: launch.log_tail(),
            }),
            Err(timed_out) => Err(LocalError::NotReady {
                condition,
                timeout: timed_out.timeout,
                readiness: self
                    .readiness()
                    .map(|(_, readiness)| readiness)
                    .unwrap_or_default(),
                log: launch.log.clone(),
                tail: launch.log_tail(),
            }),
        }
    }

    pub fn is_running(&mut self) -> bool {
        self.process
            .as_mut()
            .is_some_and(|process| process.exit_status().is_none())
    }

    pub fn sample(&self) -> Result<Sample, LocalError> {
        self.running().sample()
    }

    /// Sends SIGTERM without waiting for the exit; does nothing if the node is not running.
    pub fn request_stop(&self) -> Result<(), LocalError> {
        match &self.process {
            Some(process) => process.request_stop(),
            None => Ok(()),
        }
    }

    /// Sends SIGTERM and waits for a graceful shutdown; a non-zero exit status is an error.
    pub fn stop(&mut self) -> Result<Duration, LocalError> {
        self.request_stop()?;
        self.await_stopped()
    }

    /// Waits for the graceful shutdown of a node that was asked to stop, if it is running.
    pub fn await_stopped(&mut self) -> Result<Duration, LocalError> {
        let Some(mut process) = self.process.take() else {
            return Ok(Duration::ZERO);
        };

        let begin = Instant::now();
        let status = process.await_exit(STOP_TIMEOUT)?;
        // The Java launcher exits with 143 after a graceful shutdown on SIGTERM.
        if status.success() || status.code() == Some(143) {
            return Ok(begin.elapsed());
        }

        Err(LocalError::Command {
            what: format!("stopping {}", self.launch.name),
            status,
            output: self.launch.log_tail(),
        })
    }

    /// Sends SIGKILL: data not yet written to disk is lost.
    pub fn kill(&mut self) -> Result<(), LocalError> {
        if let Some(mut process) = self.process.take() {
            process.kill()?;
        }
        Ok(())
    }

    pub fn pause(&self) -> Result<(), LocalError> {
        self.running().pause()
    }

    pub fn resume(&self) -> Result<(), LocalError> {
        self.running().resume()
    }

    /// Removes the data of a node that does not run.
    pub fn wipe(&mut self) -> Result<(), LocalError> {
        assert!(
            self.process.is_none(),
            "{} is still running",
            self.launch.name
        );
        match fs::remove_dir_all(&self.data_dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other.map_err(LocalError::file("remove", &self.data_dir)),
        }
    }

    /// Starts a stopped node with the same ports and data. Returns once it serves and reports ready.
    pub fn start(&mut self) -> Result<(), LocalError> {
        self.spawn()?;
        self.await_ready()
    }

    /// Starts a stopped node without waiting for it.
    pub fn spawn(&mut self) -> Result<(), LocalError> {
        assert!(
            self.process.is_none(),
            "{} is already running",
            self.launch.name
        );
        self.process = Some(self.launch.spawn()?);
        Ok(())
    }

    /// Waits until the node responds to Kafka requests, ready or not.
    pub fn await_listening(&mut self) -> Result<(), LocalError> {
        let kafka = self.kafka.clone();
        self.await_condition("the first Kafka response", move || {
            probe::serves_kafka(&kafka)
        })
    }

    /// Waits until the node serves Kafka requests and its admin port, if it has one, reports ready.
    pub fn await_ready(&mut self) -> Result<(), LocalError> {
        self.await_listening()?;
        self.time_to_serve = self.running().started().elapsed();
        if let Some(admin) = self.admin.clone() {
            self.await_condition("readiness", move || {
                probe::http_ok(&admin, "/readyz").is_some()
            })?;
        }
        Ok(())
    }

    /// Returns the `/readyz` result: whether the node is ready, and the text with its reasons. `None` if it does not
    /// respond.
    pub fn readiness(&self) -> Option<(bool, String)> {
        let (status, body) = probe::http(self.admin.as_ref()?, "/readyz").ok()?;
        Some((status == 200, body))
    }

    /// Returns this node's error and panic lines that do not match `expected`.
    pub fn unexpected_errors(&self, expected: &[&str]) -> Result<Vec<String>, LocalError> {
        log_check::unexpected(&self.launch.log, expected)
    }

    fn running(&self) -> &Process {
        self.process.as_ref().expect("the node was started")
    }
}
