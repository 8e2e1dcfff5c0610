//! The bucket: put, ranged get, list and delete, each with a bound on its time and memory.
//!
//! A node's handle puts `CLUSTERID/HISTORYID` before every key, so a cluster cannot write or delete outside its own
//! prefix. It reads the objects of other clusters through a [`Bucket::view`], which refuses every change.
//!
//! Requests run on a runtime of their own, which the first request starts. A node that makes no request has no thread,
//! file or connection for this.

mod client;
mod error;
mod marker;

use std::ops::Range;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Instant;
use std::{fmt, io};

use bytes::Bytes;
use chronik_core::ids::ClusterHistory;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Semaphore, oneshot};
use tracing::{info, warn};

use crate::config::{BucketUrl, Config, ObjectStore, usable_cores};
use crate::telemetry::metrics::{BucketOperation, Direction, Label, Metrics};

use client::Client;
pub use error::BucketError;

/// The most bytes of one put or get.
pub const MAX_OBJECT_BYTES: u64 = 256 << 20;
/// The default bucket, in the data directory.
pub(crate) const DEFAULT_DIR: &str = "bucket";
/// The most requests that wait for one of `object_store.max_requests`.
const MAX_WAITING: usize = 4096;

/// Signing an upload hashes it in one step, so there are enough workers left for downloads meanwhile.
static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_multi_thread()
        .worker_threads((usable_cores() / 4).clamp(4, 16))
        .max_blocking_threads(16)
        .thread_name("chronik-bucket")
        .enable_all()
        .build()
});

/// A handle to a part of a bucket. Keys are relative to its [address](Bucket::address), with segments separated by `/`.
#[derive(Clone)]
pub struct Bucket {
    shared: Arc<Shared>,
    scope: Scope,
}

/// What a handle can reach.
#[derive(Clone)]
enum Scope {
    /// The prefix of the node's cluster, which a new node learns only after its start.
    Cluster(Arc<dyn Fn() -> ClusterHistory + Send + Sync>),
    /// This prefix, without puts and deletions.
    ReadOnly(Arc<str>),
    #[cfg(test)]
    Everything,
}

/// A listed object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectInfo {
    pub key: String,
    pub size: u64,
    /// By the clock of the object store.
    pub modified_ms: i64,
}

/// A running request, to await on any runtime or to [`wait`](Request::wait) for. Dropping it cancels it.
#[must_use = "dropping a request cancels it"]
pub struct Request<T>(oneshot::Receiver<Result<T, BucketError>>);

struct Shared {
    url: BucketUrl,
    is_default: bool,
    settings: ObjectStore,
    metrics: Arc<Metrics>,
    client: Mutex<Option<Client>>,
    /// Requests that run or wait.
    admitted: Arc<Semaphore>,
    /// Uploads have turns of their own, so that a backlog of them does not delay consumers.
    put_turns: Semaphore,
    other_turns: Semaphore,
    /// By operation, whether the last request failed.
    is_failing: [AtomicBool; BucketOperation::COUNT],
    /// The marker was found, and is not looked for again.
    has_marker: AtomicBool,
}

impl Bucket {
    /// The node's bucket. Wrong settings are reported by its requests, so that they never keep a node from starting.
    ///
    /// `cluster` returns the node's cluster, with an empty id until it has one.
    pub fn of_cluster(
        config: &Config,
        cluster: impl Fn() -> ClusterHistory + Send + Sync + 'static,
        metrics: Arc<Metrics>,
    ) -> Self {
        let settings = &config.object_store;
        let url = settings
            .url
            .clone()
            .unwrap_or_else(|| BucketUrl::directory(&config.node.data_dir.join(DEFAULT_DIR)));
        Bucket {
            shared: Shared::new(url, settings.url.is_none(), settings, metrics),
            scope: Scope::Cluster(Arc::new(cluster)),
        }
    }

    /// A read-only handle to any address, with the endpoint and the credentials of `settings`.
    pub fn at(url: BucketUrl, settings: &ObjectStore, metrics: Arc<Metrics>) -> Self {
        Bucket {
            shared: Shared::new(url, false, settings, metrics),
            scope: Scope::ReadOnly(Arc::from("")),
        }
    }

    /// A local directory, with default settings and metrics of its own.
    #[cfg(test)]
    pub(crate) fn directory(dir: &std::path::Path) -> Self {
        let settings = Config::default().object_store;
        Bucket {
            shared: Shared::new(BucketUrl::directory(dir), false, &settings, Arc::default()),
            scope: Scope::Everything,
        }
    }

    /// A read-only handle to another address. Below the same URL, it shares this one's connections and limits.
    pub fn view(&self, address: &BucketUrl) -> Bucket {
        let shared = &self.shared;
        match shared.url.key_of(address) {
            Some(prefix) => Bucket {
                shared: shared.clone(),
                scope: Scope::ReadOnly(Arc::from(prefix)),
            },
            None => Bucket::at(address.clone(), &shared.settings, shared.metrics.clone()),
        }
    }

    /// What keys are relative to. For a node's handle, this is `URL/CLUSTERID/HISTORYID`.
    pub fn address(&self) -> BucketUrl {
        self.shared.url.join(&self.prefix().unwrap_or_default())
    }

    /// For a node's handle, this is `object_store.url`.
    pub fn url(&self) -> &BucketUrl {
        &self.shared.url
    }

    /// Whether `object_store.url` is empty. The bucket is then in the data directory, where no other node can read it.
    pub fn is_default(&self) -> bool {
        self.shared.is_default
    }

    /// Stores an object durably. After an error the object either does not exist or is complete.
    pub fn put(&self, key: &str, bytes: Bytes) -> Request<()> {
        let metrics = self.shared.metrics.clone();
        self.start(BucketOperation::Put, key, move |client, key| async move {
            let size = check_size(&key, bytes.len() as u64)?;
            client.put(&key, bytes).await?;
            metrics.bucket.bytes.at(Direction::Out).add(size);
            Ok(())
        })
    }

    /// Returns exactly the bytes of the range. The caller verifies their checksum.
    pub fn get(&self, key: &str, range: Range<u64>) -> Request<Bytes> {
        let metrics = self.shared.metrics.clone();
        self.start(BucketOperation::Get, key, move |client, key| async move {
            let size = check_size(&key, range.end.saturating_sub(range.start))?;
            let bytes = match size {
                0 => Bytes::new(),
                _ => client.get(&key, range).await?,
            };
            metrics.bucket.bytes.at(Direction::In).add(size);
            Ok(bytes)
        })
    }

    /// Returns all objects below a prefix of whole segments, sorted by key.
    pub fn list(&self, prefix: &str) -> Request<Vec<ObjectInfo>> {
        self.start(BucketOperation::List, prefix, |client, prefix| async move {
            client.list(&prefix).await
        })
    }

    /// Returns the segments that follow a prefix in longer keys, sorted. A local directory also lists those whose
    /// objects were all deleted.
    pub fn list_dirs(&self, prefix: &str) -> Request<Vec<String>> {
        self.start(BucketOperation::List, prefix, |client, prefix| async move {
            client.list_dirs(&prefix).await
        })
    }

    /// Deletes an object, if it exists.
    pub fn delete(&self, key: &str) -> Request<()> {
        self.start(BucketOperation::Delete, key, |client, key| async move {
            match client.delete(&key).await {
                Err(BucketError::NotFound(_)) => Ok(()),
                result => result,
            }
        })
    }

    fn prefix(&self) -> Result<String, BucketError> {
        match &self.scope {
            Scope::Cluster(current_cluster) => {
                let cluster = current_cluster();
                if cluster.cluster_id.is_empty() {
                    let problem =
                        "this node has no prefix in the bucket before it has joined a cluster";
                    return Err(BucketError::Unavailable(problem.to_owned()));
                }
                Ok(format!("{}/{}", cluster.cluster_id, cluster.history_id))
            }
            Scope::ReadOnly(prefix) => Ok(prefix.to_string()),
            #[cfg(test)]
            Scope::Everything => Ok(String::new()),
        }
    }

    /// Returns the prefix of a request's key, unless this handle may not make the request.
    fn authorize(&self, operation: BucketOperation) -> Result<String, BucketError> {
        let is_change = matches!(operation, BucketOperation::Put | BucketOperation::Delete);
        if is_change && matches!(self.scope, Scope::ReadOnly(_)) {
            let problem = format!(
                "{} is read-only: a cluster changes only its own prefix",
                self.address()
            );
            return Err(BucketError::Invalid(problem));
        }
        self.prefix()
    }

    fn start<T, F>(
        &self,
        operation: BucketOperation,
        key: &str,
        call: impl FnOnce(Client, String) -> F + Send + 'static,
    ) -> Request<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, BucketError>> + Send + 'static,
    {
        let (mut reply, result) = oneshot::channel();
        let prefix = match self.authorize(operation) {
            Ok(prefix) => prefix,
            Err(error) => {
                _ = reply.send(Err(error));
                return Request(result);
            }
        };

        let shared = self.shared.clone();
        let key = key.to_owned();
        let refusal = match (&*RUNTIME, shared.admitted.clone().try_acquire_owned()) {
            (Ok(runtime), Ok(admitted)) => {
                runtime.spawn(async move {
                    let _admitted = admitted;
                    let result = tokio::select! {
                        result = shared.run(operation, prefix, key, call) => result,
                        () = reply.closed() => return,
                    };
                    _ = reply.send(result);
                });
                return Request(result);
            }
            (Err(error), _) => format!("cannot start the threads for the bucket: {error}"),
            (_, Err(_)) => format!("{MAX_WAITING} requests to {} are waiting", shared.url),
        };
        let refusal = BucketError::Unavailable(refusal);
        shared.record(operation, Some(&refusal));
        _ = reply.send(Err(refusal));
        Request(result)
    }
}

impl Shared {
    fn new(
        url: BucketUrl,
        is_default: bool,
        settings: &ObjectStore,
        metrics: Arc<Metrics>,
    ) -> Arc<Shared> {
        let turns = settings.max_requests as usize;
        Arc::new(Shared {
            url,
            is_default,
            settings: settings.clone(),
            metrics,
            client: Mutex::new(None),
            admitted: Arc::new(Semaphore::new(MAX_WAITING + 2 * turns)),
            put_turns: Semaphore::new(turns),
            other_turns: Semaphore::new(turns),
            is_failing: Default::default(),
            has_marker: AtomicBool::new(false),
        })
    }

    async fn run<T, F>(
        &self,
        operation: BucketOperation,
        prefix: String,
        key: String,
        call: impl FnOnce(Client, String) -> F,
    ) -> Result<T, BucketError>
    where
        F: Future<Output = Result<T, BucketError>>,
    {
        let _in_flight = self.metrics.bucket.in_flight.raise();
        let started = Instant::now();
        let timeout = self.settings.request_timeout;
        let request = async {
            let _turn = match operation {
                BucketOperation::Put => self.put_turns.acquire().await,
                _ => self.other_turns.acquire().await,
            };
            let client = self.connect().await?.below(&prefix)?;
            call(client, key).await
        };
        let result = tokio::time::timeout(timeout, request).await;
        let result = result.unwrap_or_else(|_| {
            Err(BucketError::Unavailable(format!(
                "a request to {} did not end within `object_store.request_timeout` = {timeout:?}",
                self.url
            )))
        });

        let latency = self.metrics.bucket.latency.at(operation);
        latency.observe(started.elapsed());
        self.record(operation, result.as_ref().err());
        result
    }

    async fn connect(&self) -> Result<Client, BucketError> {
        let connected = self.client().clone();
        if let Some(client) = connected {
            return Ok(client);
        }
        let url = self.url.clone();
        let settings = self.settings.clone();
        let client = tokio::task::spawn_blocking(move || Client::new(url, &settings)).await;
        let client = client.map_err(|_| ended())??;
        *self.client() = Some(client.clone());
        Ok(client)
    }

    fn client(&self) -> MutexGuard<'_, Option<Client>> {
        self.client.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a request, and logs when its kind begins or ceases to fail.
    fn record(&self, operation: BucketOperation, error: Option<&BucketError>) {
        let metrics = &self.metrics.bucket;
        metrics.requests.at(operation).increment();
        if error.is_some() {
            metrics.errors.at(operation).increment();
        }

        match error {
            // These concern one object, and are for the caller to report.
            Some(BucketError::NotFound(_) | BucketError::OutOfRange(_)) => return,
            // The next request reads the credentials again, which may have been rotated.
            Some(BucketError::Denied(_)) => *self.client() = None,
            _ => {}
        }

        let is_failing = &self.is_failing[operation.position()];
        if is_failing.swap(error.is_some(), Ordering::Relaxed) == error.is_some() {
            return;
        }

        let operation = BucketOperation::text(operation.position());
        match error {
            Some(error) => {
                warn!(%operation, %error, "requests to the bucket fail; producing and local reads go on");
            }
            None => info!(%operation, "requests to the bucket succeed again"),
        }
    }
}

impl fmt::Debug for Bucket {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Bucket({})", self.shared.url)
    }
}

impl<T> Request<T> {
    /// Blocks this thread until the request ends. It panics in asynchronous code.
    pub fn wait(self) -> Result<T, BucketError> {
        self.0.blocking_recv().unwrap_or_else(|_| Err(ended()))
    }
}

impl<T> Future for Request<T> {
    type Output = Result<T, BucketError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = Pin::new(&mut self.0).poll(context);
        result.map(|result| result.unwrap_or_else(|_| Err(ended())))
    }
}

/// Returns a number for a key that must never be used twice.
pub(crate) fn random() -> u64 {
    let (high, low) = uuid::Uuid::new_v4().as_u64_pair();
    high ^ low
}

fn check_size(key: &str, size: u64) -> Result<u64, BucketError> {
    match size {
        ..=MAX_OBJECT_BYTES => Ok(size),
        _ => Err(BucketError::Invalid(format!(
            "{key}: {size} bytes exceed the limit of {MAX_OBJECT_BYTES} for one request to the bucket"
        ))),
    }
}

/// The library panics on some inputs, such as a credential that is no valid HTTP header.
fn ended() -> BucketError {
    BucketError::Unavailable("a request to the bucket ended unexpectedly; see the log".to_owned())
}

#[cfg(test)]
mod tests;
