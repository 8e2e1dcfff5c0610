//! Runs the fault drill of a runbook, and types its commands.

use std::io::{BufRead, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;
use std::{fs, thread};

use chronik_local::wait;

use crate::support::ctl::{command, run};
use crate::support::records::assert_no_violation;
use crate::support::{TestDir, chaos, server};

const DRILL: &str = "`chronik-chaos drill ";
pub(crate) const DRILL_COMMAND: &str = "# in the drill, type: ";
const ANYTHING: &str = "..";
/// Maximum time for which a command is retried until the cluster shows what the runbook says.
const SHOWN_WITHIN: Duration = Duration::from_secs(45);
/// Upper bound for nodes to start, recover and be read to the end, even on a busy machine.
const OUTPUT_WITHIN: Duration = Duration::from_secs(180);
/// A drill prints about a dozen lines.
const LINES_MAX: usize = 1_000;
/// The tool's exit code for an inconclusive run.
const INCONCLUSIVE: i32 = 4;

/// A command of a runbook.
pub(crate) struct Step {
    /// The node on whose host it is typed.
    pub(crate) node: Option<usize>,
    pub(crate) line: String,
    pub(crate) exit: i32,
    /// Expected output, each on its own line, in this order.
    pub(crate) shown: Vec<String>,
}

/// A cluster with an injected fault.
pub(crate) struct Drill {
    tool: Child,
    says: Receiver<String>,
    pub(crate) admin: Vec<String>,
    kafka: Vec<String>,
    logs: Vec<PathBuf>,
    /// The directory with the certificates and passwords of a secured cluster.
    pub(crate) credentials: Option<PathBuf>,
}

impl Step {
    /// The line to type into the drill, which is the nodes' service manager.
    fn drill_command(&self) -> Option<String> {
        match (self.node, self.line.strip_prefix("systemctl ")) {
            (Some(node), Some(rest)) => Some(format!("{} {node}", rest.strip_suffix(" chronik")?)),
            _ => self.line.strip_prefix(DRILL_COMMAND).map(str::to_owned),
        }
    }
}

impl Drill {
    pub(crate) fn start(runbook: &str, server: &Path, dir: &TestDir) -> Drill {
        let (_, rest) = runbook.split_once(DRILL).expect("the name of a drill");
        let (name, _) = rest.split_once('`').expect("the end of its name");
        let mut tool = Command::new(chaos())
            .args(["drill", name, "--server"])
            .arg(server)
            .arg("--out")
            .arg(dir.path().join("runs"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("the tool starts");
        let stdout = BufReader::new(tool.stdout.take().expect("its output"));
        let (lines, says) = sync_channel(LINES_MAX);
        thread::spawn(move || {
            let mut printed = stdout.lines().map_while(Result::ok);
            printed.all(|line| lines.send(line).is_ok())
        });

        let mut drill = Drill {
            tool,
            says,
            admin: Vec::new(),
            kafka: Vec::new(),
            logs: Vec::new(),
            credentials: None,
        };

        for line in drill.lines_until("ready") {
            let words: Vec<&str> = line.split(' ').collect();
            if let [
                "node",
                _,
                "kafka",
                kafka,
                "admin",
                admin,
                "log",
                ref log @ ..,
            ] = words[..]
            {
                drill.logs.push(log.join(" ").into());
                drill.kafka.push(kafka.to_owned());
                drill.admin.push(admin.to_owned());
            }

            if let Some(credentials) = line.strip_prefix("credentials ").map(Path::new) {
                // The operator has the CA where `chronikctl cert create-ca` puts it.
                for (file, folder) in [("ca.crt", "certs"), ("ca.key", "private")] {
                    let folder = dir.path().join(folder);
                    fs::create_dir(&folder).unwrap();
                    fs::copy(credentials.join(file), folder.join(file)).unwrap();
                }
                drill.credentials = Some(credentials.to_owned());
            }
        }

        drill
    }

    /// Returns the drill's output before this line, which must appear.
    fn lines_until(&mut self, last: &str) -> Vec<String> {
        let mut lines = Vec::new();
        while let Ok(line) = self.says.recv_timeout(OUTPUT_WITHIN) {
            if line == last {
                return lines;
            }
            lines.push(line);
        }
        panic!("it did not print `{last}`: {}", lines.join("\n"));
    }

    pub(crate) fn take(&mut self, steps: &[Step], dir: &TestDir) {
        for step in steps {
            if let Some(command) = step.drill_command() {
                self.type_line(&command);
                let response = self.says.recv_timeout(OUTPUT_WITHIN).expect("a response");
                assert!(response.starts_with("done: "), "{command}: {response}");
                continue;
            }

            let mut printed = String::new();
            let taken = wait::until("what the runbook shows", SHOWN_WITHIN, || {
                let mut typed = match step.node {
                    Some(node) => self.typed_on_node(node, &step.line),
                    None => self.typed(&step.line, dir),
                };
                let ended = run(&mut typed, dir);
                printed = format!("exit {}\n{}{}", ended.code, ended.stdout, ended.stderr);
                // Notes, such as that a list is empty, are on standard error.
                let output = ended.stdout + &ended.stderr;
                (ended.code == step.exit && is_shown(&step.shown, &output)).then_some(())
            });
            assert!(taken.is_ok(), "$ {}\n{printed}", step.line);
        }
    }

    /// Builds the command as an operator types it, adding the addresses and the login that a context would supply.
    pub(crate) fn typed(&self, line: &str, dir: &TestDir) -> Command {
        if let Some((files, home)) = line
            .strip_prefix("scp ")
            .and_then(|rest| rest.rsplit_once(' '))
        {
            let mut copy = Command::new("cp");
            copy.current_dir(dir.path()).args(files.split(' '));
            let node = home.trim_start_matches("chronik-").trim_end_matches(':');
            let log = &self.logs[node.parse::<usize>().expect("a node's home directory") - 1];
            copy.arg(log.parent().expect("the node's directory"));
            return copy;
        }

        let mut words = line.split(' ').map(|word| self.host(word).unwrap_or(word));
        assert_eq!(words.next(), Some("chronikctl"), "{line}");
        let mut typed = command(dir);
        typed.args(["--admin", &self.admin.join(",")]);
        typed.args(["--server", &self.kafka.join(",")]);

        if let Some(credentials) = &self.credentials {
            let password = credentials.join("admin.password");
            typed.current_dir(dir.path());
            typed.args(["--tls-ca", "certs/ca.crt", "--sasl-user", "admin"]);
            typed.arg(format!("--password-from=file:{}", password.display()));
        }

        typed.args(words.filter(|word| !word.is_empty()));
        typed
    }

    /// The IP address for a host name like `chronik-2`.
    fn host(&self, name: &str) -> Option<&str> {
        let node: usize = name.strip_prefix("chronik-")?.parse().ok()?;
        Some(self.kafka[node - 1].rsplit_once(':')?.0)
    }

    /// Builds a shell command, with the node's settings, data directory and log in place of those of an installation.
    fn typed_on_node(&self, node: usize, line: &str) -> Command {
        let log = &self.logs[node - 1];
        let certs = self.credentials.clone().unwrap_or_default();
        let line = line
            .replace("sudo -u chronik ", "")
            .replace("sudo install -g chronik ", "install ")
            .replace("/etc/chronik/certs", &certs.to_string_lossy())
            .replace("--config /etc/chronik/chronik.toml ", "")
            .replace("/var/lib/chronik", "data")
            .replace("chronyc makestep", "echo 0 > clock-offset")
            .replace("localhost:9292", &self.admin[node - 1]);

        let mut typed = Command::new("sh");
        typed
            .arg("-c")
            .arg(format!(
                r#"exec 2>&1; . ./environment; PATH="$PROGRAMS:$PATH"; {line}"#
            ))
            .env("PROGRAMS", server().parent().unwrap_or(Path::new("")))
            .current_dir(log.parent().expect("the node's directory"))
            .stdin(Stdio::null());
        typed
    }

    fn type_line(&mut self, line: &str) {
        let input = self.tool.stdin.as_mut().expect("its standard input");
        writeln!(input, "{line}").expect("it listens");
    }

    pub(crate) fn heal(&mut self) {
        self.type_line("heal");
        self.lines_until("healed");
    }

    /// Asserts that nothing acknowledged is lost, whatever the runbook did. A fault that had little effect on a slow
    /// machine is not a failure.
    pub(crate) fn end(mut self) {
        drop(self.tool.stdin.take());
        let mut printed = Vec::new();
        while let Ok(line) = self.says.recv_timeout(OUTPUT_WITHIN) {
            printed.push(line);
        }

        let ended = wait::until("the end of the drill", OUTPUT_WITHIN, || {
            self.tool.try_wait().expect("a child process")
        });
        let code = ended.expect("an end").code();
        assert_no_violation(code, &printed.join("\n"));
        let is_good = matches!(code, Some(0 | INCONCLUSIVE));
        assert!(is_good, "{code:?}: {}", printed.join("\n"));
    }
}

impl Drop for Drill {
    fn drop(&mut self) {
        // The drill's nodes exit with it.
        let _ = self.tool.kill();
        let _ = self.tool.wait();
    }
}

/// Whether each expected line matches its own line of output, in order.
fn is_shown(expected: &[String], answer: &str) -> bool {
    let mut lines = answer.lines();
    expected
        .iter()
        .filter(|line| line.as_str() != ANYTHING)
        .all(|line| lines.any(|found| resembles(line, found)))
}

/// Whether the pieces between double dots occur in order, ignoring differences in whitespace.
fn resembles(expected: &str, found: &str) -> bool {
    let plain = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let found = plain(found);
    let mut rest = found.as_str();
    expected.split(ANYTHING).map(plain).all(|piece| {
        let place = rest.find(&piece);
        rest = place.map_or("", |place| &rest[place + piece.len()..]);
        place.is_some()
    })
}
