//! Fuzzes the admin API with generated requests, both those that its OpenAPI document allows and those that it does
//! not.

use std::path::PathBuf;

use chronik_local::{ChronikOptions, probe};
use clap::Args;
use regression::schemathesis;

use crate::Outcome;
use xtask::{output, step};

const NODES: usize = 3;

#[derive(Args)]
pub(crate) struct Options {
    /// Number of requests per operation
    #[arg(long, default_value_t = 300)]
    requests: u32,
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
        return Err(message.into());
    }

    let address = cluster
        .node(1)
        .admin_address()
        .expect("Chronik has an admin listener");
    output::heading(&format!("{} requests to each operation", options.requests));

    let url = format!("http://{address}/openapi.json");
    let report = schemathesis::try_api(&url, options.requests, options.seed, EXCLUDED_PATHS)?;
    output::line(&report);
    cluster.stop()?;

    let errors = cluster.unexpected_errors(&[])?;
    if !errors.is_empty() {
        return Err(errors.join("\n").into());
    }
    Ok(())
}

/// The event stream never ends, and removing a node would end the test.
const EXCLUDED_PATHS: &str = "/v1/cluster/events|/v1/placement/remove-node";
