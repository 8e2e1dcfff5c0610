//! The quotas of one connection: what its requests are charged, and for how long that mutes it.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use chronik_core::security::{ClientQuota, Principal, QuotaKey, Quotas};
use tokio::time::{Instant, sleep};

use super::{Usage, lock};
use crate::auth::Identity;
use crate::telemetry::metrics::QuotaKind;
use crate::traffic::Meter;

/// The longest wait that a request cannot see coming, or that is made up for later. Default clients time out after 30 s.
const SHORT_WAIT_MS: u64 = 5000;
/// The longest mute. It is told to the client in full: Java then sends nothing and extends its timeouts, while with a
/// shorter time it would send a request that times out unread.
const LONG_WAIT_MS: u64 = 10 * 60 * 1000;
/// A producer is assumed to wait at least this long for a response, whatever timeout its request gives the broker.
const CLIENT_TIMEOUT_MS: u64 = 30_000;
/// A fetch returns at most this many seconds' worth of the quota, since each connection may overdraw by one fetch.
const FETCH_SECONDS: f64 = 0.25;

/// Shared by a connection and its requests. Without a quota, its methods read an atomic and nothing else.
pub(in crate::kafka) struct Throttle {
    usage: Arc<Usage>,
    meter: Arc<Meter>,
    has_quotas: AtomicBool,
    /// Whether there is a `request_percentage`.
    is_timed: AtomicBool,
    /// On the clock of [`Usage`]; 0 if the connection was never muted.
    muted_until_ms: AtomicU64,
    state: Mutex<State>,
}

/// What happens to a change of partitions while `controller_mutation_rate` is overdrawn (KIP-599).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::kafka) enum Strictness {
    /// It is refused, and the connection is muted.
    Strict,
    /// It is refused without a mute: the connection that creates topics automatically also carries records.
    Automatic,
    /// It is made, and the connection is muted. For versions that do not know THROTTLING_QUOTA_EXCEEDED.
    Permissive,
}

#[derive(Default)]
struct State {
    quotas: ClientQuotas,
    /// When the next fetch may return records; none before the first fetch under these quotas.
    fetch_at_ms: Option<u64>,
    /// Processing time that is not yet charged: this much, and the running poll of the connection's task.
    busy: Duration,
    busy_since: Option<Instant>,
}

#[derive(Default, PartialEq)]
struct ClientQuotas {
    produce: Option<ClientQuota>,
    fetch: Option<ClientQuota>,
    request: Option<ClientQuota>,
    mutation: Option<ClientQuota>,
}

impl Strictness {
    pub(in crate::kafka) fn of_version(version: i16, strict_from: i16) -> Strictness {
        if version >= strict_from {
            Strictness::Strict
        } else {
            Strictness::Permissive
        }
    }
}

impl Throttle {
    pub(in crate::kafka) fn new(usage: Arc<Usage>, meter: Arc<Meter>) -> Throttle {
        Throttle {
            usage,
            meter,
            has_quotas: AtomicBool::new(false),
            is_timed: AtomicBool::new(false),
            muted_until_ms: AtomicU64::new(0),
            state: Mutex::default(),
        }
    }

    /// Charges the processing time so far, and returns the throttle time for a response.
    pub(in crate::kafka) fn settle(&self) -> i32 {
        if self.is_timed.load(Relaxed) {
            self.charge_processing(Duration::ZERO);
        }
        i32::try_from(self.muted_for_ms()).unwrap_or(i32::MAX)
    }

    /// Called when the request is read, so that the requests pipelined behind it stay unread.
    pub(super) fn charge_produce(&self, request_bytes: usize) {
        let debt_ms = self.usage.charge_wal(request_bytes);
        self.mute(QuotaKind::WalBacklog, debt_ms.min(SHORT_WAIT_MS));
        if let Some(state) = self.state_with_quotas()
            && let Some(quota) = &state.quotas.produce
        {
            let debt_ms = self.usage.charge(quota, request_bytes as f64);
            self.mute(QuotaKind::ProducerByteRate, debt_ms);
        }
    }

    /// Returns how many bytes a fetch may read (`usize::MAX` without a quota), or none if it must be answered without
    /// records. The mute is short, and repeated as needed: a consumer that ignores throttle times does not time out.
    pub(in crate::kafka) fn admit_fetch(&self) -> Option<usize> {
        let Some(mut state) = self.state_with_quotas() else {
            return Some(usize::MAX);
        };
        let state = &mut *state;
        let Some(quota) = &state.quotas.fetch else {
            return Some(usize::MAX);
        };

        let now_ms = self.usage.now_ms();
        // A client does not escape its debt by connecting again.
        let first_turn = || now_ms.saturating_add(self.usage.debt_ms(quota));
        let fetch_at_ms = *state.fetch_at_ms.get_or_insert_with(first_turn);
        let wait_ms = fetch_at_ms.saturating_sub(now_ms);
        self.mute(QuotaKind::ConsumerByteRate, wait_ms.min(SHORT_WAIT_MS));
        if wait_ms == 0 {
            Some((quota.rate * FETCH_SECONDS).ceil() as usize)
        } else {
            None
        }
    }

    pub(in crate::kafka) fn charge_fetch(&self, record_bytes: usize) {
        if record_bytes > 0
            && let Some(mut state) = self.state_with_quotas()
            && let Some(quota) = &state.quotas.fetch
        {
            let debt_ms = self.usage.charge(quota, record_bytes as f64);
            state.fetch_at_ms = Some(self.usage.now_ms().saturating_add(debt_ms));
            self.mute(QuotaKind::ConsumerByteRate, debt_ms.min(SHORT_WAIT_MS));
        }
    }

    pub(in crate::kafka) fn has_mutation_quota(&self) -> bool {
        let state = self.state_with_quotas();
        state.is_some_and(|state| state.quotas.mutation.is_some())
    }

    /// Charges the creation or deletion of partitions, unless it is refused.
    pub(in crate::kafka) fn admit_mutation(
        &self,
        partitions: usize,
        strictness: Strictness,
    ) -> bool {
        let state = self.state_with_quotas();
        let Some(quota) = state
            .as_ref()
            .and_then(|state| state.quotas.mutation.as_ref())
        else {
            return true;
        };

        let kind = QuotaKind::ControllerMutationRate;
        match (strictness, self.usage.debt_ms(quota)) {
            (Strictness::Permissive, _) => {
                self.mute(kind, self.usage.charge(quota, partitions as f64));
                true
            }
            (_, 0) => {
                self.usage.charge(quota, partitions as f64);
                true
            }
            (Strictness::Strict, debt_ms) => {
                self.mute(kind, debt_ms.min(SHORT_WAIT_MS));
                false
            }
            (Strictness::Automatic, _) => {
                self.usage.count_throttle(kind, 0);
                self.meter.report_limit(kind.into());
                false
            }
        }
    }

    /// Applies `limits.metadata_changes` by a delay, because most of these APIs have no error that clients retry.
    pub(in crate::kafka) async fn admit_metadata_change(&self, identity: &Identity) {
        let debt_ms = self.usage.charge_metadata_change(identity);
        if debt_ms > 0 {
            self.mute(QuotaKind::MetadataChanges, debt_ms);
            sleep(Duration::from_millis(debt_ms.min(SHORT_WAIT_MS))).await;
        }
    }

    /// Runs the connection's task. The time that a thread spends in it is processing time; its waits are not.
    pub(in crate::kafka) async fn measure_task<F: Future>(
        &self,
        mut task: Pin<&mut F>,
    ) -> F::Output {
        poll_fn(|context| {
            if self.is_timed.load(Relaxed) {
                lock(&self.state).busy_since = Some(Instant::now());
            }
            let polled = task.as_mut().poll(context);
            if self.is_timed.load(Relaxed) {
                let mut state = lock(&self.state);
                if let Some(since) = state.busy_since.take() {
                    state.busy += since.elapsed();
                }
            }
            polled
        })
        .await
    }

    /// Wraps a job for another thread, so that it counts as processing time.
    pub(in crate::kafka) fn measure_job<T, F: FnOnce() -> T>(
        self: &Arc<Self>,
        job: F,
    ) -> impl FnOnce() -> T + use<T, F> {
        let timed = if self.is_timed.load(Relaxed) {
            Some(self.clone())
        } else {
            None
        };
        move || {
            let started_at = Instant::now();
            let result = job();
            if let Some(throttle) = timed {
                throttle.charge_processing(started_at.elapsed());
            }
            result
        }
    }

    /// Looks up the client's quotas. If they have changed, the mute ends; the debt stays, and is paid at the new rate.
    pub(super) fn look_up_quotas(&self, all: &Quotas, principal: &Principal, client_id: &str) {
        let find = |key| all.client_quota(key, principal, client_id);
        let quotas = ClientQuotas {
            produce: find(QuotaKey::ProducerByteRate),
            fetch: find(QuotaKey::ConsumerByteRate),
            // From percent of one thread to microseconds per second.
            request: find(QuotaKey::RequestPercentage).map(|quota| ClientQuota {
                rate: quota.rate * 10_000.0,
                ..quota
            }),
            mutation: find(QuotaKey::ControllerMutationRate),
        };

        let mut state = lock(&self.state);
        if state.quotas == quotas {
            return;
        }

        let is_timed = quotas.request.is_some();
        self.is_timed.store(is_timed, Relaxed);
        self.has_quotas
            .store(quotas != ClientQuotas::default(), Relaxed);
        self.muted_until_ms.store(0, Relaxed);
        self.meter.set_mute(0);
        state.quotas = quotas;
        state.fetch_at_ms = None;
        state.busy_since = if is_timed { Some(Instant::now()) } else { None };
    }

    fn has_quotas(&self) -> bool {
        self.has_quotas.load(Relaxed)
    }

    /// Mutes a connection until the turn of its first produce request, or a client could escape its debt by connecting
    /// again. Returns false if the client would time out before that turn: it would send the request again, and its
    /// abandoned copies would use up the turns.
    pub(super) fn reserve_first_produce(
        &self,
        request_bytes: usize,
        timeout_ms: Option<u64>,
    ) -> bool {
        let state = lock(&self.state);
        let Some(quota) = &state.quotas.produce else {
            return true;
        };

        let max_wait_ms = match timeout_ms {
            Some(timeout_ms) => timeout_ms.max(CLIENT_TIMEOUT_MS) - SHORT_WAIT_MS,
            None => u64::MAX,
        };
        let turn_ms = self.usage.reserve_turn(quota, request_bytes, max_wait_ms);

        // Without a turn, the wait only slows the client's next attempt.
        self.mute_in_full(
            QuotaKind::ProducerByteRate,
            turn_ms.unwrap_or(SHORT_WAIT_MS),
        );
        turn_ms.is_some()
    }

    pub(in crate::kafka) fn muted_for_ms(&self) -> u64 {
        match self.muted_until_ms.load(Relaxed) {
            0 => 0,
            until_ms => until_ms.saturating_sub(self.usage.now_ms()),
        }
    }

    fn charge_processing(&self, elsewhere: Duration) {
        let mut state = lock(&self.state);
        let now = Instant::now();
        let mut busy = std::mem::take(&mut state.busy) + elsewhere;
        if let Some(since) = &mut state.busy_since {
            busy += now - std::mem::replace(since, now);
        }
        if let Some(quota) = &state.quotas.request {
            let debt_ms = self.usage.charge(quota, busy.as_secs_f64() * 1e6);
            self.mute(QuotaKind::RequestPercentage, debt_ms.min(SHORT_WAIT_MS));
        }
    }

    fn state_with_quotas(&self) -> Option<MutexGuard<'_, State>> {
        if self.has_quotas() {
            Some(lock(&self.state))
        } else {
            None
        }
    }

    fn mute(&self, kind: QuotaKind, wait_ms: u64) {
        self.mute_in_full(kind, wait_ms.min(LONG_WAIT_MS));
    }

    fn mute_in_full(&self, kind: QuotaKind, wait_ms: u64) {
        if wait_ms == 0 {
            return;
        }
        let now_ms = self.usage.now_ms();
        let until_ms = now_ms.saturating_add(wait_ms);
        let previous_ms = self.muted_until_ms.fetch_max(until_ms, Relaxed);
        let added_ms = until_ms.saturating_sub(previous_ms.max(now_ms));
        self.usage.count_throttle(kind, added_ms);
        self.meter.report_limit(kind.into());
        self.meter.set_mute(until_ms.max(previous_ms) - now_ms);
    }
}
