//! The I/O-free core of Chronik: Raft groups, partition logs, the catalog and consumer groups as state machines.
//!
//! Nothing here uses a clock, a socket, a file or a thread. Events and the time come in as values, actions go out, and
//! the owner of the I/O executes them in order. This makes every distributed bug reproducible as a script.
//!
//! - [`ids`]: identifiers of nodes, Raft groups, topics and partitions.
//! - [`raft`]: one Raft group: `step(event) -> actions`.
//! - [`election`]: when a node campaigns, steps down and transfers leadership.
//! - [`hibernation`]: which Raft groups a tick visits, and the digests of their leaders that nodes compare.
//! - [`partition`]: what a Kafka partition adds to a Raft group: offsets, epochs, producers, transactions.
//! - [`catalog`]: the replicated state of the metadata group: topics, placement, configs, producer ids.
//! - [`feature`]: feature levels, and what each one adds.
//! - [`fetch_session`]: which partitions an incremental fetch reads, and which its response includes.
//! - [`compaction`]: which records a log keeps of each key.
//! - [`coordinator`]: the interface of a state machine that is kept in an internal topic.
//! - [`consumer_group`]: the group coordinator, for the classic and the consumer protocol.
//! - [`deletion`]: whether a node may delete now, judged by its catalog and its clock.
//! - [`discovery`]: the addresses of members, and when nodes found through DNS form a cluster.
//! - [`plan`]: replica placement, and the steps from a Raft group's current membership to its target.
//! - [`membership`]: when a reassignment is complete, when a replica is destroyed, and when a node may not vote.
//! - [`pool`]: how much of a shared pool each tenant holds, and its fair share.
//! - [`budget`]: which requests get memory from a budget that all users share, and which wait.
//! - [`repair`]: how a damaged replica is repaired, and which entries of its peers it may take.
//! - [`security`]: users, ACLs, roles and quotas, and the decisions that follow from them.
//! - [`shard`]: which shard owns a Raft group, and the order in which shards write to their common WAL.
//! - [`throttle`]: token buckets, for reassignments and for the rate limits of clients.
//! - [`tier`]: the manifest of a partition's objects in the bucket, and what its leader uploads and deletes.
//! - [`time`]: the monotonic time that the owner of the I/O passes in.
//! - [`transaction`]: the messages between a transaction coordinator and the leaders of partitions.
//! - [`transaction_coordinator`]: gives out producer epochs, and decides the outcome of transactions.
//! - [`wire`]: the small bounded reader and writer that the disk formats above share.

pub mod budget;
pub mod buffers;
pub mod catalog;
pub mod compaction;
pub mod consumer_group;
pub mod coordinator;
pub mod deletion;
pub mod discovery;
pub mod election;
pub mod feature;
pub mod fetch_session;
pub mod hibernation;
pub mod ids;
pub mod lane;
pub mod membership;
pub mod partition;
pub mod plan;
pub mod pool;
pub mod raft;
pub mod repair;
pub mod security;
pub mod shard;
pub mod throttle;
pub mod tier;
pub mod time;
pub mod transaction;
pub mod transaction_coordinator;
pub mod wire;
