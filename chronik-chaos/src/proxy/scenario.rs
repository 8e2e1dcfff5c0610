//! The scenarios of the proxy: which faults are active at what time.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use chronik_proxy::{Fault, Rule};
use serde::{Deserialize, Serialize};

use super::finding::Kind;
use crate::scenario::ScenarioError;
use crate::span::Span;

/// The name and the text of each built-in scenario.
pub(crate) const BUILTIN: [(&str, &str); 6] = [
    (
        "lost-acks",
        include_str!("../../scenarios/proxy/lost-acks.toml"),
    ),
    (
        "leader-change",
        include_str!("../../scenarios/proxy/leader-change.toml"),
    ),
    (
        "broker-down",
        include_str!("../../scenarios/proxy/broker-down.toml"),
    ),
    (
        "slow-broker",
        include_str!("../../scenarios/proxy/slow-broker.toml"),
    ),
    (
        "rebalances",
        include_str!("../../scenarios/proxy/rebalances.toml"),
    ),
    (
        "restarts",
        include_str!("../../scenarios/proxy/restarts.toml"),
    ),
];

const FILE_BYTES_MAX: u64 = 1 << 20;
/// Ends a scenario that has a step without `for`, whose count may never be reached.
const DEFAULT_DURATION: Span = Span::from_ms(300_000);
/// Longer than the clients' default session timeout of 45 seconds, which a group may have to wait out.
const DEFAULT_RECOVER_MAX: Span = Span::from_ms(60_000);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Scenario {
    pub(crate) name: String,
    pub(crate) summary: String,
    /// The faults end after this time, or earlier if all steps have ended.
    pub(crate) duration: Option<Span>,
    pub(crate) recover_max: Span,
    pub(crate) allow: Vec<Kind>,
    /// The warnings that fail the run.
    #[serde(default)]
    pub(crate) fail_on: Vec<Kind>,
    pub(crate) steps: Vec<Step>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Step {
    pub(crate) rule: Rule,
    /// The time after the first request. Without it, the step starts when the previous one has ended.
    pub(crate) at: Option<Span>,
    pub(crate) length: Option<Span>,
    /// The rule is narrowed to the broker that has had the most produce and fetch requests when the step starts.
    pub(crate) hits_busiest_broker: bool,
    /// The step may match nothing, provided that another step matches.
    pub(crate) is_optional: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ScenarioFile {
    name: Option<String>,
    #[serde(default)]
    summary: String,
    duration: Option<Span>,
    #[serde(default)]
    allow: Vec<Kind>,
    #[serde(default)]
    fail_on: Vec<Kind>,
    #[serde(default)]
    step: Vec<StepTable>,
    #[serde(default)]
    expect: ExpectTable,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct ExpectTable {
    recover_max: Option<Span>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct StepTable {
    fault: String,
    at: Option<Span>,
    #[serde(rename = "for")]
    length: Option<Span>,
    #[serde(default, rename = "match")]
    matches: toml::Table,
    #[serde(default)]
    with: toml::Table,
    percent: Option<f64>,
    count: Option<u64>,
    #[serde(default)]
    optional: bool,
}

impl Scenario {
    /// The scenario in which all these rules are active from the start.
    pub(crate) fn from_rules(rules: &[Rule]) -> Scenario {
        let steps = rules.iter().map(|rule| Step {
            rule: rule.clone(),
            at: Some(Span::default()),
            length: None,
            hits_busiest_broker: false,
            is_optional: false,
        });
        let name = if rules.is_empty() {
            "no-faults"
        } else {
            "faults"
        };
        Scenario {
            name: name.to_owned(),
            summary: String::new(),
            duration: None,
            recover_max: DEFAULT_RECOVER_MAX,
            allow: Vec::new(),
            fail_on: Vec::new(),
            steps: steps.collect(),
        }
    }

    pub(crate) fn kills_application(&self) -> bool {
        self.steps.iter().any(|step| step.rule.fault == Fault::Kill)
    }

    /// Returns a built-in scenario by its name, or reads a file.
    pub(crate) fn find(name: &str) -> Result<Scenario, ScenarioError> {
        if let Some((_, text)) = BUILTIN.iter().find(|(builtin, _)| *builtin == name) {
            return Scenario::parse(name, text);
        }

        let path = Path::new(name);
        if !path.exists() {
            let names = BUILTIN.map(|(builtin, _)| builtin).join(", ");
            return Err(ScenarioError::Wrong {
                name: name.to_owned(),
                what: format!(
                    "there is no such file, and the proxy's built-in scenarios are {names}"
                ),
            });
        }

        let text = read_small_file(path).map_err(|source| ScenarioError::Read {
            path: path.to_owned(),
            source,
        })?;
        Scenario::parse(name, &text)
    }

    fn parse(origin: &str, text: &str) -> Result<Scenario, ScenarioError> {
        let file: ScenarioFile = toml::from_str(text).map_err(|source| ScenarioError::Toml {
            name: origin.to_owned(),
            source: Box::new(source),
        })?;

        if file.step.is_empty() {
            return Err(ScenarioError::Wrong {
                name: origin.to_owned(),
                what: "it has no [[step]]; to run without faults, leave out --scenario".to_owned(),
            });
        }

        let mut duration = file.duration;
        if file.step.iter().any(|table| table.length.is_none()) {
            duration = duration.or(Some(DEFAULT_DURATION));
        }

        let mut steps = Vec::new();
        for (index, table) in file.step.into_iter().enumerate() {
            let step = parse_step(table, steps.last(), duration).map_err(|problem| {
                ScenarioError::Wrong {
                    name: origin.to_owned(),
                    what: format!("step {}: {problem}", index + 1),
                }
            })?;
            steps.push(step);
        }

        // The name becomes a part of the run directory's name.
        let stem = Path::new(origin).file_stem().unwrap_or_default();
        let name = file
            .name
            .unwrap_or_else(|| stem.to_string_lossy().into_owned());
        Ok(Scenario {
            name: name.replace(|letter: char| letter == '/' || letter.is_control(), "-"),
            summary: file.summary,
            duration,
            recover_max: file.expect.recover_max.unwrap_or(DEFAULT_RECOVER_MAX),
            allow: file.allow,
            fail_on: file.fail_on,
            steps,
        })
    }
}

fn read_small_file(path: &Path) -> io::Result<String> {
    let text = io::read_to_string(File::open(path)?.take(FILE_BYTES_MAX + 1))?;
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other("a scenario may have at most 1 MiB"));
    }
    Ok(text)
}

/// Translates a step into the syntax of `--fault`, so that both have one parser.
fn parse_step(
    mut table: StepTable,
    previous: Option<&Step>,
    duration: Option<Span>,
) -> Result<Step, String> {
    if let Some(at) = table.at
        && let Some(duration) = duration
        && at >= duration
    {
        return Err(format!(
            "it would start at {at}, but the scenario's duration is {duration}; set a longer `duration`"
        ));
    }
    if table.at.is_none()
        && previous.is_some_and(|step| step.length.is_none() && step.rule.count.is_none())
    {
        return Err(
            "it would never start; give it `at`, or end the previous step with `for` or `count`"
                .to_owned(),
        );
    }
    if table.length == Some(Span::default()) {
        return Err("`for` must be longer than 0s".to_owned());
    }

    let broker = table.matches.get("broker").and_then(toml::Value::as_str);
    let hits_busiest_broker = broker == Some("busiest");
    if hits_busiest_broker {
        table.matches.remove("broker");
    }

    let mut words = vec![table.fault];
    for (key, value) in table.with.iter().chain(&table.matches) {
        if value.is_array() || value.is_table() {
            return Err(format!(
                "`{key}` takes one value; use `*` in a name, or several steps"
            ));
        }
        let value = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        if value.contains(char::is_whitespace) {
            return Err(format!(
                "`{key}` must not contain a space; in a name, `*` matches one"
            ));
        }
        words.push(format!("{key}={value}"));
    }
    if let Some(percent) = table.percent {
        words.push(format!("percent={percent}"));
    }
    if let Some(count) = table.count {
        words.push(format!("count={count}"));
    }

    Ok(Step {
        rule: words
            .join(" ")
            .parse::<Rule>()
            .map_err(|error| error.to_string())?,
        at: table.at,
        length: table.length,
        hits_busiest_broker,
        is_optional: table.optional,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::output::chain;

    #[test]
    fn built_in_scenarios_are_valid_and_end_by_themselves() {
        for (name, _) in BUILTIN {
            let scenario = Scenario::find(name).unwrap();
            assert_eq!(scenario.name, name);
            assert!(scenario.steps.iter().all(|step| step.length.is_some()));
        }
    }

    #[test]
    fn a_step_means_the_same_as_the_flag() {
        let text = "[[step]]\nfault = 'delay'\nwith.time = '1s'\nmatch = { api = 'fetch', broker = 2 }\npercent = 5";
        let scenario = Scenario::parse("dir/mine.toml", text).unwrap();

        let flag: Rule = "delay time=1s api=fetch broker=2 percent=5"
            .parse()
            .unwrap();
        assert_eq!(scenario.steps[0].rule, flag);
        assert_eq!(scenario.name, "mine");
        assert_eq!(scenario.duration, Some(DEFAULT_DURATION));
    }

    #[test]
    fn mistakes_are_named() {
        for (text, expected) in [
            ("", "no [[step]]"),
            (
                "step = [{ fault = 'duplicate', at = '10m' }]",
                "would start",
            ),
            (
                "step = [{ fault = 'duplicate', for = '0s' }]",
                "longer than 0s",
            ),
            (
                "step = [{ fault = 'duplicate' }, { fault = 'disconnect' }]",
                "never start",
            ),
            (
                "step = [{ fault = 'duplicate', match.topic = ['a'] }]",
                "one value",
            ),
            ("allow = ['twice']", "written-twice"),
            ("step = [{ fault = 'wipe' }]", "step 1"),
            ("step = [{ fault = 'duplicate', target = 'n1' }]", "target"),
            (
                "step = [{ fault = 'duplicate', match.topic = 'a count=1' }]",
                "space",
            ),
            (
                "duration = '1s'\nstep = [{ fault = 'duplicate', at = '2s' }]",
                "would start",
            ),
        ] {
            let message = chain(&Scenario::parse("file", text).unwrap_err());
            assert!(message.contains(expected), "{message}");
        }
    }

    proptest! {
        #[test]
        fn a_damaged_file_never_panics(index in 0..BUILTIN.len(), at in 0usize..1000, damage in "[ -~]{0,6}") {
            let mut text = BUILTIN[index].1.to_owned();
            text.insert_str(at % text.len(), &damage);
            _ = Scenario::parse("file", &text);
        }
    }
}
