//! librdkafka's own test runner, built from the sources in the `rdkafka-sys` crate, one process per test number.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use chronik_local::foreign::{self, install_once};
use chronik_local::{Launch, LocalError, Security, kafka, wait};

use super::report::{self, CaseResult, Verdict};
use super::target::{Nodes, Scenario};
use super::{Options, lists};
use crate::{Failure, Outcome};
use xtask::{XtaskError, target_dir};
use xtask::{output, step};

const SUITE: &str = "librdkafka";
/// The crate that carries librdkafka 2.12.1 with its tests.
const CRATE_VERSION: &str = "4.10.0";
/// Installs everything that the build needs, so that the developer does not hit three errors in a row.
const INSTALL: &str = "apt-get install -y g++ make rapidjson-dev libzstd-dev libssl-dev";
/// The broker version given to the tests: the last before KIP-848 became the default in some of them.
const BROKER_VERSION: &str = "3.9.0";
/// The longest tests take a few minutes on an idle machine.
const BOUND: Duration = Duration::from_secs(600);
/// In place of a scenario: the test does nothing in the runner's quick mode.
const NOT_QUICK: &str = "not-quick";
/// In place of a scenario: the test starts a Java producer, and leaves out most of itself in quick mode.
const JAVA: &str = "java";
/// In place of a scenario: the test skips itself with the other group protocol.
const CLASSIC_ONLY: &str = "classic";
const CONSUMER_ONLY: &str = "consumer";
/// What the runner prints before the place and the reason of a failure.
const FAILURE_MARK: &str = "### Test ";

/// The password of the PKCS#12 file; the test also sets it for the unencrypted key.
const KEY_PASSWORD: &str = "secret";

type Variables = Vec<(&'static str, String)>;

/// Tests that share a number run in one process, because the runner selects by number.
struct CaseGroup {
    number: String,
    /// `Acls` of the name `0081_admin/Acls`: only the subtests whose name contains it run. Empty for all.
    subtests: String,
    scenario: Option<String>,
    names: Vec<String>,
}

pub(super) fn run(options: &Options) -> Outcome {
    let mut lists = lists::read(SUITE, options.nodes)?;
    let other_protocol = if options.consumer_protocol {
        CLASSIC_ONLY
    } else {
        CONSUMER_ONLY
    };
    lists
        .denominator
        .retain(|(_, word)| word.as_deref() != Some(other_protocol));

    let runner_dir = build()?;
    let nodes = Nodes::new(options)?;
    let groups = groups(&lists.denominator, options.only.as_deref());
    let next = AtomicUsize::new(0);
    let results = Mutex::new(Vec::new());
    let work = || -> Outcome {
        while let Some(group) = groups.get(next.fetch_add(1, Ordering::Relaxed)) {
            let found = run_group(&runner_dir, group, &nodes, options)?;
            for result in &found {
                output::line(&result.line());
            }
            results.lock().expect("no worker panics").extend(found);
        }
        Ok(())
    };

    output::heading(&format!("{SUITE}: {} processes", groups.len()));
    thread::scope(|scope| {
        let workers: Vec<_> = (0..options.jobs).map(|_| scope.spawn(work)).collect();
        workers
            .into_iter()
            .try_for_each(|worker| worker.join().expect("no worker panics"))
    })?;
    let results = results.into_inner().expect("no worker panics");
    report::conclude(SUITE, options, &lists, results)
}

/// Fetches the crate, copies its C sources and builds library and tests once; returns the folder of the tests.
fn build() -> Result<PathBuf, Failure> {
    foreign::require("g++", INSTALL)?;
    require_header("/usr/include/rapidjson/document.h")?;
    require_header("/usr/include/zstd.h")?;
    let dir = target_dir()
        .join("foreign")
        .join(format!("librdkafka-{CRATE_VERSION}"));
    let recipe = format!("rdkafka-sys {CRATE_VERSION} with rapidjson and zstd");
    install_once(&dir, &recipe, || {
        output::heading("build librdkafka and its tests (some minutes, once)");
        let sources = fetch_sources(&dir)?;
        let mut copy = Command::new("cp");
        foreign::run("cp", copy.arg("-r").arg(sources).arg(dir.join("lrk")))?;
        let mut make = Command::new("sh");
        make.current_dir(dir.join("lrk")).args([
            "-ec",
            "chmod +x configure lds-gen.py mklove/* tests/*.sh\n\
             ./configure --disable-curl --disable-sasl --enable-ssl\n\
             make -j2 libs\n\
             make -j2 -C tests build",
        ]);
        foreign::run("the build of librdkafka", &mut make).map(drop)
    })?;
    Ok(dir.join("lrk/tests"))
}

/// Without these the runner skips tests instead of failing.
fn require_header(path: &'static str) -> Result<(), LocalError> {
    if Path::new(path).is_file() {
        return Ok(());
    }
    Err(LocalError::MissingTool {
        tool: path,
        next_step: INSTALL,
    })
}

/// A package of its own, so that the workspace does not depend on a C library it never links.
fn fetch_sources(dir: &Path) -> Result<PathBuf, LocalError> {
    let package = dir.join("package");
    let source_dir = package.join("src");
    fs::create_dir_all(&source_dir).map_err(LocalError::file("create", &source_dir))?;
    let write =
        |path: PathBuf, text: &str| fs::write(&path, text).map_err(LocalError::file("write", path));
    write(source_dir.join("lib.rs"), "")?;

    let manifest = format!(
        "[package]\nname = \"sources\"\nversion = \"0.1.0\"\nedition = \"2024\"\n\n[workspace]\n\n\
         [dependencies]\nrdkafka-sys = {{ version = \"={CRATE_VERSION}\", default-features = false }}\n"
    );
    write(package.join("Cargo.toml"), &manifest)?;

    let mut metadata = Command::new("cargo");
    metadata
        .current_dir(&package)
        .args(["metadata", "--format-version", "1"]);

    let text = foreign::run("cargo metadata", &mut metadata)?;
    let parsed: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
    let manifest = parsed["packages"]
        .as_array()
        .and_then(|packages| {
            packages
                .iter()
                .find(|package| package["name"] == "rdkafka-sys")
        })
        .and_then(|package| package["manifest_path"].as_str())
        .expect("cargo metadata names the package that the manifest asks for");

    let folder = Path::new(manifest)
        .parent()
        .expect("a manifest lies in a folder");
    Ok(folder.join("librdkafka"))
}

fn groups(denominator: &[(String, Option<String>)], only: Option<&str>) -> Vec<CaseGroup> {
    let mut groups: BTreeMap<(String, String, Option<String>), Vec<String>> = BTreeMap::new();
    for (name, scenario) in denominator {
        if only.is_some_and(|part| !name.contains(part)) {
            continue;
        }
        let number = name.split('_').next().unwrap_or(name).to_owned();
        groups
            .entry((number, split_name(name).1.to_owned(), scenario.clone()))
            .or_default()
            .push(name.clone());
    }

    groups
        .into_iter()
        .map(|((number, subtests, scenario), names)| CaseGroup {
            number,
            subtests,
            scenario,
            names,
        })
        .collect()
}

/// Returns the test and the filter for its subtests.
fn split_name(name: &str) -> (&str, &str) {
    name.split_once('/').unwrap_or((name, ""))
}

fn run_group(
    runner_dir: &Path,
    group: &CaseGroup,
    nodes: &Nodes,
    options: &Options,
) -> Result<Vec<CaseResult>, Failure> {
    let logs = step::work_dir("compat/librdkafka")?;
    let dir =
        tempfile::tempdir_in(&logs).map_err(XtaskError::file("create a directory in", &logs))?;
    let scenario = Scenario::of(group.scenario.as_deref());
    let started = nodes.start(dir.path(), scenario)?;
    let test_dir = dir.path().join("client");
    fs::create_dir(&test_dir).map_err(XtaskError::file("create", &test_dir))?;

    let settings = test_dir.join("test.conf");
    let (secured, mut variables) = match &started.security {
        Some(security) => prepare_secured(scenario, security, &test_dir)?,
        None => Default::default(),
    };
    let text = format!(
        "bootstrap.servers={}\ntest.topic.random=true\n{secured}",
        started.addresses.join(",")
    );
    fs::write(&settings, text).map_err(XtaskError::file("write", &settings))?;

    let log = logs.join(format!("{}{}.log", group.number, group.subtests));
    // The log is appended to, and only this run counts.
    let _ = fs::remove_file(&log);
    let libraries = runner_dir.parent().expect("the tests lie in the sources");

    // One test reads a schema from the folder next to its own.
    let schema_dir = dir.path().join("src");
    symlink(libraries.join("src"), &schema_dir).map_err(XtaskError::file("link", schema_dir))?;
    let fixtures = test_dir.join("fixtures");
    symlink(runner_dir.join("fixtures"), &fixtures).map_err(XtaskError::file("link", fixtures))?;

    let mut args = vec!["-p1".into()];
    match group.scenario.as_deref() {
        Some(NOT_QUICK) => {}
        Some(JAVA) => variables.extend(prepare_java(runner_dir, &test_dir)?),
        Some(word) if scenario == Scenario::NoAutoCreate => {
            args.extend(["-Q".into(), "-s".into(), word.into()])
        }
        _ => args.push("-Q".into()),
    }

    variables.extend([
        (
            "LD_LIBRARY_PATH",
            format!("{0}/src:{0}/src-cpp", libraries.display()),
        ),
        ("TEST_KAFKA_VERSION", BROKER_VERSION.into()),
        ("TESTS", group.number.clone()),
        ("RDKAFKA_TEST_CONF", settings.display().to_string()),
    ]);
    variables.extend((!group.subtests.is_empty()).then(|| ("SUBTESTS", group.subtests.clone())));
    if options.consumer_protocol {
        variables.push(("TEST_CONSUMER_GROUP_PROTOCOL", "consumer".into()));
    }

    let begin = Instant::now();
    let launch = Launch {
        name: format!("librdkafka {}", group.number),
        program: runner_dir.join("test-runner"),
        args,
        environment: variables
            .into_iter()
            .map(|(name, value)| (name.into(), value))
            .collect(),
        working_dir: test_dir,
        log: log.clone(),
    };
    let mut runner = launch.spawn()?;
    let ended = wait::until("the end of the test", BOUND, || runner.exit_status());
    drop(runner);

    let took = begin.elapsed();
    drop(started);
    let bytes = fs::read(&log).map_err(XtaskError::file("read", &log))?;
    let text = String::from_utf8_lossy(&bytes);
    if !ended.as_ref().is_ok_and(ExitStatus::success) {
        let reason = failure_reason(&text).unwrap_or_else(|| launch.log_tail());
        output::line(&format!("{}:\n{reason}", log.display()));
    }

    let result = |name: &String| CaseResult {
        name: name.clone(),
        verdict: match &ended {
            Err(_) => Verdict::TimedOut,
            Ok(_) => verdict(&text, split_name(name).0),
        },
        took,
    };
    Ok(group.names.iter().map(result).collect())
}

/// Returns the settings and the variables without which the tests of a secured scenario skip themselves.
fn prepare_secured(
    scenario: Scenario,
    security: &Security,
    test_dir: &Path,
) -> Result<(String, Variables), Failure> {
    match scenario {
        Scenario::Acl => {
            write_acls_script(&test_dir.join("bin"))?;
            let variables = vec![("KAFKA_PATH", test_dir.display().to_string())];
            // A test's time limit includes up to four starts of a JVM.
            Ok(("test.timeout.multiplier=6\n".to_owned(), variables))
        }
        Scenario::Ssl => {
            let mut convert = Command::new("sh");
            convert.arg(lists::dir(SUITE).join("ssl-files.sh"));
            convert
                .current_dir(security.dir())
                .env("SSL_password", KEY_PASSWORD);
            foreign::run("ssl-files.sh", &mut convert)?;

            let path = |file: &str| security.dir().join(file).display().to_string();
            let [ca, cert, key] = ["ca.crt", "client-admin.crt", "client-admin.key"].map(path);
            let settings = format!(
                "security.protocol=ssl\nssl.ca.location={ca}\nssl.certificate.location={cert}\n\
                 ssl.key.location={key}\nssl.key.password={KEY_PASSWORD}\n"
            );
            let variables = vec![
                ("SSL_client_auth", "requested".to_owned()),
                ("SSL_password", KEY_PASSWORD.to_owned()),
                ("SSL_pkcs", path("client-admin.p12")),
                ("SSL_pub_der", path("client-admin.der")),
                ("SSL_ca_der", path("ca.der")),
                ("SSL_pub_pem", cert),
                ("SSL_priv_pem", key),
                ("SSL_all_cas_pem", ca),
            ];
            Ok((settings, variables))
        }
        Scenario::Sasl => {
            let settings = format!(
                "security.protocol=sasl_plaintext\nsasl.mechanism=SCRAM-SHA-256\nsasl.username={}\nsasl.password={}\n",
                Security::ADMIN,
                security.password().expose()
            );
            Ok((settings, Vec::new()))
        }
        Scenario::Default | Scenario::NoAutoCreate => Ok(Default::default()),
    }
}

/// Writes `kafka-acls.sh`: Kafka's jars come without its scripts.
fn write_acls_script(bin: &Path) -> Outcome {
    fs::create_dir(bin).map_err(XtaskError::file("create", bin))?;
    let tool = kafka::tool(bin, "org.apache.kafka.tools.AclCommand")?;
    write_java_script(&bin.join("kafka-acls.sh"), &tool)
}

/// Supplies what the runner needs to start its Java producer. It calls `make java` first, which the folder satisfies.
fn prepare_java(runner_dir: &Path, test_dir: &Path) -> Result<Variables, Failure> {
    let jars = super::java::client_class_path(kafka::VERSION)?;
    let source = runner_dir.join("java/TransactionProducerCli.java");
    let classes = regression::javac::compile("librdkafka-java", &[source], &jars)?;
    let mut java = Command::new("java");
    java.args(["-XX:TieredStopAtLevel=1", "-cp"])
        .arg(format!("{}:{jars}", classes.display()));
    let dir = test_dir.join("java");
    fs::create_dir(&dir).map_err(XtaskError::file("create", &dir))?;
    write_java_script(&dir.join("run-class.sh"), &java)?;
    Ok(vec![("KAFKA_PATH", test_dir.display().to_string())])
}

/// Writes a script that runs this Java command with the script's own arguments added.
fn write_java_script(script: &Path, java: &Command) -> Outcome {
    let arguments: Vec<String> = java
        .get_args()
        .map(|argument| format!("'{}'", argument.to_string_lossy().replace('\'', "'\\''")))
        .collect();
    let text = format!("#!/bin/sh\nexec java {} \"$@\"\n", arguments.join(" "));
    fs::write(script, text)
        .and_then(|()| fs::set_permissions(script, fs::Permissions::from_mode(0o755)))
        .map_err(XtaskError::file("write", script))?;
    Ok(())
}

/// Returns the place and the reason of the first failure.
fn failure_reason(log: &str) -> Option<String> {
    let lines = log[log.find(FAILURE_MARK)?..].lines();
    Some(lines.take(4).collect::<Vec<_>>().join("\n"))
}

/// The runner prints the verdict on its own line: `==== Test 0073_headers PASSED ====`.
fn verdict(log: &str, name: &str) -> Verdict {
    let says = |word: &str| log.contains(&format!("= Test {name} {word} ="));
    if says("PASSED") {
        Verdict::Passed
    } else if says("SKIPPED") {
        Verdict::Skipped
    } else {
        Verdict::Failed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: &str = "\
\x1b[32m[0001_multiobj / 1.2s] ================= Test 0001_multiobj PASSED =================
[0101_fetch_from_follower / 0s] ================= Test 0101_fetch_from_follower SKIPPED =================
[0045_subscribe_update / 3s] ================= Test 0045_subscribe_update FAILED =================
";

    #[test]
    fn the_lines_of_the_runner_are_understood() {
        assert_eq!(verdict(LOG, "0001_multiobj"), Verdict::Passed);
        assert_eq!(verdict(LOG, "0101_fetch_from_follower"), Verdict::Skipped);
        assert_eq!(verdict(LOG, "0045_subscribe_update"), Verdict::Failed);
        assert_eq!(verdict(LOG, "0002_absent"), Verdict::Failed);
    }

    #[test]
    fn tests_with_one_number_and_scenario_share_a_process() {
        let names = [
            ("0045_a", None),
            ("0045_b", Some("noautocreate")),
            ("0045_c", None),
            ("0045_c/Part", None),
        ]
        .map(|(name, scenario)| (name.to_owned(), scenario.map(str::to_owned)));
        let groups = groups(&names, None);
        assert_eq!(groups.len(), 3);
        assert_eq!(groups[2].subtests, "Part");
        assert_eq!(groups[0].names, ["0045_a", "0045_c"]);
    }
}
