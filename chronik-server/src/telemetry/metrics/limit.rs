//! The budgets, limits and quotas that can delay or refuse a client, each with what an operator can do about it.

use std::fmt::Display;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use chronik_admin::LogCode;
use tracing::{info, warn};

use super::Metrics;
use super::label::{Label, QuotaKind};
use super::series::{Counter, Series};

/// Minimum time between two log lines about one limit.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

macro_rules! limits {
    ($($Variant:ident = $name:literal, $advice:literal;)+) => {
        /// A budget, a limit or a quota that can delay or refuse a client.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Limit {
            $($Variant,)+
        }

        impl Limit {
            pub const ALL: &'static [Limit] = &[$(Limit::$Variant,)+];

            pub fn name(self) -> &'static str {
                match self {
                    $(Limit::$Variant => $name,)+
                }
            }

            /// Names the setting that raises the limit, or else says how to stay below it.
            pub fn advice(self) -> &'static str {
                match self {
                    $(Limit::$Variant => $advice,)+
                }
            }
        }
    };
}

limits! {
    RequestMemory = "request_memory", "raise `limits.queued_request_bytes`";
    WorkingMemory = "working_memory", "raise `limits.queued_request_bytes`";
    FetchMemory = "fetch_memory", "raise `limits.queued_request_bytes`";
    RequestSize = "request_size", "send smaller requests; for produce requests, raise `limits.max_request_bytes`";
    RequestCost = "request_cost", "name fewer things in one request; this limit has no setting";
    Decompression = "decompression", "raise `threads.decompression`";
    TimestampSearches = "timestamp_searches", "look up fewer offsets by timestamp at once; this limit has no setting";
    Connections = "connections", "raise `limits.connections`, and the limit of open files";
    ConnectionsPerAddress = "connections_per_address", "raise `limits.connections_per_address`";
    Logins = "logins", "correct the password, or raise `limits.failed_logins_per_address`";
    ShardQueue = "shard_queue", "reduce the load on the node, or raise `node.shards`";
    CoordinatorQueue = "coordinator_queue", "commit less often, or add nodes; this limit has no setting";
    WalBacklog = "wal_backlog", "moves to cold files cannot keep up; produce less, or use a faster disk";
    MetadataChanges = "metadata_changes", "raise `limits.metadata_changes`";
    Producers = "producers", "reuse producers, or raise `limits.producers`";
    FetchSessions = "fetch_sessions", "raise `limits.fetch_session_partitions`";
    GroupSize = "group_size", "raise `group.max_size`";
    GroupMembers = "group_members", "raise `group.max_members_bytes`";
    GroupOffsets = "group_offsets", "delete unused groups, or raise `group.max_offsets_bytes`";
    OpenTransactions = "open_transactions", "see `chronikctl txn list`; this limit has no setting";
    TransactionalIds = "transactional_ids", "see `chronikctl txn list`, or raise `transaction.max_state_bytes`";
    Partitions = "partitions", "delete unused topics, or raise `cluster.max_partitions` or the quota `max_partitions`";
    Catalog = "catalog", "delete unused topics and configs; this limit has no setting";
    AuditEvents = "audit_events", "check the disk of `audit.file`, or the reader of the node's log";
    MaxConnections = "max_connections", "raise that quota; `chronikctl quota list` shows for whom it is set";
    ProducerByteRate = "producer_byte_rate", "raise that quota; `chronikctl quota list` shows for whom it is set";
    ConsumerByteRate = "consumer_byte_rate", "raise that quota; `chronikctl quota list` shows for whom it is set";
    RequestPercentage = "request_percentage", "raise that quota; `chronikctl quota list` shows for whom it is set";
    ControllerMutationRate = "controller_mutation_rate", "raise that quota; `chronikctl quota list` shows for whom it is set";
    ConnectionCreationRate = "connection_creation_rate", "raise that quota; `chronikctl quota list` shows for whom it is set";
}

/// Counts how often one limit was reached, and remembers when that was last logged.
#[derive(Debug, Default)]
pub struct LimitCounter {
    count: Counter,
    logged_at: Mutex<Option<Instant>>,
}

/// Counts that a limit has delayed or refused a client, and logs that at most once a minute for each limit. `source`
/// describes the client, as far as the caller knows it.
pub fn report_limit(metrics: &Metrics, limit: Limit, source: impl Display) {
    let counter = metrics.kafka.limited.at(limit);
    counter.count.increment();
    if !counter.may_log() {
        return;
    }

    let name = limit.name();
    let advice = limit.advice();
    if limit.is_rate_quota() {
        info!(%source, "a client was delayed or refused by the quota `{name}`; {advice}");
    } else {
        warn!(code = LogCode::LimitReached.name(), %source, "a client was delayed or refused by the limit `{name}`; {advice}");
    }
}

impl Limit {
    /// An operator sets such a quota in order to delay clients, so the delay is no reason for a warning.
    fn is_rate_quota(self) -> bool {
        matches!(
            self,
            Limit::ProducerByteRate
                | Limit::ConsumerByteRate
                | Limit::RequestPercentage
                | Limit::ControllerMutationRate
                | Limit::ConnectionCreationRate
        )
    }
}

impl From<QuotaKind> for Limit {
    fn from(kind: QuotaKind) -> Limit {
        match kind {
            QuotaKind::ProducerByteRate => Limit::ProducerByteRate,
            QuotaKind::ConsumerByteRate => Limit::ConsumerByteRate,
            QuotaKind::RequestPercentage => Limit::RequestPercentage,
            QuotaKind::ControllerMutationRate => Limit::ControllerMutationRate,
            QuotaKind::ConnectionCreationRate => Limit::ConnectionCreationRate,
            QuotaKind::MetadataChanges => Limit::MetadataChanges,
            QuotaKind::WalBacklog => Limit::WalBacklog,
        }
    }
}

impl Label for Limit {
    const NAME: &'static str = "limit";
    const COUNT: usize = Limit::ALL.len();

    fn position(self) -> usize {
        self as usize
    }

    fn text(position: usize) -> String {
        Limit::ALL[position].name().to_owned()
    }
}

impl LimitCounter {
    fn may_log(&self) -> bool {
        let logged_at = self.logged_at.lock();
        let mut logged_at = logged_at.unwrap_or_else(PoisonError::into_inner);
        let is_due = logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL);
        if is_due {
            *logged_at = Some(Instant::now());
        }
        is_due
    }
}

impl Series for LimitCounter {
    fn kind(&self) -> &'static str {
        self.count.kind()
    }

    fn is_untouched(&self) -> bool {
        self.count.is_untouched()
    }

    fn render(&self, name: &str, labels: &str, text: &mut String) {
        self.count.render(name, labels, text);
    }
}
