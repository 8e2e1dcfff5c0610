//! Runs other programs as steps of a command.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

use crate::error::XtaskError;
use crate::{CACHE_VARIABLE, output, target_dir, workspace_dir};

/// The flag with which Cargo leaves out the server's allocator. No other package has a default feature that matters.
pub const WITHOUT_JEMALLOC: &str = "--no-default-features";

/// The build profiles of `Cargo.toml` in which the programs are built.
#[derive(Clone, Copy)]
pub enum Profile {
    /// The quickest to compile: for trying things out, and for the tests.
    Debug,
    Release,
    /// With link-time optimisation and debug information: for packages and published figures.
    Dist,
}

impl Profile {
    /// Returns `cargo build` for this profile. It selects the whole workspace; otherwise the next build would enable other
    /// features in the dependencies and compile them again.
    pub fn build(self) -> Command {
        let mut build = cargo(&["build", "--workspace", "--locked", "--profile", self.name()]);
        if let Self::Debug = self {
            // Asking for examples builds nothing more, because the only one needs a feature. But Cargo then enables the
            // features that the tests need in the dependencies, so `cargo xtask test` reuses all of this build.
            build.args([WITHOUT_JEMALLOC, "--examples"]);
        }
        build
    }

    /// Returns the directory into which Cargo puts the programs.
    pub fn dir(self) -> PathBuf {
        match self {
            Self::Debug => target_dir().join("debug"),
            Self::Release | Self::Dist => target_dir().join(self.name()),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Debug => "dev",
            Self::Release => "release",
            Self::Dist => "dist",
        }
    }
}

/// Creates the command for a program that may start a build, without the variables that would make earlier builds stale.
pub fn create_build_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    // Cargo sets these for the program that it runs. The build script of `ring` watches them, so an inherited value
    // would rebuild it and everything above it.
    for name in [
        "CARGO_MANIFEST_DIR",
        "CARGO_PKG_NAME",
        "CARGO_PKG_VERSION_MAJOR",
        "CARGO_PKG_VERSION_MINOR",
        "CARGO_PKG_VERSION_PATCH",
        "CARGO_PKG_VERSION_PRE",
    ] {
        command.env_remove(name);
    }
    command
}

/// `cargo` in the root of the checkout, building into the folder this program was built into.
pub fn cargo(arguments: &[&str]) -> Command {
    let mut command = create_build_command("cargo");
    command
        .current_dir(workspace_dir())
        .env("CARGO_TARGET_DIR", target_dir())
        .env(CACHE_VARIABLE, target_dir())
        .env("PATH", search_path())
        .args(arguments);
    command
}

/// `PATH`, followed by the directories of the file system tools, which only root has on it.
#[expect(
    clippy::disallowed_methods,
    reason = "xtask has no configuration module"
)]
pub fn search_path() -> OsString {
    let mut path = env::var_os("PATH").unwrap_or_default();
    path.push(":/usr/sbin:/sbin");
    path
}

/// Runs a program and returns its standard output.
pub fn capture(step: &str, command: &mut Command) -> Result<String, XtaskError> {
    let output = command
        .stderr(Stdio::inherit())
        .output()
        .map_err(|source| spawn_error(command, source))?;
    check_status(step, output.status)?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs a program whose output goes straight to the terminal.
pub fn run(step: &str, command: &mut Command) -> Result<(), XtaskError> {
    output::heading(step);
    let status = command
        .stdin(Stdio::null())
        .status()
        .map_err(|source| spawn_error(command, source))?;
    check_status(step, status)
}

/// The server that was named, or this checkout's, built as a user would run it.
pub fn server(named: Option<&Path>) -> Result<PathBuf, XtaskError> {
    match named {
        // Nodes run in folders of their own.
        Some(server) => fs::canonicalize(server).map_err(XtaskError::file("find", server)),
        None => build_program("chronik-server", Profile::Release),
    }
}

/// Builds one of our programs.
pub fn build_program(program: &str, profile: Profile) -> Result<PathBuf, XtaskError> {
    let mut build = profile.build();
    build.args(["--bin", program]);
    run(&format!("build {program} ({})", profile.name()), &mut build)?;
    Ok(profile.dir().join(program))
}

/// Creates a temporary directory in a work directory under the build directory; it is removed when dropped.
pub fn temp_dir(name: &str) -> Result<tempfile::TempDir, XtaskError> {
    let within = work_dir(name)?;
    tempfile::tempdir_in(&within).map_err(XtaskError::file("create a directory in", &within))
}

/// A directory under the build directory, created if it is missing.
pub fn work_dir(name: &str) -> Result<PathBuf, XtaskError> {
    let dir = target_dir().join(name);
    fs::create_dir_all(&dir).map_err(XtaskError::file("create", &dir))?;
    Ok(dir)
}

fn check_status(step: &str, status: std::process::ExitStatus) -> Result<(), XtaskError> {
    if status.success() {
        return Ok(());
    }
    Err(XtaskError::Step {
        step: step.to_owned(),
        status,
    })
}

fn spawn_error(command: &Command, source: std::io::Error) -> XtaskError {
    XtaskError::Spawn {
        program: command.get_program().to_string_lossy().into_owned(),
        source,
    }
}
