//! Finds the commit for `--version`: `CHRONIK_COMMIT`, else that of the checkout in a release build, else `unknown`.
#![expect(
    clippy::disallowed_methods,
    reason = "cargo passes a build script its inputs in the environment"
)]

use std::env;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=CHRONIK_COMMIT");
    let given = env::var("CHRONIK_COMMIT").ok();
    // A debug build does not ask git, or every commit would rebuild all programs.
    let is_release = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let commit = match given {
        Some(commit) if !commit.is_empty() => Some(commit),
        _ if is_release => watch_head(),
        _ => None,
    };
    let commit = commit.as_deref().unwrap_or("unknown");
    println!("cargo::rustc-env=BUILD_COMMIT={commit}");
}

/// Returns the commit of the checkout, and has cargo run this script again when it changes.
fn watch_head() -> Option<String> {
    // Sources that were unpacked inside another repository must not report its commit.
    git(&["ls-files", "--error-unmatch", "Cargo.toml"])?;
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]);
    // A packed branch has no file, but the reflog changes with it.
    for name in ["HEAD", "logs/HEAD"].into_iter().chain(branch.as_deref()) {
        let path = git(&["rev-parse", "--git-path", name])?;
        // Cargo takes a missing file as changed in every build.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }

    git(&["rev-parse", "--short=12", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    if !output.status.success() {
        return None;
    }
    let text = String::from_utf8(output.stdout).ok()?;
    Some(text.trim().to_owned())
}
