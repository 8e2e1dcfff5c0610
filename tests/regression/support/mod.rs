//! Shared test support: a fresh broker, the drivers of the third-party clients, and a final check of the log.
//!
//! Every helper that two test files need lives in this directory; a test file imports no other test file.

// First, so that all later modules see its macros.
#[macro_use]
pub(crate) mod records;

pub(crate) mod admin_events;
pub(crate) mod api_cases;
pub(crate) mod attacks;
pub(crate) mod batches;
pub(crate) mod bench_load;
pub(crate) mod canary;
pub(crate) mod checkout;
pub(crate) mod cluster;
pub(crate) mod cold_files;
pub(crate) mod connect;
pub(crate) mod ctl;
pub(crate) mod disks;
pub(crate) mod drill;
pub(crate) mod fetch_session;
pub(crate) mod frames;
pub(crate) mod home;
pub(crate) mod idempotent_load;
pub(crate) mod kcat;
pub(crate) mod kills;
pub(crate) mod libc_faults;
pub(crate) mod links;
pub(crate) mod machine;
pub(crate) mod minio;
pub(crate) mod partitions;
pub(crate) mod peer;
pub(crate) mod program;
pub(crate) mod random;
pub(crate) mod reassignment;
pub(crate) mod recovery;
pub(crate) mod released;
pub(crate) mod s3_proxy;
pub(crate) mod security;
pub(crate) mod tenants;
pub(crate) mod tiered;
pub(crate) mod topics;
pub(crate) mod transactional_producer;
pub(crate) mod wire;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime};
use std::{fs, thread};

use chronik_local::foreign::{install_once, maven, require, run, run_within, venv};
use chronik_local::{ChronikOptions, KafkaOptions, LocalError, Node, log_check, probe};
use tempfile::TempDir;
use xtask::{target_dir, test_log, workspace_dir};

/// Versions of `kafka-clients`: the last of the old line, and the current one.
pub(crate) const JAVA_CLIENTS: [&str; 2] = ["3.9.1", chronik_local::kafka::VERSION];

const DRIVER_LIMIT: Duration = Duration::from_mins(10);
/// The time limit of a test with a foreign client, which the first such test has to download.
const FOREIGN_CLIENT_LIMIT: Duration = Duration::from_mins(15);

const DIRECTORIES: &str = env!("CARGO_TARGET_TMPDIR");

/// A broker in a folder of its own, killed when the test ends.
pub(crate) struct Broker {
    node: Node,
    dir: TestDir,
}

impl Broker {
    /// Starts a fresh broker: Chronik, or Apache Kafka when `CHRONIK_TEST_TARGET=kafka` validates the drivers.
    pub(crate) fn start() -> Self {
        let dir = test_dir();
        let node = if is_kafka_the_target() {
            KafkaOptions::new(dir.path())
                .with("num.partitions", "4")
                .with("group.initial.rebalance.delay.ms", "0")
                .start()
        } else {
            ChronikOptions::new(server(), dir.path())
                .with("group.initial_rebalance_delay", "0ms")
                .start()
        };
        let node = node.unwrap_or_else(|refused| panic!("{}", chain(&refused)));
        Self { node, dir }
    }

    /// Starts a fresh Chronik node with these settings; a later one overrides an earlier one.
    pub(crate) fn start_with(settings: &[(&str, &str)]) -> Self {
        let dir = test_dir();
        let mut options = ChronikOptions::new(server(), dir.path());
        for (key, value) in settings {
            options = options.with(key, value);
        }

        let node = options
            .start()
            .unwrap_or_else(|refused| panic!("{}", chain(&refused)));
        Self { node, dir }
    }

    /// A node that was started in another way.
    pub(crate) fn of(node: Node, dir: TestDir) -> Self {
        Self { node, dir }
    }

    /// A folder for files of the test.
    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn kill_and_restart(&mut self) {
        self.node.kill().expect("SIGKILL ends the broker");
        self.node
            .start()
            .unwrap_or_else(|refused| panic!("{}", chain(&refused)));
    }

    /// Shuts down gracefully and fails on unexpected error log lines.
    pub(crate) fn finish(mut self) {
        self.node
            .stop()
            .unwrap_or_else(|refused| panic!("{}", chain(&refused)));
        if is_kafka_the_target() {
            return;
        }

        let offences = self.node.unexpected_errors(&[]).expect("a readable log");
        assert!(
            offences.is_empty(),
            "the broker logged:\n{}",
            offences.join("\n")
        );
    }
}

impl Deref for Broker {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl DerefMut for Broker {
    fn deref_mut(&mut self) -> &mut Node {
        &mut self.node
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        if thread::panicking() {
            let log = fs::read(self.node.log()).unwrap_or_default();
            let text = String::from_utf8_lossy(&log);
            let lines: Vec<&str> = text.lines().collect();
            let last = lines[lines.len().saturating_sub(40)..].join("\n");
            println!("last lines of the broker's log:\n{last}");
        }
    }
}

/// Whether the drivers are being validated against Apache Kafka.
pub(crate) fn is_kafka_the_target() -> bool {
    choice("CHRONIK_TEST_TARGET").is_some_and(|target| target == "kafka")
}

/// Reads a test option from the environment.
#[expect(
    clippy::disallowed_methods,
    reason = "a test binary has no other way to be given a choice"
)]
pub(crate) fn choice(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// What a program with a cleared environment needs in order to count for `cargo xtask coverage`.
pub(crate) fn coverage_environment() -> Option<(&'static str, String)> {
    const NAME: &str = "LLVM_PROFILE_FILE";
    choice(NAME).map(|path| (NAME, path))
}

/// The server of this checkout.
pub(crate) fn server() -> PathBuf {
    built("chronik-server")
}

/// The server of this checkout with fault injection. The first call compiles it, so only tests of the full tier use it.
pub(crate) fn chaos_server() -> PathBuf {
    const NAME: &str = "chronik-server-chaos";
    static BUILT: OnceLock<()> = OnceLock::new();

    BUILT.get_or_init(|| {
        if is_prebuilt("chaos-server") {
            return;
        }
        build_with_cargo(&["--example", NAME, "--features", "chronik-server/chaos"]);
    });
    target_dir().join("debug/examples").join(NAME)
}

/// The operators' tool of this checkout.
pub(crate) fn chronikctl() -> PathBuf {
    built("chronikctl")
}

/// The load generator of this checkout.
pub(crate) fn bench() -> PathBuf {
    built("chronik-bench")
}

/// The fault injection tool of this checkout.
pub(crate) fn chaos() -> PathBuf {
    built("chronik-chaos")
}

/// `cargo xtask test` builds the programs before it runs any test. Under a plain `cargo test`, the first test that needs
/// a program builds it, so that no test runs a stale one.
fn is_prebuilt(what: &str) -> bool {
    let prebuilt = choice("CHRONIK_TEST_PREBUILT").unwrap_or_default();
    prebuilt.split(',').any(|name| name == what)
}

/// All programs are built once, together: built separately, or without a test target, they would enable other features
/// in their dependencies, and cargo would recompile most of them.
fn built(program: &str) -> PathBuf {
    static BUILT: OnceLock<()> = OnceLock::new();
    BUILT.get_or_init(|| {
        if is_prebuilt("programs") {
            return;
        }
        build_with_cargo(&["--bins", "--test", "regression"]);
    });
    target_dir().join("debug").join(program)
}

fn build_with_cargo(targets: &[&str]) {
    let mut cargo = xtask::step::cargo(&["build", "--quiet", "--workspace"]);
    cargo.args(targets);
    if !cfg!(feature = "jemalloc") {
        cargo.arg(xtask::step::WITHOUT_JEMALLOC);
    }
    run("cargo build", &mut cargo).unwrap_or_else(|failed| panic!("{failed}"));
}

/// Raises the time limit of this test. `cargo xtask test` allows two minutes, or thirty for a test that is marked as long.
pub(crate) fn allow_time(limit: Duration) {
    println!("{}{}", test_log::TIME_LIMIT, limit.as_secs());
}

/// The seed of a test's random choices. `cargo xtask test` fixes it, and draws a new one with `--full`.
pub(crate) fn seed() -> u64 {
    choice("CHRONIK_TEST_SEED").map_or(1, |seed| seed.parse().expect("a number"))
}

/// A directory that is removed with its test, or kept under the test's name on failure, because it holds the nodes'
/// logs.
pub(crate) struct TestDir(TempDir);

/// Creates a directory on the build's disk; system-wide temporary directories may be in memory.
pub(crate) fn test_dir() -> TestDir {
    let prefix = format!("{}{}-", test_log::DIR_PREFIX, std::process::id());
    TestDir(TempDir::with_prefix_in(prefix, DIRECTORIES).expect("a test directory"))
}

/// Options for nodes whose failure detector tolerates a few seconds of silence, because test machines occasionally
/// stall that long. A dead node is still detected immediately.
pub(crate) fn tolerant_options(dir: &TestDir) -> ChronikOptions {
    ChronikOptions::new(server(), dir.path())
        .with("peer.failure_timeout", "5s")
        .with("raft.election_ticks", "20")
}

/// Returns a node's counter. Only a series with labels may be missing: it appears with its first event.
pub(crate) fn counter(node: &Node, series: &str) -> u64 {
    let admin = node.admin_endpoint().expect("an admin listener");
    let page = probe::http_ok(admin, "/metrics").expect("metrics");
    let value = page
        .lines()
        .find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    assert!(value.is_some() || series.contains('{'), "no {series}");
    value.map_or(0, |value| value.parse().expect("a number"))
}

impl TestDir {
    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for TestDir {
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }

        let test = thread::current()
            .name()
            .unwrap_or("test")
            .replace("::", "-");
        let kept = Path::new(DIRECTORIES).join(format!("failed-{test}"));

        // Only the last failure of each test is kept.
        let _ = fs::remove_dir_all(&kept);
        report_panics(self.path());
        if fs::rename(self.path(), &kept).is_ok() {
            println!("what the test wrote is in {}", kept.display());
        }
    }
}

/// Looks through the logs below a directory. A node's panic denies the test a rerun, however the test has noticed it.
fn report_panics(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        let Ok(kind) = entry.file_type() else {
            continue;
        };
        if kind.is_dir() {
            report_panics(&path);
        } else if kind.is_file() && path.to_string_lossy().ends_with("log") {
            for line in log_check::panics(&path).unwrap_or_default() {
                println!(
                    "{}, says {}: {line}",
                    test_log::NODE_PANICKED,
                    path.display()
                );
            }
        }
    }
}

/// A class of `clients/java`, compiled against a version of the official client.
pub(crate) fn java(version: &str, class: &str) -> Command {
    allow_time(FOREIGN_CLIENT_LIMIT);
    let name = format!("java-client-{version}");
    let jars = maven::class_path(
        &name,
        &[
            ("org.apache.kafka", "kafka-clients", version),
            ("org.slf4j", "slf4j-nop", "1.7.36"),
        ],
    );
    let jars = jars.unwrap_or_else(|failed| panic!("{}", chain(&failed)));
    let sources = files_of("java", "java");
    let classes = regression::javac::compile(&format!("java-drivers-{version}"), &sources, &jars)
        .unwrap_or_else(|failed| panic!("{}", chain(&failed)));
    let mut command = Command::new("java");
    command
        .args(["-Xmx256m", "-XX:TieredStopAtLevel=1", "-cp"])
        .arg(format!("{}:{jars}", classes.display()))
        .arg(class);
    command
}

/// A script of `clients/python`, in an environment with the pinned packages.
pub(crate) fn python(script: &str) -> Command {
    python_with("python-clients", "requirements.txt", script)
}

/// The same in another environment, for packages that conflict with the usual ones.
pub(crate) fn python_with(environment: &str, requirements_file: &str, script: &str) -> Command {
    allow_time(FOREIGN_CLIENT_LIMIT);
    let dir = clients_dir().join("python");
    let requirements =
        fs::read_to_string(dir.join(requirements_file)).expect("the pinned packages");
    let python = venv::python(environment, &requirements)
        .unwrap_or_else(|failed| panic!("{}", chain(&failed)));
    let mut command = Command::new(python);
    command.arg("-B").arg(dir.join(script));
    command
}

/// The Go program in a folder of `clients`.
pub(crate) fn go(folder: &str) -> Command {
    let dir = build(folder, &["go.mod", "main.go"], || {
        let mut go = toolchain("go", "go-nocgo=1.26");
        go.env("CGO_ENABLED", "0")
            .args(["build", "-mod=mod", "-buildvcs=false", "-o", "driver"]);
        go
    });
    Command::new(dir.join("driver"))
}

/// A script of `clients/node`, beside the pinned packages.
pub(crate) fn node(script: &str) -> Command {
    let dir = build(
        "node",
        &["package.json", "copy.mjs", "shop.mjs", "secured.mjs"],
        npm_install,
    );
    let mut command = toolchain("node", "nodejs");
    command.arg(dir.join(script));
    command
}

/// The blob service of Azurite, Microsoft's emulator of Azure Storage.
pub(crate) fn azurite() -> Command {
    let dir = build("azurite", &["package.json"], npm_install);
    let mut command = toolchain("node", "nodejs");
    command.arg(dir.join("node_modules/azurite/dist/src/blob/main.js"));
    command
}

fn npm_install() -> Command {
    let mut npm = toolchain("npm", "nodejs");
    npm.args(["install", "--no-audit", "--no-fund", "--ignore-scripts"]);
    npm
}

pub(crate) fn clients_dir() -> PathBuf {
    workspace_dir().join("tests/regression/clients")
}

/// Copies a driver's files out of the checkout and runs its build there, once per content. Returns that directory.
fn build(folder: &str, files: &[&str], command: impl FnOnce() -> Command) -> PathBuf {
    allow_time(FOREIGN_CLIENT_LIMIT);
    let dir = target_dir().join(format!("foreign/{folder}-driver"));
    let texts: Vec<String> = files
        .iter()
        .map(|file| fs::read_to_string(clients_dir().join(folder).join(file)).unwrap())
        .collect();
    expect_installed(install_once(&dir, &texts.concat(), || {
        for (file, text) in files.iter().zip(&texts) {
            fs::write(dir.join(file), text).unwrap();
        }
        run("the build of the driver", command().current_dir(&dir)).map(drop)
    }));
    dir
}

/// A program from the search path, or else from a package of conda-forge.
pub(crate) fn toolchain(program: &'static str, package: &str) -> Command {
    const NEXT_STEP: &str = "install it, or micromamba, which fetches it from conda-forge";

    let mut command = Command::new(program);
    if let Err(missing) = require(program, NEXT_STEP) {
        let can_fetch = require("micromamba", NEXT_STEP).is_ok();
        assert!(can_fetch, "{missing} ({package})");
        let name = package.split('=').next().unwrap();
        let dir = target_dir().join("foreign").join(name);
        expect_installed(install_once(&dir, package, || {
            let mut create = Command::new("micromamba");
            create.args([
                "create",
                "--yes",
                "--channel",
                "conda-forge",
                package,
                "--prefix",
            ]);
            run("micromamba create", create.arg(dir.join("env"))).map(drop)
        }));
        let path = choice("PATH").unwrap_or_default();
        command.env("PATH", format!("{}/env/bin:{path}", dir.display()));
    }

    command
}

fn expect_installed(outcome: Result<(), LocalError>) {
    outcome.unwrap_or_else(|failed| panic!("{failed}"));
}

/// Runs a driver to its end; a failure or a hang shows what it printed.
pub(crate) fn drive(what: &str, command: &mut Command) -> String {
    let output = run_within(what, command, DRIVER_LIMIT)
        .unwrap_or_else(|failed| panic!("{}", chain(&failed)));
    println!("{what}:\n{output}");
    output
}

fn files_of(folder: &str, extension: &str) -> Vec<PathBuf> {
    let dir = clients_dir().join(folder);
    let mut files: Vec<PathBuf> = fs::read_dir(&dir)
        .expect("the driver directory")
        .map(|entry| entry.expect("a readable entry").path())
        .filter(|path| path.extension().is_some_and(|found| found == extension))
        .collect();
    files.sort();
    files
}

fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let _ = write!(text, ": {cause}");
        source = cause.source();
    }
    text
}

/// The modification times of all files below a directory, except the lock file.
pub(crate) fn modification_times(directory: &Path) -> BTreeMap<PathBuf, SystemTime> {
    let mut times = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let metadata = entry.metadata().unwrap();
        if metadata.is_dir() {
            times.extend(modification_times(&entry.path()));
        } else if entry.file_name() != "lock" {
            times.insert(entry.path(), metadata.modified().unwrap());
        }
    }
    times
}
