//! `agent`: generates load on this host for a `run --agents` started elsewhere, one run at a time.

use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Read};
use std::net::{TcpListener, TcpStream};
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::cli::{AgentArguments, OutputArguments, ProgressStyle};
use crate::clock::{unix_s, wall_now};
use crate::commands::run::run_plan;
use crate::distributed::{self, FILES, Request, Response};
use crate::error::BenchError;
use crate::exit::Exit;
use crate::load::StartBarrier;
use crate::output;
use crate::plan::Plan;
use crate::signals::Signals;

/// Idle timeout. The client polls several times a second; after this long without a request the load is stopped.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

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
    let listener = TcpListener::bind(&arguments.listen).map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    output::line(&format!("listening on {address}"));
    loop {
        // Other clients wait in the listen backlog meanwhile.
        let (stream, caller) = listener.accept().map_err(failed)?;
        output::note(&format!("{caller} connected"));
        let mut work = Work::None;
        let Err(end) = serve(&stream, &mut work, &arguments.out);
        work.end();
        output::note(&format!("{caller} disconnected: {end}"));
    }
}

/// Serves requests until the connection closes.
fn serve(mut stream: &TcpStream, work: &mut Work, out: &Path) -> io::Result<Infallible> {
    distributed::set_timeouts(stream, IDLE_TIMEOUT)?;
    loop {
        match (distributed::read(&mut stream)?, &*work) {
            (Request::Files, Work::Done(dir)) => send_files(stream, dir)?,
            (request, _) => distributed::write(&mut stream, &work.handle(request, out))?,
        }
    }
}

fn send_files(mut stream: &TcpStream, dir: &Path) -> io::Result<()> {
    let mut files = Vec::new();
    let mut lengths = [0; FILES.len()];
    for (name, length) in FILES.iter().zip(&mut lengths) {
        let file = File::open(dir.join(name))?;
        *length = file.metadata()?.len();
        files.push(file.take(*length));
    }
    distributed::write(&mut stream, &Response::Files { lengths })?;
    files
        .iter_mut()
        .try_for_each(|file| io::copy(file, &mut stream).map(drop))
}

impl Work {
    fn handle(&mut self, request: Request, out: &Path) -> Response {
        match (request, &*self) {
            (Request::Clock, _) => Response::Clock {
                unix_s: unix_s(wall_now()),
            },
            (
                Request::Load {
                    args,
                    index,
                    generators,
                },
                Self::None | Self::Done(_),
            ) => match plan(&args, index, generators) {
                Ok(plan) => {
                    *self = Self::Load(Load::prepare(plan, out.to_path_buf()));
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

fn plan(args: &[String], index: u32, generators: NonZeroU32) -> Result<Plan, BenchError> {
    Plan::of(&distributed::share_of(
        distributed::parse(args)?,
        index,
        generators,
    ))
}

fn reject(reason: String) -> Response {
    Response::Rejected { reason }
}
