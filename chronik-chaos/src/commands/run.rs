//! `run`: runs scenarios one after another.

use super::campaign::Campaign;
use super::launch::{plan, review, show, target, worst};
use super::{CommandError, CommandResult};
use crate::cli::{RunArguments, TargetName};
use crate::output;
use crate::run::Plan;
use crate::scenario::{BUILTIN, Fault, Scenario};

pub(crate) fn run(arguments: &RunArguments) -> CommandResult {
    let options = &arguments.options;
    let scenarios = chosen(arguments)?;

    // No scenario may begin on a deployed cluster if a later one would be refused.
    let is_deployed = matches!(options.target, TargetName::Attach(_));
    if options.safety.dry_run || (is_deployed && scenarios.len() > 1) {
        for scenario in &scenarios {
            review(&plan(scenario, arguments.seed, None, options)?)
                .inspect_err(|_| output::stderr_line(format!("{} cannot run", scenario.name)))?;
        }
    }
    if options.safety.dry_run {
        return Err(CommandError::DryRun);
    }

    if let ([scenario], 1) = (&scenarios[..], arguments.times)
        && let Some(spec) = &scenario.soak
    {
        return super::soak::soak(scenario, spec, arguments);
    }

    let campaign = Campaign::open(&name_of(arguments), options)?;
    let scenarios = campaign.sample(scenarios, arguments.sample);
    let mut all = Vec::new();
    'rounds: for round in 1..=arguments.times {
        for (scenario, position) in scenarios.iter().zip(1..) {
            // Two files may give their scenarios the same name.
            let key = format!("{position}-{}-{round}", scenario.name);
            let ended = campaign.run(&key, || {
                let plan = Plan {
                    keep_going: arguments.keep_going,
                    ..plan(scenario, arguments.seed, None, options)?
                };
                if !options.quiet && !is_deployed {
                    let name = &scenario.name;
                    let target = plan.target.name();
                    output::stderr_line(format!("{name} on {target}, seed {}", plan.seed));
                }
                Ok(plan)
            })?;

            if arguments.json {
                let verdict = serde_json::to_string(&ended.verdict);
                output::line(verdict.expect("a verdict always serializes"));
            } else {
                show(&ended.verdict, &ended.run_dir);
            }

            let is_aborted = ended.verdict.aborted.is_some();
            all.push(ended);
            if is_aborted {
                break 'rounds;
            }
        }
    }

    if all.len() > 1 && !arguments.json {
        campaign.print_summary(&all);
    }
    Ok(worst(all.iter().map(|ended| ended.verdict.outcome)))
}

/// Returns the name under which this command's runs are stored.
fn name_of(arguments: &RunArguments) -> String {
    let what = match (&arguments.suite, &arguments.scenarios[..]) {
        (Some(tag), _) => format!("suite-{tag}"),
        (None, [one]) => file_stem(one),
        (None, many) => format!("{}-scenarios", many.len()),
    };
    format!("run-{what}-on-{}", arguments.options.target)
}

fn file_stem(scenario: &str) -> String {
    let stem = std::path::Path::new(scenario).file_stem();
    stem.map_or_else(
        || scenario.to_owned(),
        |stem| stem.to_string_lossy().into_owned(),
    )
}

/// Returns the selected scenarios with the command-line overrides applied.
fn chosen(arguments: &RunArguments) -> Result<Vec<Scenario>, CommandError> {
    let names: Vec<String> = match &arguments.suite {
        Some(tag) => suite(tag)?,
        None => arguments.scenarios.clone(),
    };
    let mut scenarios = Vec::new();
    let mut has_fault_injection = None;
    for name in names {
        let mut scenario = Scenario::find(&name)?;
        let has_clock_fault = scenario.faults().any(|fault| fault == Fault::Clock);
        let is_in_suite = arguments.suite.is_some();
        let needs_fault_injection = scenario.has_stages() || is_in_suite && has_clock_fault;
        if needs_fault_injection && has_fault_injection.is_none() {
            // This searches the whole server program, so it is done only once.
            has_fault_injection = Some(target(&arguments.options)?.has_fault_injection());
        }
        if needs_fault_injection && has_fault_injection == Some(false) {
            let text = format!("{name}: it needs a server built with the feature `chaos`");
            if !is_in_suite {
                return Err(CommandError::Usage(format!("cannot run {text}")));
            }
            output::stderr_line(format!("skipping {text}"));
            continue;
        }

        if let Some(nodes) = arguments.nodes {
            scenario.cluster.nodes = nodes;
            scenario.cluster.rf = scenario.cluster.rf.min(nodes);
            scenario.cluster.min_isr = scenario.cluster.min_isr.min(scenario.cluster.rf);
        }

        if matches!(arguments.options.target, TargetName::Attach(_))
            && name == "soak"
            && let Some(soak) = &mut scenario.soak
        {
            soak.reduce_for_deployed_cluster();
            scenario.cluster.settings.clear();
            scenario.cluster.secure = false;
            // After a crash, a broker with real data may have to recover its logs.
            scenario.expect.recover_max = soak.restart_every;
        }

        // Set here too, so that a soak is not resumed with the other choice.
        scenario.cluster.secure |= arguments.options.secure;
        if let Some(duration) = arguments.duration {
            scenario.duration = duration;
        }
        scenarios.push(scenario);
    }

    Ok(scenarios)
}

/// The names of all built-in scenarios with a tag.
pub(crate) fn suite(tag: &str) -> Result<Vec<String>, CommandError> {
    let mut names = Vec::new();
    for builtin in BUILTIN {
        if Scenario::find(builtin.name)?
            .tags
            .iter()
            .any(|known| known == tag)
        {
            names.push(builtin.name.to_owned());
        }
    }

    if names.is_empty() {
        return Err(CommandError::Usage(format!(
            "no built-in scenario has the tag `{tag}`"
        )));
    }
    Ok(names)
}
