//! A third-party program that runs beside a test, and shows its output if the test fails.

use std::fs;
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::process::Command;
use std::thread;

use chronik_local::{Launch, Process};

const PROBLEM_MARKS: [&str; 5] = ["ERROR", "WARN", "Exception", "Error", "panic"];
const PROBLEM_LINES: usize = 25;

pub(crate) struct Program {
    launch: Launch,
    process: Process,
}

impl Program {
    /// Its output goes to `NAME.log` in `dir`.
    pub(crate) fn start(name: &str, command: &Command, dir: &Path) -> Self {
        let environment = command.get_envs().filter_map(|(name, value)| {
            Some((name.to_str()?.to_owned(), value?.to_str()?.to_owned()))
        });
        Self::spawn(Launch {
            name: name.to_owned(),
            program: command.get_program().into(),
            args: command.get_args().map(Into::into).collect(),
            environment: environment.collect(),
            working_dir: dir.to_owned(),
            log: dir.join(format!("{name}.log")),
        })
    }

    /// Starts a second instance, with a log of its own.
    pub(crate) fn start_successor(&self) -> Self {
        let mut launch = self.launch.clone();
        launch.name.push_str("-successor");
        launch.log.set_file_name(format!("{}.log", launch.name));
        Self::spawn(launch)
    }

    fn spawn(launch: Launch) -> Self {
        let process = launch.spawn().unwrap();
        Self { launch, process }
    }

    /// Kills the process if it still runs, and starts another.
    pub(crate) fn restart(&mut self) {
        self.process.kill().unwrap();
        self.process = self.launch.spawn().unwrap();
    }

    /// What all its processes have printed so far.
    pub(crate) fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.launch.log).unwrap_or_default()).into_owned()
    }
}

impl Deref for Program {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl DerefMut for Program {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.process
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }

        let name = &self.launch.name;
        let output = self.output();
        // Every client reports the killed node many times.
        let problems: Vec<&str> = output
            .lines()
            .filter(|line| {
                PROBLEM_MARKS.iter().any(|mark| line.contains(mark))
                    && !line.contains("could not be established")
            })
            .collect();

        println!("--- the last errors and warnings of {name}:");
        for line in &problems[problems.len().saturating_sub(PROBLEM_LINES)..] {
            println!("{line:.500}");
        }
        println!("--- the last lines of {name}:\n{}", self.launch.log_tail());
    }
}
