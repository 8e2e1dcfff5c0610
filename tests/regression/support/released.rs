//! The released version from which this checkout must be able to upgrade.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use chronik_local::LocalError;
use chronik_local::foreign::{install_once, run};
use xtask::{target_dir, workspace_dir};

use crate::support::choice;

/// The commit that froze the formats of 0.1.0. `docs/releasing.md` says when it changes.
const COMMIT: &str = "1fa0fc247f6326684bbac33363d481bc1c03a736";
const SERVER_VARIABLE: &str = "CHRONIK_TEST_RELEASED_SERVER";
const SERVER: &str = "chronik-server";

/// The released server: the one that the environment names, or else one that is built once and then kept.
pub(crate) fn server() -> PathBuf {
    if let Some(named) = choice(SERVER_VARIABLE) {
        let path = workspace_dir().join(named);
        assert!(
            path.is_file(),
            "{SERVER_VARIABLE} must name a program, but {} is no file",
            path.display()
        );
        return path;
    }

    super::allow_time(std::time::Duration::from_hours(1));
    let dir = target_dir().join("foreign/released-server");
    install_once(&dir, COMMIT, || build_server(&dir)).unwrap_or_else(|failed| panic!("{failed}"));
    dir.join(SERVER)
}

/// The lines that the release had in files matching `pattern`, and that the checkout has changed or removed.
pub(crate) fn list_lost_lines(pattern: &str) -> Vec<String> {
    require_commit();

    let mut diff = git(&[
        "diff-index",
        "--patch",
        "--minimal",
        "--find-renames",
        COMMIT,
        "--",
        pattern,
    ]);
    let patch = run("git diff-index", &mut diff).unwrap_or_else(|failed| panic!("{failed}"));
    patch
        .lines()
        .filter(|line| !line.starts_with("--- "))
        .filter_map(|line| line.strip_prefix('-'))
        .map(str::to_owned)
        .collect()
}

/// Leaves only the program in `dir`.
fn build_server(dir: &Path) -> Result<(), LocalError> {
    require_commit();

    let sources = dir.join("sources");
    fs::create_dir(&sources).map_err(LocalError::file("create", &sources))?;
    let archive = sources.join("sources.tar");
    run(
        "git archive",
        git(&["archive", "--output"]).arg(&archive).arg(COMMIT),
    )?;
    run(
        "tar",
        Command::new("tar")
            .arg("-xf")
            .arg(&archive)
            .current_dir(&sources),
    )?;

    // Cargo identifies a workspace's crates by their relative paths. In the checkout's build directory, the two
    // versions would therefore be taken for each other.
    let build_dir = sources.join("target");
    let mut cargo = xtask::step::cargo(&["build", "--quiet", "--locked", "--package", SERVER]);
    cargo
        .current_dir(&sources)
        .env("CARGO_TARGET_DIR", &build_dir)
        .env("CARGO_INCREMENTAL", "0")
        .env("CARGO_PROFILE_DEV_DEBUG", "false")
        .env("CHRONIK_COMMIT", &COMMIT[..12]);
    run("the build of the released server", &mut cargo)?;

    let program = build_dir.join("debug").join(SERVER);
    fs::rename(&program, dir.join(SERVER)).map_err(LocalError::file("move", &program))?;
    fs::remove_dir_all(&sources).map_err(LocalError::file("remove", &sources))
}

fn require_commit() {
    if let Err(failed) = run("git cat-file", &mut git(&["cat-file", "-t", COMMIT])) {
        panic!(
            "this test needs the released commit {COMMIT}, which the checkout lacks. Clone the whole repository, or run \
             `git fetch --unshallow`. For the upgrade alone, {SERVER_VARIABLE} can name a released server instead.\n{failed}"
        );
    }
}

fn git(arguments: &[&str]) -> Command {
    let mut command = Command::new("git");
    command.current_dir(workspace_dir()).args(arguments);
    command
}
