//! The labels: closed lists, so that a series is found by its position.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::ApiKey;

use crate::telemetry::traces::ErrorName;

/// A label whose values are known when the program is compiled.
pub trait Label: Copy {
    /// Its name.
    const NAME: &'static str;

    /// How many values it has.
    const COUNT: usize;

    /// Most values never occur, so series without a count are left out.
    const IS_SPARSE: bool = false;

    /// The position of this value, below [`Label::COUNT`].
    fn position(self) -> usize;

    /// The value at a position, as text.
    fn text(position: usize) -> String;
}

macro_rules! labels {
    ($(
        $(#[doc = $help:literal])+
        $Label:ident = $name:literal {
            $($(#[doc = $value_help:literal])+ $Value:ident = $text:literal,)+
        }
    )+) => {$(
        $(#[doc = $help])+
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $Label {
            $($(#[doc = $value_help])+ $Value,)+
        }

        impl Label for $Label {
            const NAME: &'static str = $name;
            const COUNT: usize = [$($text),+].len();

            fn position(self) -> usize {
                self as usize
            }

            fn text(position: usize) -> String {
                [$($text),+][position].to_owned()
            }
        }
    )+};
}

labels! {
    /// Where a produce request spends its time.
    ProducePhase = "phase" {
        /// Decoding and checking.
        Check = "check",
        /// Waiting for the shard's thread.
        Queue = "queue",
        /// Until the leader has the batch on its disk. Replication runs meanwhile.
        Fsync = "fsync",
        /// The rest: waiting for followers after the leader's fsync, and for the coordinator at the start of a transaction.
        Followers = "followers",
        /// From the request's last byte to its response.
        Total = "total",
    }

    /// Where a fetch spends its time.
    FetchPhase = "phase" {
        /// Finding out where the records are.
        Plan = "plan",
        /// Waiting for records to exist.
        Wait = "wait",
        /// Reading files.
        Read = "read",
        /// The last plan and the read together: the time of a fetch without its wait for records.
        Serve = "serve",
        /// From the request's last byte to its response.
        Total = "total",
    }

    /// Where the creation of a topic spends its time.
    TopicPhase = "phase" {
        /// Until the catalog holds the topic durably.
        Commit = "commit",
        /// Until every partition has a leader, too.
        Total = "total",
    }

    /// Why a client's connection was closed.
    Closing = "reason" {
        /// The client closed the connection.
        Client = "client",
        /// Too many connections.
        Rejected = "rejected",
        /// The client's address exceeded its `connection_creation_rate`.
        ConnectionRate = "connection_rate",
        /// The client's user already had its `max_connections`.
        UserConnections = "max_connections",
        /// Its first produce request would have timed out behind those of other new connections with its `producer_byte_rate`.
        ProducerQuota = "producer_quota",
        /// A trusted proxy did not begin with a valid PROXY header.
        ProxyHeader = "proxy_header",
        /// The TLS handshake failed, or never began.
        Handshake = "tls_handshake",
        /// The login was refused, or not completed in time.
        Unauthenticated = "unauthenticated",
        /// The client sent a request after the end of its SASL session.
        SessionExpired = "session_expired",
        /// The client's user was deleted, or its certificate is no longer trusted.
        Revoked = "revoked",
        /// The node could not authenticate or authorize in time: it is catching up, or limits logins.
        AuthUnavailable = "auth_unavailable",
        /// Nothing was sent for too long.
        Idle = "idle",
        /// A malformed frame, header or body.
        Malformed = "malformed",
        /// An API or version this node does not serve.
        Unsupported = "unsupported",
        /// The client does not read its responses.
        SlowReader = "slow_reader",
        /// The client held request memory without making progress while other requests waited for it.
        RequestMemory = "request_memory",
        /// A request needed more working memory than the limit, or than was free.
        RequestCost = "request_cost",
        /// A produce with acks=0 failed, which cannot be signaled in any other way.
        Unacknowledged = "unacknowledged",
        /// An EndTxn came on a connection that the producer may have abandoned.
        StaleEndTxn = "stale_end_txn",
        /// The node is isolated from its cluster or still starting, and the request needs current metadata.
        CutOff = "isolated",
        /// The node stops.
        Stopping = "stopping",
        /// An error of the network.
        Network = "network",
    }

    /// Why a node deletes nothing.
    PauseCause = "cause" {
        /// Its catalog is not confirmed as current.
        Catalog = "catalog",
        /// Its clock disagrees with most other nodes, or cannot be compared with theirs.
        Clock = "clock",
    }

    /// A bounded resource that all clients share.
    Pool = "pool" {
        /// Bytes of the members of consumer groups, in one partition of `__consumer_offsets`.
        GroupMembers = "group_members",
        /// Bytes of consumer groups and their committed offsets, in one such partition.
        GroupOffsets = "group_offsets",
        /// Bytes of transactional ids, in one partition of `__transaction_state`.
        TransactionalIds = "transactional_ids",
        /// Partitions in the fetch sessions of a node.
        FetchSessions = "fetch_sessions",
        /// Events in the audit queue of a node.
        AuditEvents = "audit_events",
        /// Bytes of the topics and configs in the cluster's metadata.
        Catalog = "catalog",
        /// Partitions of the cluster, without those of internal topics.
        Partitions = "partitions",
        /// Open transactions with offsets in one partition of `__consumer_offsets`.
        OpenTransactions = "open_transactions",
        /// Idempotent producers that the replicas of a node remember.
        Producers = "producers",
    }

    /// Why a transaction was aborted.
    AbortCause = "cause" {
        /// Its producer asked for it.
        Client = "client",
        /// It was open for longer than its timeout.
        Timeout = "timeout",
        /// A producer initialized the same transactional id.
        Fenced = "fenced",
        /// An operator asked for it.
        Operator = "operator",
    }

    /// One of the node's listening ports.
    Listener = "listener" {
        /// All Kafka listeners.
        Kafka = "kafka",
        /// `admin.listen`.
        Admin = "admin",
        /// `peer.listen`.
        Peer = "peer",
    }

    /// A client quota, or `limits.metadata_changes`.
    QuotaKind = "quota" {
        /// Bytes of produce requests.
        ProducerByteRate = "producer_byte_rate",
        /// Bytes of fetched records.
        ConsumerByteRate = "consumer_byte_rate",
        /// Processing time.
        RequestPercentage = "request_percentage",
        /// Partitions created and deleted.
        ControllerMutationRate = "controller_mutation_rate",
        /// New connections.
        ConnectionCreationRate = "connection_creation_rate",
        /// Changes of the catalog.
        MetadataChanges = "metadata_changes",
        /// Bytes of produce requests, while moves to cold files cannot keep up.
        WalBacklog = "wal_backlog",
    }

    /// What the peer port refused.
    PeerRefusal = "kind" {
        /// A connection whose sender has another cluster, a wrong id, or TLS where there is none.
        Connection = "connection",
        /// A frame of Raft messages.
        Messages = "messages",
        /// A frame that is larger than a node receives.
        OversizedFrame = "oversized_frame",
        /// A proposal, a forwarded admin request or any other request.
        Request = "request",
    }

    /// Which way bytes go.
    Direction = "direction" {
        /// To this node.
        In = "in",
        /// From this node.
        Out = "out",
    }

    /// The kind of a request to the bucket.
    BucketOperation = "operation" {
        /// An upload.
        Put = "put",
        /// A download of a range.
        Get = "get",
        /// A listing, with all its pages.
        List = "list",
        /// A deletion.
        Delete = "delete",
    }

    /// Why a shard turns to one of its Raft groups.
    Visit = "cause" {
        /// A request, a message, a completed write or an election; once per group and cycle.
        Event = "event",
        /// The Raft tick.
        Tick = "tick",
        /// Periodic work on a group that has changed, or whose turn it is in a slow pass.
        Maintenance = "maintenance",
        /// An iteration over all groups of the shard.
        Scan = "scan",
    }

    /// The kind of event that a shard handles.
    EventKind = "kind" {
        /// Batches to append.
        Append = "append",
        /// Records to find.
        Read = "read",
        /// A position to look up.
        Find = "offset_lookup",
        /// The node joined a cluster.
        Membership = "join",
        /// Messages of other nodes.
        Peer = "peer",
        /// A node became alive or suspected.
        Liveness = "liveness",
        /// Leader and ISR updates from another node.
        LeaderAndIsr = "leader_update",
        /// Compaction progress reported by another node.
        Clean = "compaction_progress",
        /// The result of a compaction pass.
        CompactionPass = "compaction_pass",
        /// A step in the repair of a damaged replica, on this node or another.
        Repair = "repair",
        /// A step of tiered storage or of a backup.
        Tier = "tier",
        /// Responses of transaction coordinators.
        Enlisted = "enlisted",
        /// Entries read from disk for another node.
        Fetched = "catch_up_read",
        /// A change of the catalog.
        Propose = "propose",
        /// A producer id to hand out.
        ProducerId = "producer_id",
        /// Records to remove.
        Trim = "trim",
        /// Partitions to describe.
        Describe = "describe",
        /// An inspection of all Raft groups for operators.
        Inspect = "inspect",
        /// A leadership transfer requested by an operator.
        Transfer = "transfer",
        /// Producers to list.
        Producers = "producers",
        /// A state to store in place of records.
        KeepState = "store_state",
        /// A request for such a stored state.
        KeptState = "load_state",
        /// A WAL event: records became durable, a segment was sealed, or a checkpoint completed.
        Log = "log",
        /// Leadership is handed off to other nodes.
        LeaderHandoff = "leader_handoff",
        /// The node stops.
        Stop = "stop",
    }

    /// A bounded queue.
    Queue = "queue" {
        /// Events for a shard.
        Shard = "shard",
        /// Tasks for the log's writer.
        Wal = "wal",
        /// Calls for the group and transaction coordinators.
        Coordinator = "coordinator",
    }

    /// An operation that is awaited with a timeout.
    Operation = "operation" {
        /// Reading records from the log's files.
        LogRead = "log_read",
        /// An append to be durable and committed.
        Commit = "commit",
        /// The rest of a request that began to arrive.
        RequestRead = "request_read",
        /// A starting node to catch up with the metadata log, for a Kafka request.
        CatalogCatchUp = "catalog_catch_up",
        /// A client to read a response.
        ResponseWrite = "response_write",
        /// Work in progress to end at shutdown.
        Drain = "drain",
        /// A write to the log to become durable.
        WalSync = "wal_sync",
        /// Another node to respond to a request.
        PeerCall = "peer_call",
    }

    /// Series whose number is limited by the configuration.
    SeriesKind = "kind" {
        /// One set per topic.
        Topic = "topic",
        /// One set per partition.
        Partition = "partition",
        /// One set per consumer group and topic.
        ConsumerLag = "consumer_lag",
        /// One per consumer group.
        ConsumerStatus = "consumer_status",
    }

    /// Why entries move to cold files.
    MoveCause = "rule" {
        /// The segments hold too many dead bytes.
        Waste = "waste",
        /// Small batches are behind `wal.keep_bytes`.
        SmallBatches = "small_batches",
        /// The index is near `wal.index_bytes`.
        Memory = "memory",
        /// Compaction or a repair needs them there.
        Requested = "requested",
        /// Their segments may hold deleted records, and half of `wal.erase_within` has passed.
        Erasure = "erasure",
    }

    /// What a segment file is.
    SegmentState = "state" {
        /// Written to, or scanned at the next start.
        Open = "open",
        /// Full and indexed.
        Sealed = "sealed",
        /// Spare and ready.
        Pool = "pool",
    }
}

/// A Kafka error code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ErrorNumber(pub i16);

/// Another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerNode(pub u64);

/// One of the shards of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardNumber(pub usize);

/// The version of this program, the only one it knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version;

impl ErrorNumber {
    /// The errors that indicate a problem of the cluster. They are exposed from zero, so that `rate()` sees the first one.
    pub(super) const SERVER_SIDE: [ErrorNumber; 8] = [
        ErrorNumber(-1), // UNKNOWN_SERVER_ERROR
        ErrorNumber(5),  // LEADER_NOT_AVAILABLE
        ErrorNumber(6),  // NOT_LEADER_OR_FOLLOWER
        ErrorNumber(7),  // REQUEST_TIMED_OUT
        ErrorNumber(15), // COORDINATOR_NOT_AVAILABLE
        ErrorNumber(19), // NOT_ENOUGH_REPLICAS
        ErrorNumber(41), // NOT_CONTROLLER
        ErrorNumber(56), // KAFKA_STORAGE_ERROR
    ];
}

impl Label for ErrorNumber {
    const NAME: &'static str = "error";
    const COUNT: usize = 256;
    const IS_SPARSE: bool = true;

    fn position(self) -> usize {
        // Kafka's numbers start at -1; what lies outside of today's range shares the last series.
        usize::try_from(i32::from(self.0) + 1)
            .map_or(Self::COUNT - 1, |position| position.min(Self::COUNT - 1))
    }

    fn text(position: usize) -> String {
        let code = position as i16 - 1;
        match ResponseError::try_from_code(code) {
            _ if position == Self::COUNT - 1 => "other".to_owned(),
            None | Some(ResponseError::Unknown(_)) => code.to_string(),
            Some(error) => ErrorName(&error).to_string(),
        }
    }
}

impl Label for ShardNumber {
    const NAME: &'static str = "shard";
    const COUNT: usize = chronik_core::shard::MAX_SHARDS;
    const IS_SPARSE: bool = true;

    fn position(self) -> usize {
        self.0
    }

    fn text(position: usize) -> String {
        position.to_string()
    }
}

impl Label for PeerNode {
    const NAME: &'static str = "peer";
    const COUNT: usize = 64;
    const IS_SPARSE: bool = true;

    fn position(self) -> usize {
        // Nodes are numbered from one upwards; the few with a large number share the last series.
        usize::try_from(self.0).map_or(Self::COUNT - 1, |id| id.min(Self::COUNT - 1))
    }

    fn text(position: usize) -> String {
        match position {
            last if last == Self::COUNT - 1 => "other".to_owned(),
            position => position.to_string(),
        }
    }
}

impl Label for Version {
    const NAME: &'static str = "version";
    const COUNT: usize = 1;

    fn position(self) -> usize {
        0
    }

    fn text(_position: usize) -> String {
        crate::telemetry::reported_version()
    }
}

impl Label for ApiKey {
    const NAME: &'static str = "api";
    const COUNT: usize = 128;
    const IS_SPARSE: bool = true;

    fn position(self) -> usize {
        usize::try_from(self as i16).map_or(Self::COUNT - 1, |key| key.min(Self::COUNT - 1))
    }

    fn text(position: usize) -> String {
        let key = i16::try_from(position).unwrap_or(i16::MAX);
        Self::try_from(key).map_or_else(|()| format!("key_{key}"), |api| format!("{api:?}"))
    }
}
