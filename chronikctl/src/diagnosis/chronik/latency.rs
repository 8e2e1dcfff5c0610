//! Why a node's requests are slow: the phase that takes the time, and the disk, link, host or quota behind it.

use chronik_admin::FindingCode;

use crate::cluster::latency::{NodeLatency, Phase, Pressure, ProduceLatency};
use crate::diagnosis::{Finding, Subject};
use crate::output::{duration_ms, plural};

const SLOW_MEAN_MS: f64 = 50.0;
/// The alert `ChronikProduceLatency` has the same threshold.
const SLOW_P99_MS: f64 = 100.0;
/// With fewer requests, a single one that was slow by chance decides the figure.
const MIN_REQUESTS_FOR_MEAN: u64 = 5;
const MIN_REQUESTS_FOR_P99: u64 = 100;
const SLOW_DISK_MS: f64 = 50.0;
/// A quota that has muted connections for less time than this is not reported.
const MIN_THROTTLED_MS: u64 = 1000;
/// A link or a disk explains the wait for followers if it takes at least this share of that wait. A batch may have to
/// wait for the write before its own, so even the only cause need not reach a half.
const MIN_EXPLAINING_SHARE: f64 = 0.2;
/// From this CPU pressure on, much of a measured round trip or fsync may be the wait of a thread to run again.
const STARVED_CPU_PERCENT: f64 = 50.0;

/// Returns everything that slows down the clients of `node`. `all` has the nodes that may be its followers.
pub(crate) fn causes(node: &NodeLatency, all: &[NodeLatency]) -> Vec<Finding> {
    let id = node.node_id;
    let mut findings = Vec::from_iter(find_slow_produce(node, all));

    // The other replicas commit without a slow disk, so it may not show in any node's produce latency.
    for (operation, mean_ms) in [
        ("an fsync", node.disk_write_ms),
        ("a read for a fetch", node.disk_read_ms),
    ] {
        if let Some(mean_ms) = mean_ms
            && mean_ms >= SLOW_DISK_MS
        {
            let message = format!("node {id} takes {} for {operation}", format_ms(mean_ms));
            findings.push(Finding::new(FindingCode::DiskSlow, message));
        }
    }

    for (quota, &muted_ms) in &node.throttled_ms {
        if muted_ms < MIN_THROTTLED_MS {
            continue;
        }

        let message = format!(
            "node {id} has muted connections for {} in all, because of {quota}",
            duration_ms(muted_ms)
        );
        let finding = Finding::new(FindingCode::ClientsThrottled, message);
        findings.push(if quota == "wal_backlog" {
            finding
                .advise("its disk cannot move old records out of the log as fast as new ones arrive; see docs/storage.md")
                .next("chronikctl storage status")
        } else {
            finding.next("chronikctl top clients")
        });
    }
    findings
}

/// Looks only at the time in the broker: a quota slows a client on purpose.
pub(crate) fn find_slow_produce(node: &NodeLatency, all: &[NodeLatency]) -> Option<Finding> {
    let produce = ProduceLatency {
        throttle_ms: 0.0,
        ..node.produce?
    };
    let has_slow_mean =
        produce.requests >= MIN_REQUESTS_FOR_MEAN && produce.mean_ms >= SLOW_MEAN_MS;
    let has_slow_tail = produce.requests >= MIN_REQUESTS_FOR_P99 && produce.p99_ms >= SLOW_P99_MS;
    if !has_slow_mean && !has_slow_tail {
        return None;
    }

    let id = node.node_id;
    let message = format!("node {id} takes {}", describe_produce(&produce));
    let count = format!(
        "{} in the last {}, with a p99 of {}",
        plural(produce.requests, "request"),
        duration_ms(node.span_ms),
        format_ms(produce.p99_ms)
    );
    let finding = Finding::new(FindingCode::ProduceSlow, message)
        .about(Subject::Node(id))
        .with([count])
        .with(describe_pressure(node));

    Some(match produce.longest_phase() {
        Phase::Fsync => blame_local_write(finding, node, produce.fsync_ms),
        Phase::Followers => blame_followers(finding, node, produce.followers_ms, all),
        Phase::Check | Phase::Queue | Phase::Throttle => blame_cpu(finding),
    })
}

fn blame_cpu(finding: Finding) -> Finding {
    finding
        .advise("its threads are busy or wait for a CPU: look for other programs on its host, and for clients with tiny batches")
        .next("chronikctl top clients")
}

fn blame_local_write(finding: Finding, node: &NodeLatency, wait_ms: f64) -> Finding {
    let advice = format!(
        "check the disk of node {}; see docs/runbooks/high-latency.md",
        node.node_id
    );
    let Some(write_ms) = node.disk_write_ms else {
        return finding
            .with(["no write to its disk has completed".to_owned()])
            .advise(advice);
    };

    let finding = finding.with([format!(
        "its disk takes {} for an fsync",
        format_ms(write_ms)
    )]);
    if write_ms >= wait_ms * MIN_EXPLAINING_SHARE {
        return finding.advise(suspect_cpu_first(advice, std::slice::from_ref(node)));
    }
    finding
        .advise("most of the time passes before the write begins: the disk stalls at times, or the load is too high for its bandwidth or for the CPUs")
        .next("chronikctl top clients")
}

/// A follower needs a round trip and its own fsync. Each of the other nodes is judged by the longer of the two.
fn blame_followers(
    mut finding: Finding,
    leader: &NodeLatency,
    wait_ms: f64,
    all: &[NodeLatency],
) -> Finding {
    if all.len() <= 1 {
        return blame_cpu(finding.with([
            "it has no followers, so this time passed before it could respond".to_owned(),
        ]));
    }

    let mut others: Vec<&NodeLatency> = all
        .iter()
        .filter(|other| other.node_id != leader.node_id)
        .collect();
    others.sort_by_key(|other| other.node_id);

    let mut suspects = Vec::new();
    for other in others {
        let id = other.node_id;
        if let Some(why) = &other.error {
            finding
                .evidence
                .push(format!("node {id} has no figures: {why}"));
            continue;
        }

        let round_trip_ms = leader.round_trip_ms.get(&id).copied();
        finding.evidence.push(format!(
            "node {id}: round trip {}, fsync {}",
            round_trip_ms.map_or("unknown".to_owned(), format_ms),
            other.disk_write_ms.map_or("unknown".to_owned(), format_ms)
        ));
        finding.evidence.extend(describe_pressure(other));

        let relevant_ms = Some(wait_ms * MIN_EXPLAINING_SHARE);
        if round_trip_ms >= relevant_ms && round_trip_ms >= other.disk_write_ms {
            suspects.push(format!(
                "the network between nodes {} and {id}",
                leader.node_id
            ));
        } else if other.disk_write_ms >= relevant_ms {
            suspects.push(format!("the disk of node {id}"));
        }
    }

    if suspects.is_empty() {
        return finding
            .advise("neither round trips nor disks explain it: look for lagging replicas, a saturated network, or a lack of CPU")
            .next("chronikctl doctor");
    }
    let advice = format!("check {}", suspects.join(", and "));
    finding.advise(suspect_cpu_first(advice, all))
}

fn suspect_cpu_first(advice: String, involved: &[NodeLatency]) -> String {
    let starved = involved.iter().find(|node| {
        node.pressure
            .is_some_and(|pressure| pressure.cpu_percent >= STARVED_CPU_PERCENT)
    });
    match starved {
        Some(node) => format!(
            "the host of node {} is short of CPU, which lengthens all of these times; if that is not the cause, {advice}",
            node.node_id
        ),
        None => advice,
    }
}

fn describe_pressure(node: &NodeLatency) -> Vec<String> {
    let mut lines = Vec::new();
    for (resource, percent) in node.pressure.into_iter().flat_map(Pressure::by_resource) {
        if percent >= Pressure::HIGH_PERCENT {
            lines.push(format!(
                "tasks on the host of node {} wait for {resource} {percent:.0} % of the time",
                node.node_id
            ));
        }
    }
    lines
}

/// For example, `412ms per produce request, 97 % of it in its own fsync`.
pub(crate) fn describe_produce(produce: &ProduceLatency) -> String {
    let phase = produce.longest_phase();
    let place = match phase {
        Phase::Check => "checking the batches",
        Phase::Queue => "in the queue of a shard",
        Phase::Fsync => "in its own fsync",
        Phase::Followers => "waiting for followers",
        Phase::Throttle => "throttled",
    };

    let total_ms = produce.mean_with_throttle_ms();
    let percent = (100.0 * produce.phase_ms(phase) / total_ms).min(100.0);
    format!(
        "{} per produce request, {percent:.0} % of it {place}",
        format_ms(total_ms)
    )
}

pub(crate) fn format_ms(ms: f64) -> String {
    if ms < 10.0 {
        format!("{ms:.1}ms")
    } else {
        duration_ms(ms.round() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A leader that waits 200 ms for its one follower.
    fn nodes(round_trip_ms: f64, follower_write_ms: f64) -> [NodeLatency; 2] {
        let produce = ProduceLatency {
            requests: 50,
            mean_ms: 202.0,
            fsync_ms: 2.0,
            followers_ms: 200.0,
            ..ProduceLatency::default()
        };
        let leader = NodeLatency {
            node_id: 1,
            produce: Some(produce),
            round_trip_ms: [(2, round_trip_ms)].into(),
            ..NodeLatency::default()
        };
        let follower = NodeLatency {
            node_id: 2,
            disk_write_ms: Some(follower_write_ms),
            ..NodeLatency::default()
        };
        [leader, follower]
    }

    #[test]
    fn the_wait_for_followers_is_blamed_on_a_link_a_disk_or_neither() {
        for (nodes, advice) in [
            (nodes(190.0, 2.0), "check the network between nodes 1 and 2"),
            (nodes(0.3, 120.0), "check the disk of node 2"),
            (nodes(0.3, 2.0), "neither"),
        ] {
            let finding = find_slow_produce(&nodes[0], &nodes).unwrap();
            assert!(
                finding
                    .message
                    .ends_with("99 % of it waiting for followers")
            );
            assert!(finding.advice.starts_with(advice), "{finding:?}");
        }
    }

    #[test]
    fn a_host_without_spare_cpu_is_named_before_the_network() {
        let mut nodes = nodes(190.0, 2.0);
        nodes[1].pressure = Some(Pressure {
            cpu_percent: 99.0,
            io_percent: 0.0,
            memory_percent: 0.0,
        });
        let finding = find_slow_produce(&nodes[0], &nodes).unwrap();
        assert!(
            finding
                .advice
                .starts_with("the host of node 2 is short of CPU"),
            "{finding:?}"
        );
    }

    #[test]
    fn a_quota_does_not_hide_a_slow_phase_and_few_requests_prove_nothing() {
        let mut nodes = nodes(190.0, 2.0);
        nodes[0]
            .throttled_ms
            .insert("producer_byte_rate".to_owned(), 50_000);
        nodes[0].produce.as_mut().unwrap().throttle_ms = 1000.0;
        let findings = causes(&nodes[0], &nodes);
        assert!(findings[0].message.ends_with("waiting for followers"));
        assert_eq!(findings[1].kind(), FindingCode::ClientsThrottled);

        nodes[0].produce.as_mut().unwrap().requests = 1;
        assert_eq!(find_slow_produce(&nodes[0], &nodes), None);
    }
}
