//! Takes a proxy run through its phases: the first request, the faults, the recovery and the shutdown.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{io, thread};

use chronik_proxy::{Observation, Proxy, RuleId};

use super::application::{self, Application};
use super::arguments::ProxyArguments;
use super::check::{Checker, Verdict};
use super::history::{self, Ending, Entry, Header, Writer};
use super::scenario::Scenario;
use crate::commands::CommandError;
use crate::output::{self, Progress};
use crate::sys;

const TICK: Duration = Duration::from_millis(20);
const PROGRESS_PAUSE: Duration = Duration::from_secs(5);
/// How long a recovered application keeps running. One that is about to crash may still have had a request in flight.
const SETTLE_TIME: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq)]
enum StepState {
    Waiting,
    /// `since` counts from the first request.
    Active {
        id: RuleId,
        since: Duration,
    },
    Ended,
}

/// Why the phases were left early.
enum Halt {
    Ended(Ending),
    Failed(CommandError),
}

impl From<CommandError> for Halt {
    fn from(error: CommandError) -> Halt {
        Halt::Failed(error)
    }
}

/// Passes every entry to the history file and to the checker.
struct Recorder<'a> {
    observations: Receiver<Observation>,
    history: Writer,
    checker: Checker,
    run_dir: &'a Path,
}

struct Driver<'a> {
    /// Declared before the proxy, so that it is dropped first: a stopping proxy waits for room in the channel.
    recorder: Recorder<'a>,
    application: Option<Application>,
    proxy: Proxy,
    arguments: &'a ProxyArguments,
    scenario: &'a Scenario,
    steps: Vec<StepState>,
    is_interrupted: &'static AtomicBool,
    progress: Progress,
    last_progress: Instant,
}

pub(crate) fn run(
    proxy: Proxy,
    observations: Receiver<Observation>,
    header: &Header,
    arguments: &ProxyArguments,
    run_dir: &Path,
) -> Result<Verdict, CommandError> {
    let mut driver = Driver {
        recorder: Recorder {
            observations,
            history: Writer::create(run_dir, header)
                .map_err(|source| history_error(run_dir, source))?,
            checker: Checker::new(header.clone()),
            run_dir,
        },
        application: None,
        proxy,
        arguments,
        scenario: &header.scenario,
        steps: vec![StepState::Waiting; header.scenario.steps.len()],
        is_interrupted: sys::survive_first_interrupt(),
        progress: Progress::new(arguments.quiet),
        last_progress: Instant::now(),
    };

    match driver.run_phases() {
        Ok(()) => driver.shut_down(Ending::Stopped),
        Err(Halt::Ended(ending)) => driver.shut_down(ending),
        Err(Halt::Failed(error)) => Err(error),
    }
}

impl Driver<'_> {
    fn run_phases(&mut self) -> Result<(), Halt> {
        // The first steps are active before a client can know the address, so that they see its very first request.
        self.advance_steps(Duration::ZERO)?;
        let bootstrap = self.proxy.bootstrap();
        output::stderr_line(format!("proxy listening on {bootstrap}"));

        let arguments = self.arguments;
        if !arguments.command.is_empty() {
            let started = Application::start(
                &arguments.command,
                &bootstrap,
                arguments.stop_max,
                self.recorder.run_dir,
            );
            self.application = Some(started.map_err(CommandError::Processes)?);
            let log = self.recorder.run_dir.join(application::LOG);
            self.progress.log(&format!(
                "the application's output goes to {}",
                log.display()
            ));
        }

        self.await_first_request()?;
        self.inject_faults()?;
        self.await_recovery()?;

        let awaits_exit = arguments.wait_for_exit && !self.recorder.checker.is_stalled();
        if awaits_exit || self.serves_until_interrupted() {
            loop {
                self.tick("no more faults")?;
            }
        }
        Ok(())
    }

    fn serves_until_interrupted(&self) -> bool {
        self.arguments.command.is_empty()
            && self.arguments.scenario.is_none()
            && self.arguments.duration.is_none()
    }

    fn await_first_request(&mut self) -> Result<(), Halt> {
        let start = Instant::now();
        while !self.recorder.checker.has_seen_client() {
            if self.application.is_some() && start.elapsed() > self.arguments.start_max.0 {
                return Err(Halt::Ended(Ending::Stopped));
            }
            self.tick("waiting for the first request")?;
        }
        Ok(())
    }

    fn inject_faults(&mut self) -> Result<(), Halt> {
        let start = Instant::now();
        while self
            .scenario
            .duration
            .is_none_or(|duration| start.elapsed() < duration.0)
        {
            self.advance_steps(start.elapsed())?;
            if !self.steps.is_empty() && self.steps.iter().all(|state| *state == StepState::Ended) {
                break;
            }
            self.tick("running")?;
        }

        self.end_all_steps()?;
        self.recorder.record(Entry::Healed {
            at_us: self.now_us(),
        })?;
        Ok(())
    }

    fn await_recovery(&mut self) -> Result<(), Halt> {
        let recover_max = self.scenario.recover_max;
        let start = Instant::now();
        while let Some(awaited) = self.recorder.checker.awaited(self.now_us()) {
            if start.elapsed() > recover_max.0 {
                return Ok(());
            }
            self.tick(&format!("waiting up to {recover_max} for {awaited}"))?;
        }

        let recovered = Instant::now();
        while recovered.elapsed() < SETTLE_TIME {
            self.tick("recovered")?;
        }
        Ok(())
    }

    /// Starts and ends the steps that are due at this time after the first request.
    fn advance_steps(&mut self, elapsed: Duration) -> Result<(), CommandError> {
        for (index, step) in self.scenario.steps.iter().enumerate() {
            match self.steps[index] {
                StepState::Waiting => {
                    let is_due = match step.at {
                        Some(at) => elapsed >= at.0,
                        None => index == 0 || self.steps[index - 1] == StepState::Ended,
                    };
                    if is_due {
                        self.start_step(index, elapsed)?;
                    }
                }
                StepState::Active { since, .. } => {
                    let is_over = step
                        .length
                        .is_some_and(|length| elapsed >= since + length.0);
                    let matched = self.recorder.checker.matched(index);
                    let is_used_up = step.rule.count.is_some_and(|count| matched >= count);
                    if is_over || is_used_up {
                        self.end_step(index)?;
                    }
                }
                StepState::Ended => {}
            }
        }
        Ok(())
    }

    fn start_step(&mut self, step: usize, since: Duration) -> Result<(), CommandError> {
        let mut rule = self.scenario.steps[step].rule.clone();
        if self.scenario.steps[step].hits_busiest_broker {
            let first_broker = self.proxy.brokers().into_keys().next();
            rule.matches.broker = self.recorder.checker.busiest_broker().or(first_broker);
        }

        let at_us = self.now_us();
        let id = self
            .proxy
            .add_rule(rule.clone())
            .map_err(|error| CommandError::Usage(error.to_string()))?;
        self.steps[step] = StepState::Active { id, since };
        self.log(&format!("start: {rule}"));
        self.recorder.record(Entry::FaultStarted {
            at_us,
            step,
            id,
            rule,
        })
    }

    fn end_step(&mut self, step: usize) -> Result<(), CommandError> {
        let StepState::Active { id, .. } = self.steps[step] else {
            return Ok(());
        };

        self.proxy.remove_rule(id);
        self.steps[step] = StepState::Ended;
        self.log(&format!(
            "end:   {} (matched {})",
            self.scenario.steps[step].rule,
            self.proxy.injected(id)
        ));
        self.recorder.record(Entry::FaultEnded {
            at_us: self.now_us(),
            step,
        })
    }

    fn end_all_steps(&mut self) -> Result<(), CommandError> {
        (0..self.steps.len()).try_for_each(|step| self.end_step(step))
    }

    /// Records traffic for a moment, and then checks whether the run goes on.
    fn tick(&mut self, phase: &str) -> Result<(), Halt> {
        if !self.recorder.record_observations()? {
            return Err(CommandError::Proxy("the proxy has stopped unexpectedly".into()).into());
        }
        if self.last_progress.elapsed() >= PROGRESS_PAUSE {
            self.last_progress = Instant::now();
            self.log(&format!("{phase}; {}", self.recorder.checker.traffic()));
        }

        if self.is_interrupted.load(Ordering::Relaxed) {
            // Without an application, a signal is the ordinary way to ask for the verdict.
            let ending = if self.application.is_some() {
                Ending::Interrupted
            } else {
                Ending::Stopped
            };
            return Err(Halt::Ended(ending));
        }

        let Some(application) = &self.application else {
            return Ok(());
        };
        let is_overdue =
            self.arguments.wait_for_exit && self.proxy.elapsed() > self.arguments.run_max.0;
        match application.exit_status().map_err(CommandError::Proxy)? {
            None if is_overdue => Err(Halt::Ended(Ending::TimedOut)),
            None => Ok(()),
            Some(status) if status.success() => Err(Halt::Ended(Ending::Finished)),
            Some(status) => Err(Halt::Ended(Ending::Crashed(status.to_string()))),
        }
    }

    fn shut_down(mut self, ending: Ending) -> Result<Verdict, CommandError> {
        self.end_all_steps()?;
        self.recorder.record(Entry::Ended {
            at_us: self.now_us(),
            ending: ending.clone(),
        })?;
        if self.application.is_some()
            && matches!(
                ending,
                Ending::Stopped | Ending::Interrupted | Ending::TimedOut
            )
        {
            self.log(&format!(
                "sending SIGTERM to the application, and SIGKILL after {}",
                self.arguments.stop_max
            ));
        }

        // The application flushes its records through the proxy while it stops, so this thread has to keep recording.
        let Driver {
            mut recorder,
            application,
            proxy,
            ..
        } = self;
        let stopper = thread::Builder::new()
            .name("shutdown".into())
            .spawn(move || {
                drop(application);
                drop(proxy);
            });
        let stopper = stopper.map_err(CommandError::Processes)?;
        while recorder.record_observations()? {}
        _ = stopper.join();
        recorder.record(Entry::Closed)?;
        recorder.flush()?;

        if let Ending::Crashed(status) = ending
            && !recorder.checker.has_seen_client()
        {
            return Err(CommandError::Proxy(format!(
                "the application ended before its first request ({status}); its output is in {}",
                recorder.run_dir.join(application::LOG).display()
            )));
        }
        Ok(recorder.checker.finish(recorder.run_dir))
    }

    fn now_us(&self) -> u64 {
        self.proxy.elapsed().as_micros() as u64
    }

    fn log(&self, text: &str) {
        self.progress
            .log(&format!("{:>4} s  {text}", self.proxy.elapsed().as_secs()));
    }
}

impl Recorder<'_> {
    fn record(&mut self, entry: Entry) -> Result<(), CommandError> {
        self.history
            .append(&entry)
            .map_err(|source| history_error(self.run_dir, source))?;
        self.checker.apply(entry);
        Ok(())
    }

    /// Records what the proxy sees during one tick. Returns false once the proxy has stopped.
    fn record_observations(&mut self) -> Result<bool, CommandError> {
        let start = Instant::now();
        while let Some(remaining) = TICK.checked_sub(start.elapsed()) {
            let observation = match self.observations.recv_timeout(remaining) {
                Ok(observation) => observation,
                Err(RecvTimeoutError::Timeout) => break,
                Err(RecvTimeoutError::Disconnected) => return Ok(false),
            };

            let known_problems = self.checker.problems().len();
            self.record(Entry::Seen(observation))?;
            if let Some(problem) = self.checker.problems().get(known_problems) {
                output::stderr_line(problem);
            }
        }

        self.flush()?;
        Ok(true)
    }

    fn flush(&mut self) -> Result<(), CommandError> {
        self.history
            .flush()
            .map_err(|source| history_error(self.run_dir, source))
    }
}

fn history_error(run_dir: &Path, source: io::Error) -> CommandError {
    CommandError::File {
        action: "write",
        path: run_dir.join(history::FILE),
        source,
    }
}
