//! The result of a proxy run, which is stored as `result.json`.

use std::collections::BTreeMap;
use std::fmt;

use chronik_proxy::Rule;
use serde::Serialize;

use crate::output::count_noun;
use crate::proxy::finding::{Finding, Kind};
use crate::verdict::Outcome;

#[derive(Debug, Serialize)]
pub(crate) struct Verdict {
    pub(crate) outcome: Outcome,
    pub(crate) interrupted: bool,
    pub(crate) scenario: String,
    pub(crate) target: String,
    pub(crate) seed: u64,
    pub(crate) run_dir: String,
    /// The number of cases of each finding, including warnings and allowed findings.
    pub(crate) totals: BTreeMap<Kind, u64>,
    /// The first cases of each finding, from the worst finding to the mildest.
    pub(crate) findings: Vec<Finding>,
    pub(crate) faults: Vec<FaultResult>,
    pub(crate) inconclusive_reasons: Vec<String>,
    /// Trouble that the proxy itself had, such as a refused login.
    pub(crate) problems: Vec<String>,
    pub(crate) traffic: Traffic,
    /// The findings that this run has made, or would have made.
    pub(crate) checked: Vec<Kind>,
    /// The other findings, as `NAME, NAME: REASON`, and then the mistakes that no run can show.
    pub(crate) not_checked: Vec<String>,
}

/// What became of one step. Times count from the start of the proxy.
#[derive(Debug, Serialize)]
pub(crate) struct FaultResult {
    pub(crate) fault: Rule,
    pub(crate) optional: bool,
    pub(crate) matched: u64,
    pub(crate) started_ms: Option<u64>,
    pub(crate) ended_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Traffic {
    /// The records that were acknowledged to a client.
    pub(crate) stored_records: u64,
    pub(crate) fetches: u64,
    pub(crate) commits: u64,
}

impl fmt::Display for Traffic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} acknowledged, {}, {} committed",
            count_noun(self.stored_records, "record"),
            count_noun(self.fetches, "fetch"),
            count_noun(self.commits, "offset")
        )
    }
}
