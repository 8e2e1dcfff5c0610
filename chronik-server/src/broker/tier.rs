//! The uploads of the partitions that this node leads: their progress, and their part in a backup.

use chronik_core::ids::GroupUid;
use chronik_core::partition::manifest::Object;

use super::UploadState;
use crate::shard::event::ControlEvent;
use crate::shard::{CaptureTarget, PartitionCapture, ShardRouter, TierEvent};

/// Its methods return `None` if the shard is stopping or overloaded.
#[derive(Clone)]
pub struct Tier {
    shard: ShardRouter,
}

impl Tier {
    pub(super) fn new(shard: ShardRouter) -> Self {
        Tier { shard }
    }

    /// Has partitions upload up to their targets, and describes those that this node leads. A request ends with the
    /// leadership.
    pub(crate) async fn capture(
        &self,
        targets: Vec<CaptureTarget>,
    ) -> Option<Vec<PartitionCapture>> {
        let request = |reply| TierEvent::Capture {
            targets: targets.clone(),
            reply,
        };
        Some(self.shard.call_tiering(request).await?.concat())
    }

    /// Has missing or damaged objects uploaded again.
    pub(crate) async fn report_damaged(&self, group: GroupUid, objects: &[Object]) {
        for object in objects {
            let object = Box::new(*object);
            let damaged = TierEvent::DamagedObject { group, object };
            self.shard.send_reliably(ControlEvent::Tier(damaged)).await;
        }
    }

    /// Describes every partition that this node leads.
    pub async fn uploads(&self) -> Option<Vec<UploadState>> {
        Some(self.shard.call_tiering(TierEvent::Uploads).await?.concat())
    }
}
