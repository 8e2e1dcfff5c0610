//! Chooses the tests of a run.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use xtask::{XtaskError, output, workspace_dir};

use super::areas::{self, Affected};
use super::build::{Kind, Test};

const DEFAULT_TESTS_FILE: &str = "tests/regression/default-tests.txt";
/// These tests are steps of their own in the nightly and the weekly tier.
const SEPARATE_STEPS: [&str; 2] = ["applications::", "object_stores::"];

pub(super) enum Selection {
    /// The short unit tests, and the integration tests that are listed in [`DEFAULT_TESTS_FILE`].
    Default,
    /// The short tests that concern these files, whose paths are relative to the checkout.
    Changed(Vec<PathBuf>),
    /// The tests whose name contains one of these texts.
    Matching(Vec<String>),
    Full,
}

/// The names of the integration tests of the default run.
pub(super) struct DefaultTests(BTreeSet<String>);

impl DefaultTests {
    pub(super) fn read(tests: &[Test]) -> Result<Self, XtaskError> {
        let path = workspace_dir().join(DEFAULT_TESTS_FILE);
        let text = fs::read_to_string(&path).map_err(XtaskError::file("read", path))?;
        Self::parse(&text, tests)
    }

    /// Refuses an unknown name. Otherwise a test that is renamed would leave the default run unnoticed.
    pub(super) fn parse(text: &str, tests: &[Test]) -> Result<Self, XtaskError> {
        let mut names = BTreeSet::new();
        for (line, number) in text.lines().zip(1..) {
            let name = line.trim();
            if name.is_empty() || name.starts_with('#') {
                continue;
            }

            let mut candidates = tests
                .iter()
                .filter(|test| test.kind() == Kind::Integration && !test.is_long());
            if !candidates.any(|test| test.name() == name) {
                return Err(XtaskError::Refused(format!(
                    "{DEFAULT_TESTS_FILE}:{number}: there is no short integration test `{name}`; \
                     write the new name, or choose another test of that capability"
                )));
            }
            names.insert(name.to_owned());
        }
        Ok(Self(names))
    }

    /// Whether the default run includes a test of any kind.
    pub(super) fn contains(&self, test: &Test) -> bool {
        match test.kind() {
            Kind::Unit | Kind::Simulator => !test.is_long(),
            Kind::Integration => self.0.contains(test.name()),
        }
    }
}

impl Selection {
    pub(super) fn choose<'a>(
        &self,
        tests: &'a [Test],
        default: &DefaultTests,
    ) -> Result<Vec<&'a Test>, XtaskError> {
        let mut chosen = Vec::from_iter(tests);
        match self {
            Self::Default => {
                // The table of areas must not rot unnoticed either.
                areas::check_table(tests)?;
                chosen.retain(|test| default.contains(test));
            }
            Self::Changed(files) => {
                let affected = Affected::by(files, tests);
                chosen.retain(|test| affected.contains(test, default));

                let long = chosen.extract_if(.., |test| test.is_long()).count();
                if long > 0 {
                    output::line(&format!(
                        "\n{long} long tests also concern this change, but are left out. To run some: cargo xtask test PATTERN"
                    ));
                }
            }
            Self::Matching(patterns) => {
                for pattern in patterns {
                    check_pattern(pattern, tests)?;
                }
                chosen.retain(|test| patterns.iter().any(|pattern| test.id().contains(pattern)));
            }
            Self::Full => chosen.retain(|test| {
                !SEPARATE_STEPS
                    .iter()
                    .any(|prefix| test.name().starts_with(prefix))
            }),
        }
        Ok(chosen)
    }
}

fn check_pattern(pattern: &str, tests: &[Test]) -> Result<(), XtaskError> {
    if tests.iter().any(|test| test.id().contains(pattern)) {
        return Ok(());
    }
    Err(XtaskError::Refused(format!(
        "no test name contains `{pattern}`; list the names with: cargo xtask test --full --list"
    )))
}
