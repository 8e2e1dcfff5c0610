//! The Kafka client of the aging workloads. It offers a request to one node after another until the leader or
//! coordinator accepts it, so it keeps no routes for names that are used only once.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use chronik_client::{Call, ClientError, first_entry};
use chronik_records::BatchBuilder;
use kafka_protocol::messages::FindCoordinatorRequest;

use super::{AGING_PREFIX, Aging, Failure};
use crate::kafka::{
    Answer, Connection, Endpoint, create_topic, error_code, fetch_committed, init_producer_id,
    produce_all,
};
use crate::soak::clients::CALL_TIMEOUT;
use crate::sys::now_ms;

const ACKS_ALL: i16 = -1;
const BROKER_TIMEOUT: Duration = Duration::from_secs(5);
const FETCH_BYTES: i32 = 1 << 20;
const FETCH_WAIT: Duration = Duration::from_millis(200);

pub(super) struct Client<'a> {
    aging: &'a Aging<'a>,
    connections: Vec<Connection>,
    /// The index of the node that gets the next request first.
    current: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) key: String,
    /// Empty in a tombstone.
    pub(super) value: Vec<u8>,
}

/// A batch that the cluster has acknowledged.
pub(super) struct Appended {
    pub(super) producer_id: i64,
    pub(super) offsets: Range<u64>,
}

impl Record {
    pub(super) fn new(key: impl Into<String>, value: impl Into<Vec<u8>>) -> Record {
        Record {
            key: key.into(),
            value: value.into(),
        }
    }
}

impl<'a> Client<'a> {
    /// A client of the workload's user, which has only the ACLs that it needs.
    pub(super) fn new(aging: &'a Aging<'a>, name: &str) -> Client<'a> {
        Client::with_endpoints(aging, name, &aging.workload_endpoints)
    }

    pub(super) fn for_operator(aging: &'a Aging<'a>) -> Client<'a> {
        Client::with_endpoints(aging, "operator", &aging.operator_endpoints)
    }

    fn with_endpoints(aging: &'a Aging<'a>, name: &str, endpoints: &[Endpoint]) -> Client<'a> {
        let client_id = format!("{AGING_PREFIX}{name}");
        let connections = endpoints
            .iter()
            .map(|endpoint| endpoint.link_as(&client_id, CALL_TIMEOUT));
        Client {
            aging,
            connections: connections.collect(),
            current: 0,
        }
    }

    /// Chooses the node that gets the next request first. Turn 0 is the steady node's.
    pub(super) fn prefer_node(&mut self, turn: u64) {
        self.current = turn as usize % self.connections.len();
    }

    /// Repeats a request until it succeeds.
    pub(super) fn call<T>(
        &mut self,
        action: &str,
        request: impl FnMut(&mut Connection) -> Answer<T>,
    ) -> Result<T, Failure> {
        let response = self.call_unless(action, &[], request)?;
        Ok(response.expect("no error is final"))
    }

    /// Like [`Self::call`], but returns `None` after one of the final errors.
    pub(super) fn call_unless<T>(
        &mut self,
        action: &str,
        final_errors: &[i16],
        mut request: impl FnMut(&mut Connection) -> Answer<T>,
    ) -> Result<Option<T>, Failure> {
        let aging = self.aging;
        aging.retry(action, || {
            let mut errors = Vec::new();
            for _ in 0..self.connections.len() {
                let error = match request(&mut self.connections[self.current]) {
                    Ok((error_code::NONE, response)) => return Ok(Some(response)),
                    Ok((code, _)) if final_errors.contains(&code) => return Ok(None),
                    Ok((code, _)) => format!("error {code}"),
                    Err(error) => error.to_string(),
                };
                errors.push(format!("n{}: {error}", self.current + 1));
                self.current = (self.current + 1) % self.connections.len();
            }
            Err(errors.join("; "))
        })
    }

    /// The first such request makes the cluster create the coordinator's internal topic.
    pub(super) fn await_coordinator(
        &mut self,
        request: &FindCoordinatorRequest,
    ) -> Result<(), Failure> {
        self.call("find a coordinator", |connection| {
            let response = connection.call(2, request, CALL_TIMEOUT)?;
            Ok((connection.observe(response.error_code), ()))
        })
    }

    /// Creates a topic with one partition and the soak's retention, and returns its full name.
    pub(super) fn create_topic(
        &mut self,
        name: &str,
        configs: &[(&str, String)],
    ) -> Result<String, Failure> {
        let topic = format!("{AGING_PREFIX}{name}");
        let replicas = i16::try_from(self.connections.len()).expect("a cluster has few nodes");
        let retention = self.aging.clients.spec.retention.0;
        let mut configs = configs.to_vec();
        configs.push(("retention.ms", retention.as_millis().to_string()));

        let action = format!("create {topic}");
        self.call_unless(&action, &[error_code::TOPIC_ALREADY_EXISTS], |connection| {
            let code = create_topic(connection, &topic, 1, replicas, &configs, CALL_TIMEOUT)?;
            Ok((code, ()))
        })?;
        Ok(topic)
    }

    /// Writes one batch as a new idempotent producer, which never writes again.
    pub(super) fn append(&mut self, topic: &str, records: &[Record]) -> Result<Appended, Failure> {
        let (producer_id, epoch) = self.call("get a producer id", |connection| {
            init_producer_id(connection, CALL_TIMEOUT).map(split_error_code)
        })?;

        let batch = encode_records(BatchBuilder::idempotent(producer_id, epoch, 0), records);
        let batches = [((topic, 0), batch)];
        let start = self.call(&format!("write to {topic}"), |connection| {
            let timeouts = (BROKER_TIMEOUT, CALL_TIMEOUT);
            let produced = first_entry(produce_all(connection, &batches, ACKS_ALL, timeouts)?)?;
            Ok((produced.error, produced.base_offset.cast_unsigned()))
        })?;

        Ok(Appended {
            producer_id,
            offsets: start..start + records.len() as u64,
        })
    }

    /// Reads these offsets with `read_committed`, all from the same replica.
    pub(super) fn read(
        &mut self,
        topic: &str,
        offsets: &Range<u64>,
    ) -> Result<Vec<Record>, Failure> {
        let mut damage = None;
        let records = self.call(
            &format!("read offsets {offsets:?} of {topic}"),
            |connection| {
                let mut records = Vec::new();
                let mut position = offsets.start;
                while position < offsets.end {
                    let fetched = fetch_committed(
                        connection,
                        (topic, 0),
                        position,
                        FETCH_BYTES,
                        FETCH_WAIT,
                        CALL_TIMEOUT,
                    )?;
                    if fetched.error != error_code::NONE {
                        return Ok((fetched.error, records));
                    }
                    let Ok(decoded) = fetched.records() else {
                        damage = Some(format!(
                            "{topic} has a damaged batch after offset {position}"
                        ));
                        break;
                    };

                    // The replica is behind, or a transaction is still open.
                    let Some((next, _)) = fetched.batches().last() else {
                        return Ok((error_code::OFFSET_NOT_AVAILABLE, records));
                    };
                    if next <= position {
                        return Err(ClientError::invalid_response("only earlier batches"));
                    }

                    let wanted = position..offsets.end;
                    for record in decoded {
                        if !record.is_control && wanted.contains(&record.offset.cast_unsigned()) {
                            records.push(Record::new(
                                String::from_utf8_lossy(record.key),
                                record.value,
                            ));
                        }
                    }
                    position = next;
                }
                Ok((error_code::NONE, records))
            },
        )?;

        match damage {
            Some(text) => Err(Failure::WrongData(text)),
            None => Ok(records),
        }
    }

    pub(super) fn check_records(
        &mut self,
        topic: &str,
        offsets: &Range<u64>,
        expected: &[Record],
    ) -> Result<(), Failure> {
        if self.read(topic, offsets)? != expected {
            return Err(Failure::WrongData(format!(
                "n{} returned other records than were written at offsets {offsets:?} of {topic}",
                self.current + 1
            )));
        }
        Ok(())
    }
}

pub(super) fn encode_records(mut batch: BatchBuilder, records: &[Record]) -> Bytes {
    for record in records {
        let value = if record.value.is_empty() {
            None
        } else {
            Some(record.value.as_slice())
        };
        batch.push(now_ms(), Some(record.key.as_bytes()), value, &[]);
    }
    batch.build().into()
}

/// Converts a result of `chronik-client` to the form of an [`Answer`].
pub(super) fn split_error_code<T: Default>(result: Result<T, i16>) -> (i16, T) {
    match result {
        Ok(value) => (error_code::NONE, value),
        Err(code) => (code, T::default()),
    }
}
