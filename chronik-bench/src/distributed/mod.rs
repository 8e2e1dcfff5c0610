//! Runs one load from several hosts: an agent on each generates its share, and this program merges the results.

mod arguments;
mod frame;
mod merge;
mod sum;

pub(crate) use arguments::{is_harmless_property, parse, share_of};
pub(crate) use frame::{read, write};

use std::fs::{self, File};
use std::io::{self, Read};
use std::num::NonZeroU32;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use chronik_security::Secret;
use chronik_security::credentials::{Connector, Credentials};
use chronik_security::tls::{Stream, TlsFiles};
use serde::{Deserialize, Serialize};

use self::merge::Part;
use crate::audit::{Entry, Light};
use crate::cli::{AgentsArguments, OutputArguments};
use crate::clock::{unix_s, wall_now};
use crate::commands::run::FinishedRun;
use crate::error::BenchError;
use crate::output;
use crate::plan::Plan;
use crate::report;
use crate::safety::{self, Owner};
use crate::signals::Signals;
use crate::store;
use crate::topic::Cluster;

/// The files of a result's folder that are needed to merge it.
pub(crate) const FILES: [&str; 4] = [
    "result.json",
    "intervals.ndjson",
    "latency.hlog",
    "hosts.ndjson",
];
/// Several times the size of a day of per-second rows.
const FILE_BYTES_MAX: u64 = 4 << 30;
/// The slowest transfer of such a file that is waited for.
const BYTES_PER_SECOND_MIN: u64 = 100 << 10;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const CLOCK_PROBES: usize = 16;

/// The first message of a connection. It is not `Debug`, so that the token cannot be printed.
#[derive(Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) token: Option<String>,
}

/// Share `index` of the load that `args` describe.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LoadShare {
    pub(crate) args: Vec<String>,
    pub(crate) index: u32,
    pub(crate) generators: NonZeroU32,
    pub(crate) owner: Owner,
    /// The cluster that has passed the safety checks. On the agent's host, its address may lead to another one.
    pub(crate) cluster_id: Option<String>,
}

/// Requests from a run to its agents. Each has one response.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Request {
    Clock,
    /// Prepare to run a share of a load.
    Load(LoadShare),
    Start,
    Progress,
    /// Stop gracefully, or immediately if sent again.
    Stop,
    Files,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Response {
    Welcome,
    Clock {
        unix_s: f64,
    },
    Preparing,
    Ready,
    Running,
    Done,
    /// The contents of [`FILES`] follow, with these lengths in bytes.
    Files {
        lengths: [u64; FILES.len()],
    },
    Rejected {
        reason: String,
    },
}

struct Agent<'a> {
    address: &'a str,
    stream: Stream,
    clock: ClockOffset,
}

/// How far the wall clock of an agent is ahead of ours.
#[derive(Clone, Copy, Debug)]
struct ClockOffset {
    offset_s: f64,
    /// Maximum error of the offset: half of the shortest round trip.
    error_s: f64,
}

/// Runs a load on all agents at once and stores one merged result.
pub(crate) fn run(
    arguments: &AgentsArguments,
    plan: &Plan,
    output: &OutputArguments,
    signals: &Signals,
) -> Result<FinishedRun, BenchError> {
    // This process creates the topics, watches the disks and cleans up for all agents.
    let cluster = Cluster::connect(&plan.bootstrap, &plan.client)?;
    safety::prepare_load(plan, &cluster, signals)?;

    let tls = arguments.agent_ca.clone().map(|ca| TlsFiles {
        ca: Some(ca),
        ..TlsFiles::default()
    });
    let connector = Connector::new(Credentials { tls, sasl: None })?;
    let token = arguments
        .agent_token_file
        .as_deref()
        .map(read_token)
        .transpose()?;
    let mut agents: Vec<Agent<'_>> = arguments
        .addresses
        .iter()
        .map(|address| Agent::connect(address, &connector, token.as_ref()))
        .collect::<Result<_, _>>()?;
    let clocks: Vec<String> = agents.iter().map(Agent::describe_clock).collect();
    clocks.iter().for_each(|clock| output::note(clock));
    prepare(&mut agents, plan, cluster.id().as_deref())?;
    await_all(&mut agents, signals, |response| {
        matches!(response, Response::Preparing)
    })?;
    for agent in &mut agents {
        agent.send(&Request::Start)?;
    }
    for agent in &mut agents {
        agent.receive()?;
    }
    output::note("load started; each agent prints its own progress");
    await_all(&mut agents, signals, |response| {
        matches!(response, Response::Running)
    })?;

    let dir = store::create_dir(&output.out, &output.name, wall_now())?;
    let mut parts = Vec::new();
    for (number, agent) in agents.iter_mut().enumerate() {
        parts.push(agent.collect(&dir.join(format!("generator-{}", number + 1)))?);
    }
    if parts.iter().all(Part::is_complete) {
        merge::check_overlap(&parts)?;
    }
    let mut data = merge::merge(&parts, &output.name)?;
    merge::check_offsets(&mut data.result, &parts);
    data.result.argv = crate::cli::argv();
    data.result.audit.entries.push(Entry {
        name: "clocks of generators".to_owned(),
        light: Light::Green,
        detail: clocks.join("; "),
        advice: None,
    });
    merge::write(&dir, &data)?;
    if output.csv {
        report::write_csv(&dir)?;
    }
    Ok(FinishedRun {
        result: data.result,
        dir,
    })
}

pub(crate) fn read_token(path: &Path) -> Result<Secret, BenchError> {
    Secret::read(path).map_err(BenchError::file("read the token in", path))
}

fn prepare(
    agents: &mut [Agent<'_>],
    plan: &Plan,
    cluster_id: Option<&str>,
) -> Result<(), BenchError> {
    let generators = u32::try_from(agents.len())
        .ok()
        .and_then(NonZeroU32::new)
        .ok_or_else(|| BenchError::Usage("--agents lists no agent".to_owned()))?;
    let mut args = arguments::of_this_command();
    args.push(format!("--bootstrap-servers={}", plan.bootstrap));

    let tuning = plan.client.tuning();
    args.extend(tuning.map(|(key, value)| format!("-X{key}={value}")));
    for (index, agent) in (0..).zip(agents.iter_mut()) {
        agent.call(&Request::Load(LoadShare {
            args: args.clone(),
            index,
            generators,
            owner: plan.owner,
            cluster_id: cluster_id.map(str::to_owned),
        }))?;
    }

    Ok(())
}

/// Polls until no agent is busy. If one agent fails, the load ends and the connections to all others are closed.
fn await_all(
    agents: &mut [Agent<'_>],
    signals: &Signals,
    is_busy: fn(&Response) -> bool,
) -> Result<(), BenchError> {
    loop {
        let request = if signals.take_interrupt() {
            Request::Stop
        } else {
            Request::Progress
        };
        let mut is_over = true;
        for agent in agents.iter_mut() {
            is_over &= !is_busy(&agent.call(&request)?);
        }
        if is_over {
            return Ok(());
        }
        thread::sleep(POLL_INTERVAL);
    }
}

impl<'a> Agent<'a> {
    fn connect(
        address: &'a str,
        connector: &Connector,
        token: Option<&Secret>,
    ) -> Result<Self, BenchError> {
        let stream = connector
            .connect(address, REQUEST_TIMEOUT)
            .map_err(io::Error::other);
        let mut agent = Self {
            address,
            stream: stream.map_err(BenchError::agent(address))?,
            clock: ClockOffset {
                offset_s: 0.0,
                error_s: f64::INFINITY,
            },
        };

        let token = token.map(|token| token.expose().to_owned());
        agent.send(&Hello { token })?;
        agent.receive()?;
        for _ in 0..CLOCK_PROBES {
            let sent_s = unix_s(wall_now());
            let begin = Instant::now();
            let response = agent.call(&Request::Clock)?;
            let error_s = begin.elapsed().as_secs_f64() / 2.0;
            let Response::Clock { unix_s } = response else {
                return Err(agent.unexpected(&response));
            };
            if error_s < agent.clock.error_s {
                let offset_s = unix_s - sent_s - error_s;
                agent.clock = ClockOffset { offset_s, error_s };
            }
        }

        Ok(agent)
    }

    fn describe_clock(&self) -> String {
        format!(
            "clock of {}: {:+.3} ms +- {:.3} ms",
            self.address,
            self.clock.offset_s * 1e3,
            self.clock.error_s * 1e3
        )
    }

    fn call(&mut self, request: &Request) -> Result<Response, BenchError> {
        self.send(request)?;
        self.receive()
    }

    fn send(&mut self, request: &impl Serialize) -> Result<(), BenchError> {
        self.stream.set_deadline(Instant::now() + REQUEST_TIMEOUT);
        write(&mut self.stream, request).map_err(BenchError::agent(self.address))
    }

    fn receive(&mut self) -> Result<Response, BenchError> {
        match read(&mut self.stream).map_err(BenchError::agent(self.address))? {
            Response::Rejected { reason } => Err(BenchError::CouldNotRun(format!(
                "agent {}: {reason}",
                self.address
            ))),
            response => Ok(response),
        }
    }

    fn unexpected(&self, response: &Response) -> BenchError {
        BenchError::CouldNotRun(format!(
            "unexpected response from agent {}: {response:?}",
            self.address
        ))
    }

    /// Copies the result of this agent and shifts its times to the local clock.
    fn collect(&mut self, dir: &Path) -> Result<Part, BenchError> {
        fs::create_dir_all(dir).map_err(BenchError::file("create the directory", dir))?;
        let response = self.call(&Request::Files)?;
        let Response::Files { lengths } = response else {
            return Err(self.unexpected(&response));
        };

        for (name, length) in FILES.iter().zip(lengths) {
            let path = dir.join(name);
            let mut file = File::create(&path).map_err(BenchError::file("create", &path))?;
            let allowed = REQUEST_TIMEOUT
                + Duration::from_secs(length.min(FILE_BYTES_MAX) / BYTES_PER_SECOND_MIN);
            self.stream.set_deadline(Instant::now() + allowed);
            let mut body = (&mut self.stream).take(length.min(FILE_BYTES_MAX));
            let copied = io::copy(&mut body, &mut file).map_err(BenchError::agent(self.address))?;
            if copied < length {
                let cut = io::Error::from(io::ErrorKind::UnexpectedEof);
                return Err(BenchError::agent(self.address)(cut));
            }
        }

        let mut part = Part::read(dir.to_path_buf())?;
        part.started_unix_s -= self.clock.offset_s;
        Ok(part)
    }
}
