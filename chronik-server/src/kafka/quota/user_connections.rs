//! Counts the open Kafka connections of each user, for the quota `max_connections`.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use chronik_core::security::Principal;

use super::{QuotaExceeded, lock};

/// Users without a limit are counted too, so that a new limit includes the connections that are already open.
#[derive(Clone, Default)]
pub(super) struct UserConnections(Arc<Mutex<HashMap<Principal, usize>>>);

/// The connection is counted until this is dropped.
pub(in crate::kafka) struct UserConnection {
    counts: UserConnections,
    user: Principal,
}

impl UserConnections {
    pub(super) fn try_add(
        &self,
        user: Principal,
        limit: usize,
    ) -> Result<UserConnection, QuotaExceeded> {
        let mut counts = lock(&self.0);
        let count = counts.get(&user).copied().unwrap_or(0);
        if count >= limit {
            return Err(QuotaExceeded::Connections { user, limit });
        }

        counts.insert(user.clone(), count + 1);
        Ok(UserConnection {
            counts: self.clone(),
            user,
        })
    }
}

impl Drop for UserConnection {
    fn drop(&mut self) {
        let mut counts = lock(&self.counts.0);
        match counts.get_mut(&self.user) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = counts.remove(&self.user),
        }
    }
}
