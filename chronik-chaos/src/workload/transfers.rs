//! Bank transfers that run while the operator creates a backup. Each is a transaction that adds an amount to one partition
//! and takes it from another, so the total of a restored topic is zero unless the backup holds half a transfer.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::Duration;

use bytes::Bytes;
use chronik_records::BatchBuilder;

use super::auditor::{FETCH_BYTES, FETCH_WAIT};
use super::operated::Audit;
use super::router::{Destination, Router};
use super::spawn;
use crate::kafka::{
    CALL_TIMEOUT, CoordinatorKey, Dialect, Endpoint, LATEST, Session, error_code, fetch_committed,
    list_offsets,
};
use crate::net::Network;
use crate::seed::Rng;
use crate::sys::now_ms;

pub(crate) const TRANSFERS_TOPIC: &str = "transfers";
pub(crate) const TRANSFERS_PARTITIONS: usize = 3;

/// With more than one, transactions overlap in a partition.
const TELLERS: usize = 2;
const ABORT_ONE_IN: u64 = 5;
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The tellers get this long to find their leaders before a backup begins.
const WARM_UP: Duration = Duration::from_millis(500);
const IDLE_PAUSE: Duration = Duration::from_millis(50);

/// The threads of the tellers; dropping the handle ends them.
#[derive(Debug)]
pub(crate) struct Transfers {
    shared: Arc<Shared>,
    tellers: Vec<JoinHandle<()>>,
}

#[derive(Debug)]
struct Shared {
    bootstrap: Arc<Vec<Endpoint>>,
    seed: u64,
    is_active: AtomicBool,
    should_stop: AtomicBool,
}

struct Teller {
    transactional_id: String,
    rng: Rng,
    coordinator: Router,
    /// By partition.
    leaders: Vec<Router>,
    /// `None` after a failure. The next session aborts what that has left open.
    session: Option<Session>,
}

impl Transfers {
    pub(crate) fn start(
        bootstrap: Vec<Endpoint>,
        seed: u64,
        network: Option<&Network>,
    ) -> io::Result<Self> {
        let mut transfers = Transfers {
            shared: Arc::new(Shared {
                bootstrap: Arc::new(bootstrap),
                seed,
                is_active: AtomicBool::new(false),
                should_stop: AtomicBool::new(false),
            }),
            tellers: Vec::new(),
        };

        for number in 0..TELLERS {
            let shared = Arc::clone(&transfers.shared);
            let transfer = move || shared.transfer_until_stopped(number);
            transfers.tellers.push(spawn("teller", network, transfer)?);
        }
        Ok(transfers)
    }

    /// Lets the tellers work until [`Transfers::pause`]. The topic must exist.
    pub(crate) fn resume(&self) {
        self.shared.is_active.store(true, Ordering::Relaxed);
        sleep(WARM_UP);
    }

    pub(crate) fn pause(&self) {
        self.shared.is_active.store(false, Ordering::Relaxed);
    }

    /// Adds up the committed amounts of a restored copy of the topic.
    pub(crate) fn audit_total(&self, topic: &'static str) -> Audit {
        let mut total = 0;
        for partition in 0..TRANSFERS_PARTITIONS {
            match self.shared.sum_partition(topic, partition as i32) {
                Some(sum) => total += sum,
                None => return Audit::Unanswered,
            }
        }

        if total == 0 {
            return Audit::Intact;
        }
        Audit::Lost(format!(
            "the transfers in {topic} add up to {total}, so its backup holds only a part of a transaction"
        ))
    }
}

impl Drop for Transfers {
    fn drop(&mut self) {
        self.shared.should_stop.store(true, Ordering::Relaxed);
        for teller in self.tellers.drain(..) {
            // The panic has printed its message.
            let _ = teller.join();
        }
    }
}

impl Shared {
    fn route_to(&self, destination: Destination) -> Router {
        let rng = Rng::new(self.seed, &format!("route {destination:?} {}", now_ms()));
        Router::to(Arc::clone(&self.bootstrap), destination, rng)
    }

    fn transfer_until_stopped(&self, number: usize) {
        let transactional_id = format!("chaos-teller-{number}");
        let key = CoordinatorKey::TransactionalId(transactional_id.clone());
        let mut teller = Teller {
            rng: Rng::new(self.seed, &transactional_id),
            transactional_id,
            coordinator: self.route_to(Destination::Coordinator(key)),
            leaders: (0..TRANSFERS_PARTITIONS as i32)
                .map(|partition| self.route_to(Destination::Leader(TRANSFERS_TOPIC, partition)))
                .collect(),
            session: None,
        };

        while !self.should_stop.load(Ordering::Relaxed) {
            if !self.is_active.load(Ordering::Relaxed) {
                sleep(IDLE_PAUSE);
            } else if teller.transfer().is_none() {
                teller.reconnect();
                sleep(IDLE_PAUSE);
            }
        }
    }

    /// Returns `None` unless the whole partition could be read, which needs all its transactions to have ended.
    fn sum_partition(&self, topic: &'static str, partition: i32) -> Option<i64> {
        let mut router = self.route_to(Destination::Leader(topic, partition));
        let (_, connection) = router.connect()?.ok()?;
        let place = (topic, partition);
        let end = list_offsets(connection, place, LATEST, CALL_TIMEOUT);
        let end = end.ok()?.ok()?;

        let mut sum = 0;
        let mut position = 0;
        while position < end {
            let fetched = fetch_committed(
                connection,
                place,
                position,
                FETCH_BYTES,
                FETCH_WAIT,
                CALL_TIMEOUT,
            );
            let fetched = fetched.ok()?;
            for record in fetched.records().ok()? {
                if !record.is_control {
                    sum += String::from_utf8_lossy(record.value).parse::<i64>().ok()?;
                }
            }

            let (next, _) = fetched.batches().last()?;
            if next <= position {
                return None;
            }
            position = next;
        }
        Some(sum)
    }
}

impl Teller {
    /// Runs one transaction. An aborted one has only its first half, so it must not be restored either.
    fn transfer(&mut self) -> Option<()> {
        let session = match self.session.take() {
            Some(session) => session,
            None => self.begin_session()?,
        };

        let amount = 1 + self.rng.below(1_000) as i64;
        let from = self.rng.below(TRANSFERS_PARTITIONS as u64) as usize;
        let commits = self.rng.below(ABORT_ONE_IN) != 0;
        self.book(&session, from, -amount)?;
        if commits {
            self.book(&session, (from + 1) % TRANSFERS_PARTITIONS, amount)?;
        }

        let (_, connection) = self.coordinator.connect()?.ok()?;
        let (error, next) = session.end(connection, commits).ok()?;
        require_success(error)?;
        self.session = Some(next);
        Some(())
    }

    fn begin_session(&mut self) -> Option<Session> {
        let (_, connection) = self.coordinator.connect()?.ok()?;
        let id = &self.transactional_id;
        let (error, session) =
            Session::init(connection, id, Dialect::New, TRANSACTION_TIMEOUT).ok()?;
        require_success(error)?;
        Some(session)
    }

    /// Every transaction has an epoch of its own and one batch per partition, so the sequence is always 0.
    fn book(&mut self, session: &Session, partition: usize, amount: i64) -> Option<()> {
        let mut batch = BatchBuilder::transactional(session.producer_id, session.epoch, 0);
        batch.push(now_ms(), None, Some(amount.to_string().as_bytes()), &[]);

        let (_, connection) = self.leaders[partition].connect()?.ok()?;
        let place = (TRANSFERS_TOPIC, partition as i32);
        let (error, _) = session
            .produce(connection, place, &Bytes::from(batch.build()))
            .ok()?;
        require_success(error)
    }

    fn reconnect(&mut self) {
        self.coordinator.reset();
        for leader in &mut self.leaders {
            leader.reset();
        }
    }
}

fn require_success(error: i16) -> Option<()> {
    if error == error_code::NONE {
        Some(())
    } else {
        None
    }
}
