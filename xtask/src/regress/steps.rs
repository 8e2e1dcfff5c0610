//! The table of steps: which command each tier runs, and for how long at most.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use xtask::XtaskError;

use self::Tier::{Nightly, Pr, Soak, Weekly};
use super::state::Plan;

#[derive(Clone, Copy, PartialEq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Tier {
    Pr,
    Nightly,
    Weekly,
    Soak,
}

#[derive(Clone, Copy)]
pub(super) struct Step {
    pub(super) name: &'static str,
    pub(super) tiers: &'static [Tier],
    /// A shell command, run in the root of the checkout. `{target}` is the build directory, `{bin}` that of the release
    /// binaries, `{server}` the server under test, `{out}` a directory for this attempt, `{n}` is `amount` times `--scale`,
    /// and `{share}` is `--scale` up to 1. The report shows the numbers that the command leaves in `{out}/figures.json`.
    pub(super) command: &'static str,
    pub(super) minutes: u32,
    pub(super) amount: u32,
    /// Added to the time limit, times `--scale`.
    pub(super) scaled_minutes: u32,
    /// Earlier steps that must have succeeded.
    pub(super) needs: &'static [&'static str],
    /// Files in the build directory that must be unchanged when the run is resumed.
    pub(super) builds: &'static [&'static str],
    /// Whether a failure gets one rerun, to tell failed from flaky.
    pub(super) is_rerun: bool,
}

/// `chronik-chaos` always gets `--resume`: `{out}` holds results only if this attempt was interrupted.
#[rustfmt::skip]
pub(super) const STEPS: &[Step] = &[
    // `cargo xtask test` has its own rerun, which a lost record does not get.
    Step::new("test", 60, ".ci/run").in_tiers(&[Pr]).without_rerun(),

    Step::new("build", 90, "cargo build --profile dist --locked --workspace --bins")
        .in_tiers(&[Nightly, Weekly, Soak])
        .building(&["dist/chronik-server", "dist/chronik-chaos", "dist/chronik-bench"]),
    Step::new("build-chaos", 60, "cargo build --profile chaos --locked -p chronik-server --features chronik-server/chaos")
        .building(&["chaos/chronik-server"]),

    Step::new("test-full", 180, "cargo xtask test --full").without_rerun(),
    Step::new("applications", 90, "cargo xtask test --strict applications::").without_rerun(),
    Step::new("simulator", 20, "cargo xtask sim --seeds {n}").scaled(2000, 30),
    Step::new("simulator-mutants", 45, "cargo xtask sim --mutants"),
    Step::new("storage-mutants", 20, "cargo test --locked -p chronik-core -p chronik-wal --features chronik-core/plant,chronik-wal/plant the_planted_"),
    Step::new("fuzz", 40, "cargo xtask fuzz --seconds {n}").scaled(60, 40).without_rerun(),

    Step::released("cold-start", 10, "{bin}/chronik-chaos run cold-start --server {server} --resume --out {out}"),
    Step::released("slow-disk", 10, "{bin}/chronik-chaos run hung-disk-requests --server {server} --resume --out {out}"),
    Step::released("topic-creation", 10, "{bin}/chronik-chaos run topic-creation --server {server} --resume --out {out}"),
    Step::released("many-partitions", 60, "CHRONIK_TEST_PARTITIONS=100000 CHRONIK_TEST_SERVER={server} CHRONIK_TEST_FIGURES={out}/figures.json \
        cargo xtask test --strict many_partitions::").without_rerun(),
    Step::released("many-topics", 60, "CHRONIK_TEST_TOPICS=10000 CHRONIK_TEST_PARTITIONS=10000 CHRONIK_TEST_SERVER={server} \
        CHRONIK_TEST_FIGURES={out}/figures.json cargo xtask test --strict many_partitions::").without_rerun(),
    Step::released("chaos-pr", 45, "{bin}/chronik-chaos run --suite pr --sample {share} --server {server} --resume --out {out}"),
    Step::released("chaos-nightly", 75, "{bin}/chronik-chaos run --suite nightly --sample {share} --server {server} --resume --out {out}"),
    Step::released("chaos-single", 15, "{bin}/chronik-chaos run --suite single --sample {share} --server {server} --resume --out {out}"),
    Step::released("chaos-failover", 30, "{bin}/chronik-chaos run --suite failover --sample {share} --server {server} --resume --out {out}"),
    Step::released("chaos-transactions", 20, "{bin}/chronik-chaos run --suite transactions --sample {share} --server {server} --resume --out {out}"),
    Step::new("chaos-clock", 10, "{bin}/chronik-chaos run clock-jumps --server {target}/chaos/chronik-server --out {out}")
        .needing(&["build", "build-chaos"]),
    Step::new("chaos-storage", 20, "{bin}/chronik-chaos run --suite storage --sample {share} --server {target}/chaos/chronik-server --resume --out {out}")
        .needing(&["build", "build-chaos"]),
    Step::released("chaos-random", 15, "{bin}/chronik-chaos fuzz --duration {n}s --profile swarm --server {server} --resume --out {out}")
        .scaled(3600, 60)
        .without_rerun(),
    Step::new("chaos-operator", 45, "{bin}/chronik-chaos fuzz --duration {n}s --profile operator --server {target}/chaos/chronik-server \
        --chronikctl {bin}/chronikctl --resume --out {out}")
        .needing(&["build", "build-chaos"])
        .scaled(3600, 60)
        .without_rerun(),
    Step::new("chaos-mutants", 90, "{bin}/chronik-chaos selftest --mutants all --sample {share} --server {target}/chaos/chronik-server --resume --out {out}")
        .needing(&["build", "build-chaos"]),

    Step::released("java-3", 60, "cargo xtask compat java --nodes 3 --server {server}"),
    Step::released("kafka-python-3", 45, "cargo xtask compat kafka-python --nodes 3 --server {server}"),
    Step::released("librdkafka-3", 90, "cargo xtask compat librdkafka --nodes 3 --server {server}"),
    Step::released("librdkafka-consumer", 90, "cargo xtask compat librdkafka --nodes 3 --consumer-protocol --server {server}"),
    Step::released("schemathesis", 30, "cargo xtask schemathesis --requests {n} --server {server}").scaled(300, 30),

    Step::released("dist", 20, "cargo xtask dist --bin {bin}").in_tiers(&[Nightly, Weekly]),
    Step::new("verify-image", 20, "cargo xtask verify image --bin {bin} --dist {target}/packages").needing(&["build", "dist"]),
    Step::new("verify-package", 20, "cargo xtask verify package --bin {bin} --dist {target}/packages").needing(&["build", "dist"]),
    Step::new("verify-systemd", 20, "cargo xtask verify systemd --bin {bin} --dist {target}/packages").needing(&["build", "dist"]),
    Step::released("verify-compose", 30, "cargo xtask verify compose --bin {bin}"),
    Step::released("verify-helm", 30, "cargo xtask verify helm --bin {bin}"),
    Step::new("verify-kubelet", 45, "cargo xtask verify kubelet --bin {bin} --dist {target}/packages").needing(&["build", "dist"]),
    Step::released("remote-faults", 30, "cargo xtask verify remote-faults --bin {bin}"),
    Step::released("remote-faults-kafka", 45, "cargo xtask verify remote-faults --bin {bin} -- --broker kafka"),
    Step::released("self-healing", 60, "cargo xtask verify self-healing --bin {bin}"),
    Step::released("self-healing-script", 30, "cargo xtask verify self-healing --bin {bin} -- --no-systemd --faults kill stop disk_full"),
    Step::released("game-day", 30, "cargo xtask verify game-day --bin {bin}"),
    Step::released("game-day-kafka", 60, "cargo xtask verify game-day --bin {bin} -- --broker kafka"),
    Step::released("game-day-controller", 30, "cargo xtask verify game-day --bin {bin} -- --controller"),
    Step::released("attached-soak", 30, "cargo xtask verify game-day --bin {bin} -- --soak 10"),
    Step::released("verify-workflows", 30, "cargo xtask verify workflows --bin {bin}"),
    Step::released("verify-site", 30, "cargo xtask verify site --bin {bin}"),

    // The script confirms a regression with a rerun of its own.
    Step::released("performance-produce", 20, "sh xtask/performance.sh {bin} {server} {out} baseline produce-5k").without_rerun(),
    Step::released("performance-topics", 20, "sh xtask/performance.sh {bin} {server} {out} topics create-3-partitions").without_rerun(),
    Step::released("sustained", 100, "{bin}/chronik-bench suite builtin:sustained --scale {share} --server {server} --out {out}; status=$?; \
        for figures in {out}/*/figures.json; do cp \"$figures\" {out}; done; exit $status").without_rerun(),

    // The weekly tier repeats what the nightly tier checks, in another configuration or with another build.
    Step::new("test-4-shards", 180, "CHRONIK_TEST_SHARDS=4 cargo xtask test --full").without_rerun()
        .in_tiers(&[Weekly]),
    Step::new("test-vary-shards", 180, "CHRONIK_TEST_SHARDS=vary cargo xtask test --full").without_rerun()
        .in_tiers(&[Weekly]),
    Step::released("chaos-pr-secure", 45, "{bin}/chronik-chaos run --suite pr --secure --sample {share} --server {server} --resume --out {out}")
        .in_tiers(&[Weekly]),
    Step::released("chaos-pr-4-shards", 45, "{bin}/chronik-chaos run --suite pr --shards 4 --sample {share} --server {server} --resume --out {out}")
        .in_tiers(&[Weekly]),
    Step::released("chaos-pr-vary-shards", 45, "{bin}/chronik-chaos run --suite pr --shards vary --sample {share} --server {server} --resume --out {out}")
        .in_tiers(&[Weekly]),
    Step::released("java-1", 60, "cargo xtask compat java --server {server}")
        .in_tiers(&[Weekly]),
    Step::released("kafka-python-1", 45, "cargo xtask compat kafka-python --server {server}")
        .in_tiers(&[Weekly]),
    Step::released("librdkafka-1", 90, "cargo xtask compat librdkafka --server {server}")
        .in_tiers(&[Weekly]),
    Step::new("verify-kubelet-secure", 45, "cargo xtask verify kubelet --bin {bin} --dist {target}/packages -- --secure").needing(&["build", "dist"])
        .in_tiers(&[Weekly]),
    Step::new("backup-azurite", 45, "cargo xtask test --strict object_stores::a_lost_cluster_is_restored_from_azurite").without_rerun()
        .in_tiers(&[Weekly]),
    Step::new("backup-seaweedfs", 45, "cargo xtask test --strict object_stores::a_lost_cluster_is_restored_from_seaweedfs").without_rerun()
        .in_tiers(&[Weekly]),
    // In a build directory of its own: one package alone gets other features, and would replace the release binaries.
    Step::new("cargo-install", 150, "for name in chronik-server chronikctl chronik-bench chronik-chaos; do \
        cargo install --locked --force --path $name --root {target}/install --target-dir {target}/install \
        && {target}/install/bin/$name --version || exit 1; done")
        .in_tiers(&[Weekly]),
    Step::new("coverage", 90, "cargo xtask coverage --out {out}").without_rerun()
        .in_tiers(&[Weekly]),

    Step::released("soak", 30, "{bin}/chronik-chaos run soak --duration {n}s --server {server} --resume --out {out}")
        .in_tiers(&[Soak])
        .scaled(24 * 3600, 26 * 60)
        .without_rerun(),
];

/// Returns the steps of a tier in their order, or those in a comma-separated list with the steps that they need.
pub(super) fn select(
    table: &[Step],
    tier: Tier,
    only: Option<&str>,
) -> Result<Vec<Step>, XtaskError> {
    let mut steps = table.to_vec();
    steps.retain(|step| step.tiers.contains(&tier));
    let Some(only) = only else {
        return Ok(steps);
    };

    let mut wanted = Vec::new();
    for name in only.split(',') {
        let Some(chosen) = steps.iter().find(|step| step.name == name) else {
            return Err(XtaskError::Refused(format!(
                "the tier {tier} has no step `{name}`; list its steps with: cargo xtask regress --tier {tier} --list"
            )));
        };
        wanted.push(chosen.name);
        wanted.extend(chosen.needs);
    }

    steps.retain(|step| wanted.contains(&step.name));
    Ok(steps)
}

impl Step {
    /// A step of the nightly tier.
    pub(super) const fn new(name: &'static str, minutes: u32, command: &'static str) -> Self {
        Self {
            name,
            tiers: &[Nightly],
            command,
            minutes,
            amount: 0,
            scaled_minutes: 0,
            needs: &[],
            builds: &[],
            is_rerun: true,
        }
    }

    /// A step of the nightly tier that uses the release binaries.
    const fn released(name: &'static str, minutes: u32, command: &'static str) -> Self {
        Self::new(name, minutes, command).needing(&["build"])
    }

    const fn in_tiers(self, tiers: &'static [Tier]) -> Self {
        Self { tiers, ..self }
    }

    pub(super) const fn needing(self, needs: &'static [&'static str]) -> Self {
        Self { needs, ..self }
    }

    pub(super) const fn building(self, builds: &'static [&'static str]) -> Self {
        Self { builds, ..self }
    }

    const fn scaled(self, amount: u32, scaled_minutes: u32) -> Self {
        Self {
            amount,
            scaled_minutes,
            ..self
        }
    }

    const fn without_rerun(self) -> Self {
        Self {
            is_rerun: false,
            ..self
        }
    }

    pub(super) fn time_limit(&self, scale: f64) -> Duration {
        let minutes = f64::from(self.minutes) + f64::from(self.scaled_minutes) * scale;
        Duration::from_secs_f64(minutes * 60.0)
    }

    pub(super) fn command_line(&self, plan: &Plan, target_dir: &Path, out: &Path) -> String {
        let amount = (f64::from(self.amount) * plan.scale).round().max(1.0);
        let server = plan.server.as_deref().map(quote_path);
        self.command
            .replace("{share}", &plan.scale.min(1.0).to_string())
            .replace(
                "{server}",
                server.as_deref().unwrap_or("{bin}/chronik-server"),
            )
            .replace("{n}", &amount.to_string())
            .replace("{bin}", "{target}/dist")
            .replace("{target}", &quote_path(target_dir))
            .replace("{out}", &quote_path(out))
    }
}

pub(super) fn quote_path(path: &Path) -> String {
    let text = path.to_string_lossy();
    if text
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c))
    {
        return text.into_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

impl fmt::Display for Tier {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Pr => "pr",
            Nightly => "nightly",
            Weekly => "weekly",
            Soak => "soak",
        })
    }
}
