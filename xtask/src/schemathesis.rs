//! Fuzzes the admin API with generated requests, both those that its OpenAPI document allows and those that it does
//! not.

use std::path::PathBuf;

use chronik_local::{ChronikOptions, probe};
use clap::Args;
use regression::schemathesis;

use crate::error::XtaskError;
use crate::{Outcome, output, step};

const NODES: usize = 3;

#[derive(Args)]
pub(crate) struct Options {
    /// Number of requests per operation
    #[arg(long, default_value_t = 300)]
    questions: u32,
    /// Seed for generating the requests
    #[arg(long, default_value_t = 1)]
    seed: u32,
    /// A server to test instead of this checkout's
    #[arg(long)]
    server: Option<PathBuf>,
}

pub(crate) fn run(options: &Options) -> Outcome {
    let server = step::server(options.server.as_deref())?;
    let dir = step::temp_dir("schemathesis")?;
    let mut cluster = ChronikOptions::new(server, dir.path()).cluster(NODES)?;
    cluster.start()?;
    let created = probe::create_topic(cluster.node(1).kafka_address(), "orders", 3, 3);
    if !matches!(created, Ok(0)) {
        let message = format!("the topic was not created: {created:?}");
        return Err(XtaskError::Refused(message));
    }
    let address = cluster
        .node(1)
        .admin_address()
        .expect("Chronik has an admin listener");
    output::heading(&format!(
        "{} questions to each operation",
        options.questions
    ));
    let url = format!("http://{address}/openapi.json");
    let said = schemathesis::try_api(&url, options.questions, options.seed, PASSED_OVER)?;
    output::line(&said);
    cluster.stop()?;
    let offences = cluster.unexpected_errors(&[])?;
    match offences.is_empty() {
        true => Ok(()),
        false => Err(XtaskError::Refused(offences.join("\n"))),
    }
}

/// The event stream never ends, and removing a node would end the test.
const PASSED_OVER: &str = "/v1/cluster/events|/v1/placement/remove-node";
