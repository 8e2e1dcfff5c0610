//! Reads what the processors have written with `read_committed`: during the load, and once more after it.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use chronik_check::Contract;
use chronik_check::header::partition_hash;
use chronik_check::history::{Action, FinalRead, Isolation, Poll, PollMode};

use super::auditor::{FETCH_BYTES, FETCH_TIMEOUT, FETCH_WAIT, runs_of};
use super::processor::{OUTPUT_TOPIC, STATE_TOPIC, fetch_offset, output_name};
use super::router::{Destination, Router};
use super::{Clients, GROUP, sleep_until};
use crate::kafka::{CoordinatorKey, Fetched, LATEST, error_code, fetch_committed, list_offsets};

const BACKOFF: Duration = Duration::from_millis(60);
const REREAD_PAUSE: Duration = Duration::from_secs(3);
/// A last stable offset that stands still for this long after the load is stuck: ten transaction timeouts.
const STUCK_AFTER: Duration = Duration::from_secs(30);

/// A consumer of one partition.
struct Reader<'a> {
    clients: &'a Clients,
    proc: u32,
    topic: &'static str,
    partition: i32,
    router: Router,
    position: u64,
}

/// Tails an output partition until the load ends, or reads it again and again, each time from a random replica if
/// followers serve.
pub(super) fn follow_output(clients: &Clients, partition: i32, rereads: bool) {
    let mut reader = Reader::new(clients, OUTPUT_TOPIC, partition);
    if rereads && clients.contract == Contract::Chronik {
        reader.router = clients.router(Destination::Replica(OUTPUT_TOPIC, partition));
    }

    let stops = || clients.progress.readers_stop();
    while !stops() {
        let Some(fetched) =
            reader.fetch(|reader, fetched| reader.record_poll(fetched, PollMode::Assign))
        else {
            continue;
        };
        if rereads && reader.position.cast_signed() >= fetched.last_stable_offset {
            sleep_until(Instant::now() + REREAD_PAUSE, stops);
            reader.router.reset();
            reader.position = 0;
            reader.record(Action::Seek(vec![(output_name(partition), Some(0))]));
        }
    }
}

/// Records the output, the compacted topic and the committed offsets; returns the partitions for which that failed.
pub(crate) fn read_final_output(clients: &Clients, timeout: Duration) -> Vec<i32> {
    let deadline = Instant::now() + timeout;
    let mut state = BTreeMap::new();
    let mut coordinator = clients.router(Destination::Coordinator(CoordinatorKey::Group(GROUP)));
    let mut read_partition = |partition| {
        let mut output = Reader::new(clients, OUTPUT_TOPIC, partition);
        let read = output.read_to_end(deadline, |reader, fetched| {
            reader.record_poll(fetched, PollMode::Final)
        })?;
        output.record(Action::Final(read));

        let mut compacted = Reader::new(clients, STATE_TOPIC, partition);
        compacted.read_to_end(deadline, |_, fetched| {
            let number = |bytes: &[u8]| bytes.try_into().map_or(u64::MAX, u64::from_be_bytes);
            let records = fetched.records().ok()?;
            let values = records.iter().filter(|record| !record.is_control);
            state.extend(values.map(|record| (number(record.key), number(record.value))));
            Some(())
        })?;
        while fetch_offset(clients, &mut coordinator, output.proc, partition).is_none() {
            if Instant::now() >= deadline {
                return None;
            }
            sleep(BACKOFF);
        }

        Some(())
    };

    let partitions = 0..clients.partitions.cast_signed();
    let unreached: Vec<i32> = partitions
        .filter(|partition| read_partition(*partition).is_none())
        .collect();
    if unreached.is_empty() {
        clients
            .journal
            .record(0, Action::CompactedState(Vec::from_iter(state)));
    }

    unreached
}

impl<'a> Reader<'a> {
    fn new(clients: &'a Clients, topic: &'static str, partition: i32) -> Reader<'a> {
        let reader = Reader {
            clients,
            proc: clients.journal.next_proc(),
            topic,
            partition,
            router: clients.router(Destination::Leader(topic, partition)),
            position: 0,
        };

        if topic == OUTPUT_TOPIC {
            reader.record(Action::Assign(vec![(output_name(partition), Some(0))]));
        }
        reader
    }

    /// Reads up to the end offset, which takes until the open transactions have timed out.
    fn read_to_end(
        &mut self,
        deadline: Instant,
        mut take: impl FnMut(&Self, &Fetched) -> Option<()>,
    ) -> Option<FinalRead> {
        let end = loop {
            if let Some(Ok((_, connection))) = self.router.connect()
                && let Ok(Ok(end)) = list_offsets(
                    connection,
                    (self.topic, self.partition),
                    LATEST,
                    FETCH_TIMEOUT,
                )
            {
                break end;
            }
            self.router.reset();
            if Instant::now() >= deadline {
                return None;
            }
            sleep(BACKOFF);
        };

        let mut stable = 0;
        let mut since = Instant::now();
        let mut is_stuck = false;
        while self.position < end && !is_stuck {
            if Instant::now() >= deadline {
                return None;
            }
            let Some(fetched) = self.fetch(&mut take) else {
                continue;
            };
            let reported = u64::try_from(fetched.last_stable_offset).unwrap_or(0);
            if reported != stable {
                (stable, since) = (reported, Instant::now());
            }
            is_stuck = stable < end && since.elapsed() >= STUCK_AFTER;
        }

        let partition = format!("{}/{}", self.topic, self.partition).as_str().into();
        let read = FinalRead {
            partition,
            start: 0,
            end,
            reached: self.position,
        };

        self.record(Action::LastStable {
            partition: read.partition.clone(),
            offset: stable,
            end,
        });
        (!is_stuck).then_some(read)
    }

    /// Fetches once, and moves past the batches if `take` can decode them.
    fn fetch(&mut self, take: impl FnOnce(&Self, &Fetched) -> Option<()>) -> Option<Fetched> {
        let partition = (self.topic, self.partition);
        let position = self.position;
        if let Some(Ok((_, connection))) = self.router.connect()
            && let Ok(fetched) = fetch_committed(
                connection,
                partition,
                position,
                FETCH_BYTES,
                FETCH_WAIT,
                FETCH_TIMEOUT,
            )
            && fetched.error == error_code::NONE
            && take(self, &fetched).is_some()
        {
            // Aborted and compacted batches yield no records.
            self.position = fetched
                .batches()
                .map(|(next, _)| next)
                .fold(position, u64::max);
            return Some(fetched);
        }

        self.router.reset();
        sleep(BACKOFF);
        None
    }

    fn record_poll(&self, fetched: &Fetched, mode: PollMode) -> Option<()> {
        let hash = partition_hash(self.topic, self.partition.cast_unsigned());
        let (records, _) = runs_of(fetched, self.position, self.clients.run, hash)?;
        self.record(Action::Poll(Poll {
            op: self.clients.journal.next_operation(),
            mode,
            group: None,
            generation: None,
            isolation: Isolation::Committed,
            transaction: None,
            records: vec![(output_name(self.partition), records)],
            high_watermarks: Vec::new(),
        }));
        Some(())
    }

    fn record(&self, action: Action) {
        self.clients.journal.record(self.proc, action);
    }
}
