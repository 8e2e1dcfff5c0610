//! `agent`: generates load on this host for a `run --agents` started elsewhere, one run at a time.

use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use chronik_security::Secret;
use chronik_security::tls::{self, ClientAuth, TlsFiles};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use crate::cli::{AgentArguments, LoadArguments, OutputArguments, ProgressStyle};
use crate::client::read_properties;
use crate::clock::{unix_s, wall_now};
use crate::commands::run::run_plan;
use crate::distributed::{self, FILES, Hello, LoadShare, Request, Response};
use crate::error::BenchError;
use crate::exit::Exit;
use crate::load::StartBarrier;
use crate::output;
use crate::plan::Plan;
use crate::signals::Signals;

/// Idle timeout. The client polls several times a second; after this long without a request the load is stopped.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Shorter, because a silent stranger keeps every run waiting.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A connection with or without TLS.
trait Duplex: Read + Write {}

impl<T: Read + Write> Duplex for T {}

/// State of the work for the connected run.
enum Work {
    None,
    Load(Load),
    /// Directory of the result.
    Done(PathBuf),
}

struct Load {
    signals: Signals,
    start_barrier: Arc<StartBarrier>,
    thread: JoinHandle<Result<PathBuf, String>>,
}

pub(crate) fn run(arguments: &AgentArguments) -> Result<Exit, BenchError> {
    let failed = |problem: io::Error| {
        BenchError::CouldNotRun(format!("cannot listen on {}: {problem}", arguments.listen))
    };
    Signals::exit_immediately().map_err(failed)?;

    // A mistake in these files is reported now, not to the first run.
    read_properties(arguments.client_config.as_deref(), &[])?;
    let token = arguments
        .token_file
        .as_deref()
        .map(distributed::read_token)
        .transpose()?;
    let tls = tls_config(arguments)?;
    let listener = TcpListener::bind(&arguments.listen).map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    if !address.ip().is_loopback() && token.is_none() && !arguments.insecure {
        return Err(BenchError::Usage(format!(
            "any host that reaches {address} could use this agent; pass --token-file, --cert and --key, or --insecure"
        )));
    }

    output::line(&format!("listening on {address}"));
    loop {
        // Other clients wait in the listen backlog meanwhile.
        let (socket, caller) = listener.accept().map_err(failed)?;
        output::note(&format!("{caller} connected"));
        let mut work = Work::None;
        let Err(end) = admit(&socket, tls.clone(), token.as_ref())
            .and_then(|mut stream| serve(&mut stream, &mut work, arguments));
        work.end();
        let reason = tls::explain(&end).unwrap_or_else(|| end.to_string());
        output::note(&format!("{caller} disconnected: {reason}"));
    }
}

fn tls_config(arguments: &AgentArguments) -> Result<Option<Arc<ServerConfig>>, BenchError> {
    if arguments.cert.is_none() {
        return Ok(None);
    }
    let files = TlsFiles {
        cert: arguments.cert.clone(),
        key: arguments.key.clone(),
        ..TlsFiles::default()
    };
    Ok(Some(files.load()?.server_config(ClientAuth::None, &[])?))
}

/// Starts TLS and checks the caller's token.
fn admit<'a>(
    socket: &'a TcpStream,
    tls: Option<Arc<ServerConfig>>,
    token: Option<&Secret>,
) -> io::Result<Box<dyn Duplex + 'a>> {
    let set_timeouts = |timeout| {
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))
    };
    socket.set_nodelay(true)?;
    set_timeouts(HELLO_TIMEOUT)?;

    let mut stream: Box<dyn Duplex> = match tls {
        Some(config) => {
            let connection = ServerConnection::new(config).map_err(io::Error::other)?;
            Box::new(StreamOwned::new(connection, socket))
        }
        None => Box::new(socket),
    };
    let hello: Hello = distributed::read(&mut stream)?;
    if token.is_some() && token != hello.token.map(Secret::from).as_ref() {
        let reason = "wrong or missing token; pass the agent's token with --agent-token-file";
        distributed::write(&mut stream, &reject(reason.to_owned()))?;
        return Err(io::Error::other("wrong or missing token"));
    }

    distributed::write(&mut stream, &Response::Welcome)?;
    set_timeouts(IDLE_TIMEOUT)?;
    Ok(stream)
}

/// Serves requests until the connection closes.
fn serve(
    stream: &mut impl Duplex,
    work: &mut Work,
    arguments: &AgentArguments,
) -> io::Result<Infallible> {
    loop {
        match (distributed::read(stream)?, &*work) {
            (Request::Files, Work::Done(dir)) => send_files(stream, dir)?,
            (request, _) => distributed::write(stream, &work.handle(request, arguments))?,
        }
    }
}

fn send_files(stream: &mut impl Write, dir: &Path) -> io::Result<()> {
    let mut files = Vec::new();
    let mut lengths = [0; FILES.len()];
    for (name, length) in FILES.iter().zip(&mut lengths) {
        let file = File::open(dir.join(name))?;
        *length = file.metadata()?.len();
        files.push(file.take(*length));
    }

    distributed::write(stream, &Response::Files { lengths })?;
    for file in &mut files {
        io::copy(file, stream)?;
    }
    stream.flush()
}

impl Work {
    fn handle(&mut self, request: Request, arguments: &AgentArguments) -> Response {
        match (request, &*self) {
            (Request::Clock, _) => Response::Clock {
                unix_s: unix_s(wall_now()),
            },
            (Request::Load(share), Self::None | Self::Done(_)) => match plan(share, arguments) {
                Ok(plan) => {
                    *self = Self::Load(Load::prepare(plan, arguments.out.clone()));
                    Response::Preparing
                }
                Err(failed) => reject(output::chain(&failed)),
            },
            (Request::Start, Self::Load(load)) => {
                load.start_barrier.open();
                Response::Running
            }
            (Request::Stop, Self::Load(load)) => {
                load.signals.interrupt();
                self.progress()
            }
            (Request::Progress | Request::Stop, _) => self.progress(),
            (request, _) => reject(format!("unexpected request {request:?}")),
        }
    }

    fn progress(&mut self) -> Response {
        match std::mem::replace(self, Self::None) {
            Self::None => reject("no load is running".to_owned()),
            Self::Load(load) if load.thread.is_finished() => match load.join() {
                Ok(dir) => {
                    *self = Self::Done(dir);
                    Response::Done
                }
                Err(reason) => reject(reason),
            },
            Self::Load(load) => {
                let response = load.progress();
                *self = Self::Load(load);
                response
            }
            done @ Self::Done(_) => {
                *self = done;
                Response::Done
            }
        }
    }

    /// Stops the load generator after the client has disconnected.
    fn end(self) {
        let Self::Load(load) = self else {
            return;
        };
        while !load.thread.is_finished() {
            load.signals.interrupt();
            load.start_barrier.open();
            thread::sleep(POLL_INTERVAL);
        }
    }
}

impl Load {
    fn prepare(mut plan: Plan, out: PathBuf) -> Self {
        let signals = Signals::default();
        let start_barrier = Arc::new(StartBarrier::default());
        plan.start_barrier = Some(Arc::clone(&start_barrier));
        let output = OutputArguments {
            name: "agent".to_owned(),
            out,
            json: None,
            csv: false,
            progress: ProgressStyle::Auto,
            tui: false,
        };

        let thread = thread::spawn({
            let signals = signals.clone();
            move || match run_plan(&plan, &output, None, &signals) {
                Ok(done) => Ok(done.dir),
                Err(failed) => Err(output::chain(&failed)),
            }
        });

        Self {
            signals,
            start_barrier,
            thread,
        }
    }

    fn progress(&self) -> Response {
        match (
            self.start_barrier.is_reached(),
            self.start_barrier.is_open(),
        ) {
            (false, _) => Response::Preparing,
            (true, false) => Response::Ready,
            (true, true) => Response::Running,
        }
    }

    fn join(self) -> Result<PathBuf, String> {
        let outcome = self.thread.join();
        outcome.unwrap_or_else(|_| Err("the load generator thread panicked".to_owned()))
    }
}

fn plan(share: LoadShare, own: &AgentArguments) -> Result<Plan, BenchError> {
    let mut load = LoadArguments {
        client_config: own.client_config.clone(),
        context: own.context.clone(),
        owner: share.owner,
        ..distributed::parse(&share.args)?
    };
    // The credentials of a context go only to its own brokers, whichever the caller names.
    if let Some(brokers) = &own.context.resolved.brokers {
        load.bootstrap_servers.clone_from(brokers);
    }
    if share.cluster_id.is_some() {
        load.context.resolved.cluster_id = share.cluster_id;
    }

    let mut plan = Plan::of(&distributed::share_of(load, share.index, share.generators))?;
    plan.is_prepared = true;
    Ok(plan)
}

fn reject(reason: String) -> Response {
    Response::Rejected { reason }
}
