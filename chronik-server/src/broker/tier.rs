//! Backups of the partitions that this node leads: requests them, and reports how far each partition is uploaded.

use std::time::Duration;

use chronik_core::ids::GroupUid;

use super::UploadState;
use crate::shard::{ShardRouter, TierEvent};

/// Its methods return `None` if the shard is stopping or overloaded.
#[derive(Clone)]
pub struct Tier {
    shard: ShardRouter,
}

impl Tier {
    pub(super) fn new(shard: ShardRouter) -> Self {
        Tier { shard }
    }

    /// Asks these partitions, or all, to upload everything that is committed now. Returns those that this node leads.
    /// A request ends with the leadership.
    pub async fn request_backup(&self, groups: Option<Vec<GroupUid>>) -> Option<Vec<GroupUid>> {
        let request = |reply| TierEvent::RequestBackup {
            groups: groups.clone(),
            reply,
        };
        Some(self.shard.call_tiering(request).await?.concat())
    }

    /// Waits at most `wait` until no backup is pending, and then describes every partition that this node leads.
    pub async fn uploads(&self, wait: Duration) -> Option<Vec<UploadState>> {
        let backups = self.shard.call_tiering(TierEvent::AwaitBackups);
        _ = tokio::time::timeout(wait, backups).await;
        Some(self.shard.call_tiering(TierEvent::Uploads).await?.concat())
    }
}
