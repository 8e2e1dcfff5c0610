//! `proxy`: injects faults between an application and its brokers, and judges the application.

use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};

use chronik_context::Context;
use chronik_proxy::{Config, Observation, Proxy, StartError};
use chronik_security::tls::TlsFiles;

use super::launch::create_run_dir;
use super::{CommandError, CommandResult};
use crate::cluster::{AttachError, Attachment, Inventory, log_in, read_context};
use crate::proxy::arguments::{ProxyArguments, SaslMode};
use crate::proxy::check::{Checker, Verdict};
use crate::proxy::history::{self, Header, Reader};
use crate::proxy::scenario::Scenario;
use crate::proxy::{application, driver, report};
use crate::safety::Refusal;
use crate::span::Span;
use crate::{output, seed};

const DEFAULT_DURATION: Span = Span::from_ms(30_000);
const QUEUED_OBSERVATIONS_MAX: usize = 16;
const EXIT_INTERRUPTED: u8 = 130;

pub(crate) fn proxy(arguments: &ProxyArguments) -> CommandResult {
    let scenario = choose_scenario(arguments)?;
    let context = find_cluster(arguments).map_err(Refusal::from)?;
    let header = Header {
        scenario,
        target: context.name.clone(),
        seed: arguments.seed.unwrap_or_else(seed::fresh),
    };

    if arguments.dry_run {
        output::line(describe_plan(&header));
        return Err(CommandError::DryRun);
    }
    // Even without a fault, the application can write with the context's login.
    if context.protect
        || header
            .scenario
            .steps
            .iter()
            .any(|step| step.rule.needs_consent())
    {
        output::stderr_line(describe_plan(&header));
        arguments.consent.obtain_for(&context, "Run this plan?")?;
    }

    let (sender, observations) = sync_channel(QUEUED_OBSERVATIONS_MAX);
    let config = configure(arguments, context, header.seed, sender).map_err(Refusal::from)?;
    let proxy = Proxy::start(config).map_err(|error| match error {
        StartError::Config(_) => CommandError::Usage(error.to_string()),
        StartError::Cluster(_) => CommandError::Proxy(error.to_string()),
    })?;

    let run_dir = create_run_dir(
        &arguments.out,
        &format!("proxy-{}-{}", header.scenario.name, header.seed),
    )?;
    let verdict = driver::run(proxy, observations, &header, arguments, &run_dir)?;
    report::write_all(&run_dir, &verdict)?;
    if arguments.json {
        output::line(report::render_json(&verdict));
    } else {
        output::line(report::render_text(&verdict));
    }

    if verdict.interrupted {
        return Ok(EXIT_INTERRUPTED);
    }
    Ok(verdict.outcome.exit_code())
}

pub(crate) fn supervise(command: &[String], stop_max: Span) -> CommandResult {
    application::supervise(command, stop_max.0).map_err(CommandError::Processes)?;
    Ok(0)
}

/// Checks a stored history and writes its reports again. Returns `None` if the directory is not that of a proxy run.
pub(super) fn check_again(run_dir: &Path) -> Result<Option<Verdict>, CommandError> {
    let Some((header, mut reader)) = Reader::open(run_dir) else {
        return Ok(None);
    };

    let path = run_dir.join(history::FILE);
    let mut checker = Checker::new(header);
    while let Some(entry) = reader
        .read_line()
        .map_err(CommandError::file("read", &path))?
    {
        checker.apply(entry);
    }
    if !checker.is_complete() && run_dir.join("result.json").exists() {
        return Err(CommandError::Proxy(format!(
            "{} holds only the start of the run, so the existing report is kept",
            path.display()
        )));
    }

    let verdict = checker.finish(run_dir);
    report::write_all(run_dir, &verdict)?;
    Ok(Some(verdict))
}

fn choose_scenario(arguments: &ProxyArguments) -> Result<Scenario, CommandError> {
    let mut scenario = match &arguments.scenario {
        Some(name) => Scenario::find(name)?,
        None => Scenario::from_rules(&arguments.fault),
    };

    let stops_application = !arguments.command.is_empty() && !arguments.wait_for_exit;
    if arguments.duration.is_some() {
        scenario.duration = arguments.duration;
    } else if arguments.scenario.is_none() && stops_application {
        scenario.duration = Some(DEFAULT_DURATION);
    }
    if let Some(recover_max) = arguments.recover_max {
        scenario.recover_max = recover_max;
    }

    if let Some(kind) = arguments
        .allow
        .iter()
        .find(|kind| arguments.fail_on.contains(kind))
    {
        return Err(CommandError::Usage(format!(
            "{} is in both --allow and --fail-on; choose one",
            kind.name()
        )));
    }

    // The command line overrides the scenario's file.
    scenario
        .fail_on
        .retain(|kind| !arguments.allow.contains(kind));
    scenario.fail_on.extend(&arguments.fail_on);
    scenario.allow.extend(&arguments.allow);
    scenario
        .allow
        .retain(|kind| !scenario.fail_on.contains(kind));

    if scenario.kills_application() && arguments.command.is_empty() && !arguments.dry_run {
        return Err(CommandError::Usage("the proxy can kill only an application that it has started; put the command after `--`".into()));
    }
    Ok(scenario)
}

/// Returns the context with the id of its cluster, unless it is read-only.
fn find_cluster(arguments: &ProxyArguments) -> Result<Context, AttachError> {
    let inventory = Inventory {
        context: arguments.context.clone(),
        bootstrap: arguments.bootstrap.clone().unwrap_or_default(),
        client_config: arguments.client_config.clone(),
        ..Inventory::default()
    };
    let mut context = read_context(&inventory)?;
    if !arguments.dry_run {
        context.check_change(arguments.consent.confirm.as_deref())?;
    }

    // With a relayed login, only the application is able to ask the cluster. But the context of a local cluster always
    // has a login of its own.
    if arguments.sasl == SaslMode::Proxy || context.start_command().is_some() {
        context.cluster_id = Some(Attachment::discover(&inventory)?.cluster_id);
    }
    Ok(context)
}

fn configure(
    arguments: &ProxyArguments,
    context: Context,
    seed: u64,
    observations: SyncSender<Observation>,
) -> Result<Config, AttachError> {
    let user = log_in(&context.access)?;

    let tls = arguments.tls_cert.as_ref().map(|cert| TlsFiles {
        cert: Some(cert.clone()),
        key: arguments.tls_key.clone(),
        ..TlsFiles::default()
    });
    Ok(Config {
        bootstrap: context.bootstrap,
        connector: Arc::new(move || Ok(user.connector())),
        cluster_id: context.cluster_id,
        listen: arguments.listen,
        advertise: arguments.advertise.clone(),
        sasl_passthrough: arguments.sasl == SaslMode::Passthrough,
        tls,
        seed,
        observations,
    })
}

fn describe_plan(header: &Header) -> String {
    let scenario = &header.scenario;
    let mut lines = vec![format!(
        "plan: {} on {}, for the clients that connect through the proxy",
        scenario.name, header.target
    )];

    for (index, step) in scenario.steps.iter().enumerate() {
        let mut time = match step.at {
            Some(at) => format!("at {at}"),
            None if index == 0 => "at 0s".to_owned(),
            None => "then".to_owned(),
        };
        if let Some(length) = step.length {
            time.push_str(&format!(" for {length}"));
        }
        let broker = if step.hits_busiest_broker {
            " on the busiest broker"
        } else {
            ""
        };
        let mark = if step.rule.needs_consent() { "!" } else { " " };
        lines.push(format!("  {time:<15} {mark} {}{broker}", step.rule));
    }

    if let Some(duration) = scenario.duration {
        lines.push(format!(
            "  The faults end after {duration} at the latest, plus any wait for a consumer to join."
        ));
    }
    if scenario.steps.iter().any(|step| step.rule.needs_consent()) {
        lines.push("  Faults with ! can leave duplicates in real topics, or rebalance real groups with all their members.".into());
    }
    if scenario.kills_application() {
        lines.push("  `kill` sends SIGKILL to all processes of the application, and runs its command again.".into());
    }
    lines.join("\n")
}
