//! Runs the checks of the deployment files, which are the scripts in `tests/regression/deploy`.

use std::path::PathBuf;

use clap::Args;
use xtask::{XtaskError, output, step, workspace_dir};

use crate::{Outcome, dist, setup};

const CHECKS: &[&str] = &[
    "image",
    "package",
    "systemd",
    "compose",
    "helm",
    "kubelet",
    "remote-faults",
    "self-healing",
    "game-day",
    "workflows",
    "site",
];
/// The checks of what `cargo xtask dist` writes.
const OF_PACKAGES: [&str; 4] = ["image", "package", "systemd", "kubelet"];

#[derive(Args)]
pub(crate) struct Options {
    /// The checks to run
    #[arg(value_name = "NAME", value_parser = CHECKS.to_vec(), default_values = CHECKS)]
    names: Vec<String>,
    /// Use the programs in this directory instead of building them
    #[arg(long, value_name = "DIR")]
    bin: Option<PathBuf>,
    /// Use the packages in this directory instead of running `cargo xtask dist`
    #[arg(long, value_name = "DIR")]
    dist: Option<PathBuf>,
    /// Further arguments for the script of the check; `-- --help` lists them
    #[arg(last = true, value_name = "ARGUMENT")]
    arguments: Vec<String>,
}

pub(crate) fn run(options: &Options) -> Outcome {
    setup::install_missing(setup::TO_VERIFY)?;
    let bin = dist::find_or_build_programs(options.bin.as_deref())?;
    let mut packages = options.dist.clone();
    if packages.is_none()
        && options
            .names
            .iter()
            .any(|name| OF_PACKAGES.contains(&name.as_str()))
    {
        packages = Some(dist::package(&bin)?);
    }

    let mut failed = Vec::new();
    for name in &options.names {
        // Root for the namespaces, and the system's Python for its PyYAML.
        let mut script = setup::root_command("/usr/bin/python3");
        let path = workspace_dir().join(format!("tests/regression/deploy/{name}.py"));
        script.arg("-B").arg(path).arg("--bin").arg(&bin);
        if let Some(dir) = &packages {
            script.arg("--dist").arg(dir);
        }
        script.args(&options.arguments);

        if let Err(error) = step::run(&format!("verify {name}"), &mut script) {
            output::line(&error.to_string());
            failed.push(name.as_str());
        }
    }

    if failed.is_empty() {
        return Ok(());
    }

    Err(XtaskError::Refused(format!(
        "checks failed; repeat them with: cargo xtask verify {}",
        failed.join(" ")
    )))
}
