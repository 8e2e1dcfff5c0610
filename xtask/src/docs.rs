//! Writes the reference documents and the dashboards that are generated from the code.

use std::fs;

use xtask::step::Profile;
use xtask::{XtaskError, dashboards, output, step, target_dir, workspace_dir};

use crate::{Outcome, setup};

const BENCH_SCHEMA: &str = "docs/chronik-bench-result.schema.json";

pub(crate) fn run() -> Outcome {
    setup::install_missing(setup::TO_BUILD)?;
    for (file, text) in dashboards::files() {
        write(&file, &text)?;
    }

    step::run("build", Profile::Debug.build().arg("--bins"))?;

    for noun in ["config", "metrics", "compatibility"] {
        let file = format!("docs/{noun}.md");
        let mut server = std::process::Command::new(target_dir().join("debug/chronik-server"));
        let text = step::capture("chronik-server docs", server.args([noun, "docs"]))?;
        write(&file, &text)?;
    }

    let references = workspace_dir().join("docs/reference");
    fs::create_dir_all(&references).map_err(XtaskError::file("create", &references))?;
    for name in [
        "chronik-server",
        "chronikctl",
        "chronik-bench",
        "chronik-chaos",
    ] {
        let mut program = std::process::Command::new(target_dir().join("debug").join(name));
        let text = step::capture(&format!("{name} reference"), program.arg("reference"))?;
        write(&format!("docs/reference/{name}.md"), &text)?;
    }

    let mut bench = std::process::Command::new(target_dir().join("debug/chronik-bench"));
    let text = step::capture("chronik-bench schema", bench.arg("schema"))?;
    write(BENCH_SCHEMA, &text)
}

pub(crate) fn build_site() -> Outcome {
    let mut script = std::process::Command::new("python3");
    script.arg(workspace_dir().join("tests/regression/deploy/site.py"));
    // This part of the script runs none of the programs, so they need not be built.
    script.args(["--only", "site", "--bin"]);
    step::run("build the site", script.arg(target_dir().join("debug")))
}

fn write(file: &str, text: &str) -> Outcome {
    let path = workspace_dir().join(file);
    fs::write(&path, text).map_err(XtaskError::file("write", &path))?;
    output::line(&format!("wrote {file}"));
    Ok(())
}
