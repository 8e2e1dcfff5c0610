//! The questions that partition leaders ask transaction coordinators, and the answers.

use std::sync::Arc;

use chronik_core::ids::GroupUid;
use chronik_core::partition::{self, Overdue};
use chronik_core::transaction::{Enlist, EnlistError, Grant};
use tokio::sync::mpsc;

use crate::shard::replica::{GroupName, ReplicaKey};

#[derive(Debug)]
pub(crate) enum Question {
    /// Asks the coordinator to add the partition to a producer's transaction. It must be answered with [`Enlisted`],
    /// because the producer's batches wait for that.
    Enlist {
        replica: ReplicaKey,
        question: partition::Question,
        enlist: Enlist,
        topic: Arc<str>,
        partition: i32,
    },
    /// Asks what has become of a transaction that has been open for a long time. It may be dropped: a later check
    /// repeats it if the transaction is still open.
    Overdue {
        group: GroupUid,
        name: GroupName,
        overdue: Overdue,
    },
}

/// A coordinator's answer to [`Question::Enlist`].
#[derive(Debug)]
pub(crate) struct Enlisted {
    pub(crate) replica: ReplicaKey,
    pub(crate) question: partition::Question,
    pub(crate) answer: Result<Grant, EnlistError>,
}

pub(crate) type Questions = mpsc::Receiver<Vec<Question>>;
