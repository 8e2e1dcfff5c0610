//! stuck-lso: the last stable offset stays below the end of the log although every transaction has ended or timed out.

use crate::finding::{Anomaly, Finding, Findings};
use crate::history::Name;

pub(crate) fn check(findings: &mut Findings, partition: &Name, offset: u64, end: u64, line: u64) {
    if offset < end {
        let detail = format!("the last stable offset stays at {offset}, and the log ends at {end}");
        let finding = Finding::new(Anomaly::StuckLso, detail).place(partition);
        findings.report(finding.offset(offset).lines([line]));
    }
}
