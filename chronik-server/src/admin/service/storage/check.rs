//! `Storage.Check`: every node proves that it can use the bucket, and that it reads what the others wrote.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_admin::v1::{BucketProbeRequest, BucketStep, NodeBucketCheck, StorageCheck};
use chronik_admin::{AdminError, Code};
use chronik_core::ids::NodeId;
use tokio::time::{Instant, timeout_at};

use crate::admin::fanout::{FORWARD_TIMEOUT, Fanout};
use crate::broker::Broker;
use crate::bucket::{Bucket, BucketError};
use crate::clock;

const PREFIX: &str = "checks";
/// Each phase has ended on all nodes before the next one begins.
const PHASES: [&str; 3] = [WRITE, READ, DELETE];
const WRITE: &str = "write";
const READ: &str = "read";
const DELETE: &str = "delete";
/// Long enough for the error that a connection attempt and its retries end with.
const PHASE_TIMEOUT: Duration = Duration::from_secs(10);
/// The age at which the object of an interrupted check is deleted by another.
const ABANDONED_MS: i64 = 24 * 60 * 60 * 1000;

pub(super) struct BucketChecker {
    fanout: Arc<Fanout>,
    broker: Broker,
    bucket: Bucket,
}

/// One node's part of one check.
struct Probe<'a> {
    bucket: &'a Bucket,
    check_id: u64,
    node: u64,
}

/// The message of a failed step.
type StepError = Box<dyn std::error::Error + Send + Sync>;

impl BucketChecker {
    pub(super) fn new(fanout: Arc<Fanout>, broker: Broker, bucket: Bucket) -> Self {
        BucketChecker {
            fanout,
            broker,
            bucket,
        }
    }

    pub(super) async fn check(&self) -> Result<StorageCheck, AdminError> {
        let view = self.broker.view();
        let check_id = uuid::Uuid::new_v4().as_u64_pair().0;
        let mut nodes: BTreeMap<u64, NodeBucketCheck> = BTreeMap::new();
        let mut writers: Vec<u64> = Vec::new();
        for phase in PHASES {
            let request = BucketProbeRequest {
                check_id,
                phase: phase.to_owned(),
                writers: writers.clone(),
            };
            let takes_part = |node: NodeId| phase == WRITE || writers.contains(&node.0);
            for part in self.run_phase(request, takes_part).await? {
                let node = nodes.entry(part.node_id).or_default();
                node.node_id = part.node_id;
                node.url = node.url.take().or(part.url);
                node.error = node.error.take().or(part.error);
                node.steps.extend(part.steps);
            }

            writers = nodes
                .values()
                .filter(|node| node.steps.first().is_some_and(|step| step.passed))
                .map(|node| node.node_id)
                .collect();
        }

        Ok(StorageCheck {
            cluster_id: view.catalog.cluster_id.to_string(),
            passed: nodes
                .values()
                .all(|node| node.error.is_none() && node.steps.iter().all(|step| step.passed)),
            nodes: nodes.into_values().collect(),
        })
    }

    async fn run_phase(
        &self,
        request: BucketProbeRequest,
        takes_part: impl Fn(NodeId) -> bool,
    ) -> Result<Vec<NodeBucketCheck>, AdminError> {
        let is_local = takes_part(self.fanout.local_id());
        let local = async {
            if is_local {
                self.probe_local(&request).await.map(Some)
            } else {
                Ok(None)
            }
        };

        let timeout = PHASE_TIMEOUT + FORWARD_TIMEOUT;
        let remote = self
            .fanout
            .broadcast_to(request.clone(), timeout, takes_part);
        let (local, remote) = tokio::join!(local, remote);
        let remote = remote?.into_iter().map(|(node, response)| {
            response.result.unwrap_or_else(|error| NodeBucketCheck {
                node_id: node.0,
                error: Some(error),
                ..NodeBucketCheck::default()
            })
        });
        Ok(remote.chain(local?).collect())
    }

    pub(super) async fn probe_local(
        &self,
        request: &BucketProbeRequest,
    ) -> Result<NodeBucketCheck, AdminError> {
        let probe = Probe {
            bucket: &self.bucket,
            check_id: request.check_id,
            node: self.fanout.local_id().0,
        };

        let deadline = Instant::now() + PHASE_TIMEOUT;
        let mut steps = Vec::new();
        match request.phase.as_str() {
            WRITE => {
                let view = self.broker.view();
                let marker = view.catalog.bucket.marker();
                let put = async {
                    self.bucket.check_marker(marker).await?;
                    probe.put().await
                };
                steps.push(step("put", deadline, put).await);
            }
            READ => {
                let (get, list, shared) = tokio::join!(
                    step("get", deadline, probe.get(probe.node)),
                    step("list", deadline, probe.list()),
                    step("shared", deadline, probe.get_others(&request.writers)),
                );
                steps.extend([get, list, shared]);
            }
            DELETE => steps.push(step("delete", deadline, probe.delete()).await),
            other => {
                let message = format!("unknown phase {other:?}");
                return Err(AdminError::new(Code::InvalidArgument, message));
            }
        }

        Ok(NodeBucketCheck {
            node_id: probe.node,
            url: Some(self.bucket.url().to_string()),
            error: None,
            steps,
        })
    }
}

async fn step(
    name: &str,
    deadline: Instant,
    work: impl Future<Output = Result<(), StepError>>,
) -> BucketStep {
    let started = Instant::now();
    let error = match timeout_at(deadline, work).await {
        Ok(result) => result.err().map(|error| error.to_string()),
        Err(_) => Some(format!("no response within {PHASE_TIMEOUT:?}")),
    };

    BucketStep {
        name: name.to_owned(),
        passed: error.is_none(),
        error,
        elapsed_ms: started.elapsed().as_millis() as u64,
    }
}

impl Probe<'_> {
    /// An object contains its own key.
    fn key(&self, node: u64) -> String {
        format!("{PREFIX}/{:016x}-{node}", self.check_id)
    }

    async fn put(&self) -> Result<(), StepError> {
        let key = self.key(self.node);
        Ok(self.bucket.put(&key, Bytes::from(key.clone())).await?)
    }

    async fn get(&self, node: u64) -> Result<(), StepError> {
        let key = self.key(node);
        let inner = &key.as_bytes()[1..key.len() - 1];
        let found = self.bucket.get(&key, 1..key.len() as u64 - 1).await;
        match found {
            Ok(bytes) if bytes == inner => Ok(()),
            Ok(_) => Err("the bucket returned other bytes than it was given".into()),
            Err(BucketError::NotFound(_)) if node != self.node => Err(format!(
                "the object of node {node} is not there: give all nodes the same bucket in `object_store.url`"
            )
            .into()),
            Err(error) => Err(error.into()),
        }
    }

    async fn get_others(&self, writers: &[u64]) -> Result<(), StepError> {
        for node in writers {
            if *node != self.node {
                self.get(*node).await?;
            }
        }
        Ok(())
    }

    async fn list(&self) -> Result<(), StepError> {
        let objects = self.bucket.list(PREFIX).await?;
        let key = self.key(self.node);
        if !objects.iter().any(|object| object.key == key) {
            return Err("a listing lacks an object that was stored before it".into());
        }
        Ok(())
    }

    async fn delete(&self) -> Result<(), StepError> {
        let key = self.key(self.node);
        self.bucket.delete(&key).await?;
        let left = self.bucket.list(PREFIX).await?;
        for object in left {
            if object.key == key {
                return Err("a listing has an object that was deleted before it".into());
            }
            if object.modified_ms < clock::wall_ms() - ABANDONED_MS {
                self.bucket.delete(&object.key).await?;
            }
        }

        Ok(())
    }
}
