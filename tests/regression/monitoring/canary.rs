//! The canary's alert for a node that clients still reach, but its peers do not.

use super::stack::{BOUND, Stack};
use crate::support::canary::Canary;
use crate::support::ctl::{ALL, Three};
use crate::support::links::Links;
use crate::support::{test_dir, tolerant_options};

const ALERT: &str = "ChronikCanaryNodeFailing";
/// The rule's window stays longer than the canary's timeout, and its `for` longer than a failover.
const SPEEDUP: u64 = 4;

#[test]
#[ignore = "full: waits for an alert"]
fn the_alert_names_an_isolated_node_and_clears() {
    let dir = test_dir();
    let (cluster, links) = Links::cluster(&tolerant_options(&dir), ALL.len());
    let three = Three::of(cluster, dir);
    let canary = Canary::start(three.dir.path(), &three.cluster.bootstrap(), "");
    let mut stack = Stack::start_for_canary(three.dir.path(), canary.address(), SPEEDUP);
    stack.await_data(
        r#"count(chronik_canary_latency_seconds_count{operation="end_to_end"} > 0) == 3"#,
        BOUND,
    );

    links.cut(2, 1);
    links.cut(2, 3);
    stack.await_page(ALERT, "Node 2 fails");

    links.heal();
    stack.await_data(&format!(r#"absent(ALERTS{{alertname="{ALERT}"}})"#), BOUND);
    stack.await_resolved(ALERT);

    let fired = stack.query(&format!(
        r#"ALERTS{{alertname="{ALERT}", alertstate="firing"}}[1h]"#
    ));
    assert_eq!(fired.len(), 1, "{fired:?}\n{}", canary.read_log());
    assert_eq!(fired[0]["metric"]["node"], "2");
    assert_records_eq!(canary.sum("lost_records_total"), 0);
    canary.stop();
}
