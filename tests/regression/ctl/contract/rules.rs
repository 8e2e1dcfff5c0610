//! The contract that every command must meet, derived from the command's own description.
//!
//! | if it | then it must have |
//! |---|---|
//! | exists | human-readable output, and a golden file that shows it |
//! | declares an output kind | the same in JSON, conforming to the published schema |
//! | contacts a cluster | exit 3 if no node responds, 11 if the responding cluster is not the pinned one |
//! | exists | a JSON error for an unknown flag, even if `-o json` comes after it |
//! | takes names | a command line with a wrong name, which fails and says what was wrong |
//! | changes a cluster | a plan with `--dry-run`; exit 4 without a terminal and when the operator declines, or does not type the name of a protected context; 11 in protected or read-only contexts; nothing is changed in any of these. Executed commands are in the journal as typed |
//! | expects a state | a command line with a stale state, and exit 12 |

use serde_json::Value;

use super::environment::{Invocation, Operator, TestEnv};

/// Commands that carry the state they were planned for: each is rejected once that state is stale.
const EXPECTS_A_STATE: [&str; 3] = ["raft step-down", "rebalance apply", "topic delete"];
/// The monitoring command, which has its own exit codes and output format.
const MONITOR: &str = "check";
/// The fake cluster's only consumer group is stopped, which is a negative result of this command.
const ALWAYS_NEGATIVE: &str = "explain group";
/// Producing has no plan: records are sent as they are read.
const DATA: &str = "produce";

/// Returns the contract violations of one command.
pub(super) fn violations(
    env: &TestEnv,
    command: &Value,
    invocations: &[Invocation],
) -> Vec<String> {
    let contract = CommandContract {
        env,
        command,
        path: command["path"].as_str().expect("a path"),
        invocations,
    };

    let Some(first) = invocations.first() else {
        return vec![format!(
            "{}: the golden file has no command line",
            contract.path
        )];
    };

    let mut failures = Vec::new();
    failures.extend(contract.has_human_output(first));
    failures.extend(contract.has_json_output());
    failures.extend(contract.usage_errors_are_json());
    failures.extend(contract.names_are_checked());
    failures.extend(contract.rejects_stale_state());

    if command["needs"] != "nothing" {
        failures.extend(contract.fails_without_a_cluster(first));
        failures.extend(contract.rejects_another_cluster(first));
        if contract.changes_a_cluster() {
            failures.extend(contract.requires_confirmation(first));
        }
    }

    let path = contract.path;
    let named = failures.into_iter().map(|fault| format!("{path}: {fault}"));
    named.collect()
}

struct CommandContract<'a> {
    env: &'a TestEnv,
    command: &'a Value,
    path: &'a str,
    invocations: &'a [Invocation],
}

impl CommandContract<'_> {
    fn has_human_output(&self, first: &Invocation) -> Vec<String> {
        let mut failures = Vec::new();
        if !first.line.starts_with(&format!("chronikctl {}", self.path)) {
            failures.push(format!("the first line is `{}`", first.line));
        }

        // An empty result is reported on standard error.
        let says_something = !first.stdout.is_empty() || !first.stderr.is_empty();
        let code = if self.path == ALWAYS_NEGATIVE { 10 } else { 0 };
        if first.code != code || !says_something || first.line.contains(" -o ") {
            failures.push(format!(
                "`{}` has no human-readable output: {first:?}",
                first.line
            ));
        }

        failures
    }

    fn has_json_output(&self) -> Vec<String> {
        let Some(kind) = self.command["kind"].as_str() else {
            return Vec::new();
        };

        let is_json = |invocation: &&Invocation| invocation.line.contains("-o json");
        let mut shown = self
            .invocations
            .iter()
            .filter(is_json)
            .filter(|invocation| invocation.code != 2);
        if !shown
            .any(|invocation| parse(&invocation.stdout).is_some_and(|json| json["kind"] == kind))
        {
            return vec![format!("no line shows {kind} in JSON")];
        }

        let json = self.invocations.iter().filter(is_json);
        json.filter_map(|invocation| self.schema_violation(invocation))
            .collect()
    }

    /// Returns how JSON output violates its published schema.
    fn schema_violation(&self, invocation: &Invocation) -> Option<String> {
        let line = &invocation.line;
        let Some(json) = parse(&invocation.stdout) else {
            return Some(format!("`{line}` does not print JSON: {invocation:?}"));
        };

        let kind = json["kind"].as_str()?;
        let schema = self.env.run(&format!("chronikctl output-schema {kind}"));
        let schema = parse(&schema.stdout).expect("a schema");
        let validator = jsonschema::validator_for(&schema).expect("a valid schema");
        let errors = validator.iter_errors(&json).map(|error| error.to_string());
        let errors: Vec<String> = errors.collect();
        (!errors.is_empty()).then(|| format!("`{line}` violates the schema of {kind}: {errors:?}"))
    }

    fn usage_errors_are_json(&self) -> Option<String> {
        let line = format!("chronikctl {} --no-such-flag -o json", self.path);
        let invocation = self.env.run(&line);
        let json = parse(&invocation.stdout).unwrap_or_default();
        let code = if self.path == MONITOR { 3 } else { 2 };
        let is_one =
            json["error"]["code"] == "INVALID_ARGUMENT" && matches_error_schema(self.env, &json);
        (invocation.code != code || !is_one).then(|| format!("no error in JSON: {invocation:?}"))
    }

    fn names_are_checked(&self) -> Option<String> {
        if !self.wants_names() {
            return None;
        }

        let is_checked = |invocation: &&Invocation| {
            let says_why = !invocation.stderr.is_empty() || invocation.stdout.contains("\"error\"");
            matches!(invocation.code, 1 | 2 | 11) && says_why
        };
        match self.invocations.iter().find(is_checked) {
            Some(_) => None,
            None => Some("no line has a wrong name".to_owned()),
        }
    }

    fn rejects_stale_state(&self) -> Option<String> {
        let is_required = EXPECTS_A_STATE.contains(&self.path);
        let mut stale = self
            .invocations
            .iter()
            .filter(|invocation| invocation.code == 12);
        (is_required && stale.next().is_none())
            .then(|| "no command line tests a stale state".to_owned())
    }

    fn fails_without_a_cluster(&self, first: &Invocation) -> Option<String> {
        let invocation = self.in_context("nowhere", &first.line);
        self.failed(&invocation, "no node is reachable", 3, "UNREACHABLE")
    }

    fn rejects_another_cluster(&self, first: &Invocation) -> Option<String> {
        let invocation = self.in_context("other", &first.line);
        let code = if self.path == MONITOR { 3 } else { 11 };
        self.failed(
            &invocation,
            "another cluster responds",
            code,
            "WRONG_CLUSTER",
        )
    }

    /// Without confirmation nothing is changed, and the exit code says why.
    fn requires_confirmation(&self, first: &Invocation) -> Vec<String> {
        let mut failures = Vec::new();
        let with_consent = first.line.clone();
        let bare = with_consent.replace(" --yes", "");
        if self.path == DATA {
            let frozen = self.in_context("read-only", &with_consent);
            failures.extend(self.failed(&frozen, "a read-only context", 11, "BLOCKED"));
            return failures;
        }

        if first.changes.is_empty() {
            failures.push(format!("`{}` changes nothing", first.line));
        }
        let dry_run = self.env.run(&format!("{bare} --dry-run -o json"));
        let kind = parse(&dry_run.stdout).map(|json| json["kind"].clone());
        if dry_run.code != 0 || kind != Some("Plan".into()) || !dry_run.changes.is_empty() {
            failures.push(format!("--dry-run does not print a plan: {dry_run:?}"));
        }

        let unconfirmed = self.env.run(&format!("{bare} -o json"));
        failures.extend(self.failed(&unconfirmed, "there is no terminal", 4, "BLOCKED"));
        for no in ["n\n", "\n", "no way\n"] {
            let declined = self.env.run_with(&bare, Operator::Types(no));
            if declined.code != 4 || !declined.changes.is_empty() {
                failures.push(format!("{no:?} does not decline: {declined:?}"));
            }
        }

        let agreed = self.env.run_with(&bare, Operator::Types("y\n"));
        if agreed.code != first.code || agreed.changes != first.changes {
            failures.push(format!("y does not confirm: {agreed:?}"));
        }

        let entry = self.newest_in_the_journal();
        if entry != Some((bare.clone(), format!("exit {}", first.code))) {
            failures.push(format!("the journal says {entry:?} of `{bare}`"));
        }

        // A protected context requires its own name as confirmation.
        for (typed, is_enough) in [("y\n", false), ("test\n", false), ("protected\n", true)] {
            let line = format!("{bare} -c protected");
            let asked = self.env.run_with(&line, Operator::Types(typed));
            let is_done = asked.code == first.code && asked.changes == first.changes;
            let is_refused = asked.code == 4 && asked.changes.is_empty();
            if !(if is_enough { is_done } else { is_refused }) {
                failures.push(format!("{typed:?} in a protected context: {asked:?}"));
            }
        }

        let guarded = self.in_context("protected", &with_consent);
        failures.extend(self.failed(&guarded, "a protected context", 11, "BLOCKED"));
        let frozen = self.in_context("read-only", &with_consent);
        failures.extend(self.failed(&frozen, "a read-only context", 11, "BLOCKED"));
        failures
    }

    /// Returns the most recent command line in the journal and its outcome.
    fn newest_in_the_journal(&self) -> Option<(String, String)> {
        let journal = parse(&self.env.run("chronikctl journal -o json").stdout)?;
        let newest = journal["data"]["entries"].as_array()?.last()?.clone();
        let words = newest["command"].as_array()?.iter().skip(1);
        let typed = words.filter_map(Value::as_str);
        let typed = std::iter::once("chronikctl").chain(typed);
        let outcome = newest["outcome"].as_str()?.to_owned();
        Some((typed.collect::<Vec<_>>().join(" "), outcome))
    }

    /// Runs the same command line in another context, with JSON output if the command has it.
    fn in_context(&self, context: &str, line: &str) -> Invocation {
        let form = match self.path {
            "events" | "consume" => "-o jsonl",
            "tui" => "",
            _ => "-o json",
        };
        let line = line.split(" | ").next().unwrap_or_default();
        self.env.run(&format!("{line} -c {context} {form}"))
    }

    fn failed(&self, invocation: &Invocation, why: &str, code: i32, word: &str) -> Option<String> {
        let json = parse(&invocation.stdout).unwrap_or_default();
        let says_it = match self.path {
            MONITOR => json["data"]["status"] == "UNKNOWN",
            "tui" => invocation.stderr.starts_with("error: "),
            _ => json["error"]["code"] == word && matches_error_schema(self.env, &json),
        };
        let is_so = invocation.code == code && says_it && invocation.changes.is_empty();
        (!is_so).then(|| format!("{why}, and not exit {code} with {word}: {invocation:?}"))
    }

    fn changes_a_cluster(&self) -> bool {
        self.command["impact"] != "read"
    }

    /// Whether the command takes names that can be wrong.
    fn wants_names(&self) -> bool {
        const FREE: [&str; 9] = [
            "api",
            "bundle create",
            "check",
            "completions",
            "journal",
            "man",
            "produce",
            "output-schema",
            "tui",
        ];

        let flags = self.command["flags"].as_array().expect("flags");
        flags
            .iter()
            .any(|flag| flag["required"] == true || flag["long"].is_null())
            && !FREE.contains(&self.path)
    }
}

fn matches_error_schema(env: &TestEnv, json: &Value) -> bool {
    let schema = env.run("chronikctl output-schema Error");
    let schema = parse(&schema.stdout).expect("a schema");
    jsonschema::is_valid(&schema, json)
}

/// One object, or the only line of a stream.
fn parse(text: &str) -> Option<Value> {
    serde_json::from_str(text).ok()
}
