//! Keeps the catalog small enough to be sent to another node, and shares its bytes and its partitions among users.
//!
//! A node that has fallen behind gets the whole catalog in one message, so a larger catalog would lock that node out.
//! Every node applies these limits to the same log, so changing one takes a new feature level.

use super::{Catalog, CatalogError, Owner};
use crate::pool::{Holding, Ledger, PoolUsage, Tenant, fair_share};
use crate::security::{self, Principal, QuotaKey};

/// The bytes for topics, the configs of consumer groups, and deleted topics that still have objects in the bucket.
pub(super) const POOL_BYTES: usize = 48 << 20;
/// Reassignments and observers may use this much more, so that a full catalog does not prevent replacing a node.
const RESERVE_BYTES: usize = 12 << 20;
/// An allowance for what clients cannot add to: the nodes, the internal topics, and the records of recoveries.
const OTHER_BYTES: usize = 4 << 20;

/// The largest encoded catalog. The transport between nodes must be able to carry it.
pub const MAX_ENCODED_BYTES: usize =
    POOL_BYTES + RESERVE_BYTES + security::MAX_ENCODED_BYTES + OTHER_BYTES;

/// What a command does to the pool.
#[derive(Clone, Copy)]
pub(super) struct Growth {
    /// The bytes that the catalog grows by.
    pub(super) added: usize,
    /// The bytes that the command's owner takes over from another owner.
    pub(super) taken_over: usize,
}

impl Growth {
    pub(super) fn by(added: usize) -> Growth {
        Growth {
            added,
            taken_over: 0,
        }
    }
}

/// Checks that the pool has room, and that a user stays within its fair share.
pub(super) fn check_growth(
    catalog: &Catalog,
    owner: &Owner,
    growth: Growth,
) -> Result<(), CatalogError> {
    let used = used_bytes(catalog) + growth.added;
    if used > POOL_BYTES {
        return Err(CatalogError::Full { max: POOL_BYTES });
    }
    let Owner::User(user) = owner else {
        return Ok(());
    };

    let wanted = held_bytes(catalog, &owner.tenant()) + growth.added + growth.taken_over;
    let share = fair_share(POOL_BYTES, used - wanted);
    if wanted > share {
        let user = user.clone();
        return Err(CatalogError::ShareExceeded { user, share });
    }
    Ok(())
}

/// Checks that there is room for a change of replicas that takes `after` bytes instead of `before`.
pub(super) fn check_reserve(
    catalog: &Catalog,
    before: usize,
    after: usize,
) -> Result<(), CatalogError> {
    let max = POOL_BYTES + RESERVE_BYTES;
    if after > before && used_bytes(catalog) + (after - before) > max {
        return Err(CatalogError::Full { max });
    }
    Ok(())
}

/// Checks `added` more partitions against the cluster's cap, and against the limit of the user who adds them.
pub(super) fn check_partitions(
    catalog: &Catalog,
    owner: &Owner,
    added: usize,
    max: u32,
) -> Result<(), CatalogError> {
    let partitions = &catalog.topics.totals().user_partitions;
    let present = partitions.total();
    if present + added > max as usize {
        return Err(CatalogError::TooManyPartitions {
            present,
            added,
            max,
        });
    }
    let Owner::User(user) = owner else {
        return Ok(());
    };

    let held = partitions.held_by(&owner.tenant());
    let quotas = catalog.security.quotas();
    let limit = match quotas.user_limit(QuotaKey::MaxPartitions, user) {
        Some(limit) => limit,
        // Without authentication all clients are this one user, so there is no other to leave room for.
        None if *user == Principal::anonymous() => return Ok(()),
        None => fair_share(max as usize, present - held),
    };
    if held + added > limit {
        return Err(CatalogError::TooManyUserPartitions {
            user: user.clone(),
            held,
            added,
            limit,
        });
    }
    Ok(())
}

pub(super) fn measure_usage(catalog: &Catalog) -> PoolUsage {
    let largest = ledgers(catalog)
        .into_iter()
        .filter_map(|ledger| ledger.largest_first().next())
        .map(|holding| Holding {
            amount: held_bytes(catalog, &holding.tenant),
            tenant: holding.tenant,
        })
        .max_by_key(|holding| holding.amount);

    PoolUsage {
        used: used_bytes(catalog),
        capacity: POOL_BYTES,
        largest,
    }
}

fn used_bytes(catalog: &Catalog) -> usize {
    ledgers(catalog).into_iter().map(Ledger::total).sum()
}

fn held_bytes(catalog: &Catalog, tenant: &Tenant) -> usize {
    ledgers(catalog)
        .into_iter()
        .map(|ledger| ledger.held_by(tenant))
        .sum()
}

fn ledgers(catalog: &Catalog) -> [&Ledger; 3] {
    [
        &catalog.topics.totals().bytes,
        catalog.group_configs.bytes(),
        catalog.bucket.bytes(),
    ]
}
