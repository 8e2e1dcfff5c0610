//! kafka-python's integration suite, from its source distribution, one process and one fresh node per test.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use chronik_local::foreign::{self, install_once, venv};
use chronik_local::{Launch, LocalError, wait};

use super::report::{self, CaseResult, Verdict};
use super::target::{Nodes, Scenario};
use super::{Options, lists};
use crate::{Failure, Outcome};
use xtask::{XtaskError, target_dir};
use xtask::{output, step};

const SUITE: &str = "kafka-python";
const VERSION: &str = "3.0.12";
/// The version that the client infers from ApiVersions. The suite skips features that it lacks.
const BROKER_VERSION: &str = "4.1.0";
const REQUIREMENTS: &str = "\
cramjam==2.11.0
lz4==4.4.4
mock==5.2.0
py==1.11.0
pytest==8.4.2
pytest-mock==3.15.1
pytest-timeout==2.4.0
python-snappy==0.7.3
zstandard==0.25.0
";
const BOUND: Duration = Duration::from_secs(180);
/// A module of the suite that its source distribution lacks.
const LEFT_OUT_MODULE: &str = include_str!("../kafka-python/service.py");
/// Hands the tests of TLS, SASL and ACLs the cluster that was started for them.
const SECURED_PLUGIN: &str = include_str!("../kafka-python/secured.py");
/// pytest's exit code for "no test was selected".
const NOTHING_RAN: i32 = 5;

struct Suite {
    python: PathBuf,
    dir: PathBuf,
}

pub(super) fn run(options: &Options) -> Outcome {
    let lists = lists::read(SUITE, options.nodes)?;
    let suite = install()?;
    let nodes = Nodes::new(options)?;
    let mut cases = lists.denominator.clone();
    cases.retain(|(name, _)| options.only.as_ref().is_none_or(|part| name.contains(part)));

    let next = AtomicUsize::new(0);
    let results = Mutex::new(Vec::new());
    let work = || -> Outcome {
        while let Some((name, scenario)) = cases.get(next.fetch_add(1, Ordering::Relaxed)) {
            let result = suite.run_case(name, Scenario::of(scenario.as_deref()), &nodes)?;
            output::line(&result.line());
            results.lock().expect("no worker panics").push(result);
        }
        Ok(())
    };

    output::heading(&format!("{SUITE}: {} cases", cases.len()));
    thread::scope(|scope| {
        let workers: Vec<_> = (0..options.jobs).map(|_| scope.spawn(work)).collect();
        workers
            .into_iter()
            .try_for_each(|worker| worker.join().expect("no worker panics"))
    })?;
    let results = results.into_inner().expect("no worker panics");
    report::conclude(SUITE, options, &lists, results)
}

fn install() -> Result<Suite, Failure> {
    let python = venv::python("kafka-python-suite", REQUIREMENTS)?;
    let dir = target_dir()
        .join("foreign")
        .join(format!("kafka-python-{VERSION}"));
    let recipe = format!("{VERSION}\n{LEFT_OUT_MODULE}{SECURED_PLUGIN}");
    install_once(&dir, &recipe, || {
        let mut pip = Command::new(&python);
        pip.current_dir(&dir)
            .args([
                "-m",
                "pip",
                "download",
                "--quiet",
                "--no-deps",
                "--no-binary",
                ":all:",
            ])
            .arg(format!("kafka-python=={VERSION}"));
        foreign::run("pip download", &mut pip)?;

        let mut tar = Command::new("tar");
        tar.current_dir(&dir).args([
            "-xzf",
            &format!("kafka_python-{VERSION}.tar.gz"),
            "--strip-components=1",
        ]);
        foreign::run("tar", &mut tar)?;

        for (file, text) in [
            // Without this file Python takes its own package of the same name.
            ("test/__init__.py", ""),
            ("test/service.py", LEFT_OUT_MODULE),
            ("test/secured.py", SECURED_PLUGIN),
        ] {
            let path = dir.join(file);
            std::fs::write(&path, text).map_err(LocalError::file("write", path))?;
        }

        Ok(())
    })?;
    Ok(Suite { python, dir })
}

impl Suite {
    fn run_case(
        &self,
        name: &str,
        scenario: Scenario,
        nodes: &Nodes,
    ) -> Result<CaseResult, Failure> {
        let logs = step::work_dir("compat/kafka-python")?;
        let dir = tempfile::tempdir_in(&logs)
            .map_err(XtaskError::file("create a directory in", &logs))?;
        let started = nodes.start(dir.path(), scenario)?;
        let log = logs.join(format!("{}.log", file_name(name)));

        // The log is appended to, and only this run counts.
        let _ = std::fs::remove_file(&log);
        let mut variables = vec![
            ("KAFKA_VERSION", BROKER_VERSION.to_owned()),
            // Its fixtures want a folder of broker programs even when they are told not to start one.
            ("KAFKA_ROOT", self.dir.display().to_string()),
            ("PYTHONDONTWRITEBYTECODE", "1".to_owned()),
        ];

        // The suite wants one address.
        let address = &started.addresses[0];
        match &started.security {
            None => variables.push(("KAFKA_URI", format!("kafka://{address}"))),
            Some(security) => variables.extend([
                ("PYTEST_PLUGINS", "test.secured".to_owned()),
                ("SECURED_ADDRESS", address.clone()),
                ("SECURED_CERTS", security.dir().display().to_string()),
            ]),
        }

        let begin = Instant::now();
        let launch = Launch {
            name: name.to_owned(),
            program: self.python.clone(),
            args: ["-m", "pytest", "-p", "no:cacheprovider", "-q", "-rs"]
                .map(Into::into)
                .into_iter()
                .chain([format!("test/integration/{name}").into()])
                .collect(),
            environment: variables
                .into_iter()
                .map(|(name, value)| (name.into(), value))
                .collect(),
            working_dir: self.dir.clone(),
            log: log.clone(),
        };
        let mut pytest = launch.spawn()?;
        let ended = wait::until("the end of the test", BOUND, || pytest.exit_status());
        drop(pytest);

        let took = begin.elapsed();
        drop(started);
        let verdict = match ended {
            Err(_) => Verdict::TimedOut,
            Ok(status) => verdict(status.code(), &log)?,
        };
        if verdict != Verdict::Passed {
            output::line(&format!("{}:\n{}", log.display(), launch.log_tail()));
        }

        Ok(CaseResult {
            name: name.to_owned(),
            verdict,
            took,
        })
    }
}

fn verdict(code: Option<i32>, log: &Path) -> Result<Verdict, Failure> {
    let text = std::fs::read_to_string(log).map_err(XtaskError::file("read", log))?;
    let last = text
        .lines()
        .rev()
        .find(|line| line.contains(" in "))
        .unwrap_or_default();

    Ok(match code {
        Some(0) if last.contains("passed") => Verdict::Passed,
        Some(0 | NOTHING_RAN) => Verdict::Skipped,
        _ => Verdict::Failed,
    })
}

fn file_name(case: &str) -> String {
    case.replace(['/', ':', '[', ']'], "_")
}
