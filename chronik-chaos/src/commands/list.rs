//! `list`: prints what is built in: scenarios, faults and mutants.

use super::CommandResult;
use super::selftest::MUTANT_CASES;
use crate::scenario::{BUILTIN, Fault, Scenario};
use crate::{output, proxy};

pub(crate) fn list(tag: Option<&str>) -> CommandResult {
    output::line("scenarios");
    for builtin in BUILTIN {
        let scenario = Scenario::find(builtin.name)?;
        if tag.is_some_and(|tag| !scenario.tags.iter().any(|known| known == tag)) {
            continue;
        }
        output::line(format!(
            "  {:<22} {:>5}  {} nodes  [{}] {}",
            scenario.name,
            scenario.duration.to_string(),
            scenario.cluster.nodes,
            scenario.tags.join(" "),
            scenario.summary
        ));
    }

    if tag.is_none() {
        output::line("scenarios for your application (chronik-chaos proxy --scenario NAME)");
        for (name, _) in proxy::scenario::BUILTIN {
            let scenario = proxy::scenario::Scenario::find(name)?;
            output::line(format!("  {name:<22} {}", scenario.summary));
        }

        output::line("faults");
        for fault in Fault::ALL {
            output::line(format!("  {:<22} {}", fault.name(), fault.description()));
        }
    }
    Ok(0)
}

/// Lists the bugs that can be planted, and the scenarios expected to detect them.
pub(crate) fn mutants() -> CommandResult {
    for case in MUTANT_CASES {
        output::line(format!(
            "{:<4} {:<26} {:<20} {}",
            case.number,
            case.mutant.to_string(),
            case.scenarios.join(" "),
            case.mutant.description()
        ));
    }
    Ok(0)
}
