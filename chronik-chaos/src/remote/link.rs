//! The link to one agent: requests and responses over the pipes of a child process, with heartbeats in both directions.

use std::collections::VecDeque;
use std::io::{BufReader, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use chronik_local::wait;

use crate::agent::protocol::{
    HEARTBEAT_INTERVAL, LastHeard, Request, Response, VERSION, encode, read_line,
};

/// Longer than an agent waits for a broker to stop and to start.
const CALL_TIMEOUT: Duration = Duration::from_secs(600);
/// An agent that needs longer to heal goes on without us.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);
/// A shared ssh connection may keep standard error open after the agent has ended.
const LAST_WORDS_TIMEOUT: Duration = Duration::from_secs(2);
const ERROR_LINES_MAX: usize = 5;

/// Dropping it ends the agent's input, on which the agent heals its faults and exits.
#[derive(Debug)]
pub(super) struct Link {
    child: Child,
    requests: Option<SyncSender<Request>>,
    /// Calls come from one thread at a time. The mutex only lets other threads hold a reference to the node.
    responses: Mutex<Receiver<Response>>,
    health: Arc<Health>,
}

/// A link that has failed stays failed, because its agent has healed or will heal.
#[derive(Debug)]
struct Health {
    last_heard: LastHeard,
    failure: OnceLock<String>,
}

impl Health {
    fn fail(&self, reason: &str) -> String {
        self.failure.get_or_init(|| reason.to_owned()).clone()
    }

    fn check(&self) -> Result<(), String> {
        if self.last_heard.is_silent() {
            self.fail("the agent has fallen silent");
        }
        self.failure.get().cloned().map_or(Ok(()), Err)
    }
}

impl Link {
    pub(super) fn open(mut command: Command) -> Result<Link, String> {
        let program = command.get_program().display().to_string();
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            // Ctrl-C must end the run, and leave the agent to heal.
            .process_group(0)
            .spawn()
            .map_err(|error| format!("cannot start {program}: {error}"))?;
        let health = Arc::new(Health {
            last_heard: LastHeard::new(),
            failure: OnceLock::new(),
        });

        let input = child.stdin.take().expect("the input is piped");
        let (requests, unsent) = sync_channel(1);
        let of_writer = Arc::clone(&health);
        thread::spawn(move || write_requests(input, &unsent, &of_writer));

        let output = child.stdout.take().expect("the output is piped");
        let errors = child.stderr.take().expect("the errors are piped");
        let (received, responses) = sync_channel(1);
        let of_reader = Arc::clone(&health);
        thread::spawn(move || read_responses(output, errors, &received, &of_reader));

        let link = Link {
            child,
            requests: Some(requests),
            responses: Mutex::new(responses),
            health,
        };
        match link.call(Request::Hello) {
            Ok(Response::Hello { version: VERSION }) => Ok(link),
            Ok(_) => {
                Err("the agent has another version; install this one, or pass --upload".into())
            }
            Err(error)
                if error.contains("not found") || error.contains("unrecognized subcommand") =>
            {
                Err(format!(
                    "{error}; install this version of chronik-chaos on the host, or pass --upload"
                ))
            }
            Err(error) => Err(error),
        }
    }

    /// Returns why the agent can no longer be used. It does not block.
    pub(super) fn failure(&self) -> Option<String> {
        self.health.check().err()
    }

    pub(super) fn call(&self, request: Request) -> Result<Response, String> {
        let responses = self.responses.lock().expect("a call does not panic");
        self.health.check()?;
        if let Some(requests) = &self.requests {
            // If the writer has ended, the reader reports why.
            let _ = requests.try_send(request);
        }

        let begun = Instant::now();
        while begun.elapsed() < CALL_TIMEOUT {
            match responses.recv_timeout(HEARTBEAT_INTERVAL) {
                Ok(Response::Failed(reason)) => return Err(reason),
                Ok(response) => return Ok(response),
                Err(_) => self.health.check()?,
            }
        }
        Err(self.health.fail("the agent did not finish a request"))
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.requests = None;
        if !self.health.last_heard.is_silent() {
            let _ = wait::until("the agent to exit", EXIT_TIMEOUT, || {
                self.child.try_wait().transpose()
            });
        }
        // We may not signal a local `sudo`, and must not wait for it then.
        if self.child.kill().is_ok() {
            let _ = self.child.wait();
        }
    }
}

/// Sends a heartbeat whenever there is no request. Returning closes the agent's input.
fn write_requests(mut input: ChildStdin, requests: &Receiver<Request>, health: &Health) {
    while health.check().is_ok() {
        let request = match requests.recv_timeout(HEARTBEAT_INTERVAL) {
            Ok(request) => request,
            Err(RecvTimeoutError::Timeout) => Request::Heartbeat,
            Err(RecvTimeoutError::Disconnected) => return,
        };
        let line = encode(&request) + "\n";
        if input.write_all(line.as_bytes()).is_err() {
            return;
        }
    }
}

fn read_responses(
    output: ChildStdout,
    errors: ChildStderr,
    responses: &SyncSender<Response>,
    health: &Health,
) {
    let (sender, last_words) = sync_channel(1);
    thread::spawn(move || sender.send(read_last_lines(errors)));

    let mut output = BufReader::new(output);
    while let Ok(Some(line)) = read_line(&mut output) {
        // The startup files of a login shell may print anything.
        let Ok(response) = serde_json::from_str::<Response>(&line) else {
            continue;
        };
        health.last_heard.note_message();
        if !matches!(response, Response::Heartbeat) && responses.send(response).is_err() {
            return;
        }
    }

    match last_words.recv_timeout(LAST_WORDS_TIMEOUT) {
        Ok(text) if !text.is_empty() => {
            health.fail(&format!("the agent's link has closed: {text}"))
        }
        _ => health.fail("the agent's link has closed"),
    };
}

fn read_last_lines(errors: ChildStderr) -> String {
    let mut errors = BufReader::new(errors);
    let mut lines = VecDeque::new();
    while let Ok(Some(line)) = read_line(&mut errors) {
        if lines.len() == ERROR_LINES_MAX {
            lines.pop_front();
        }
        lines.push_back(line);
    }
    Vec::from(lines).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_or_foreign_agent_is_explained() {
        for (script, expected) in [
            ("exec no-such-agent", "--upload"),
            (
                r#"echo Welcome; echo '{"hello":{"version":0}}'"#,
                "another version",
            ),
        ] {
            let mut command = Command::new("sh");
            command.args(["-c", script]);
            let error = Link::open(command).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
