//! Limits what a suite's file, which may come from a stranger, can do to an existing cluster and with its credentials.

use super::definition::Suite;
use crate::cli::{LoadArguments, SuiteArguments};
use crate::distributed::is_harmless_property;
use crate::error::BenchError;

/// Checks all workloads before the first one runs.
pub(super) fn check_suite(suite: &Suite, arguments: &SuiteArguments) -> Result<(), BenchError> {
    if suite.targets.iter().all(|target| target.kind.is_some()) {
        return Ok(());
    }

    for workload in &suite.workloads {
        check_load(&workload.load("localhost:1")?, arguments).map_err(|problem| {
            BenchError::Usage(format!("workload {}: {problem}", workload.name))
        })?;
    }
    Ok(())
}

fn check_load(load: &LoadArguments, arguments: &SuiteArguments) -> Result<(), String> {
    if let Some(topic) = &load.write_to_existing
        && !arguments.write_to_existing.contains(topic)
    {
        return Err(format!(
            "it writes to topic {topic}; add --write-to-existing {topic} to the command line if its consumers may \
             receive test records"
        ));
    }
    if !arguments.cluster.names_cluster() {
        return Ok(());
    }

    // Other properties can load a library, run a command, or turn off the TLS that protects the user's password.
    for property in &load.properties {
        if !is_harmless_property(property) && !property.starts_with("statistics.") {
            return Err(format!(
                "with -b or -c, move -X {property} from the file to the command line"
            ));
        }
    }
    if load.client_config.is_some() && arguments.cluster.client_config.is_none() {
        return Err(
            "with -b or -c, move --client-config from the file to the command line".to_owned(),
        );
    }
    if let Some(url) = load
        .brokers_metrics
        .iter()
        .find(|url| url.starts_with("https:"))
    {
        return Err(format!(
            "--brokers-metrics would send your credentials to {url}; remove it from the file"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::{Action, Cli};

    fn is_allowed(in_file: &str, on_command_line: &str) -> bool {
        let workload = Cli::parse_from(format!("bench {in_file}").split_whitespace());
        let line = format!("bench suite s.toml -c prod {on_command_line}");
        let Some(Action::Suite(arguments)) = Cli::parse_from(line.split_whitespace()).action else {
            panic!("not a suite command");
        };
        check_load(&workload.run.load, &arguments).is_ok()
    }

    #[test]
    fn a_file_gives_no_consent_and_cannot_reach_the_credentials() {
        let writing = "-t orders --write-to-existing orders";
        assert!(is_allowed(writing, "--write-to-existing orders"));
        assert!(is_allowed(
            "-X max.in.flight=1 -X statistics.interval.ms=0",
            ""
        ));

        for in_file in [
            writing,
            "-X plugin.library.paths=evil.so",
            "-X enable.ssl.certificate.verification=false",
            "--client-config evil.properties",
            "--brokers-metrics https://evil.example/metrics",
        ] {
            assert!(
                !is_allowed(in_file, "--yes --write-to-existing other"),
                "{in_file}"
            );
        }
    }
}
