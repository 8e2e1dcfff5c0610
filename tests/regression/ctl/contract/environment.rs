//! The test environment: two fake clusters, a home directory with contexts for them, and the tool.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_local::wait;
use rustix::fs::OFlags;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

use super::super::RUN_BOUND;
use super::cluster::{FakeCluster, Health, Listeners};
use super::text;
use super::{admin, kafka};
use crate::support::{TestDir, chronikctl, server, test_dir};

/// The environment in which command lines run.
pub(super) struct TestEnv {
    dir: TestDir,
    healthy: Arc<FakeCluster>,
    degraded: Arc<FakeCluster>,
    /// Values that differ in every run, with their placeholders.
    names: BTreeMap<String, String>,
    _runtime: Runtime,
}

/// A command line and its result.
#[derive(Clone, Debug)]
pub(super) struct Invocation {
    pub(super) line: String,
    pub(super) code: i32,
    pub(super) stdout: String,
    pub(super) stderr: String,
    /// Changes made to a cluster, as method names.
    pub(super) changes: Vec<String>,
}

/// How confirmation prompts are answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operator {
    /// There is no terminal.
    Absent,
    /// An operator at a terminal types this.
    Types(&'static str),
}

/// The cluster that all contexts but one are pinned to.
pub(super) const CLUSTER: &str = "fake-cluster";
/// An address with no listener, on a port that no test is assigned.
const NOWHERE: &str = "127.0.0.9:1";
/// What `produce` reads.
const INPUT: &str = "first\nsecond\n";

impl TestEnv {
    pub(super) fn open() -> TestEnv {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a runtime");
        let dir = test_dir();
        let mut names = BTreeMap::new();
        let healthy = start_cluster(&runtime, Health::Healthy, &mut names);
        let degraded = start_cluster(&runtime, Health::Degraded, &mut names);
        names.insert(dir.path().display().to_string(), "/HOME".to_owned());

        let env = TestEnv {
            dir,
            healthy,
            degraded,
            names,
            _runtime: runtime,
        };
        env.write_files();
        env
    }

    /// Runs a command line without a terminal.
    pub(super) fn run(&self, line: &str) -> Invocation {
        self.run_with(line, Operator::Absent)
    }

    /// Runs a command line. The part after a pipe gives the number of output lines to keep.
    pub(super) fn run_with(&self, line: &str, operator: Operator) -> Invocation {
        self.healthy.reset();
        self.degraded.reset();
        let (typed, kept) = match line.split_once(" | head -") {
            Some((typed, count)) => (typed, count.parse().expect("a number of lines")),
            None => (line, usize::MAX),
        };
        let words = text::words(typed);
        let (program, arguments) = words.split_first().expect("a program");
        assert_eq!(program, "chronikctl", "{line}");
        let is_plain = typed.split(' ').any(|word| word == "plain");
        self.healthy
            .poses_as_kafka
            .store(is_plain, Ordering::Relaxed);

        let output_dir = TempDir::new_in(self.dir.path()).expect("a directory for the output");
        let out = output_dir.path().join("out");
        let err = output_dir.path().join("err");
        let mut command = self.command();
        command
            .args(arguments)
            .stdout(File::create(&out).expect("a file"));

        let terminal = attach_terminal(&mut command, operator, &err);
        let mut child = command.spawn().expect("chronikctl starts");
        drop(command);
        let terminal_output = terminal.map(|terminal| type_reply(terminal, operator));
        let code = wait_for_exit(&mut child, line);
        let stderr = match terminal_output {
            Some(terminal_output) => terminal_output.join().expect("a listener"),
            None => fs::read_to_string(&err).expect("text"),
        };
        let stdout = fs::read_to_string(&out).expect("text");
        let kept: String = stdout.split_inclusive('\n').take(kept).collect();

        Invocation {
            line: line.to_owned(),
            code,
            stdout: kept,
            stderr,
            changes: [self.healthy.changes(), self.degraded.changes()].concat(),
        }
    }

    /// Formats a command line and its result as in a golden file.
    pub(super) fn format_golden(&self, invocation: &Invocation) -> String {
        let mut golden = format!("{}{}\n", text::PROMPT, invocation.line);
        golden.push_str(&text::normalized(&invocation.stdout, &self.names));
        let stderr = text::without_progress(&invocation.stderr);
        if !stderr.is_empty() {
            golden.push_str("--- standard error\n");
            golden.push_str(&text::normalized(&stderr, &self.names));
        }
        golden.push_str(&format!("--- exit {}\n\n", invocation.code));
        golden
    }

    fn command(&self) -> Command {
        let mut command = Command::new(chronikctl());
        command
            .env_clear()
            .envs(crate::support::coverage_environment())
            .env("HOME", self.dir.path())
            .env("USER", "alice")
            .env(
                "PATH",
                server().parent().expect("the folder of the programs"),
            )
            .current_dir(self.dir.path());
        command
    }

    /// Writes the contexts, and the files that command lines refer to.
    fn write_files(&self) {
        let path = |name: &str| self.dir.path().join(name);
        fs::create_dir_all(path(".config/chronik")).expect("a folder");
        let nowhere = NOWHERE.to_owned();
        let slow = self.healthy.listeners[0].slow.clone();
        let admin = self.healthy.addresses(|listeners| &listeners.admin);
        let kafka = self.healthy.addresses(|listeners| &listeners.kafka);
        let degraded_admin = self.degraded.addresses(|listeners| &listeners.admin);
        let degraded_kafka = self.degraded.addresses(|listeners| &listeners.kafka);
        let contexts = [
            ("test", &admin, &kafka, CLUSTER, ""),
            ("degraded", &degraded_admin, &degraded_kafka, CLUSTER, ""),
            ("other", &admin, &kafka, "another-cluster", ""),
            ("protected", &admin, &kafka, CLUSTER, "protect = true"),
            ("read-only", &admin, &kafka, CLUSTER, "read_only = true"),
        ];

        let mut text = "current = \"test\"\n".to_owned();
        for (name, admin, kafka, cluster, more) in contexts {
            text += &format!(
                "[contexts.{name}]\nadmin = {admin:?}\nbootstrap = {kafka:?}\n\
                 cluster_id = \"{cluster}\"\n{more}\n"
            );
        }

        text += &format!("[contexts.plain]\nbootstrap = {kafka:?}\n");
        for (name, address) in [("nowhere", &nowhere), ("slow", &slow)] {
            text +=
                &format!("[contexts.{name}]\nadmin = [{address:?}]\nbootstrap = [{address:?}]\n");
        }

        fs::write(path(".config/chronik/config.toml"), text).expect("contexts");
        fs::write(path("input.txt"), INPUT).expect("input");
        let topics =
            r#"topics = [{ name = "fresh", partitions = 3, config = { retention.ms = "1d" } }]"#;
        fs::write(path("kafka.toml"), topics).expect("a file");
        fs::write(path("empty.toml"), "topics = []").expect("a file");
        fs::write(path("password.txt"), "a password\n").expect("a password");

        // One plan is for another layout; the other is already fully applied.
        let plan = |from: [u64; 2], to: [u64; 2]| {
            serde_json::json!({
                "kind": "PlacementPlan", "v": 1,
                "data": {
                    "cluster_id": CLUSTER, "catalog_version": 20, "goal": "balance",
                    "reassignments": [{ "group": "orders/0", "from": from, "to": to }], "copies": 1,
                },
            })
        };
        let old = plan([2, 3], [1, 3]);
        let done = plan([2, 3], [1, 2]);
        fs::write(path("old-plan.json"), old.to_string()).expect("a plan");
        fs::write(path("done-plan.json"), done.to_string()).expect("a plan");
        fs::create_dir_all(path(".local/state/chronik")).expect("a folder");

        let entry = serde_json::json!({
            "ts": "2025-11-28T12:00:00.000Z", "who": "alice", "context": "test",
            "cluster_id": CLUSTER, "request_id": "fake-request",
            "command": ["chronikctl", "group", "seek", "billing", "--to", "+10", "--yes"],
            "writes": [{
                "target": { "kind": "offset", "group": "billing", "partition": "orders/0" },
                "before": 40, "after": 50,
            }],
            "outcome": "exit 0",
        });

        let journal = path(".local/state/chronik/journal.jsonl");
        let mut journal = OpenOptions::new()
            .create(true)
            .append(true)
            .open(journal)
            .expect("a journal");
        writeln!(journal, "{entry}").expect("an entry");
    }
}

/// Starts the listeners of one cluster.
fn start_cluster(
    runtime: &Runtime,
    health: Health,
    names: &mut BTreeMap<String, String>,
) -> Arc<FakeCluster> {
    let _guard = runtime.enter();
    let word = match health {
        Health::Healthy => "A",
        Health::Degraded => "H",
    };
    let mut listeners = Vec::new();
    let mut sockets = Vec::new();
    for node in 1..=3 {
        let listen = || {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
            listener.set_nonblocking(true).expect("no waiting");
            let address = listener.local_addr().expect("an address").to_string();
            (
                tokio::net::TcpListener::from_std(listener).expect("a listener"),
                address,
            )
        };
        let admin = listen();
        let kafka = listen();
        let slow = listen();
        for (letter, address) in [("ADM", &admin.1), ("KAF", &kafka.1), ("SLO", &slow.1)] {
            let name = format!("127.0.0.1:{letter}{word}{node}");
            names.insert(address.clone(), name);
        }

        listeners.push(Listeners {
            admin: admin.1,
            kafka: kafka.1,
            slow: slow.1,
        });
        sockets.push((node, admin.0, kafka.0, slow.0));
    }

    let cluster = Arc::new(FakeCluster::new(health, listeners));
    for (node, admin, kafka, slow) in sockets {
        runtime.spawn(admin::serve(cluster.clone(), node, admin));
        runtime.spawn(kafka::serve(cluster.clone(), node, kafka));
        // This listener accepts connections and never responds.
        runtime.spawn(async move {
            let mut held = Vec::new();
            while let Ok((stream, _)) = slow.accept().await {
                held.push(stream);
            }
        });
    }

    cluster
}

/// Sets a command's standard input and standard error: a terminal if an operator is simulated.
fn attach_terminal(
    command: &mut Command,
    operator: Operator,
    err: &std::path::Path,
) -> Option<OwnedFd> {
    if operator == Operator::Absent {
        command.stdin(Stdio::null());
        command.stderr(File::create(err).expect("a file"));
        return None;
    }

    let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a terminal");
    grantpt(&master).expect("a terminal of ours");
    unlockpt(&master).expect("a terminal that opens");
    let name = ptsname(&master, Vec::new()).expect("a name");
    let name = name.into_string().expect("text");
    let terminal = || {
        let mut options = OpenOptions::new();
        // It must not become a controlling terminal, however the tests are started.
        let flags = OFlags::NOCTTY.bits().cast_signed();
        options.read(true).write(true).custom_flags(flags);
        options.open(&name).expect("the other end")
    };
    command.stdin(terminal()).stderr(terminal());
    Some(master)
}

/// Types an answer, and reads the output until the other side closes the terminal.
fn type_reply(terminal: OwnedFd, operator: Operator) -> std::thread::JoinHandle<String> {
    let Operator::Types(reply) = operator else {
        unreachable!("there is no terminal");
    };
    std::thread::spawn(move || {
        // A terminal buffers input that is typed before the prompt.
        rustix::io::write(&terminal, reply.as_bytes()).expect("a terminal takes it");
        let mut terminal_output = Vec::new();
        let mut buffer = [0; 4096];
        while let Ok(count @ 1..) = rustix::io::read(&terminal, &mut buffer) {
            terminal_output.extend_from_slice(&buffer[..count]);
        }
        String::from_utf8_lossy(&terminal_output).replace("\r\n", "\n")
    })
}

fn wait_for_exit(child: &mut Child, line: &str) -> i32 {
    let ended = wait::until("chronikctl to exit", RUN_BOUND, || {
        child.try_wait().expect("the child's status")
    });
    if ended.is_err() {
        _ = child.kill();
    }
    let status = ended.unwrap_or_else(|late| panic!("{line}: {late}"));
    status.code().expect("no signal ended it")
}
