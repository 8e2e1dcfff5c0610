//! What this machine remembers about a Kafka cluster: operations, the settings that their throttles replace, and
//! maintenance. Chronik keeps these in its catalog; Kafka has no place for them.
//!
//! An intent is saved before it is sent, so that the next command can finish the work of one that was killed.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::{self, File, TryLockError};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use chronik_admin::Code;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::cluster::NodeId;
use crate::cluster::configs::Resource;
use crate::exit::Failure;
use crate::session::Session;

/// Another command holds the lock for one step, which is a few requests.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);
const LOCK_INTERVAL: Duration = Duration::from_millis(50);
/// Older operations are forgotten, and can no longer be rolled back.
const MAX_OPERATIONS: usize = 10;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Ledger {
    /// Oldest first. Only the last one can be unfinished.
    pub(crate) operations: Vec<LocalOperation>,
    /// In bytes per second. The brokers have it only while a wave copies replicas.
    pub(crate) throttle: Option<u64>,
    pub(crate) replaced_settings: Vec<ReplacedSetting>,
    /// When each broker's maintenance began, in milliseconds since 1970.
    pub(crate) maintenance: BTreeMap<NodeId, u64>,
    /// The replica lists that maintenance has changed, by `TOPIC/PARTITION`.
    pub(crate) reordered: BTreeMap<String, Reordered>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct LocalOperation {
    pub(crate) id: u64,
    pub(crate) is_paused: bool,
    /// The operation that has cancelled it or rolled it back.
    pub(crate) reverted_by: Option<u64>,
    pub(crate) moves: Vec<Move>,
}

/// The reassignment of one partition.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Move {
    pub(crate) topic: String,
    /// Tells the topic from a later one with the same name.
    pub(crate) topic_id: String,
    pub(crate) partition: i32,
    pub(crate) from: Vec<NodeId>,
    pub(crate) to: Vec<NodeId>,
    /// The size of one replica when the operation began.
    pub(crate) bytes: Option<u64>,
    pub(crate) state: MoveState,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MoveState {
    #[default]
    Queued,
    /// The opposite reassignment may be running, and is cancelled first.
    Reverting,
    /// It is part of the current wave, but the controller may not have received it.
    Submitting,
    Running,
    /// The controller no longer lists it. The brokers' metadata and the leader have yet to follow.
    Settling {
        since_ms: u64,
    },
    Done,
    Skipped {
        reason: String,
    },
}

/// A setting of a broker or a topic that a throttle has replaced.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ReplacedSetting {
    pub(crate) resource: Resource,
    pub(crate) name: String,
    /// Absent if it was not set.
    pub(crate) before: Option<String>,
    /// Every value that was sent since, the newest last. Any other value is another operator's.
    pub(crate) written: Vec<String>,
    /// The brokers have reported the newest value.
    pub(crate) is_confirmed: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Reordered {
    pub(crate) original: Vec<NodeId>,
    /// Every order that was sent since. Any other order is another operator's.
    pub(crate) written: Vec<Vec<NodeId>>,
}

/// The ledger, which no other command changes until this is dropped.
pub(crate) struct LockedLedger {
    pub(crate) ledger: Ledger,
    saved: Ledger,
    path: PathBuf,
    _lock: File,
}

/// The part of the file that every poll of the nodes reads.
#[derive(Default, Deserialize)]
struct Marks {
    maintenance: BTreeMap<NodeId, u64>,
}

impl Ledger {
    pub(crate) fn read(session: &Session, cluster_id: &str) -> Result<Ledger, Failure> {
        read_file(&path_of(session, cluster_id))
    }

    pub(crate) fn read_maintenance(
        session: &Session,
        cluster_id: &str,
    ) -> Result<BTreeMap<NodeId, u64>, Failure> {
        Ok(read_file::<Marks>(&path_of(session, cluster_id))?.maintenance)
    }

    pub(crate) fn operation(&self, id: u64) -> Result<&LocalOperation, Failure> {
        self.operations
            .iter()
            .find(|operation| operation.id == id)
            .ok_or_else(|| unknown_operation(id))
    }

    pub(crate) fn operation_mut(&mut self, id: u64) -> Result<&mut LocalOperation, Failure> {
        self.operations
            .iter_mut()
            .find(|operation| operation.id == id)
            .ok_or_else(|| unknown_operation(id))
    }

    pub(crate) fn unfinished_operation(&self) -> Option<&LocalOperation> {
        self.operations
            .last()
            .filter(|operation| operation.unfinished_moves().next().is_some())
    }

    pub(crate) fn next_id(&self) -> u64 {
        self.operations.last().map_or(1, |last| last.id + 1)
    }

    /// Adds an operation, and returns its id.
    pub(crate) fn add_operation(&mut self, moves: Vec<Move>) -> Result<u64, Failure> {
        self.require_idle()?;
        let id = self.next_id();
        if self.operations.len() >= MAX_OPERATIONS {
            self.operations.remove(0);
        }
        self.operations.push(LocalOperation {
            id,
            moves,
            ..LocalOperation::default()
        });
        Ok(id)
    }

    /// Fails while an operation is unfinished.
    pub(crate) fn require_idle(&self) -> Result<(), Failure> {
        let Some(LocalOperation { id, .. }) = self.unfinished_operation() else {
            return Ok(());
        };
        let message =
            format!("OPERATION_RUNNING: operation {id} is unfinished; resume or cancel it first");
        Err(Failure::new(Code::Blocked, message).hint(format!("chronikctl rebalance resume {id}")))
    }
}

impl LocalOperation {
    pub(crate) fn unfinished_moves(&self) -> impl Iterator<Item = &Move> {
        self.moves
            .iter()
            .filter(|planned| planned.state == MoveState::Queued || planned.is_in_flight())
    }

    pub(crate) fn current_wave(&self) -> impl Iterator<Item = &Move> {
        self.moves.iter().filter(|planned| planned.is_in_flight())
    }
}

impl Move {
    pub(crate) fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }

    /// The nodes that get a new replica.
    pub(crate) fn adding(&self) -> Vec<NodeId> {
        without(&self.to, &self.from)
    }

    pub(crate) fn is_in_flight(&self) -> bool {
        !matches!(
            self.state,
            MoveState::Queued | MoveState::Done | MoveState::Skipped { .. }
        )
    }
}

impl LockedLedger {
    pub(crate) async fn open(session: &Session, cluster_id: &str) -> Result<LockedLedger, Failure> {
        let path = path_of(session, cluster_id);
        fs::create_dir_all(&session.settings.paths.ledgers)
            .map_err(|error| file_error(&path, error))?;
        let lock =
            File::create(path.with_extension("lock")).map_err(|error| file_error(&path, error))?;

        let deadline = Instant::now() + LOCK_TIMEOUT;
        loop {
            match lock.try_lock() {
                Ok(()) => break,
                Err(TryLockError::Error(error)) => return Err(file_error(&path, error)),
                Err(TryLockError::WouldBlock) if Instant::now() >= deadline => {
                    let message = format!("another chronikctl keeps {} locked", path.display());
                    return Err(Failure::new(Code::Deadline, message)
                        .hint("end that command, and repeat this one"));
                }
                Err(TryLockError::WouldBlock) => tokio::time::sleep(LOCK_INTERVAL).await,
            }
        }

        let ledger: Ledger = read_file(&path)?;
        Ok(LockedLedger {
            saved: ledger.clone(),
            ledger,
            path,
            _lock: lock,
        })
    }

    /// Replaces the file atomically and durably, if anything has changed.
    pub(crate) fn save(&mut self) -> Result<(), Failure> {
        if self.ledger != self.saved {
            self.write_file()
                .map_err(|error| file_error(&self.path, error))?;
            self.saved = self.ledger.clone();
        }
        Ok(())
    }

    fn write_file(&self) -> std::io::Result<()> {
        let temporary = self.path.with_extension("new");
        let mut file = File::create(&temporary)?;
        file.write_all(&serde_json::to_vec(&self.ledger)?)?;
        file.sync_all()?;

        fs::rename(&temporary, &self.path)?;
        File::open(self.path.with_file_name(""))?.sync_all()
    }
}

/// Returns those of `nodes` that are not among `others`.
pub(crate) fn without(nodes: &[NodeId], others: &[NodeId]) -> Vec<NodeId> {
    nodes
        .iter()
        .copied()
        .filter(|node| !others.contains(node))
        .collect()
}

/// The id comes from a broker, and must not lead out of the directory.
fn path_of(session: &Session, cluster_id: &str) -> PathBuf {
    let name = cluster_id.replace(
        |letter: char| !letter.is_ascii_alphanumeric() && letter != '-',
        "_",
    );
    session
        .settings
        .paths
        .ledgers
        .join(format!("cluster-{name}.json"))
}

fn read_file<T: Default + DeserializeOwned>(path: &Path) -> Result<T, Failure> {
    match fs::read(path) {
        Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| file_error(path, error)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(T::default()),
        Err(error) => Err(file_error(path, error)),
    }
}

fn file_error(path: &Path, error: impl Display) -> Failure {
    let message = format!(
        "cannot use {}, which keeps this cluster's operations and maintenance: {error}",
        path.display()
    );
    Failure::new(Code::Internal, message).hint(
        "repair the file or move it away; chronikctl doctor then finds any throttle that is left",
    )
}

fn unknown_operation(id: u64) -> Failure {
    let message = format!(
        "there is no operation {id}; on Kafka, only the user and machine that started one know it"
    );
    Failure::new(Code::NotFound, message).hint("chronikctl rebalance status")
}
