//! Parses, configures, runs, and turns the outcome into an exit code.

use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use chronik_server::admin;
use chronik_server::backup::restore::{self, RestoreRequest};
use chronik_server::backup::stored::{self, LocalFiles, Newest};
use chronik_server::config::{
    self, Config, ConfigError, Environment, Loaded, Origin, Sources, ThreadCounts,
};
use chronik_server::node::cli::{self, Document, Invocation, SnapshotAction};
use chronik_server::node::recover::{self, RecoverRequest};
use chronik_server::node::server::{self, Exit, ServerError};
use chronik_server::node::wal::{self, WalRequest};
use chronik_server::node::{hold, probe, watchdog};
use chronik_server::storage::data_dir::{self, DataDirError};
use chronik_server::telemetry::logging;
use chronik_server::telemetry::metrics::{self, Metrics};
use chronik_server::{auth, chaos, tls};
use serde_json::json;
use tokio::runtime::{Builder, Runtime};
use tracing::{error, info, warn};

/// glibc's allocator kept three times the live heap in freed memory. jemalloc's background thread returns it.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Something went wrong while running.
const FAILED: u8 = 1;
/// The command line or the configuration is wrong: trying again does not help.
const USAGE_ERROR: u8 = 2;
/// The storage failed or holds data that must not be touched; an operator has to investigate.
const STORAGE_FAILED: u8 = 70;

pub(crate) fn main() -> ExitCode {
    // Every file that this program creates holds cluster data: directories get mode 0700, files 0600.
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    let environment = Environment::of_this_process();
    let no_color = environment.no_color;
    let chaos = environment.chaos.clone();
    let notify_socket = environment.notify_socket.clone();
    match cli::parse(std::env::args_os(), environment) {
        Ok(Invocation::Serve(sources)) => match load_for_serving(sources) {
            Ok(loaded) => serve(loaded, no_color, &chaos, notify_socket.as_deref()),
            Err(error) => report_config_error(&error),
        },
        Ok(Invocation::Check(sources)) => check(sources),
        Ok(Invocation::Probe { sources, ready }) => run_probe(sources, ready),
        Ok(Invocation::Restore(sources, request)) => match sources.load() {
            Ok(loaded) => restore(&loaded, &request),
            Err(error) => report_config_error(&error),
        },
        Ok(Invocation::Recover(sources, request)) => match sources.load() {
            Ok(loaded) => recover(&loaded, &request),
            Err(error) => report_config_error(&error),
        },
        Ok(Invocation::Snapshot(sources, file, action)) => examine_snapshot(sources, file, action),
        Ok(Invocation::Wal(sources, request)) => read_wal(sources, &request),
        Ok(Invocation::Print(document)) => print(&text_of(document)),
        Ok(Invocation::Describe(help)) => match cli::describe(&help) {
            Ok(text) => print(&format!("{text}\n")),
            Err(problem) => {
                let _ = writeln!(io::stderr(), "chronik-server: {problem}");
                ExitCode::from(USAGE_ERROR)
            }
        },
        Ok(Invocation::Watchdog(timeout)) => run_watchdog(timeout),
        Ok(Invocation::Hold(marker)) => match hold::run(&marker) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                let _ = writeln!(io::stderr(), "chronik-server: {error}");
                ExitCode::from(FAILED)
            }
        },
        Err(error) => {
            // Help and version are reported as errors too, but carry a success exit code.
            let _ = error.print();
            ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(USAGE_ERROR))
        }
    }
}

fn load_for_serving(sources: Sources) -> Result<Loaded, ConfigError> {
    let loaded = sources.load()?;
    loaded.config.check_exposure()?;
    loaded.check_memory()?;
    Ok(loaded)
}

fn serve(
    loaded: Loaded,
    no_color: bool,
    chaos: &chaos::FaultSettings,
    notify_socket: Option<&OsStr>,
) -> ExitCode {
    let log = logging::start(&loaded.config.log, no_color);
    let version = env!("CARGO_PKG_VERSION");
    let commit = chronik_cli::COMMIT;
    info!(version, commit, "starting chronik-server");

    if let Err(error) = chaos::install(chaos) {
        error!("{error}");
        return ExitCode::from(USAGE_ERROR);
    }

    for warning in &loaded.warnings {
        warn!("{warning}");
    }
    for setting in &loaded.settings {
        if setting.origin == Origin::MemoryLimit {
            info!(
                memory_limit = loaded.memory_limit,
                "set `{}` to {} to fit the available memory", setting.path, setting.text
            );
        }
    }

    let runtime = match runtime(ThreadCounts::of(&loaded.config)) {
        Ok(runtime) => runtime,
        Err(error) => {
            error!(%error, "cannot start the runtime's threads");
            return ExitCode::from(FAILED);
        }
    };

    let metrics = Arc::new(Metrics::default());
    let outcome = server::run(&runtime, loaded, metrics, log, notify_socket);

    // Tasks that still run did not stop in time, so do not wait for them.
    runtime.shutdown_background();
    match outcome {
        Ok(Exit::Stop) => ExitCode::SUCCESS,
        Ok(Exit::Restart) => {
            let error = restart();
            error!(%error, "cannot restart this process; start the node again");
            ExitCode::from(FAILED)
        }
        Err(error) => {
            error!("{}", logging::chain(&error));
            ExitCode::from(exit_code(&error))
        }
    }
}

/// Replaces this process with a fresh start under the same pid. Returns only if that fails.
fn restart() -> io::Error {
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    match std::env::current_exe() {
        Ok(program) => Command::new(program).arg0(name).args(arguments).exec(),
        Err(error) => error,
    }
}

fn run_watchdog(timeout: Duration) -> ExitCode {
    match watchdog::run(timeout) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "chronik-server: the watchdog failed: {error}");
            ExitCode::from(FAILED)
        }
    }
}

/// A wrong configuration exits 1 too: Docker reserves the exit code 2 of a health check.
fn run_probe(sources: Sources, ready: bool) -> ExitCode {
    let problem = match sources.load() {
        Ok(loaded) => match probe::run(&loaded.config, ready) {
            Ok(text) => return print(&text),
            Err(error) => logging::chain(&error),
        },
        Err(error) => logging::chain(&error),
    };
    let _ = writeln!(io::stderr(), "chronik-server: {problem}");
    ExitCode::from(FAILED)
}

fn check(sources: Sources) -> ExitCode {
    let loaded = match load_for_serving(sources) {
        Ok(loaded) => loaded,
        Err(error) => return report_config_error(&error),
    };
    let mut warnings = loaded.warnings;
    match tls::check(&loaded.config) {
        Ok(more) => warnings.extend(more),
        Err(error) => return report_config_error(&error),
    }

    if let Err(error) = auth::check(&loaded.config) {
        return report_config_error(&error);
    }

    warnings.extend(auth::warnings(&loaded.config));
    let directory = &loaded.config.node.data_dir;
    match data_dir::check_writable(directory) {
        Ok(()) => {}
        Err(error) if directory.exists() => return report_config_error(&error),
        // A service manager may still create it, as systemd does for `StateDirectory`.
        Err(error) => warnings.push(error.to_string()),
    }

    let exposed = loaded.config.exposed_ports().into_iter();
    warnings.extend(exposed.map(|port| format!("other hosts can reach {port}")));
    let warnings: String = warnings
        .iter()
        .map(|warning| format!("warning: {warning}\n"))
        .collect();
    let file = loaded.file.map_or_else(
        || "no file was read".to_owned(),
        |file| format!("with {}", file.display()),
    );
    print(&format!("{warnings}the configuration is valid ({file})\n"))
}

/// Prints the result or the error as one JSON object, for both programs and people.
fn restore(loaded: &Loaded, request: &RestoreRequest) -> ExitCode {
    let newest = if request.new_cluster {
        Newest::OfEachNode
    } else {
        Newest::Overall
    };

    with_files(&loaded.config, &request.files, newest, |files| {
        let mut request = request.clone();
        request.files = files.to_vec();
        match restore::run(&loaded.config, &request) {
            Ok(restoration) => (json!(restoration).to_string(), true),
            Err(error) => (error.to_admin().to_json(), false),
        }
    })
}

/// Runs a command on snapshot files, downloading those in a bucket. The command returns JSON and whether it succeeded.
fn with_files(
    config: &Config,
    names: &[PathBuf],
    newest: Newest,
    command: impl FnOnce(&[PathBuf]) -> (String, bool),
) -> ExitCode {
    let (json, succeeded) = match LocalFiles::fetch(config, names, newest) {
        Ok(files) => {
            let (json, succeeded) = command(files.paths());
            (files.with_addresses(json), succeeded)
        }
        Err(error) => (error.to_admin().to_json(), false),
    };
    let printed = print(&format!("{json}\n"));
    if succeeded {
        printed
    } else {
        ExitCode::from(FAILED)
    }
}

fn recover(loaded: &Loaded, request: &RecoverRequest) -> ExitCode {
    match recover::run(&loaded.config, request) {
        Ok(text) => print(&text),
        Err(error) => {
            let _ = writeln!(io::stderr(), "chronik-server: {}", logging::chain(&error));
            ExitCode::from(FAILED)
        }
    }
}

fn examine_snapshot(sources: Sources, name: PathBuf, action: SnapshotAction) -> ExitCode {
    // A file can be examined whatever is wrong with the configuration.
    let config = if stored::is_address(&name) {
        match sources.load() {
            Ok(loaded) => loaded.config,
            Err(error) => return report_config_error(&error),
        }
    } else {
        Config::default()
    };
    with_files(&config, &[name], Newest::Overall, |files| {
        let (found, is_valid) = match action {
            SnapshotAction::Inspect => admin::inspect_file(&files[0]),
            SnapshotAction::Verify => admin::verify_file(&files[0]),
        };
        (found.to_string(), is_valid)
    })
}

fn read_wal(sources: Sources, request: &WalRequest) -> ExitCode {
    let directory = match &request.directory {
        Some(directory) => directory.clone(),
        None => match sources.load() {
            Ok(loaded) => loaded.config.node.data_dir,
            Err(error) => return report_config_error(&error),
        },
    };
    match wal::run(&directory, &request.verb) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "chronik-server: {}", logging::chain(&error));
            ExitCode::from(if error.is_usage() {
                USAGE_ERROR
            } else {
                FAILED
            })
        }
    }
}

fn text_of(document: Document) -> String {
    match document {
        Document::DefaultFile => config::docs::default_file(),
        Document::Explanation(text) => text,
        Document::ConfigReference => config::docs::reference(),
        Document::MetricsReference => metrics::docs::reference(),
        Document::Compatibility => chronik_server::kafka::compatibility::reference(),
    }
}

fn runtime(threads: ThreadCounts) -> io::Result<Runtime> {
    info!(
        cores = threads.cores,
        shards = threads.shards,
        workers = threads.workers,
        blocking = threads.blocking,
        decompression = threads.small_batches,
        replication = threads.replication,
        catch_up = threads.catch_up,
        bulk_lanes = threads.bulk_lanes,
        "thread counts"
    );

    // The runtime starts all its workers first, and later only threads for blocking work.
    let started = AtomicUsize::new(0);
    let name = move || {
        if started.fetch_add(1, Ordering::Relaxed) < threads.workers {
            "chronik-worker".to_owned()
        } else {
            "blocking".to_owned()
        }
    };

    Builder::new_multi_thread()
        .worker_threads(threads.workers)
        .max_blocking_threads(threads.blocking_pool())
        .thread_name_fn(name)
        .enable_all()
        .build()
}

fn exit_code(error: &ServerError) -> u8 {
    match error {
        ServerError::DataDir(
            DataDirError::OtherNode { .. }
            | DataDirError::OtherCluster { .. }
            | DataDirError::UnsupportedLevel { .. },
        )
        | ServerError::UnsupportedLevel(_)
        | ServerError::Tls(_)
        | ServerError::Auth(_)
        | ServerError::AuditFile { .. }
        | ServerError::Removed
        | ServerError::IdInUse(_) => USAGE_ERROR,
        ServerError::DataDir(DataDirError::InUse { .. }) => FAILED,
        ServerError::DataDir(_) | ServerError::Start(_) | ServerError::Damaged { .. } => {
            STORAGE_FAILED
        }
        ServerError::Listen { .. } | ServerError::System(_) | ServerError::TaskExited => FAILED,
    }
}

/// Prints configuration errors, before logging is initialized.
fn report_config_error(error: &dyn std::error::Error) -> ExitCode {
    for line in logging::chain(error).lines() {
        let _ = writeln!(io::stderr(), "chronik-server: {line}");
    }
    ExitCode::from(USAGE_ERROR)
}

/// A broken pipe is not an error: the reader has read enough.
fn print(text: &str) -> ExitCode {
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => ExitCode::from(FAILED),
        _ => ExitCode::SUCCESS,
    }
}
