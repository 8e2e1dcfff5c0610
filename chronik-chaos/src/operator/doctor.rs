//! Runs `chronikctl doctor`, and then every command that it prints.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;

use super::checks::{report_timeout, report_violation};
use super::ctl::{Reply, exit_code};
use super::{Operator, Reported};
use crate::nemesis::World;

/// The name of the invariant in histories and reports.
pub(crate) const DOCTOR_COMMAND_FAILS: &str = "doctor-command-fails";

const PROGRAM: &str = "chronikctl ";
/// Some advice is to wait for something that the active fault prevents. Such a command is ended, and not judged.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// The cluster may change between the advice and the command, so a command must fail this often while it is advised.
const ATTEMPTS: u32 = 3;

/// The arguments of the commands in a diagnosis.
#[derive(Debug, Default, PartialEq, Eq)]
struct Advice {
    /// Commands that stand alone, to be pasted into a shell.
    to_run: BTreeSet<String>,
    /// Commands with a forcing flag, and those within a sentence, which may state a condition for them.
    to_parse: BTreeSet<String>,
}

/// Returns how many commands `doctor` printed.
pub(super) fn follow_advice(operator: &mut Operator, world: &mut World) -> Result<usize, Reported> {
    let advice = read_advice(operator, world);

    for arguments in &advice.to_parse {
        // The parser rejects an unknown subcommand or flag before it gets to `--help`.
        let reply = operator.run(world, &format!("{arguments} --help"));
        if reply.code == Some(exit_code::USAGE) {
            let text = describe_failure(arguments, &reply);
            return Err(report_violation(world, DOCTOR_COMMAND_FAILS, text));
        }
    }

    for arguments in &advice.to_run {
        if operator.followed_advice.insert(arguments.clone()) {
            check_command(operator, world, arguments)?;
        }
    }
    Ok(advice.to_run.len() + advice.to_parse.len())
}

fn read_advice(operator: &Operator, world: &mut World) -> Advice {
    let mut advice = Advice::default();
    let diagnosis = operator.run(world, "doctor -o json").data();
    collect_commands(&diagnosis["findings"], &mut advice);
    advice
}

fn collect_commands(value: &Value, advice: &mut Advice) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| collect_commands(item, advice)),
        Value::Object(fields) => fields
            .values()
            .for_each(|field| collect_commands(field, advice)),
        Value::String(text) => {
            if let Some(arguments) = text.strip_prefix(PROGRAM) {
                if arguments.contains("--force") || arguments.contains("--checks") {
                    advice.to_parse.insert(arguments.to_owned());
                } else {
                    advice.to_run.insert(arguments.to_owned());
                }
                return;
            }

            let quoted = text.split('`').skip(1).step_by(2);
            let commands = quoted.filter_map(|quote| quote.strip_prefix(PROGRAM));
            advice.to_parse.extend(commands.map(str::to_owned));
        }
        _ => {}
    }
}

fn check_command(operator: &Operator, world: &mut World, arguments: &str) -> Result<(), Reported> {
    let mut reply = Reply::default();
    for _ in 0..ATTEMPTS {
        reply = run_confirmed(operator, world, arguments);
        let is_fine = match reply.code {
            None | Some(exit_code::SUCCESS | exit_code::NEGATIVE | exit_code::BLOCKED) => true,
            // That a node does not answer is the right result of asking one that a fault has taken away.
            Some(exit_code::UNAVAILABLE) => operator.outage.is_some(),
            Some(_) => false,
        };
        if is_fine || !read_advice(operator, world).to_run.contains(arguments) {
            return Ok(());
        }
    }

    let text = describe_failure(arguments, &reply);
    if reply.code == Some(exit_code::UNAVAILABLE) {
        return Err(report_timeout(world, &text));
    }
    Err(report_violation(world, DOCTOR_COMMAND_FAILS, text))
}

/// Runs a command as it was printed, and answers "yes" if it asks.
fn run_confirmed(operator: &Operator, world: &World, arguments: &str) -> Reply {
    let nodes = operator.list_observers(world);
    let reply = operator
        .ctl
        .run_within(world, &nodes, arguments, COMMAND_TIMEOUT);
    if reply.code != Some(exit_code::NOT_CONFIRMED) {
        return reply;
    }

    let confirmed = format!("{arguments} --yes");
    operator
        .ctl
        .run_within(world, &nodes, &confirmed, COMMAND_TIMEOUT)
}

fn describe_failure(arguments: &str, reply: &Reply) -> String {
    format!(
        "`doctor` printed `{PROGRAM}{arguments}`, which ends with {}",
        reply.describe()
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn forcing_commands_and_those_in_sentences_are_only_parsed() {
        let findings = json!([
            { "next": "chronikctl explain node 3", "advice": "see `cluster.join`, then `chronikctl node list`" },
            { "next": "chronikctl partition recover --force-unsafe", "number": 2 },
        ]);
        let mut advice = Advice::default();
        collect_commands(&findings, &mut advice);

        assert_eq!(Vec::from_iter(advice.to_run), ["explain node 3"]);
        assert_eq!(
            Vec::from_iter(advice.to_parse),
            ["node list", "partition recover --force-unsafe"]
        );
    }
}
