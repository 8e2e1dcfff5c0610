//! Reports the nodes that have missed the deadline for erasing deleted records from their files.

use chronik_admin::FindingCode;
use chronik_admin::v1::Reason;

use super::{EXAMPLES, Reports};
use crate::admin::names::node_list;

pub(in crate::admin) fn check_erasure(reports: &Reports<'_>) -> Option<Reason> {
    let mut overdue = Vec::new();
    for (node, report) in reports {
        if report.is_ok_and(|report| report.is_erasure_overdue) {
            overdue.push(node.0);
        }
    }
    if overdue.is_empty() {
        return None;
    }

    Some(Reason {
        code: FindingCode::ErasureOverdue.name().to_owned(),
        count: overdue.len() as u64,
        message: format!(
            "deleted records may still be in the files of {} after `wal.erase_within`",
            node_list(overdue.iter())
        ),
        hint: "chronikctl storage status".to_owned(),
        items: overdue.iter().take(EXAMPLES).map(u64::to_string).collect(),
    })
}

#[cfg(test)]
mod tests {
    use chronik_admin::v1::NodeReport;
    use chronik_core::ids::NodeId;

    use super::*;

    #[test]
    fn only_the_nodes_that_report_an_overdue_erasure_are_named() {
        let [timely, overdue] = [false, true].map(|is_erasure_overdue| NodeReport {
            is_erasure_overdue,
            ..NodeReport::default()
        });
        let mut reports = Reports::from([(NodeId(1), Ok(&timely)), (NodeId(2), Err("down"))]);
        assert_eq!(check_erasure(&reports), None);

        reports.insert(NodeId(3), Ok(&overdue));
        assert_eq!(check_erasure(&reports).unwrap().items, ["3"]);
    }
}
