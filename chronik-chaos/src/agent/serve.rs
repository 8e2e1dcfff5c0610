//! The agent's main loop: answers the tool's requests, and heals everything once the tool is gone.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::process::ChildStdin;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use super::broker::Broker;
use super::faults::Faults;
use super::protocol::{
    BrokerSpec, FAULTS, LastHeard, Request, Response, VERSION, encode, read_line,
};
use super::undo::{heal_host, identify_node};
use crate::output;
use crate::soak::Usage;

/// How often the deadlines are checked.
const TICK: Duration = Duration::from_millis(200);

struct Agent {
    faults: Faults,
    /// The soak measures often, and finding the broker is expensive.
    measured: Option<Broker>,
}

/// Serves one tool on standard input and output.
pub(crate) fn serve() -> Result<(), String> {
    let timer_input = Arc::new(OnceLock::new());
    let mut agent = Agent {
        faults: Faults::new(Arc::clone(&timer_input)),
        measured: None,
    };
    let last_heard = LastHeard::new();
    let of_reader = last_heard.clone();
    let (sender, requests) = sync_channel(1);
    thread::spawn(move || read_requests(&sender, &of_reader, &timer_input));

    while !last_heard.is_silent() {
        match requests.recv_timeout(TICK) {
            Ok(request) => {
                let response = agent.answer(request).unwrap_or_else(Response::Failed);
                output::line(encode(&response));
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return agent.faults.heal_all(),
        }
        agent.faults.heal_overdue();
    }

    agent.faults.heal_all()?;
    Err("the tool fell silent, so the agent has healed its faults".into())
}

/// Passes requests to the main thread. Stopping a broker may occupy that for minutes, so heartbeats are answered here.
fn read_requests(
    requests: &SyncSender<Request>,
    last_heard: &LastHeard,
    timer_input: &OnceLock<ChildStdin>,
) {
    let mut input = io::stdin().lock();
    while let Ok(Some(line)) = read_line(&mut input) {
        // A link that comes back too late must not deliver the faults that were waiting in it.
        if last_heard.is_silent() {
            return;
        }
        last_heard.note_message();
        if let Some(mut timer) = timer_input.get() {
            // If the timer process is gone, the next fault is refused.
            let _ = timer.write_all(&[0]);
        }

        match serde_json::from_str::<Request>(&line) {
            Ok(Request::Heartbeat) => output::line(encode(&Response::Heartbeat)),
            Ok(request) => {
                if requests.send(request).is_err() {
                    return;
                }
            }
            Err(error) => {
                output::line(encode(&Response::Failed(format!(
                    "invalid request: {error}"
                ))));
                return;
            }
        }
    }
}

impl Agent {
    fn answer(&mut self, request: Request) -> Result<Response, String> {
        Ok(match request {
            Request::Hello => Response::Hello { version: VERSION },
            Request::Heartbeat => Response::Heartbeat,
            Request::Locate(spec) => Response::Located(Broker::find(&spec)?.location),
            Request::Check(spec) => {
                let broker = Broker::find(&spec)?;
                let mut refusals = BTreeMap::new();
                for fault in FAULTS {
                    if let Err(reason) = self.faults.check(fault, &spec, &broker) {
                        refusals.insert(fault, reason);
                    }
                }
                Response::Checked(refusals)
            }
            Request::Measure(spec) => Response::Measured(self.measure_usage(&spec)?),
            Request::Resolve { broker, addresses } => {
                Response::Resolved(Broker::find(&broker)?.resolve_servers(&addresses)?)
            }
            Request::Inject {
                broker,
                action,
                deadline,
            } => Response::Injected(self.faults.inject(&broker, &action, deadline.0)?),
            Request::Heal(id) => Response::Healed(self.faults.heal(id)?),
            Request::HealHost {
                cluster_id,
                node_id,
                is_pod,
                is_listed,
                start_cmd,
            } => {
                let done = heal_host(
                    cluster_id.as_deref(),
                    node_id,
                    is_pod,
                    is_listed,
                    start_cmd.as_deref(),
                )?;
                Response::HealedHost(done)
            }
            Request::Identify { port } => Response::Identified(identify_node(port)),
        })
    }

    fn measure_usage(&mut self, spec: &BrokerSpec) -> Result<Usage, String> {
        let broker = match self.measured.take() {
            Some(broker) if broker.location.process.is_alive() => broker,
            _ => Broker::find(spec)?,
        };
        let usage = Usage::measure(broker.pid(), &broker.resolve_path(&broker.data_dirs[0]));
        self.measured = Some(broker);
        usage.ok_or_else(|| "the broker has exited".to_owned())
    }
}
