//! Transactions in both dialects, each with a new transactional id. They commit, abort, or are left to their timeout.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_client::{Call, first_entry, requests, text};
use chronik_records::BatchBuilder;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{DescribeTransactionsRequest, TransactionalId};

use super::client::{Client, Record, encode_records};
use super::{AGING_PREFIX, Activity, Aging, Failure};
use crate::kafka::{Dialect, Session};
use crate::soak::clients::CALL_TIMEOUT;

const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(20);
const ABANDONED_TIMEOUT: Duration = Duration::from_secs(2);
/// The key of the plain records before and after the transactions of a round.
const BOUNDARY: &str = "boundary";

/// Their number is odd, so that each meets both dialects.
const ENDINGS: [Ending; 5] = [
    Ending::Commit,
    Ending::Abandon,
    Ending::Abort,
    Ending::Commit,
    Ending::Commit,
];

/// The transaction has timed out during an outage, or a delayed copy of InitProducerId has fenced its producer.
const FATAL_ERRORS: [ResponseError; 5] = [
    ResponseError::InvalidProducerEpoch,
    ResponseError::InvalidTxnState,
    ResponseError::InvalidProducerIdMapping,
    ResponseError::ProducerFenced,
    ResponseError::TransactionAbortable,
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    Commit,
    Abort,
    Abandon,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Committed,
    Aborted,
    /// The producer has never asked for a commit.
    Unfinished,
    /// The commit was refused, but an earlier attempt may have succeeded.
    Unknown,
}

pub(super) fn churn_transactions(aging: &Aging) -> Result<(), Failure> {
    let topic = Client::for_operator(aging).create_topic("transactions", &[])?;
    let mut client = Client::new(aging, "transactions");
    client.await_coordinator(&requests::find_transaction_coordinator(AGING_PREFIX))?;
    let boundary = [Record::new(BOUNDARY, "value")];
    // One id at a time is watched until its coordinator has forgotten it.
    let mut watched = None;

    aging.repeat_rounds(aging.spec.round.0, |round| {
        let start = client.append(&topic, &boundary)?.offsets.start;
        let mut outcomes = BTreeMap::new();
        for number in aging.spec.client_numbers(round) {
            let id = format!("{AGING_PREFIX}transaction-{number}");
            let outcome = run_transaction(&mut client, &topic, &id, number)?;
            watched.get_or_insert_with(|| id.clone());
            outcomes.insert(id, outcome);
        }
        let end = client.append(&topic, &boundary)?.offsets.end;

        // The second boundary becomes readable only when all transactions before it have ended.
        client.prefer_node(round);
        let records = client.read(&topic, &(start..end))?;
        check_visibility(&outcomes, &records).map_err(Failure::WrongData)?;
        for outcome in outcomes.values() {
            match outcome {
                Outcome::Committed => aging.count(Activity::TransactionsCommitted, 1),
                Outcome::Aborted => aging.count(Activity::TransactionsAborted, 1),
                Outcome::Unfinished | Outcome::Unknown => {}
            }
        }

        if let Some(id) = &watched
            && !is_id_known(&mut client, id)?
        {
            aging.count(Activity::TransactionalIdExpiriesSampled, 1);
            watched = None;
        }
        Ok(())
    })
}

/// Writes one record, whose key is the transactional id.
fn run_transaction(
    client: &mut Client,
    topic: &str,
    id: &str,
    number: u64,
) -> Result<Outcome, Failure> {
    let dialect = [Dialect::Old, Dialect::New][number as usize % 2];
    let ending = ENDINGS[number as usize % ENDINGS.len()];
    let timeout = if ending == Ending::Abandon {
        ABANDONED_TIMEOUT
    } else {
        TRANSACTION_TIMEOUT
    };
    let fatal_errors = FATAL_ERRORS.map(|error| error.code());

    let session = client.call(&format!("initialize {id}"), |connection| {
        Session::init(connection, id, dialect, timeout)
    })?;
    if dialect == Dialect::Old {
        let added = client.call_unless(&format!("begin {id}"), &fatal_errors, |connection| {
            session.add_partition(connection, (topic, 0))
        })?;
        if added.is_none() {
            return Ok(Outcome::Unfinished);
        }
    }

    let builder = BatchBuilder::transactional(session.producer_id, session.epoch, 0);
    let batch = encode_records(builder, &[Record::new(id, "value")]);
    let written = client.call_unless(&format!("write in {id}"), &fatal_errors, |connection| {
        session.produce(connection, (topic, 0), &batch)
    })?;
    if written.is_none() || ending == Ending::Abandon {
        return Ok(Outcome::Unfinished);
    }

    let ended = client.call_unless(&format!("end {id}"), &fatal_errors, |connection| {
        session.end(connection, ending == Ending::Commit)
    })?;
    Ok(match (ending, ended) {
        (Ending::Commit, Some(_)) => Outcome::Committed,
        (Ending::Commit, None) => Outcome::Unknown,
        (_, Some(_)) => Outcome::Aborted,
        (_, None) => Outcome::Unfinished,
    })
}

fn check_visibility(
    outcomes: &BTreeMap<String, Outcome>,
    records: &[Record],
) -> Result<(), String> {
    for record in records {
        if record.key != BOUNDARY && !outcomes.contains_key(&record.key) {
            return Err(format!(
                "the record of {} appeared after its transaction",
                record.key
            ));
        }
    }

    for (id, outcome) in outcomes {
        let copies = records.iter().filter(|record| record.key == *id).count();
        let is_correct = match outcome {
            Outcome::Committed => copies == 1,
            Outcome::Aborted | Outcome::Unfinished => copies == 0,
            Outcome::Unknown => copies <= 1,
        };
        if !is_correct {
            return Err(format!(
                "read_committed returned {copies} records of {id}, whose outcome is {outcome:?}"
            ));
        }
    }
    Ok(())
}

fn is_id_known(client: &mut Client, id: &str) -> Result<bool, Failure> {
    let request = DescribeTransactionsRequest::default()
        .with_transactional_ids(vec![TransactionalId(text(id))]);
    let not_found = [ResponseError::TransactionalIdNotFound.code()];

    let described = client.call_unless(&format!("describe {id}"), &not_found, |connection| {
        let response = connection.call(0, &request, CALL_TIMEOUT)?;
        Ok((first_entry(response.transaction_states)?.error_code, ()))
    })?;
    Ok(described.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_committed_record_is_read_once_and_an_aborted_one_never() {
        let outcomes = BTreeMap::from([
            ("committed".to_owned(), Outcome::Committed),
            ("aborted".to_owned(), Outcome::Aborted),
            ("unknown".to_owned(), Outcome::Unknown),
        ]);

        for (keys, is_correct) in [
            ("boundary committed", true),
            ("committed unknown", true),
            ("boundary", false),
            ("committed committed", false),
            ("committed aborted", false),
            ("committed earlier", false),
        ] {
            let records: Vec<Record> = keys
                .split(' ')
                .map(|key| Record::new(key, "value"))
                .collect();
            assert_eq!(
                check_visibility(&outcomes, &records).is_ok(),
                is_correct,
                "{keys}"
            );
        }
    }
}
