//! Classifies the result of a send by whether its records were written.

use crate::contract::Contract;
use crate::history::{Attempt, AttemptResult, KafkaError, Outcome, SendEnd};

/// Returns the outcome of a whole send, recomputed from its attempts so that the current rules apply to an old history.
pub fn classify(end: &SendEnd, contract: Contract) -> Outcome {
    if end.attempts.is_empty() {
        return end.outcome;
    }

    let classes = || {
        end.attempts
            .iter()
            .map(|attempt| classify_result(attempt.result, contract))
    };
    if classes().any(|class| class == Outcome::Ok) {
        Outcome::Ok
    } else if classes().any(|class| class == Outcome::Info) {
        // A definite rejection of a retry says nothing about the previous attempt.
        Outcome::Info
    } else {
        Outcome::Fail
    }
}

/// Returns the outcome that one attempt implies for the batch.
pub fn classify_result(result: AttemptResult, contract: Contract) -> Outcome {
    use KafkaError as Kafka;
    match result {
        AttemptResult::Ok => Outcome::Ok,
        AttemptResult::NotSent => Outcome::Fail,
        AttemptResult::Timeout | AttemptResult::Disconnected => Outcome::Info,
        AttemptResult::Error(error) => match error {
            // The broker has the batch already: it is an acknowledgement whose offset is not known.
            Kafka::DuplicateSequence => Outcome::Ok,
            Kafka::MessageTooLarge
            | Kafka::InvalidTopic
            | Kafka::UnknownTopicOrPartition
            | Kafka::TopicAuthorizationFailed
            | Kafka::ClusterAuthorizationFailed
            | Kafka::TransactionalIdAuthorizationFailed
            | Kafka::InvalidRecord
            | Kafka::UnsupportedVersion
            | Kafka::UnsupportedForMessageFormat
            | Kafka::UnsupportedCompressionType
            | Kafka::InvalidProducerEpoch
            | Kafka::ProducerFenced
            | Kafka::OutOfOrderSequence
            | Kafka::NotEnoughReplicas => Outcome::Fail,
            Kafka::NotLeaderOrFollower if contract.not_leader_means_never_written() => {
                Outcome::Fail
            }
            Kafka::NotLeaderOrFollower
            | Kafka::NotEnoughReplicasAfterAppend
            | Kafka::RequestTimedOut
            | Kafka::UnknownServerError
            | Kafka::Other => Outcome::Info,
        },
    }
}

/// Returns how many times a batch may have been appended: once for each attempt that could have reached a log.
pub fn possible_copies(attempts: &[Attempt], contract: Contract) -> u32 {
    let written = attempts
        .iter()
        .filter(|attempt| classify_result(attempt.result, contract) != Outcome::Fail)
        .count();
    (written as u32).max(1)
}

/// Whether the error refuses a request of a transaction for good: INVALID_PRODUCER_EPOCH, INVALID_TXN_STATE,
/// INVALID_PRODUCER_ID_MAPPING, PRODUCER_FENCED or TRANSACTION_ABORTABLE.
pub fn refuses_transaction(code: i16) -> bool {
    matches!(code, 47..=49 | 90 | 120)
}

/// Returns the outcome of a commit or an abort from the error code of each attempt, `None` where no response came.
/// An error on a repeated request says nothing about the earlier ones.
pub fn classify_end_txn(codes: &[Option<i16>]) -> Outcome {
    match codes {
        [.., Some(0)] => Outcome::Ok,
        [] => Outcome::Fail,
        [Some(code)] if refuses_transaction(*code) => Outcome::Fail,
        _ => Outcome::Info,
    }
}

/// librdkafka's `rd_kafka_message_status`, for clients that hide their attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PersistedStatus {
    Persisted,
    NotPersisted,
    PossiblyPersisted,
}

impl From<PersistedStatus> for Outcome {
    fn from(status: PersistedStatus) -> Outcome {
        match status {
            PersistedStatus::Persisted => Outcome::Ok,
            PersistedStatus::NotPersisted => Outcome::Fail,
            PersistedStatus::PossiblyPersisted => Outcome::Info,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn class(names: &[&str], contract: Contract) -> Outcome {
        let attempts = names
            .iter()
            .map(|name| Attempt {
                node: None,
                result: AttemptResult::from_name(name),
                wire: None,
            })
            .collect();

        let end = SendEnd {
            op: 1,
            outcome: Outcome::Info,
            partition: None,
            offset: None,
            leader_epoch: None,
            node: None,
            attempts,
        };
        classify(&end, contract)
    }

    #[test]
    fn one_row_for_each_rule() {
        use Outcome::{Fail, Info, Ok};

        let rows: &[(&[&str], Outcome, Outcome)] = &[
            // attempts, under Kafka's contract, under Chronik's
            (&["OK"], Ok, Ok),
            (&["TIMEOUT", "OK"], Ok, Ok),
            (&["TIMEOUT", "DUPLICATE_SEQUENCE_NUMBER"], Ok, Ok),
            (&["NOT_SENT"], Fail, Fail),
            (&["NOT_SENT", "MESSAGE_TOO_LARGE"], Fail, Fail),
            (&["NOT_ENOUGH_REPLICAS"], Fail, Fail),
            (&["NOT_ENOUGH_REPLICAS_AFTER_APPEND"], Info, Info),
            (&["DISCONNECTED"], Info, Info),
            (&["REQUEST_TIMED_OUT"], Info, Info),
            (&["UNKNOWN_SERVER_ERROR"], Info, Info),
            (&["SOMETHING_NEW"], Info, Info),
            (&["NOT_LEADER_OR_FOLLOWER"], Info, Fail),
            (&["NOT_LEADER", "OK"], Ok, Ok),
            // The second response is definite, but the first attempt is still indeterminate.
            (&["TIMEOUT", "OUT_OF_ORDER_SEQUENCE_NUMBER"], Info, Info),
        ];

        for (names, kafka, chronik) in rows {
            assert_eq!(
                class(names, Contract::Kafka),
                *kafka,
                "{names:?} under Kafka"
            );
            assert_eq!(
                class(names, Contract::Chronik),
                *chronik,
                "{names:?} under Chronik"
            );
        }
    }

    #[test]
    fn an_error_on_a_repeated_commit_is_an_unknown_outcome() {
        assert_eq!(classify_end_txn(&[Some(90)]), Outcome::Fail);
        assert_eq!(classify_end_txn(&[None, Some(90)]), Outcome::Info);
        assert_eq!(classify_end_txn(&[Some(16), Some(48)]), Outcome::Info);
        assert_eq!(classify_end_txn(&[Some(15)]), Outcome::Info);
        assert_eq!(classify_end_txn(&[None, Some(0)]), Outcome::Ok);
    }

    #[test]
    fn without_attempts_the_client_outcome_applies() {
        assert_eq!(class(&[], Contract::Kafka), Outcome::Info);
    }

    #[test]
    fn only_attempts_that_may_have_been_written_make_copies() {
        let attempts: Vec<Attempt> = ["NOT_SENT", "TIMEOUT", "OK"]
            .iter()
            .map(|name| Attempt {
                node: None,
                result: AttemptResult::from_name(name),
                wire: None,
            })
            .collect();
        assert_eq!(possible_copies(&attempts, Contract::Kafka), 2);
        assert_eq!(possible_copies(&[], Contract::Kafka), 1);
    }
}
