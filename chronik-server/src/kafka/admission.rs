//! Charges a request for its working memory before it is decoded, and moves heavy requests off the I/O threads.
//!
//! A request takes its whole charge in one step, and its connection reads nothing else meanwhile. So a request that holds
//! working memory never waits for more of it, nor for a request that does, and the budget cannot deadlock.
//!
//! A fetch that waits, for records or for its client to read them, is *parked*: its charge moves to the budget for
//! records, for which no request waits. A fetch that wakes up takes its working memory again. A pipelined fetch behind
//! it may hold that memory, but only until [`Admission::blocks_others`] has its connection closed.

use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use kafka_protocol::messages::ApiKey;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::KafkaContext;
use super::budget::{Budget, Reservation};
use super::codec::frame::RequestFrame;
use super::dispatch::{self, Reply, Request, RequestError, ValidatedRequest};
use super::memory::UserMemory;
use super::quota::Throttle;
use super::request_order::RequestOrder;
use crate::limits::{LIGHT_REQUEST_BYTES, MEMORY_WAIT, REQUEST_WORKING_BYTES, WORKING_MEMORY_HOLD};
use crate::telemetry::metrics::{Limit, Operation};
use crate::traffic::Meter;

/// Working memory that each connection has for itself. Most requests need no more, and so never wait.
const RESERVE_BYTES: u64 = 32 << 10;

/// Admits the requests of one connection, one at a time.
pub(super) struct Admission {
    account: Arc<Account>,
    pending: Option<BoxFuture<'static, Result<Admitted, RequestError>>>,
    /// The charges of the requests in flight and of the unwritten responses.
    charges: Vec<Weak<Charge>>,
    /// The newest of them that did not fit the reserve. Responses are written in order, so it ends last.
    newest_shared: Weak<Charge>,
}

/// A decoded request, with its memory.
pub(super) struct Admitted {
    pub(super) request: Request,
    pub(super) frame_bytes: usize,
    pub(super) arrived_at: Instant,
    pub(super) memory: RequestMemory,
}

/// What a request holds while it is served.
pub(super) struct RequestMemory {
    /// A decoded fetch has none, because it keeps no part of its frame.
    frame: Option<Arc<Reservation>>,
    pub(super) charge: Arc<Charge>,
}

/// The working memory of a request, and then of its response until that is written.
pub(super) struct Charge {
    account: Arc<Account>,
    held: Mutex<Held>,
    is_heavy: bool,
}

struct Held {
    reservation: Reservation,
    /// When the request was admitted or woke up, or when its response was encoded.
    since: Instant,
}

/// A fetch that has given up its working memory while it waits for records.
#[must_use = "a fetch has to resume before it reads again"]
pub(super) struct Parked<'a> {
    charge: &'a Charge,
    /// What it has given up; 0 if it has kept its charge.
    working_bytes: usize,
}

/// Where the memory and the processing time of one connection are charged.
struct Account {
    kafka: Arc<KafkaContext>,
    user: Arc<UserMemory>,
    reserve: Budget,
    throttle: Arc<Throttle>,
    meter: Arc<Meter>,
}

impl Admission {
    pub(super) fn new(
        kafka: Arc<KafkaContext>,
        user: Arc<UserMemory>,
        throttle: Arc<Throttle>,
        meter: Arc<Meter>,
    ) -> Admission {
        let account = Account {
            kafka,
            user,
            reserve: Budget::for_one_user(RESERVE_BYTES),
            throttle,
            meter,
        };
        Admission {
            account: Arc::new(account),
            pending: None,
            charges: Vec::new(),
            newest_shared: Weak::new(),
        }
    }

    pub(super) fn user(&self) -> &UserMemory {
        &self.account.user
    }

    pub(super) fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    pub(super) fn submit(&mut self, frame: RequestFrame) {
        assert!(!self.is_pending(), "requests are admitted in order");
        self.pending = Some(self.account.clone().admit(frame).boxed());
    }

    /// Waits until the submitted request is admitted. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<Admitted, RequestError> {
        let result = self
            .pending
            .as_mut()
            .expect("a request was submitted")
            .await;
        self.pending = None;

        let admitted = result?;
        self.charges.retain(|charge| charge.strong_count() > 0);
        self.charges.push(Arc::downgrade(&admitted.memory.charge));
        if admitted.memory.charge.lock().reservation.is_shared() {
            self.newest_shared = Arc::downgrade(&admitted.memory.charge);
        }
        Ok(admitted)
    }

    pub(super) fn holds_shared_memory(&self) -> bool {
        self.newest_shared.strong_count() > 0
    }

    /// Whether the connection has long held working memory that another request waits for.
    pub(super) fn blocks_others(&self) -> bool {
        self.charges.iter().filter_map(Weak::upgrade).any(|charge| {
            let held = charge.lock();
            held.since.elapsed() > WORKING_MEMORY_HOLD && held.reservation.is_awaited()
        })
    }

    /// Has the threads for heavy requests compute a reply.
    ///
    /// A handler submits its changes when it is first polled, and a later request must not overtake them. So the
    /// connection reads no request until then.
    pub(super) fn move_off_io_thread(&self, reply: Reply, order: &mut RequestOrder) -> Reply {
        let pause = if order.is_reading_paused() {
            // A produce request ends its own pause.
            None
        } else {
            Some(order.pause_reading())
        };

        self.account.run_heavy(reply, pause)
    }
}

impl Account {
    async fn admit(self: Arc<Self>, frame: RequestFrame) -> Result<Admitted, RequestError> {
        let arrived_at = Instant::now();
        let frame_bytes = frame.bytes.len();
        let is_long = frame_bytes > LIGHT_REQUEST_BYTES;
        let validated = self
            .run(is_long, move || dispatch::validate(frame.bytes))
            .await?;

        let bytes = self.estimate(&validated)?;
        let reservation = self.take(bytes).await?;
        let api = validated.api();
        let metrics = &self.kafka.metrics().kafka;
        metrics.charged_bytes.at(api).add(bytes as u64);

        let is_heavy = is_long || bytes > LIGHT_REQUEST_BYTES;
        let request = self.run(is_heavy, move || validated.decode()).await?;
        let frame_reservation = if api == ApiKey::Fetch {
            None
        } else {
            Some(Arc::new(frame.reservation))
        };
        let charge = Charge {
            account: self,
            held: Mutex::new(Held::new(reservation)),
            is_heavy,
        };

        Ok(Admitted {
            request,
            frame_bytes,
            arrived_at,
            memory: RequestMemory {
                frame: frame_reservation,
                charge: Arc::new(charge),
            },
        })
    }

    fn estimate(&self, request: &ValidatedRequest) -> Result<usize, RequestError> {
        let cost = request.cost();
        let mut bytes = cost.estimate(request.shape());
        if bytes > REQUEST_WORKING_BYTES {
            let api = request.api();
            return Err(RequestError::TooCostly { api, bytes });
        }

        if let Some(state) = cost.state() {
            bytes += state.estimate(request, &self.kafka.broker().view(), self.kafka.metrics());
        }
        Ok(bytes)
    }

    fn try_take(&self, bytes: usize) -> Option<Reservation> {
        let own = self.reserve.try_take(bytes);
        own.or_else(|| self.user.try_take_working(bytes))
    }

    async fn take(&self, bytes: usize) -> Result<Reservation, RequestError> {
        match self.try_take(bytes) {
            Some(reservation) => Ok(reservation),
            None => Box::pin(self.await_memory(bytes)).await,
        }
    }

    async fn await_memory(&self, bytes: usize) -> Result<Reservation, RequestError> {
        let metrics = self.kafka.metrics();
        let _waiting = metrics.kafka.requests_awaiting_memory.raise();
        let wait = self
            .meter
            .await_limit(Limit::WorkingMemory, self.user.take_working(bytes));
        let taken = timeout(MEMORY_WAIT, wait).await;
        taken.map_err(|_| {
            metrics.io.timeouts.at(Operation::RequestRead).increment();
            RequestError::NoWorkingMemory
        })
    }

    /// Computes a reply on the threads for heavy requests, and ends the pause after its first poll.
    fn run_heavy(&self, mut reply: Reply, mut pause: Option<oneshot::Sender<()>>) -> Reply {
        let throttle = self.throttle.clone();
        let task = poll_fn(move |context| {
            let poll_reply = throttle.measure_job(|| reply.as_mut().poll(context));
            let polled = poll_reply();
            drop(pause.take());
            polled
        });
        Box::pin(self.kafka.heavy_executor().run(task))
    }

    /// Runs a job in place, or on the threads for heavy requests.
    async fn run<T: Send + 'static>(
        &self,
        is_heavy: bool,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        if !is_heavy {
            return job();
        }

        let job = self.throttle.measure_job(job);
        Box::pin(self.kafka.heavy_executor().run(async move { job() })).await
    }
}

impl RequestMemory {
    /// What the request holds of the budget for requests.
    pub(super) fn frame_bytes(&self) -> usize {
        self.frame.as_deref().map_or(0, Reservation::bytes)
    }

    pub(super) fn frame(&self) -> Option<Arc<Reservation>> {
        self.frame.clone()
    }
}

impl Held {
    fn new(reservation: Reservation) -> Held {
        Held {
            reservation,
            since: Instant::now(),
        }
    }
}

impl Parked<'_> {
    /// Waits until the fetch has its working memory again.
    pub(super) async fn resume(self) -> Result<(), RequestError> {
        if self.working_bytes > 0 {
            let reservation = self.charge.account.take(self.working_bytes).await?;
            *self.charge.lock() = Held::new(reservation);
        }
        Ok(())
    }
}

impl Charge {
    pub(super) fn user(&self) -> &UserMemory {
        &self.account.user
    }

    pub(super) fn bytes(&self) -> usize {
        self.lock().reservation.bytes()
    }

    /// Whether the request may take too long for an I/O thread.
    pub(super) fn is_heavy(&self) -> bool {
        self.is_heavy
    }

    /// Moves the rest of a request to the threads for heavy requests, unless it already runs there.
    pub(super) fn continue_as_heavy(&self, reply: Reply) -> Reply {
        if self.is_heavy {
            return reply;
        }
        self.account.run_heavy(reply, None)
    }

    /// Makes the charge cover a response, before that is encoded. Returns false if the response exceeds the estimate and
    /// no memory is free. Waiting here could deadlock, so this also tries the budget for records, which has no queue.
    pub(super) fn try_cover(&self, response_bytes: usize) -> bool {
        let mut held = self.lock();
        if response_bytes <= held.reservation.bytes() {
            return true;
        }

        let larger = self.account.try_take(response_bytes);
        let Some(larger) = larger.or_else(|| self.user().records().try_take(response_bytes)) else {
            return false;
        };
        held.reservation = larger;
        true
    }

    /// Gives back what the encoded response does not need. The time that the node took for the response does not count
    /// against the client.
    pub(super) fn shrink_to(&self, response_bytes: usize) {
        let mut held = self.lock();
        held.reservation.shrink_to(response_bytes);
        held.since = Instant::now();
    }

    /// Parks a fetch that is going to wait for records, and that keeps `kept_bytes` meanwhile.
    pub(super) fn park(&self, kept_bytes: usize) -> Parked<'_> {
        Parked {
            charge: self,
            working_bytes: self.move_to_records(kept_bytes),
        }
    }

    /// Parks an encoded fetch response, which the client reads at its own pace.
    pub(super) fn park_response(&self) {
        self.move_to_records(usize::MAX);
    }

    /// Replaces the charge with at most `kept_bytes` of the budget for records, and returns its former size. Changes
    /// nothing and returns 0 if the charge is in the connection's own reserve, or if that budget is exhausted.
    fn move_to_records(&self, kept_bytes: usize) -> usize {
        let mut held = self.lock();
        if !held.reservation.is_shared() {
            return 0;
        }

        let working_bytes = held.reservation.bytes();
        let Some(kept) = self
            .user()
            .records()
            .try_take(kept_bytes.min(working_bytes))
        else {
            return 0;
        };
        held.reservation = kept;
        working_bytes
    }

    fn lock(&self) -> MutexGuard<'_, Held> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for Charge {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "a charge of {} bytes", self.bytes())
    }
}
