//! Encodes a load as command-line arguments for an agent, which treats them as untrusted.

use std::num::NonZeroU32;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, CommandFactory, FromArgMatches};

use crate::cli::{Cli, LoadArguments, Mode};
use crate::client::is_of_security;
use crate::error::BenchError;
use crate::secrets;
use crate::units::share;

/// Prefixes of values that are read from files while the arguments are parsed.
const FILES: [&str; 2] = ["file:", "dist:"];
/// First name components of properties that cannot refer to files, commands or libraries.
const PROPERTIES: [&str; 24] = [
    "acks",
    "batch",
    "broker",
    "check",
    "client",
    "compression",
    "connections",
    "delivery",
    "enable",
    "fetch",
    "isolation",
    "linger",
    "max",
    "message",
    "metadata",
    "partitioner",
    "queue",
    "queued",
    "reconnect",
    "request",
    "retries",
    "retry",
    "socket",
    "sticky",
];

/// Returns the load arguments of this command line; output and verdict options and client properties are left out.
pub(super) fn of_this_command() -> Vec<String> {
    args(&Cli::command().get_matches())
}

fn args(matches: &ArgMatches) -> Vec<String> {
    let matches = matches.subcommand().map_or(matches, |(_, run)| run);
    let mut args = Vec::new();
    for argument in command().get_arguments() {
        let id = argument.get_id().as_str();
        let is_local = [
            "properties",
            "client_config",
            "context",
            "confirm",
            "token_from",
        ]
        .contains(&id);
        if is_local || matches.value_source(id) != Some(ValueSource::CommandLine) {
            continue;
        }
        let option = match (argument.get_long(), argument.get_short()) {
            (Some(long), _) => format!("--{long}="),
            (None, short) => format!("-{}", short.expect("a load has no positional arguments")),
        };
        if argument.get_action().takes_values() {
            let values = matches.get_raw(id).into_iter().flatten();
            args.extend(values.map(|value| format!("{option}{}", value.to_string_lossy())));
        } else {
            args.push(option.trim_end_matches('=').to_owned())
        }
    }

    args
}

/// Parses untrusted arguments. They may define the load but must not refer to anything on this host.
pub(crate) fn parse(args: &[String]) -> Result<LoadArguments, BenchError> {
    let reject = |what: &str| {
        let reason = format!(
            "{what}: an agent does not access local files, programs or libraries for a remote client"
        );
        Err(BenchError::Usage(reason))
    };

    if let Some(word) = args
        .iter()
        .find(|word| FILES.iter().any(|kind| word.contains(kind)))
    {
        return reject(&secrets::redact_word(word));
    }

    let load = command()
        .try_get_matches_from(args)
        .and_then(|matches| LoadArguments::from_arg_matches(&matches))
        .map_err(|wrong| BenchError::Usage(wrong.to_string()))?;
    if load.context.name.is_some() {
        return reject("--context");
    }
    if load.context.token_from.is_some() {
        return reject("--token-from");
    }
    if load.client_config.is_some() {
        return reject("--client-config");
    }

    if load.payloads.is_some() {
        return reject("--payloads");
    }

    if let Some(property) = load
        .properties
        .iter()
        .find(|found| !is_harmless_property(found))
    {
        return reject(&format!("-X {}", secrets::redact_word(property)));
    }

    match load.mode {
        Mode::Backlog => Err(BenchError::Usage(
            "--mode backlog is several loads; an agent runs one".to_owned(),
        )),
        _ => Ok(load),
    }
}

/// Whether `KEY=VALUE` may come from an untrusted source.
pub(crate) fn is_harmless_property(property: &str) -> bool {
    let name = property.split('=').next().unwrap_or_default().trim();
    let first = name.split('.').next().unwrap_or_default();
    // With weaker TLS or SASL settings, this host's password would go to any broker that the client names.
    PROPERTIES.contains(&first) && !is_of_security(name)
}

/// Accepts only load options; if one is repeated, the last wins.
fn command() -> Command {
    LoadArguments::augment_args(Command::new("load"))
        .no_binary_name(true)
        .args_override_self(true)
}

/// Returns one generator's share of a load.
pub(crate) fn share_of(load: LoadArguments, index: u32, generators: NonZeroU32) -> LoadArguments {
    let count = f64::from(generators.get());
    let whole = |total: u64| share(total, index, generators.get());
    LoadArguments {
        rate: load.rate.map(|rate| rate.divided_by(count)),
        rate_profile: load.rate_profile.map(|profile| profile.divided_by(count)),
        consume_rate: load.consume_rate.map(|rate| rate.divided_by(count)),
        concurrency: whole(load.concurrency.into()) as u32,
        max_outstanding: whole(load.max_outstanding),
        messages: load.messages.map(whole),
        // Otherwise all generators would send the same keys and bytes.
        seed: load.seed.wrapping_add(index.into()),
        ..load
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::Rate;

    fn args_of(line: &str) -> Vec<String> {
        let line = format!("chronik-bench {line}");
        args(&Cli::command().get_matches_from(line.split_whitespace()))
    }

    #[test]
    fn only_load_options_are_forwarded() {
        let load = "-b a:1,b:2 --rate 3k --transactional --idempotent -X linger.ms=3 -X acks=all --brokers-metrics http://a,http://b";
        let args = args_of(&format!("run {load} --out here --repeat 3 --slo errors=0"));
        assert_eq!(args, args_of(load));
        let arrived = parse(&args).unwrap();
        assert_eq!(arrived.bootstrap_servers, "a:1,b:2");
        assert_eq!(arrived.rate, Some(Rate::Messages(3_000.0)));
        assert_eq!(arrived.transactional, Some(1_000));
        assert!(arrived.idempotent);
        assert!(arrived.properties.is_empty());
        assert_eq!(arrived.brokers_metrics, ["http://a", "http://b"]);
        let other = [args, vec!["--bootstrap-servers=c:3".to_owned()]].concat();
        assert_eq!(parse(&other).unwrap().bootstrap_servers, "c:3");
    }

    #[test]
    fn options_that_access_this_host_are_rejected() {
        for line in [
            "--out=/tmp",
            "--json=/tmp/x",
            "--client-config=/etc/passwd",
            "--key=file:/etc/passwd",
            "--message-size=dist:/etc/passwd",
            "-Xplugin.library.paths=evil",
            "-X plugin.library.paths=evil",
            "-Xsasl.kerberos.kinit.cmd=evil",
            "-Xssl.key.location=/etc/passwd",
            "-Xsecurity.protocol=sasl_plaintext",
            "-Xenable.ssl.certificate.verification=false",
            "--token-from=command:evil",
            "--mode=backlog",
            "--help",
            "find-max",
        ] {
            let args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            assert!(parse(&args).is_err(), "{line}");
        }
    }

    #[test]
    fn shares_add_up() {
        let load = parse(&args_of("--rate 900 --concurrency 8 --messages 100")).unwrap();
        let generators = NonZeroU32::new(3).unwrap();
        let shares: Vec<LoadArguments> = (0..3)
            .map(|index| share_of(load.clone(), index, generators))
            .collect();
        assert!(
            shares
                .iter()
                .all(|share| share.rate == Some(Rate::Messages(300.0)))
        );

        let concurrency: u32 = shares.iter().map(|share| share.concurrency).sum();
        let messages: u64 = shares.iter().filter_map(|share| share.messages).sum();
        assert_eq!((concurrency, messages), (8, 100));
    }
}
