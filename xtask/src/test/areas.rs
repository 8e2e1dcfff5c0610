//! Finds the files that have changed, and the tests that concern them.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use xtask::{XtaskError, step, workspace_dir};

use super::build::{Kind, Test};
use super::selection::DefaultTests;
use crate::Outcome;

/// The integration tests of a part of the source.
struct Area {
    /// Paths in the checkout. A file belongs to the area with the longest path that begins its own.
    sources: &'static [&'static str],
    /// The beginnings of test names.
    tests: &'static [&'static str],
}

/// The rules of the repository and the generated documents concern every file.
const ALWAYS: [&str; 2] = ["tidy::", "docs_fresh::the_"];
const INTEGRATION_TESTS_DIR: &str = "tests/regression";

/// A file that is in no area gets the integration tests of the default run.
#[rustfmt::skip]
const AREAS: &[Area] = &[
    // Any test may use these helpers and drivers, and all test names begin with the empty text.
    Area {
        sources: &["tests/regression/support/", "tests/regression/clients/", "crates/chronik-local"],
        tests: &[""],
    },
    Area {
        sources: &["docs/", "README.md", "CONTRIBUTING.md", "ARCHITECTURE.md", "CHANGELOG.md", "SECURITY.md"],
        tests: &["docs_fresh::", "runbooks::", "monitoring::files::every_", "ctl::http_api::the_examples"],
    },
    Area {
        sources: &["chronik-server/src/admin/transport"],
        tests: &["ctl::contract::", "ctl::http_api::", "ctl::admin_threads::", "ctl::snapshots::", "security::admin::",
            "cross_site::", "connection_limits::", "metrics::", "traces::", "supervision::"],
    },
    Area {
        sources: &["crates/chronik-records"],
        tests: &["clients::", "produce_fetch::", "validation::", "compact", "storage::", "read_committed::", "wal_tools::",
            "ctl::records::", "ctl::round_trip::", "proxy::wire::"],
    },
    Area {
        sources: &["chronik-bench", "crates/chronik-report"],
        tests: &["bench::", "secrets::"],
    },
    Area {
        sources: &["chronik-chaos"],
        tests: &["chaos::", "chaos_agent::", "cleaner::", "game_day::", "soak::", "proxy::"],
    },
    Area {
        sources: &["chronik-chaos/src/proxy", "crates/chronik-proxy"],
        tests: &["proxy::"],
    },
    Area {
        sources: &["crates/chronik-check"],
        tests: &["chaos::", "bench::subcommands::", "game_day::"],
    },
    Area {
        sources: &["chronikctl", "crates/chronik-admin", "crates/chronik-analysis", "crates/chronik-context",
            "chronik-server/src/admin"],
        tests: &["ctl::", "security::ctl::", "security::verbs::", "security::admin::", "cross_site::",
            "setup_mistakes::"],
    },
    Area {
        sources: &["chronikctl/src/tui", "crates/chronik-tui"],
        tests: &["ctl::dashboard::"],
    },
    Area {
        sources: &["chronikctl/src/commands/backup", "chronikctl/src/commands/storage"],
        tests: &["ctl::contract::", "ctl::backup::", "ctl::bucket", "ctl::restore_points::", "scrub::"],
    },
    Area {
        sources: &["chronikctl/src/commands/cert", "chronikctl/src/commands/security"],
        tests: &["ctl::contract::", "security::ctl::", "security::verbs::"],
    },
    Area {
        sources: &["chronikctl/src/commands/cluster"],
        tests: &["ctl::contract::", "ctl::local::", "ctl::rolling_restart::", "security::ctl::"],
    },
    Area {
        sources: &["chronikctl/src/commands/config", "chronikctl/src/commands/topic"],
        tests: &["ctl::contract::", "ctl::records::", "ctl::operations::", "ctl::safeguards::", "ctl::files::",
            "ctl::data_loss::", "ctl::top::"],
    },
    Area {
        sources: &["chronikctl/src/commands/consume", "chronikctl/src/commands/produce"],
        tests: &["ctl::contract::", "ctl::records::", "ctl::formats::", "ctl::resend::", "ctl::round_trip::",
            "ctl::stale_reads::"],
    },
    Area {
        sources: &["chronikctl/src/commands/context"],
        tests: &["ctl::contract::", "ctl::connecting::", "ctl::output::"],
    },
    Area {
        sources: &["chronikctl/src/commands/bundle", "chronikctl/src/commands/doctor",
            "chronikctl/src/commands/explain", "chronikctl/src/commands/health", "chronikctl/src/commands/wait"],
        tests: &["ctl::contract::", "ctl::doctor::", "ctl::explain::", "ctl::latency::", "ctl::operations::",
            "ctl::disk::", "setup_mistakes::"],
    },
    Area {
        sources: &["chronikctl/src/commands/files", "chronikctl/src/commands/journal"],
        tests: &["ctl::contract::", "ctl::files::", "ctl::data_loss::"],
    },
    Area {
        sources: &["chronikctl/src/commands/group"],
        tests: &["ctl::contract::", "ctl::group_lag::", "ctl::records::", "ctl::files::"],
    },
    Area {
        sources: &["chronikctl/src/commands/leaders", "chronikctl/src/commands/rebalance"],
        tests: &["ctl::contract::", "ctl::placement::", "ctl::reassignments::", "ctl::majorities::", "ctl::zones::"],
    },
    Area {
        sources: &["chronikctl/src/commands/migrate"],
        tests: &["ctl::contract::", "ctl::migrate::"],
    },
    Area {
        sources: &["chronikctl/src/commands/node"],
        tests: &["ctl::availability::", "ctl::contract::", "ctl::lifecycle::", "ctl::majorities::", "ctl::placement::"],
    },
    Area {
        sources: &["chronikctl/src/commands/partition"],
        tests: &["ctl::contract::", "ctl::reassignments::", "ctl::recovery::"],
    },
    Area {
        sources: &["chronikctl/src/commands/raft"],
        tests: &["ctl::contract::", "ctl::raft::"],
    },
    Area {
        sources: &["chronikctl/src/commands/snapshot"],
        tests: &["ctl::contract::", "ctl::snapshots::", "ctl::bucket::"],
    },
    Area {
        sources: &["chronikctl/src/commands/top/"],
        tests: &["ctl::contract::", "ctl::top::", "ctl::hot_keys::"],
    },
    Area {
        sources: &["chronikctl/src/commands/txn"],
        tests: &["ctl::contract::", "ctl::transactions::"],
    },
    Area {
        sources: &["crates/chronik-wal", "chronik-server/src/storage", "chronik-server/src/repair",
            "crates/chronik-core/src/repair"],
        tests: &["restart::", "storage::", "cold_files::", "damaged_start::", "data_at_rest::", "data_dir_formats::",
            "erasure::", "full_disk::", "scrub::", "wal_tools::", "shards::", "ctl::snapshots::", "chaos::"],
    },
    Area {
        sources: &["crates/chronik-security", "chronik-server/src/auth", "chronik-server/src/audit",
            "chronik-server/src/tls", "crates/chronik-core/src/security"],
        tests: &["security::", "secrets::", "tenants::", "cross_site::"],
    },
    Area {
        sources: &["chronik-server/src/tier", "chronik-server/src/remote", "chronik-server/src/bucket",
            "chronik-server/src/backup", "crates/chronik-core/src/tier", "crates/chronik-core/src/repair/peer_copy"],
        tests: &["tiered_storage::", "backfill::", "full_disk::", "read_committed::", "ctl::backup::", "ctl::bucket",
            "ctl::restore_points::", "ctl::backup_cuts::", "object_stores::"],
    },
    Area {
        sources: &["chronik-server/src/kafka", "chronik-server/src/broker", "chronik-server/src/accept",
            "crates/chronik-core/src/fetch_session", "crates/chronik-core/src/budget"],
        tests: &["clients::", "produce_fetch::", "pipelining::", "protocol_edge_cases::", "request_order::",
            "retriable_errors::", "fetch_sessions::", "follower_fetch::", "connection_limits::", "hostile_clients::",
            "validation::", "topic_configs::", "tenants::", "security::matrix::", "security::quotas::",
            "budgets::", "read_rounds::"],
    },
    Area {
        sources: &["chronik-server/src/coordinator", "crates/chronik-core/src/coordinator",
            "crates/chronik-core/src/consumer_group", "crates/chronik-core/src/transaction"],
        tests: &["clients::", "consumer_", "transaction", "read_committed::", "recreated_topics::",
            "retriable_errors::", "tenants::groups::", "tenants::pools::", "ctl::group_lag::", "ctl::transactions::",
            "read_rounds::", "ctl::backup_cuts::"],
    },
    Area {
        sources: &["chronik-server/src/cluster", "chronik-server/src/metadata", "chronik-server/src/peer",
            "crates/chronik-core/src/raft", "crates/chronik-core/src/election", "crates/chronik-core/src/hibernation",
            "crates/chronik-core/src/catalog", "crates/chronik-core/src/plan", "crates/chronik-core/src/discovery",
            "crates/chronik-core/src/membership"],
        tests: &["cluster::", "discovery::", "half_failed::", "reassignment::", "stale_catalog::", "steady_state::",
            "many_partitions::", "slow_disks::", "security::peer::", "chaos::", "ctl::raft::", "ctl::growth::", "ctl::histories::",
            "ctl::lifecycle::", "ctl::majorities::", "ctl::reassignments::", "ctl::recovery::",
            "ctl::membership::", "ctl::second_cluster::"],
    },
    Area {
        sources: &["chronik-server/src/shard", "chronik-server/src/deletion", "crates/chronik-core/src/shard",
            "crates/chronik-core/src/partition", "crates/chronik-core/src/compaction",
            "crates/chronik-core/src/deletion"],
        tests: &["cluster::", "restart::", "shard", "compact", "cold_files::", "follower_fetch::", "produce_fetch::",
            "read_committed::", "reassignment::", "stale_catalog::", "state_limits::", "tiered_storage::", "chaos::",
            "erasure::"],
    },
    Area {
        sources: &["chronik-server/src/telemetry", "chronik-server/src/traffic", "deploy/grafana", "deploy/prometheus"],
        tests: &["metrics::", "traces::", "monitoring::", "ctl::top::"],
    },
];

/// The tests that concern a set of files.
pub(super) struct Affected {
    package_dirs: BTreeSet<PathBuf>,
    prefixes: BTreeSet<String>,
    includes_default_integration_tests: bool,
    includes_all_unit_tests: bool,
}

impl Affected {
    pub(super) fn by(files: &[PathBuf], tests: &[Test]) -> Self {
        let mut affected = Self {
            package_dirs: BTreeSet::new(),
            prefixes: ALWAYS.map(str::to_owned).into(),
            includes_default_integration_tests: false,
            includes_all_unit_tests: false,
        };
        for file in files {
            affected.add_package(file, tests);
            affected.add_integration_tests(file, tests);
        }
        affected
    }

    pub(super) fn contains(&self, test: &Test, default: &DefaultTests) -> bool {
        if test.kind() != Kind::Integration {
            return self.includes_all_unit_tests || self.package_dirs.contains(test.package_dir());
        }

        let is_in_area = self
            .prefixes
            .iter()
            .any(|prefix| test.name().starts_with(prefix));
        is_in_area || (self.includes_default_integration_tests && default.contains(test))
    }

    fn add_package(&mut self, file: &Path, tests: &[Test]) {
        let path = workspace_dir().join(file);
        let packages: BTreeSet<&Path> = tests.iter().map(Test::package_dir).collect();
        let Some(&changed) = packages.iter().find(|dir| path.starts_with(dir)) else {
            // The lock file changes every package, and unit tests of several packages read files in `docs` and `deploy`.
            self.includes_all_unit_tests = true;
            return;
        };

        for package in packages {
            if package == changed || depends_on(package, changed) {
                self.package_dirs.insert(package.to_owned());
            }
        }
    }

    fn add_integration_tests(&mut self, file: &Path, tests: &[Test]) {
        if let Some(area) = find_area(file) {
            self.prefixes
                .extend(area.tests.iter().map(|&prefix| prefix.to_owned()));
        } else if let Some(module) = find_test_module(file, tests) {
            self.prefixes.insert(module);
        } else {
            self.includes_default_integration_tests = true;
        }
    }
}

/// Whether a manifest names another package, whose name is that of its directory.
fn depends_on(package_dir: &Path, other_dir: &Path) -> bool {
    let manifest = fs::read_to_string(package_dir.join("Cargo.toml")).unwrap_or_default();
    let mut keys = manifest
        .lines()
        .filter_map(|line| line.split(['.', ' ']).next());
    keys.any(|key| !key.is_empty() && other_dir.ends_with(key))
}

/// Returns the innermost module with tests that contains a file of the integration tests, as in `ctl::raft::`.
fn find_test_module(file: &Path, tests: &[Test]) -> Option<String> {
    let module = file
        .strip_prefix(INTEGRATION_TESTS_DIR)
        .ok()?
        .with_extension("");
    let mut prefixes = module
        .ancestors()
        .map(|path| format!("{}::", path.display()).replace('/', "::"));
    prefixes.find(|prefix| has_integration_test(prefix, tests))
}

fn find_area(file: &Path) -> Option<&'static Area> {
    let file = file.to_str()?;
    let mut found = None;
    let mut longest = 0;
    for area in AREAS {
        for source in area.sources {
            if file.starts_with(source) && source.len() > longest {
                found = Some(area);
                longest = source.len();
            }
        }
    }
    found
}

fn has_integration_test(prefix: &str, tests: &[Test]) -> bool {
    tests
        .iter()
        .any(|test| test.kind() == Kind::Integration && test.name().starts_with(prefix))
}

/// Refuses a table that names tests which do not exist.
pub(super) fn check_table(tests: &[Test]) -> Outcome {
    let mut prefixes = AREAS.iter().flat_map(|area| area.tests).chain(&ALWAYS);
    match prefixes.find(|prefix| !has_integration_test(prefix, tests)) {
        None => Ok(()),
        Some(prefix) => Err(XtaskError::Refused(format!(
            "no integration test begins with `{prefix}`; correct the table in {}",
            file!()
        ))),
    }
}

/// Returns the files that are new or differ from the point at which `HEAD` left `revision`.
pub(super) fn list_changed_files(revision: &str) -> Result<Vec<PathBuf>, XtaskError> {
    let changed = run_git(&[
        "diff",
        "--name-only",
        "--no-renames",
        "-z",
        "--merge-base",
        revision,
        "--",
    ])?;
    let untracked = run_git(&["ls-files", "--others", "--exclude-standard", "-z"])?;
    let names = changed
        .split_terminator('\0')
        .chain(untracked.split_terminator('\0'));
    Ok(names.map(PathBuf::from).collect())
}

fn run_git(arguments: &[&str]) -> Result<String, XtaskError> {
    let mut git = Command::new("git");
    git.current_dir(workspace_dir()).args(arguments);
    step::capture(&format!("git {}", arguments.join(" ")), &mut git)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_source_of_an_area_exists() {
        for source in AREAS.iter().flat_map(|area| area.sources) {
            let path = workspace_dir().join(source);
            assert!(
                path.exists() || path.with_extension("rs").exists(),
                "{source}"
            );
        }
    }
}
