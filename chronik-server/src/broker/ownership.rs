//! The checks before a node changes the bucket: that it is the cluster's bucket, and that it shows no newer state.
//!
//! `chronik_core::catalog::Generations` explains how a newer state is recognized. Such a cluster may still write, because
//! no key is ever used twice. It deletes nothing until an operator has confirmed that the newer state is given up.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_core::catalog::{
    BucketChange, BucketState, Command, CopyStatus, CopyWatch, Generation,
};
use tracing::warn;

use super::{MetadataWatch, Proposals};
use crate::bucket::{Bucket, BucketError, random};

#[derive(Clone)]
pub(crate) struct Ownership {
    bucket: Bucket,
    proposals: Proposals,
    metadata: MetadataWatch,
    claim: Arc<Mutex<Claim>>,
    /// This process may have changed the bucket since the last probe.
    has_written: Arc<AtomicBool>,
    copy_watch: Arc<Mutex<CopyWatch>>,
}

/// The generation under which this process writes. Concurrent jobs share its random number, so together they begin only
/// one generation.
#[derive(Clone, Copy)]
struct Claim {
    random: u64,
    /// `None` until the generation is in the bucket.
    stored_at: Option<Instant>,
}

const GENERATIONS: &str = "generations";
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Every process begins a generation before its first change, which reveals any copy of stopped nodes. Renewals also
/// reveal volume snapshots of running nodes. Once the bucket has records, the probe after a change renews much sooner.
const CLAIM_LIFETIME: Duration = Duration::from_mins(5);

impl Ownership {
    pub(super) fn new(bucket: Bucket, proposals: Proposals, metadata: MetadataWatch) -> Self {
        Ownership {
            bucket,
            proposals,
            metadata,
            claim: Arc::new(Mutex::new(Claim::new())),
            has_written: Arc::default(),
            copy_watch: Arc::default(),
        }
    }

    /// Must succeed before this node writes to the bucket. It usually makes no request to an object store.
    pub(crate) async fn confirm_write(&self) -> Result<(), BucketError> {
        let marker = self.metadata.view().catalog.bucket.marker();
        self.bucket.check_marker(marker).await?;
        self.has_written.store(true, Ordering::Relaxed);

        // The default bucket is in the data directory, so it goes back in time together with the catalog.
        let claim = self.current_claim();
        if claim.stored_at.is_some() || self.bucket.is_default() {
            return Ok(());
        }

        self.store_generation(claim.random).await
    }

    /// Begins a new generation, which no earlier copy of the data directories knows.
    pub(crate) async fn renew_generation(&self) -> Result<(), BucketError> {
        let previous_random = self.lock_claim().random;
        Box::pin(self.store_generation(random())).await?;

        // Nothing else removes generations during a hold. The new one proves all that the previous one did.
        let view = self.metadata.view();
        let state = &view.catalog.bucket;
        if state.hold().is_some()
            && let Some(previous) = state.generations().find(previous_random)
        {
            _ = self.bucket.delete(&key_of(previous)).await;
        }
        Ok(())
    }

    /// Must succeed right before this node deletes anything that it has not just written itself.
    pub(crate) async fn confirm_deletion(&self) -> Result<(), BucketError> {
        self.confirm_write().await?;
        self.observe_generations().await?;

        // An outdated catalog would not show a hold.
        let guard = self.metadata.view().deletion_guard.clone();
        if let Err(pause) = guard.await_permit().await {
            return Err(BucketError::OnHold(format!(
                "this node deletes nothing while {pause}"
            )));
        }

        if self.metadata.view().catalog.bucket.hold().is_some() {
            let problem = "deletions in the bucket are on hold; see `chronikctl health`";
            return Err(BucketError::OnHold(problem.to_owned()));
        }
        Ok(())
    }

    /// Fails unless the cluster's bucket can be read right now. After a success, this node's catalog has a hold if the
    /// bucket shows a newer state.
    pub(crate) async fn probe(&self) -> Result<(), BucketError> {
        let found = Box::pin(self.find_foreign_generation()).await;
        let is_on_hold = self.metadata.view().catalog.bucket.hold().is_some();

        // During an outage a copy cannot answer, so its silence proves nothing.
        if found.is_err() || !is_on_hold {
            *self.lock_copy_watch() = CopyWatch::default();
        }
        let foreign = found?;

        let must_announce = is_on_hold && self.lock_copy_watch().on_probe(foreign);
        let has_written = self.has_written.swap(false, Ordering::Relaxed);
        if !must_announce && !has_written {
            return Ok(());
        }

        // The bucket is readable even if this fails, and the next probe tries again.
        if self.renew_generation().await.is_err() {
            self.has_written.store(true, Ordering::Relaxed);
        } else if must_announce {
            self.lock_copy_watch().on_announced();
        }
        Ok(())
    }

    /// Tells, during a hold, whether a copy of this cluster uses the same address.
    pub(crate) async fn detect_copy(&self) -> Result<CopyStatus, BucketError> {
        if self.bucket.is_default() {
            return Ok(CopyStatus::Silent);
        }

        let foreign = self.find_foreign_generation().await?;
        Ok(self.lock_copy_watch().status(foreign))
    }

    /// Returns the newest generation that another state of the cluster has stored, unless an operator has accepted it.
    async fn find_foreign_generation(&self) -> Result<Option<Generation>, BucketError> {
        let marker = self.metadata.view().catalog.bucket.marker();
        if let Some(marker) = marker {
            self.bucket.read_marker(marker).await?;
        }

        let mut listed = self.observe_generations().await?;
        let view = self.metadata.view();
        listed.retain(|generation| !view.catalog.bucket.generations().expects(*generation));
        Ok(listed.into_iter().max())
    }

    /// Gives the bucket a marker, unless the catalog has one. That must precede the cluster's first upload of records.
    ///
    /// A node with a wrong URL or an unmounted directory would upload where no other node can read, and the replicas would
    /// then trim those records. So a random number is stored both in the bucket and in the catalog, and
    /// [`Ownership::confirm_write`] checks that the bucket has it.
    pub(crate) async fn mark_bucket(&self) -> Result<(), BucketError> {
        if self.metadata.view().catalog.bucket.marker().is_some() {
            return Ok(());
        }

        let own_marker = random();
        self.bucket.put_marker(own_marker).await?;
        let change = BucketChange::Mark(own_marker);
        let state = self
            .commit(change, |state| state.marker().is_some())
            .await?;

        // Several first jobs may race, and the catalog keeps the marker of one.
        if state.marker() != Some(own_marker) {
            _ = self.bucket.delete_marker(own_marker).await;
        }
        Ok(())
    }

    /// Begins a generation in the catalog, stores it in the bucket, and removes the older ones that it replaces.
    async fn store_generation(&self, random: u64) -> Result<(), BucketError> {
        let listed = self.observe_generations().await?;

        let change = BucketChange::BeginGeneration(random);
        let state = self
            .commit(change, move |state| {
                state.generations().find(random).is_some()
            })
            .await?;
        let own = state.generations().find(random).expect("it was awaited");
        self.bucket.put(&key_of(own), Bytes::new()).await?;
        *self.lock_claim() = Claim {
            random,
            stored_at: Some(Instant::now()),
        };

        if state.hold().is_some() {
            return Ok(());
        }
        for generation in listed {
            // What cannot be removed now is left to the next generation.
            if generation.number < own.number
                && self.bucket.delete(&key_of(generation)).await.is_err()
            {
                break;
            }
        }
        Ok(())
    }

    /// Lists the generations in the bucket, and tells the metadata log of those that this node's catalog does not know.
    async fn observe_generations(&self) -> Result<Vec<Generation>, BucketError> {
        let objects = self.bucket.list(GENERATIONS).await?;
        let mut listed = Vec::new();
        for object in objects {
            let last_segment = object.key.rsplit('/').next().unwrap_or_default();
            listed.extend(Generation::parse(last_segment));
        }

        // The newest comes first: once that has caused a hold, the older ones need no proposal.
        listed.reverse();
        for &generation in &listed {
            if self.metadata.view().catalog.bucket.has_observed(generation) {
                continue;
            }

            let change = BucketChange::ObserveGeneration(generation);
            let state = self
                .commit(change, move |state| state.has_observed(generation))
                .await?;
            if !state.generations().expects(generation) {
                warn!(%generation, "the bucket shows a newer state than this cluster has; deletions there are on hold; see `chronikctl health`");
            }
        }
        Ok(listed)
    }

    /// Proposes a change unless this node's catalog shows it, and returns the first state that does.
    async fn commit(
        &self,
        change: BucketChange,
        is_applied: impl Fn(&BucketState) -> bool + Send + Sync,
    ) -> Result<BucketState, BucketError> {
        let mut views = self.metadata.view_changes();
        let is_needed = !is_applied(&self.metadata.view().catalog.bucket);
        let applied = async {
            if is_needed {
                let command = Command::ChangeBucket(change);
                self.proposals
                    .propose(command, PROPOSE_TIMEOUT)
                    .await
                    .ok()?;
            }

            let view = views
                .wait_for(|view| is_applied(&view.catalog.bucket))
                .await
                .ok()?;
            Some(view.catalog.bucket.clone())
        };

        let Ok(Some(state)) = tokio::time::timeout(PROPOSE_TIMEOUT, applied).await else {
            let problem = "work on the bucket waits for a leader of the metadata log";
            return Err(BucketError::Unavailable(problem.to_owned()));
        };
        Ok(state)
    }

    /// Returns the claim, after replacing one that has expired.
    fn current_claim(&self) -> Claim {
        let mut claim = self.lock_claim();
        if claim
            .stored_at
            .is_some_and(|at| at.elapsed() >= CLAIM_LIFETIME)
        {
            *claim = Claim::new();
        }
        *claim
    }

    fn lock_copy_watch(&self) -> MutexGuard<'_, CopyWatch> {
        self.copy_watch
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_claim(&self) -> MutexGuard<'_, Claim> {
        self.claim.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Claim {
    fn new() -> Claim {
        Claim {
            random: random(),
            stored_at: None,
        }
    }
}

fn key_of(generation: Generation) -> String {
    format!("{GENERATIONS}/{generation}")
}
