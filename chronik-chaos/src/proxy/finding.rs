//! What the proxy can find in an application, and the remedy in the terms of each client library.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::verdict::Outcome;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    Abandoned,
    WrittenTwice,
    Reordered,
    CommitPastFetch,
    Unprocessed,
    DirtyRead,
    Stalled,
    Crashed,
    Skipped,
    Resent,
    EarlyCommit,
    OffsetsOutsideTransaction,
    NoIdempotence,
    WeakAcks,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Severity {
    Safety,
    Liveness,
    Warning,
    Allowed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Library {
    Java,
    Librdkafka,
    FranzGo,
    KafkaPython,
    Aiokafka,
    Kafkajs,
    KafkaGo,
    Unknown,
}

/// One case of a finding, as it is shown and stored.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Finding {
    pub(super) name: Kind,
    pub(super) severity: Severity,
    pub(super) client: String,
    pub(super) library: Library,
    pub(super) record: Option<String>,
    pub(super) fault: Option<String>,
    pub(super) detail: String,
    pub(super) fix: String,
    /// The line of the history at which the case begins.
    pub(super) line: u64,
}

/// How one library spells the settings that matter.
struct Settings {
    idempotence: &'static str,
    retries: &'static str,
    acks: &'static str,
    commit: &'static str,
    offset_reset: &'static str,
    backoff: &'static str,
    isolation: &'static str,
}

impl Kind {
    pub(crate) fn name(self) -> String {
        let value = self.to_possible_value().expect("no variant is hidden");
        value.get_name().to_owned()
    }

    pub(super) fn severity(self) -> Severity {
        match self {
            Kind::Abandoned
            | Kind::WrittenTwice
            | Kind::Reordered
            | Kind::CommitPastFetch
            | Kind::Unprocessed
            | Kind::DirtyRead => Severity::Safety,
            Kind::Stalled | Kind::Crashed => Severity::Liveness,
            Kind::Skipped
            | Kind::Resent
            | Kind::EarlyCommit
            | Kind::OffsetsOutsideTransaction
            | Kind::NoIdempotence
            | Kind::WeakAcks => Severity::Warning,
        }
    }

    pub(super) fn meaning(self) -> &'static str {
        match self {
            Kind::Abandoned => "a record failed with a retriable error and was never sent again",
            Kind::WrittenTwice => "a retry was stored at a second offset",
            Kind::Reordered => "a retry was stored after a later record with its key",
            Kind::CommitPastFetch => {
                "a committed offset lies beyond everything that was delivered or asked for"
            }
            Kind::Stalled => "traffic did not resume after the faults",
            Kind::Crashed => "the application exited with an error",
            Kind::Skipped => "a consumer jumped over records",
            Kind::Resent => {
                "a record came again after a fault, but the application may have repeated it on purpose"
            }
            Kind::Unprocessed => {
                "a consumer moved past records that it never reported as processed"
            }
            Kind::DirtyRead => "a consumer read records of an aborted transaction",
            Kind::EarlyCommit => {
                "an offset was committed before its record was reported as processed"
            }
            Kind::OffsetsOutsideTransaction => {
                "the application writes in transactions, but commits its offsets outside them"
            }
            Kind::NoIdempotence => {
                "the broker could not recognize a batch that the proxy sent twice"
            }
            Kind::WeakAcks => "a producer does not wait for all in-sync replicas",
        }
    }

    pub(super) fn fix(self, library: Library) -> String {
        let Settings {
            idempotence,
            retries,
            acks,
            commit,
            offset_reset,
            backoff,
            isolation,
        } = library.settings();
        match self {
            Kind::Abandoned => {
                format!("{retries}; check the result of every send, and flush before exiting")
            }
            Kind::WrittenTwice | Kind::Reordered => {
                format!("{idempotence}, and leave retries to the library")
            }
            Kind::CommitPastFetch => {
                format!("commit the offset of the last processed record plus one: {commit}")
            }
            Kind::Stalled => format!(
                "keep polling and sending after an error, and keep {backoff} well below recover_max"
            ),
            Kind::Crashed => {
                format!("handle the error that application.log shows; for a failed send, {retries}")
            }
            Kind::Skipped => {
                format!("{offset_reset}, and do not seek forward after an error or a rebalance")
            }
            Kind::Resent => {
                format!("do not send again in the application: {idempotence}; {retries}")
            }
Kind::Unprocessed | Kind::EarlyCommit => format!("commit only what is processed, and resume from there: {commit}; report each record unbuffered, even an ignored one"),
Kind::DirtyRead => isolation.to_owned(),
Kind::OffsetsOutsideTransaction => "turn off automatic commits, and send the consumer's offsets to the transaction that holds their results".to_owned(),
Kind::NoIdempotence => idempotence.to_owned(),
            Kind::WeakAcks => acks.to_owned(),
        }
    }
}

impl Severity {
    pub(super) fn outcome(self) -> Outcome {
        match self {
            Severity::Safety => Outcome::Safety,
            Severity::Liveness => Outcome::Liveness,
            Severity::Warning | Severity::Allowed => Outcome::Pass,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Severity::Safety => "safety",
            Severity::Liveness => "liveness",
            Severity::Warning => "warning",
            Severity::Allowed => "allowed",
        }
    }
}

impl Library {
    /// Recognizes a library by the software name in its ApiVersions request, or by its default client id.
    pub(super) fn recognize(name: &str) -> Library {
        // This comes first because `confluent-kafka-python` wraps librdkafka.
        if name.contains("rdkafka") || name.starts_with("confluent-kafka") {
            Library::Librdkafka
        } else if name.starts_with("apache-kafka-java") {
            Library::Java
        } else if name.starts_with("kgo") {
            Library::FranzGo
        } else if name.starts_with("kafka-python") {
            Library::KafkaPython
        } else if name.starts_with("aiokafka") {
            Library::Aiokafka
        } else if name.starts_with("kafkajs") {
            Library::Kafkajs
        } else if name.contains("segmentio/kafka-go") {
            Library::KafkaGo
        } else {
            Library::Unknown
        }
    }

    fn settings(self) -> Settings {
        match self {
            Library::Java => Settings {
                idempotence: "set enable.idempotence=true",
                retries: "leave retries at its default and set delivery.timeout.ms above the longest outage",
                acks: "set acks=all",
                commit: "call commitSync() without arguments after processing",
                offset_reset: "set auto.offset.reset=earliest",
                backoff: "retry.backoff.ms and reconnect.backoff.max.ms",
                isolation: "set isolation.level=read_committed",
            },
            Library::Librdkafka => Settings {
                retries: "leave retries at its default and set message.timeout.ms above the longest outage",
                commit: "set enable.auto.offset.store=false and store each message after processing it",
                ..Library::Java.settings()
            },
            Library::FranzGo => Settings {
                idempotence: "remove kgo.DisableIdempotentWrite()",
                retries: "remove kgo.RecordRetries and set kgo.RecordDeliveryTimeout above the longest outage",
                acks: "use kgo.RequiredAcks(kgo.AllISRAcks())",
                commit: "call CommitRecords with the processed records",
                offset_reset: "use kgo.ConsumeResetOffset(kgo.NewOffset().AtStart())",
                backoff: "kgo.RetryBackoffFn",
                isolation: "use kgo.FetchIsolationLevel(kgo.ReadCommitted())",
            },
            Library::KafkaPython => Settings {
                idempotence: "pass enable_idempotence=True (kafka-python 2.2 or later)",
                retries: "raise retries and set delivery_timeout_ms above the longest outage",
                acks: "pass acks='all'",
                commit: "call commit() without arguments after processing",
                offset_reset: "pass auto_offset_reset='earliest'",
                backoff: "retry_backoff_ms and reconnect_backoff_max_ms",
                isolation: "pass isolation_level='read_committed'",
            },
            Library::Aiokafka => Settings {
                idempotence: "pass enable_idempotence=True",
                retries: "pass enable_idempotence=True, with which batches do not expire",
                backoff: "retry_backoff_ms",
                ..Library::KafkaPython.settings()
            },
            Library::Kafkajs => Settings {
                idempotence: "create the producer with idempotent: true, await each send",
                retries: "raise retry.retries",
                acks: "send with acks: -1",
                commit: "await the work inside eachMessage, and let the library commit",
                offset_reset: "subscribe with fromBeginning: true",
                backoff: "retry.maxRetryTime",
                isolation: "remove readUncommitted: true",
            },
            Library::KafkaGo => Settings {
                idempotence: "use a library with an idempotent producer, which kafka-go's Writer is not",
                retries: "raise MaxAttempts",
                acks: "set RequiredAcks: kafka.RequireAll",
                commit: "call FetchMessage, and CommitMessages after processing",
                offset_reset: "set StartOffset: kafka.FirstOffset",
                backoff: "WriteBackoffMax and ReadBackoffMax",
                isolation: "read with the isolation level read_committed, in a library that drops aborted records",
            },
            Library::Unknown => Settings {
                idempotence: "turn on the idempotent producer (usually enable.idempotence=true)",
                retries: "allow retries for longer than the longest outage (usually retries and delivery.timeout.ms)",
                commit: "let the library compute that offset",
                ..Library::Java.settings()
            },
        }
    }
}
