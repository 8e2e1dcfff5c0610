//! Warns about the pools that all clients share before they are full, and names the tenant that holds the most.

use std::cmp::Reverse;

use chronik_admin::FindingCode;
use chronik_admin::v1::{FullPool, NodeRow, Reason};

use super::EXAMPLES;
use crate::telemetry::metrics::{Label, Metrics, Pool};

const POOLS: [Pool; Pool::COUNT] = [
    Pool::GroupMembers,
    Pool::GroupOffsets,
    Pool::TransactionalIds,
    Pool::FetchSessions,
    Pool::AuditEvents,
    Pool::Catalog,
    Pool::Partitions,
    Pool::OpenTransactions,
    Pool::Producers,
];

/// Returns the pools of this node that are nearly full.
pub(in crate::admin) fn list_full_pools(metrics: &Metrics) -> Vec<FullPool> {
    let mut full_pools = Vec::new();
    for pool in POOLS {
        let usage = metrics.pool.usage.at(pool).get();
        if !usage.is_nearly_full() {
            continue;
        }

        let largest = usage.largest.as_ref();
        full_pools.push(FullPool {
            name: Pool::text(pool.position()),
            used: usage.used as u64,
            capacity: usage.capacity as u64,
            largest_tenant: largest.map(|holding| holding.tenant.to_string()),
            largest_tenant_used: largest.map_or(0, |holding| holding.amount as u64),
        });
    }

    full_pools
}

/// Returns one warning for each pool that is nearly full on some node.
pub(in crate::admin) fn check_pools(nodes: &[NodeRow]) -> Vec<Reason> {
    POOLS
        .into_iter()
        .filter_map(|pool| check_pool(nodes, pool))
        .collect()
}

fn check_pool(nodes: &[NodeRow], pool: Pool) -> Option<Reason> {
    let name = Pool::text(pool.position());
    let mut affected = Vec::new();
    for status in nodes.iter().filter_map(|node| node.status.as_ref()) {
        if let Some(usage) = status.full_pools.iter().find(|usage| usage.name == name) {
            affected.push((status.node_id, usage));
        }
    }
    affected.sort_by_key(|(_, usage)| Reverse(percent_of(usage, usage.used)));

    let (node, fullest) = affected.first()?;
    let percent = percent_of(fullest, fullest.used);
    let mut message = format!("the pool `{name}` is {percent} % full on node {node}");
    if let Some(tenant) = &fullest.largest_tenant {
        let percent = percent_of(fullest, fullest.largest_tenant_used);
        message = format!("{message}; {tenant} holds {percent} %");
    }

    Some(Reason {
        code: FindingCode::PoolNearlyFull.name().to_owned(),
        count: affected.len() as u64,
        message,
        hint: hint_for(pool).to_owned(),
        items: affected
            .iter()
            .take(EXAMPLES)
            .map(|(node, _)| node.to_string())
            .collect(),
    })
}

fn percent_of(pool: &FullPool, amount: u64) -> u64 {
    amount.saturating_mul(100) / pool.capacity.max(1)
}

fn hint_for(pool: Pool) -> &'static str {
    match pool {
        Pool::GroupMembers => {
            "stop the surplus consumers, or raise `group.max_members_bytes`; the node's log names groups that get no new partitions"
        }
        Pool::GroupOffsets => {
            "delete unused groups with `chronikctl group delete`, or raise `group.max_offsets_bytes`"
        }
        Pool::TransactionalIds => {
            "lower `transaction.id_expiration`, or raise `transaction.max_state_bytes`"
        }
        Pool::FetchSessions => "raise `limits.fetch_session_partitions`",
        Pool::AuditEvents => "check the disk of `audit.file`, or the reader of the node's log",
        Pool::Catalog => "delete unused topics, and the configs of unused consumer groups",
        Pool::Partitions => "delete unused topics, or raise `cluster.max_partitions`",
        Pool::OpenTransactions => {
            "stop the producers that leave transactions open, or lower their `transaction.timeout.ms`"
        }
        Pool::Producers => {
            "reuse producers, or raise `limits.producers`; idle ones are evicted after 15 minutes, from feature level 2 on"
        }
    }
}
