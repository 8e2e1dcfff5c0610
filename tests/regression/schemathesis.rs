//! Schemathesis: sends an HTTP API requests that its OpenAPI document allows, and many that it does not.

use std::process::Command;

use chronik_local::LocalError;
use chronik_local::foreign::{run, venv};

/// Its requirements, at pinned versions.
const REQUIREMENTS: &str = "\
hypothesis==6.170.17
jsonschema_rs==0.60.3
schemathesis==4.32.5
";
/// Fails on a server error, or on a response that does not conform to the document.
const CHECKS: &str = "not_a_server_error,status_code_conformance,content_type_conformance,\
response_schema_conformance,allow_header_conformance";
/// Some requests wait for other nodes.
const REQUEST_SECONDS: &str = "20";

/// Tests every operation of the document at `url` with this many requests, except those whose path matches
/// `excluded`. Findings are returned as the error.
pub fn try_api(url: &str, examples: u32, seed: u32, excluded: &str) -> Result<String, LocalError> {
    let python = venv::python("schemathesis", REQUIREMENTS)?;
    let program = python.with_file_name("st");
    let mut schemathesis = Command::new(&program);
    // It writes files into its working directory.
    schemathesis.current_dir(program.parent().expect("the directory of a program"));
    schemathesis
        .env("NO_COLOR", "1")
        .args(["run", url, "--checks", CHECKS, "--no-shrink"])
        .args(["--phases", "examples,coverage,fuzzing"])
        .args(["--warnings", "off", "--suppress-health-check", "all"])
        .args([
            "--request-timeout",
            REQUEST_SECONDS,
            "--continue-on-failure",
        ])
        .args(["--exclude-path-regex", excluded])
        .args(["--max-examples", &examples.to_string()])
        .args(["--seed", &seed.to_string()]);
    run("schemathesis", &mut schemathesis)
}
