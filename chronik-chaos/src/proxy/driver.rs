//! Takes a proxy run through its phases: the first request, the faults, the recovery and the shutdown.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{io, thread};

use chronik_proxy::{Event, Observation, Proxy};

use super::application::{self, Application};
use super::arguments::ProxyArguments;
use super::check::{Checker, Verdict};
use super::history::{self, Ending, Entry, Header, Writer};
use super::processed::ProcessedFile;
use super::scenario::Scenario;
use super::schedule::Schedule;
use crate::commands::CommandError;
use crate::output::{self, Progress};
use crate::sys;

const TICK: Duration = Duration::from_millis(20);
const PROGRESS_PAUSE: Duration = Duration::from_secs(5);
/// How long a recovered application keeps running. One that is about to crash may still have had a request in flight.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// A wait for the application that lasts longer than this gets a hint about its usual cause.
const HINT_DELAY: Duration = Duration::from_secs(10);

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
    processed: ProcessedFile,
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
    schedule: Schedule<'a>,
    /// The total time spent waiting for consumers to join, which `--start-max` limits.
    consumer_wait: Duration,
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
            processed: ProcessedFile::create(run_dir).map_err(|source| CommandError::File {
                action: "create a file in",
                path: run_dir.to_owned(),
                source,
            })?,
            checker: Checker::new(header.clone()),
            run_dir,
        },
        application: None,
        proxy,
        arguments,
        scenario: &header.scenario,
        schedule: Schedule::new(&header.scenario),
        consumer_wait: Duration::ZERO,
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
        self.advance_steps()?;
        let bootstrap = self.proxy.bootstrap();
        output::stderr_line(format!("proxy listening on {bootstrap}"));

        let arguments = self.arguments;
        if arguments.command.is_empty() {
            self.progress.log(&format!(
                "consumers can report their processed records in {}",
                self.recorder.processed.path().display()
            ));
        } else {
            self.start_application()?;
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

    fn start_application(&mut self) -> Result<(), CommandError> {
        let started = Application::start(
            &self.arguments.command,
            &self.proxy.bootstrap(),
            self.recorder.processed.path(),
            self.arguments.stop_max,
            self.recorder.run_dir,
        );
        self.application = Some(started.map_err(CommandError::Processes)?);
        Ok(())
    }

    fn restart_application(&mut self) -> Result<(), CommandError> {
        if let Some(application) = self.application.take() {
            application.kill();
        }
        self.recorder.record_observations()?;
        self.recorder.record(Entry::Restarted {
            at_us: self.now_us(),
        })?;

        self.log("killed the application, and starting it again");
        self.start_application()
    }

    /// A kill is pointless before the application is at work, so the steps wait for each start, up to `--start-max`.
    fn awaits_start(&self) -> bool {
        if !self.scenario.kills_application() {
            return false;
        }
        let Some(since_us) = self.recorder.checker.starting_since_us() else {
            return false;
        };
        Duration::from_micros(self.now_us() - since_us) < self.arguments.start_max.0
    }

    fn serves_until_interrupted(&self) -> bool {
        self.arguments.command.is_empty()
            && self.arguments.scenario.is_none()
            && self.arguments.duration.is_none()
    }

    fn hint_delay(&self) -> Duration {
        HINT_DELAY.min(self.arguments.start_max.0 / 2)
    }

    fn await_first_request(&mut self) -> Result<(), Halt> {
        let start = Instant::now();
        let mut has_hinted = false;
        while !self.recorder.checker.has_seen_client() {
            let waited = start.elapsed();
            if !has_hinted && waited > self.hint_delay() {
                has_hinted = true;
                self.explain_missing_request();
            }
            if self.application.is_some() && waited > self.arguments.start_max.0 {
                return Err(Halt::Ended(Ending::Stopped));
            }
            self.tick("waiting for the first request")?;
        }
        Ok(())
    }

    fn explain_missing_request(&self) {
        let mut hint = format!(
            "no request yet: the application must connect to the proxy at {}, and not to a broker.",
            self.proxy.bootstrap()
        );
        if self.application.is_some() {
            hint.push_str("\n  Have it read $KAFKA_BOOTSTRAP_SERVERS, or write {bootstrap} in its arguments. Ctrl-C ends the run.");
        }
        output::stderr_line(hint);
    }

    /// The group of a consumer that has no partitions yet, unless the run has waited long enough.
    fn awaited_group(&self) -> Option<String> {
        if self.consumer_wait >= self.arguments.start_max.0 {
            return None;
        }
        self.recorder.checker.joining_group().map(str::to_owned)
    }

    /// Spends one tick waiting for a consumer of this group.
    fn tick_for_consumer(&mut self, group: &str) -> Result<(), Halt> {
        let start = Instant::now();
        let start_max = self.arguments.start_max;
        self.tick(&format!(
            "waiting up to {start_max} for the first fetch of group {group}"
        ))?;

        let has_hinted = self.consumer_wait > self.hint_delay();
        self.consumer_wait += start.elapsed();
        if !has_hinted && self.consumer_wait > self.hint_delay() {
            output::stderr_line(format!(
                "the run waits for a consumer that is joining group {group}.\n  \
                 A member from an earlier run keeps its partitions until its session times out, usually after 45 s.\n  \
                 To avoid that wait, close the consumer on SIGTERM."
            ));
        }
        Ok(())
    }

    fn inject_faults(&mut self) -> Result<(), Halt> {
        let mut previous = Instant::now();
        while !self.schedule.is_over() {
            match self.awaited_group() {
                Some(group) => self.tick_for_consumer(&group)?,
                None => self.tick("running")?,
            }

            let now = Instant::now();
            let awaits_consumer = self.awaited_group().is_some() || self.awaits_start();
            let checker = &self.recorder.checker;
            self.schedule
                .advance(now.duration_since(previous), awaits_consumer, |step| {
                    checker.matched(step)
                });
            previous = now;
            self.advance_steps()?;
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
        while let Some(group) = self.awaited_group() {
            self.tick_for_consumer(&group)?;
        }
        Ok(())
    }

    /// Starts and ends the steps that are due.
    fn advance_steps(&mut self) -> Result<(), CommandError> {
        for step in 0..self.scenario.steps.len() {
            if self.schedule.must_start(step) {
                self.start_step(step)?;
            } else if self
                .schedule
                .must_end(step, self.recorder.checker.matched(step))
            {
                self.end_step(step)?;
            }
        }
        Ok(())
    }

    fn start_step(&mut self, step: usize) -> Result<(), CommandError> {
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
        self.schedule.start_step(step, id);
        self.log(&format!("start: {rule}"));
        self.recorder.record(Entry::FaultStarted {
            at_us,
            step,
            id,
            rule,
        })
    }

    fn end_step(&mut self, step: usize) -> Result<(), CommandError> {
        let Some(id) = self.schedule.end_step(step) else {
            return Ok(());
        };

        self.proxy.remove_rule(id);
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
        (0..self.scenario.steps.len()).try_for_each(|step| self.end_step(step))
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

        if self.recorder.checker.is_kill_due() {
            self.restart_application()?;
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

        let has_application = self.application.is_some();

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
        recorder.record_processed()?;
        recorder.record(Entry::Closed)?;
        recorder.flush()?;

        let has_seen_client = recorder.checker.has_seen_client();
        if let Ending::Crashed(status) = &ending
            && !has_seen_client
        {
            return Err(CommandError::Proxy(format!(
                "the application ended before its first request ({status}); {}",
                application::describe_output(recorder.run_dir)
            )));
        }
        if has_application && (!has_seen_client || matches!(ending, Ending::Crashed(_))) {
            output::stderr_line(format!(
                "the application has ended; {}",
                application::describe_output(recorder.run_dir)
            ));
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

            // What the application has reported before a commit must precede that commit in the history.
            if matches!(observation.event, Event::Commit { .. }) {
                self.record_processed()?;
            }

            let known_problems = self.checker.problems().len();
            self.record(Entry::Seen(observation))?;
            if let Some(problem) = self.checker.problems().get(known_problems) {
                output::stderr_line(problem);
            }
        }

        self.record_processed()?;
        self.flush()?;
        Ok(true)
    }

    fn record_processed(&mut self) -> Result<(), CommandError> {
        let length = self.processed.length();
        while let Some(entries) = self.processed.read_until(length) {
            for entry in entries {
                if let Entry::InvalidReport { line } = entry {
                    output::stderr_line(format!(
                        "cannot read line {line} of {} as `TOPIC PARTITION OFFSET`",
                        self.processed.path().display()
                    ));
                }
                self.record(entry)?;
            }
        }
        Ok(())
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
