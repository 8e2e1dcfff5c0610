//! replica-divergence: the chained digests of two replicas differ at an offset that both have committed.

use crate::finding::{Anomaly, Finding, Findings};
use crate::history::LogDigest;
use crate::state::{Partition, ReplicaDigest};

/// Maximum number of offsets whose digests are kept for comparison.
const MAX_OFFSETS: usize = 4_096;

/// Maximum number of replicas tracked per offset.
const MAX_REPLICAS: usize = 16;

pub(crate) fn check(
    findings: &mut Findings,
    partition: &mut Partition,
    reported: &LogDigest,
    line: u64,
) {
    for (offset, digest) in &reported.digests {
        let known = partition.replica_digests.entry(*offset).or_default();
        for other in known.iter() {
            let committed = *offset < other.commit.min(reported.commit);
            let pair = (other.node.min(reported.node), other.node.max(reported.node));
            // Digests are chained: after the first difference, all later ones differ too.
            if committed
                && other.node != reported.node
                && other.digest != *digest
                && partition.diverged.insert(pair)
            {
                let detail = format!(
                    "nodes {} and {} hold different records up to offset {offset}",
                    other.node, reported.node
                );
                findings.report(
                    Finding::new(Anomaly::ReplicaDivergence, detail)
                        .place(&partition.name)
                        .offset(*offset)
                        .lines([other.line, line]),
                );
            }
        }

        if known.len() < MAX_REPLICAS {
            known.push(ReplicaDigest {
                node: reported.node,
                commit: reported.commit,
                digest: *digest,
                line,
            });
        }
    }
    while partition.replica_digests.len() > MAX_OFFSETS {
        partition.replica_digests.pop_first();
    }
}
