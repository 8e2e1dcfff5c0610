//! Runs one load from several hosts: an agent on each generates its share, and this program merges the results.

mod frame;
mod words;

pub(crate) use frame::{read, write};
pub(crate) use words::{parse, share_of};

use std::fs::{self, File};
use std::io::{self, Read};
use std::net::{TcpStream, ToSocketAddrs};
use std::num::NonZeroU32;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::audit::{Entry, Light};
use crate::cli::OutputArguments;
use crate::clock::{unix_s, wall_now};
use crate::commands::merge::{self, Part};
use crate::commands::run::{Done, topics};
use crate::error::BenchError;
use crate::output;
use crate::plan::Plan;
use crate::report;
use crate::secrets;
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
const ANSWER_BOUND: Duration = Duration::from_secs(20);
const LOOK_EVERY: Duration = Duration::from_millis(200);
const CLOCK_QUESTIONS: usize = 16;

/// Requests from a run to its agents. Each has one response.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Question {
    Clock,
    /// Prepare to run share `index` of this load.
    Load {
        words: Vec<String>,
        index: u32,
        generators: NonZeroU32,
    },
    Start,
    Progress,
    /// Stop gracefully, or immediately if sent again.
    Stop,
    Files,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Answer {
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
    Refused {
        why: String,
    },
}

struct Agent<'a> {
    address: &'a str,
    stream: TcpStream,
    clock: ClockOffset,
}

/// How far the wall clock of an agent is ahead of ours.
#[derive(Clone, Copy, Debug)]
struct ClockOffset {
    offset_s: f64,
    /// Maximum error of the offset: half of the shortest round trip.
    bound_s: f64,
}

/// Runs a load on all agents at once and stores one merged result.
pub(crate) fn run(
    addresses: &[String],
    plan: &Plan,
    output: &OutputArguments,
    signals: &Signals,
) -> Result<Done, BenchError> {
    // Create the topics here, or the agent that creates them would treat all records in them as its own.
    topics(plan, &Cluster::connect(&plan.bootstrap, &plan.client)?)?;
    let mut agents: Vec<Agent<'_>> = addresses
        .iter()
        .map(|address| Agent::connect(address))
        .collect::<Result<_, _>>()?;
    let clocks: Vec<String> = agents.iter().map(Agent::describe_clock).collect();
    clocks.iter().for_each(|clock| output::note(clock));
    prepare(&mut agents, plan)?;
    await_all(&mut agents, signals, |answer| {
        matches!(answer, Answer::Preparing)
    })?;
    for agent in &mut agents {
        agent.send(&Question::Start)?;
    }
    for agent in &mut agents {
        agent.hear()?;
    }
    output::note("the load began; each agent shows how it goes");
    await_all(&mut agents, signals, |answer| {
        matches!(answer, Answer::Running)
    })?;

    let dir = store::create_dir(&output.out, &output.name, wall_now())?;
    let mut parts = Vec::new();
    for (number, agent) in agents.iter_mut().enumerate() {
        parts.push(agent.collect(&dir.join(format!("generator-{}", number + 1)))?);
    }
    if parts.iter().all(Part::is_complete) {
        merge::check_overlap(&parts)?;
    }
    let mut story = merge::merge(&parts, &output.name)?;
    merge::check_offsets(&mut story.result, &parts);
    story.result.argv = secrets::redacted_argv();
    story.result.audit.entries.push(Entry {
        name: "clocks of generators".to_owned(),
        light: Light::Green,
        detail: clocks.join("; "),
    });
    merge::write(&dir, &story)?;
    if output.csv {
        report::write_csv(&dir)?;
    }
    Ok(Done {
        result: story.result,
        dir,
    })
}

fn prepare(agents: &mut [Agent<'_>], plan: &Plan) -> Result<(), BenchError> {
    let generators = u32::try_from(agents.len())
        .ok()
        .and_then(NonZeroU32::new)
        .ok_or_else(|| BenchError::Usage("--agents lists no agent".to_owned()))?;
    let mut words = words::of_this_command();
    words.push(format!("--bootstrap-servers={}", plan.bootstrap));
    for (index, agent) in (0..).zip(agents.iter_mut()) {
        agent.ask(&Question::Load {
            words: words.clone(),
            index,
            generators,
        })?;
    }
    Ok(())
}

/// Polls until no agent is busy. If one agent fails, the load ends and the connections to all others are closed.
fn await_all(
    agents: &mut [Agent<'_>],
    signals: &Signals,
    is_busy: fn(&Answer) -> bool,
) -> Result<(), BenchError> {
    loop {
        let question = match signals.take_interrupt() {
            true => Question::Stop,
            false => Question::Progress,
        };
        let mut is_over = true;
        for agent in agents.iter_mut() {
            is_over &= !is_busy(&agent.ask(&question)?);
        }
        if is_over {
            return Ok(());
        }
        thread::sleep(LOOK_EVERY);
    }
}

impl<'a> Agent<'a> {
    fn connect(address: &'a str) -> Result<Self, BenchError> {
        let mut agent = Self {
            address,
            stream: connect(address).map_err(BenchError::agent(address))?,
            clock: ClockOffset {
                offset_s: 0.0,
                bound_s: f64::INFINITY,
            },
        };
        for _ in 0..CLOCK_QUESTIONS {
            let asked_s = unix_s(wall_now());
            let begin = Instant::now();
            let answer = agent.ask(&Question::Clock)?;
            let bound_s = begin.elapsed().as_secs_f64() / 2.0;
            let Answer::Clock { unix_s } = answer else {
                return Err(agent.out_of_turn(&answer));
            };
            if bound_s < agent.clock.bound_s {
                let offset_s = unix_s - asked_s - bound_s;
                agent.clock = ClockOffset { offset_s, bound_s };
            }
        }
        Ok(agent)
    }

    fn describe_clock(&self) -> String {
        format!(
            "clock of {}: {:+.3} ms +- {:.3} ms",
            self.address,
            self.clock.offset_s * 1e3,
            self.clock.bound_s * 1e3
        )
    }

    fn ask(&mut self, question: &Question) -> Result<Answer, BenchError> {
        self.send(question)?;
        self.hear()
    }

    fn send(&mut self, question: &Question) -> Result<(), BenchError> {
        write(&mut self.stream, question).map_err(BenchError::agent(self.address))
    }

    fn hear(&mut self) -> Result<Answer, BenchError> {
        match read(&mut self.stream).map_err(BenchError::agent(self.address))? {
            Answer::Refused { why } => Err(BenchError::CouldNotRun(format!(
                "agent {}: {why}",
                self.address
            ))),
            answer => Ok(answer),
        }
    }

    fn out_of_turn(&self, answer: &Answer) -> BenchError {
        BenchError::CouldNotRun(format!(
            "agent {} answered out of turn: {answer:?}",
            self.address
        ))
    }

    /// Copies the result of this agent and shifts its times to the local clock.
    fn collect(&mut self, dir: &Path) -> Result<Part, BenchError> {
        fs::create_dir_all(dir).map_err(BenchError::file("make the folder", dir))?;
        let answer = self.ask(&Question::Files)?;
        let Answer::Files { lengths } = answer else {
            return Err(self.out_of_turn(&answer));
        };
        for (name, length) in FILES.iter().zip(lengths) {
            let path = dir.join(name);
            let mut file = File::create(&path).map_err(BenchError::file("create", &path))?;
            let mut body = (&self.stream).take(length.min(FILE_BYTES_MAX));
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

/// Connects to the first resolved address that accepts the connection.
fn connect(address: &str) -> io::Result<TcpStream> {
    let mut outcome = Err(io::Error::from(io::ErrorKind::NotFound));
    for found in address.to_socket_addrs()? {
        outcome = TcpStream::connect_timeout(&found, ANSWER_BOUND);
        if outcome.is_ok() {
            break;
        }
    }
    let stream = outcome?;
    bound(&stream, ANSWER_BOUND)?;
    Ok(stream)
}

/// Sets the read and write timeouts, and disables Nagle's algorithm so that small messages are sent at once.
pub(crate) fn bound(stream: &TcpStream, max_wait: Duration) -> io::Result<()> {
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(max_wait))?;
    stream.set_write_timeout(Some(max_wait))
}
