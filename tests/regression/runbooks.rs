//! Executes every runbook: `chronik-chaos drill` creates its situation, and its commands must print what it shows.
//!
//! A runbook names its drill and shows commands with their output. `..` matches anything, and `# exit 10` gives an exit
//! code other than success. The commands after the heading `Afterwards` are run once the fault is healed.
//! A line `# in the drill, type: wipe 3` is typed into the drill, and stands for an action on a node's host.
//!
//! The prompt `$` is the operator's machine, and `node2$` a shell on the host of node 2, which is named `chronik-2`.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;
use std::time::Duration;

use chronik_local::wait;
use xtask::workspace_dir;

use crate::chaos::can_inject_disk_faults;
use crate::ctl::{command, run};
use crate::support::{TestDir, chaos, chaos_server, server, test_dir};

const DRILL: &str = "`chronik-chaos drill ";
const DRILL_COMMAND: &str = "# in the drill, type: ";
const AFTERWARDS: &str = "## Afterwards";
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
struct Step {
    /// The node on whose host it is typed.
    node: Option<usize>,
    line: String,
    exit: i32,
    /// Expected output, each on its own line, in this order.
    shown: Vec<String>,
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

#[test]
#[ignore = "full: runbook drill"]
fn a_full_disk() {
    if can_inject_disk_faults() {
        follow("disk-full");
    }
}

#[test]
#[ignore = "full: runbook drill"]
fn a_lagging_replica() {
    if can_inject_disk_faults() {
        follow("lagging-replica");
    }
}

#[test]
#[ignore = "full: runbook drill"]
fn a_node_replacement() {
    follow("replace-node");
}

#[test]
#[ignore = "full: runbook drill"]
fn a_stuck_rebalance() {
    follow("stuck-rebalance");
}

#[test]
#[ignore = "full: runbook drill"]
fn an_open_transaction() {
    follow("open-transaction");
}

#[test]
#[ignore = "full: runbook drill"]
fn a_stuck_rolling_upgrade() {
    follow_with("rolling-upgrade", &chaos_server());
}

#[test]
#[ignore = "full: runbook drill"]
fn a_cluster_outage() {
    follow("cluster-down");
}

#[test]
#[ignore = "full: runbook drill"]
fn an_open_breaker() {
    follow("open-breaker");
}

#[test]
#[ignore = "full: runbook drill"]
fn an_election_storm() {
    follow("election-storm");
}

#[test]
#[ignore = "full: runbook drill"]
fn high_latency() {
    if can_inject_disk_faults() {
        follow("high-latency");
    }
}

#[test]
#[ignore = "full: runbook drill"]
fn a_node_out_of_memory() {
    if can_inject_disk_faults() {
        follow("out-of-memory");
    }
}

#[test]
#[ignore = "full: runbook drill"]
fn a_lost_majority() {
    follow("lost-majority");
}

#[test]
#[ignore = "full: runbook drill"]
fn a_damaged_log() {
    follow("damaged-log");
}

#[test]
#[ignore = "full: runbook drill"]
fn a_skewed_clock() {
    follow_with("clock-skew", &chaos_server());
}

#[test]
#[ignore = "full: runbook drill"]
fn a_cold_start_that_does_not_finish() {
    follow("cold-start");
}

#[test]
#[ignore = "full: runbook drill"]
fn an_expiring_and_a_refused_certificate() {
    follow("certificates");
}

#[test]
#[ignore = "full: runbook drill"]
fn a_bucket_outage() {
    follow("bucket-outage");
}

/// No runbook is missing from these tests or from the runbook index.
#[test]
fn every_runbook_is_listed_and_followed() {
    let index = read("README");
    let this = fs::read_to_string(workspace_dir().join("tests/regression/runbooks.rs")).unwrap();
    let names: BTreeSet<String> = fs::read_dir(folder())
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .filter(|name| name != "README.md")
        .collect();
    assert!(names.len() >= 6, "{names:?}");

    for name in names {
        assert!(index.contains(&format!("({name})")), "{name} is not listed");
        let stem = name.trim_end_matches(".md");
        let is_called = |function| this.contains(&format!("{function}(\"{stem}\""));
        assert!(is_called("follow") || is_called("follow_with"), "{name}");
    }
}

fn follow(name: &str) {
    follow_with(name, &server());
}

fn follow_with(name: &str, server: &Path) {
    let text = read(name);
    let (during, afterwards) = text.split_once(AFTERWARDS).expect("what to do afterwards");
    let dir = test_dir();
    let mut drill = Drill::start(&text, server, &dir);
    drill.take(&steps(during), &dir);
    drill.heal();
    drill.take(&steps(afterwards), &dir);
    drill.end();
}

fn folder() -> PathBuf {
    workspace_dir().join("docs/runbooks")
}

fn read(name: &str) -> String {
    fs::read_to_string(folder().join(format!("{name}.md"))).expect("a runbook")
}

/// Returns the commands of all console code blocks.
fn steps(text: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let blocks = text.split("```console\n").skip(1);
    for line in blocks.flat_map(|block| block.split("```").next().unwrap_or_default().lines()) {
        // A block may be indented inside a list.
        let line = line.trim();
        let drill_command = line.starts_with(DRILL_COMMAND).then_some((None, line));
        match split_prompt(line).or(drill_command) {
            Some((node, typed)) => {
                let (typed, exit) = typed.split_once("# exit ").unwrap_or((typed, "0"));
                steps.push(Step {
                    node,
                    line: typed.trim().to_owned(),
                    exit: exit.trim().parse().expect("an exit code"),
                    shown: Vec::new(),
                });
            }
            None if line.is_empty() => {}
            None => steps
                .last_mut()
                .expect("a command comes first")
                .shown
                .push(line.to_owned()),
        }
    }

    assert!(!steps.is_empty(), "a runbook without a command");
    steps
}

/// Returns the node of a prompt and the command after it; `None` for a line of output.
fn split_prompt(line: &str) -> Option<(Option<usize>, &str)> {
    match line.split_once("$ ")? {
        ("", typed) => Some((None, typed)),
        (host, typed) => Some((Some(host.strip_prefix("node")?.parse().ok()?), typed)),
    }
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

    fn take(&mut self, steps: &[Step], dir: &TestDir) {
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
