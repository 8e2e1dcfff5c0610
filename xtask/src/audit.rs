//! Checks the dependencies against `deny.toml`: licences, bans, sources and security advisories.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::{env, fs};

use xtask::{XtaskError, output, step, target_dir, workspace_dir};

use crate::Outcome;

const DENY_VERSION: &str = "0.20.2";
const NO_ADVISORIES: &str = "\n\
    !! The advisory database could NOT be fetched: security advisories were NOT checked.\n\
    !! With network access: cargo xtask audit\n";

/// Whether the audit fails or only warns if the advisory database cannot be fetched.
#[derive(Clone, Copy)]
pub(crate) enum Advisories {
    Required,
    IfReachable,
}

pub(crate) fn run(need: Advisories) -> Outcome {
    let deny = install_cargo_deny()?;
    let mut offline = Command::new(&deny);
    offline.current_dir(workspace_dir()).args([
        "--log-level",
        "error",
        "check",
        "licenses",
        "bans",
        "sources",
    ]);
    step::run("cargo-deny: licences, bans, sources", &mut offline)?;
    output::heading("cargo-deny: advisories");

    let is_fetched = Command::new(&deny)
        .current_dir(workspace_dir())
        .args(["fetch", "db"])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .is_ok_and(|status| status.success());

    if !is_fetched {
        return match need {
            Advisories::Required => Err(XtaskError::Refused(
                "the advisory database cannot be fetched; repeat this with access to github.com"
                    .into(),
            )),
            Advisories::IfReachable => {
                output::line(NO_ADVISORIES);
                Ok(())
            }
        };
    }

    let mut advisories = Command::new(&deny);
    advisories
        .current_dir(workspace_dir())
        .args(["check", "--disable-fetch", "advisories"]);
    step::run("cargo-deny: advisories", &mut advisories)
}

/// Built once for all checkouts of a user; the version is part of the path.
fn install_cargo_deny() -> Result<PathBuf, XtaskError> {
    let cache = env::home_dir().map_or_else(target_dir, |home| home.join(".cache/chronik"));
    let root = cache.join(format!("cargo-deny-{DENY_VERSION}"));
    let program = root.join("bin/cargo-deny");
    if program.is_file() {
        return Ok(program);
    }

    // The profile matters: optimising this tool takes longer than all of its runs.
    let mut install = Command::new("cargo");
    install
        .current_dir(workspace_dir())
        .env("CARGO_TARGET_DIR", target_dir().join("tools/build"))
        .args([
            "install",
            "cargo-deny",
            "--locked",
            "--debug",
            "--version",
            DENY_VERSION,
        ])
        .arg("--root")
        .arg(&root);
    step::run(&format!("install cargo-deny {DENY_VERSION}"), &mut install)?;

    let build = target_dir().join("tools/build");
    fs::remove_dir_all(&build).map_err(XtaskError::file("remove", &build))?;
    Ok(program)
}
