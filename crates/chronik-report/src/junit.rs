//! JUnit XML, the result format that CI systems read.

use std::fmt::Write as _;

use crate::text::escape;

pub struct TestCase {
    pub class_name: String,
    pub name: String,
    pub seconds: Option<u64>,
    pub outcome: CaseOutcome,
}

#[derive(PartialEq, Eq)]
pub enum CaseOutcome {
    Passed,
    Skipped,
    /// JUnit has no other outcome that is not green, so `kind` tells a failure from, for example, a flaky test.
    Failed {
        kind: String,
        details: String,
    },
}

/// Renders a file with one test suite.
pub fn render_junit(suite: &str, cases: &[TestCase]) -> String {
    let mut failures = 0;
    let mut skipped = 0;
    let mut elements = String::new();
    for case in cases {
        let body = match &case.outcome {
            CaseOutcome::Passed => String::new(),
            CaseOutcome::Skipped => {
                skipped += 1;
                "<skipped/>".to_owned()
            }
            CaseOutcome::Failed { kind, details } => {
                failures += 1;
                let kind = escape(kind);
                let details = escape(details);
                format!("<failure type=\"{kind}\" message=\"{kind}\">{details}</failure>")
            }
        };

        let class_name = escape(&case.class_name);
        let name = escape(&case.name);
        let time = match case.seconds {
            Some(seconds) => format!(" time=\"{seconds}\""),
            None => String::new(),
        };
        _ = writeln!(
            elements,
            "<testcase classname=\"{class_name}\" name=\"{name}\"{time}>{body}</testcase>"
        );
    }

    let suite = escape(suite);
    let tests = cases.len();
    format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n\
         <testsuite name=\"{suite}\" tests=\"{tests}\" failures=\"{failures}\" errors=\"0\" skipped=\"{skipped}\">\n\
         {elements}</testsuite>\n"
    )
}
