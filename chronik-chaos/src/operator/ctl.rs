//! Runs `chronikctl` on the clients' host, and keeps a log of what the operator typed and saw.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use chronik_local::{Security, wait};
use serde_json::Value;

use crate::history::RunClock;
use crate::nemesis::World;

/// The exit codes of `chronikctl` that the operator tells apart.
pub(super) mod exit_code {
    pub(crate) const SUCCESS: i32 = 0;
    pub(crate) const USAGE: i32 = 2;
    pub(crate) const UNAVAILABLE: i32 = 3;
    pub(crate) const NOT_CONFIRMED: i32 = 4;
    /// The command worked, and its answer is "no": unhealthy, or not finished in time.
    pub(crate) const NEGATIVE: i32 = 10;
    /// A safety check refused the command; only a forcing flag would override it.
    pub(crate) const BLOCKED: i32 = 11;
}

/// The file in the run's directory with all commands and their output.
const LOG: &str = "operator.log";
/// Longer than any `--within` that the operator passes.
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Ctl {
    program: PathBuf,
    /// The working directory, which also holds the program's configuration and journal.
    home: PathBuf,
    log: File,
    clock: RunClock,
}

/// How a command ended.
#[derive(Debug, Default)]
pub(super) struct Reply {
    /// `None` if the command could not start, or was killed after its timeout.
    pub(super) code: Option<i32>,
    stdout: String,
    stderr: String,
}

impl Reply {
    pub(super) fn is_accepted(&self) -> bool {
        self.code == Some(exit_code::SUCCESS)
    }

    /// Whether the command has certainly changed nothing. Any other failure may still take effect.
    pub(super) fn is_refused(&self) -> bool {
        matches!(self.code, Some(exit_code::USAGE | exit_code::BLOCKED))
    }

    /// The `data` of the JSON output; null if there is none.
    pub(super) fn data(&self) -> Value {
        let mut output: Value = serde_json::from_str(&self.stdout).unwrap_or_default();
        output.get_mut("data").map(Value::take).unwrap_or_default()
    }

    /// Describes the outcome in a few words.
    pub(super) fn describe(&self) -> String {
        const CHARS_MAX: usize = 160;

        let Some(code) = self.code else {
            return "no result in time".to_owned();
        };
        if code == exit_code::SUCCESS {
            return "accepted".to_owned();
        }

        // With `-o json`, an error is part of the output.
        let output: Value = serde_json::from_str(&self.stdout).unwrap_or_default();
        let error = output["error"]["message"].as_str().unwrap_or(&self.stderr);
        let words: Vec<&str> = error.split_whitespace().collect();
        let message: String = words.join(" ").chars().take(CHARS_MAX).collect();
        format!("exit {code} {message}").trim_end().to_owned()
    }
}

impl Ctl {
    pub(super) fn new(program: &Path, run_dir: &Path, clock: RunClock) -> io::Result<Ctl> {
        let home = run_dir.join("operator");
        fs::create_dir_all(&home)?;
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(run_dir.join(LOG))?;

        Ok(Ctl {
            program: program.to_owned(),
            home,
            log,
            clock,
        })
    }

    /// Runs a command against the admin ports of these nodes, and logs it.
    pub(super) fn run(&self, world: &World, nodes: &[u32], arguments: &str) -> Reply {
        self.run_within(world, nodes, arguments, TIMEOUT)
    }

    pub(super) fn run_within(
        &self,
        world: &World,
        nodes: &[u32],
        arguments: &str,
        timeout: Duration,
    ) -> Reply {
        let started = self.clock.elapsed();
        let reply = self.execute(world, nodes, arguments, timeout);

        // The log only helps a reader; the verdict does not depend on it.
        let _ = writeln!(
            &self.log,
            "[{started:.1?}] $ chronikctl {arguments}  # asked nodes {nodes:?}, exit {:?}\n{}{}",
            reply.code, reply.stderr, reply.stdout
        );
        reply
    }

    /// Runs a command that only reads, too often to log it, and returns the `data` of its JSON output.
    pub(super) fn query(&self, world: &World, nodes: &[u32], arguments: &str) -> Value {
        let arguments = format!("{arguments} --timeout 15s -o json");
        self.execute(world, nodes, &arguments, TIMEOUT).data()
    }

    fn execute(&self, world: &World, nodes: &[u32], arguments: &str, timeout: Duration) -> Reply {
        let command = self.build_command(world, nodes, arguments);
        let reply = world.on_client_host(|_| self.await_reply(command, timeout));
        reply.unwrap_or_else(|error| Reply {
            stderr: format!("cannot run {}: {error}\n", self.program.display()),
            ..Reply::default()
        })
    }

    fn build_command(&self, world: &World, nodes: &[u32], arguments: &str) -> Command {
        let admins: Vec<String> = nodes
            .iter()
            .map(|node| &world.target.nodes[*node as usize - 1])
            .map(|node| node.admin.address.to_string())
            .collect();

        // A shell splits the arguments, as it does when an operator pastes a line that `doctor` has printed.
        let mut command = Command::new("/bin/sh");
        command
            .arg("-c")
            .arg(format!("exec \"$0\" {arguments}"))
            .arg(&self.program)
            .current_dir(&self.home)
            .stdin(Stdio::null());

        // Nothing in the user's own environment may point the commands at another cluster.
        command
            .env_clear()
            .env("HOME", &self.home)
            .env("CHRONIKCTL_ADMIN", admins.join(","));

        if let Some(secrets) = &world.target.secrets {
            let security = secrets.security();
            let files = security.admin().tls.unwrap_or_default();
            let password = format!("file:{}", security.password_file().display());
            command
                .env("CHRONIKCTL_TLS_CA", files.ca.unwrap_or_default())
                .env("CHRONIKCTL_TLS_CERT", files.cert.unwrap_or_default())
                .env("CHRONIKCTL_TLS_KEY", files.key.unwrap_or_default())
                .env("CHRONIKCTL_SASL_USER", Security::ADMIN)
                .env("CHRONIKCTL_PASSWORD_FROM", password);
        }
        command
    }

    fn await_reply(&self, mut command: Command, timeout: Duration) -> io::Result<Reply> {
        let stdout = self.home.join("stdout");
        let stderr = self.home.join("stderr");
        let mut child = command
            .stdout(File::create(&stdout)?)
            .stderr(File::create(&stderr)?)
            .spawn()?;

        let code = match wait::until("chronikctl", timeout, || child.try_wait().transpose()) {
            Ok(status) => status?.code(),
            Err(_) => {
                child.kill()?;
                child.wait()?;
                None
            }
        };

        Ok(Reply {
            code,
            stdout: fs::read_to_string(stdout)?,
            stderr: fs::read_to_string(stderr)?,
        })
    }
}
