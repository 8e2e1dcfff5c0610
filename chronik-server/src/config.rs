//! Every server setting, defined once: parser, defaults, help, explanation and reference are generated from this table.
//!
//! A flag overrides the environment, the environment the file, and the file the default. This is the only module that
//! reads the environment.

mod bucket_url;
mod check;
pub(crate) mod definition;
pub mod docs;
mod file;
pub(crate) mod layers;
mod memory;
pub(crate) mod nearest;
mod security;
mod threads;
pub(crate) mod value;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use chronik_core::catalog::SecurityProtocol;
use chronik_security::Mechanism;
use chronik_security::tls::ClientAuth;
use ipnet::IpNet;

use crate::chaos;
use definition::{config_section, config_table};

pub(crate) use bucket_url::Provider;
pub use bucket_url::{BucketUrl, ServerUrl};
pub use definition::{Definition, Mutability, Section};
pub use layers::{ConfigError, Loaded, Origin, Problem, Setting, Sources};
pub(crate) use memory::read_machine_memory;
pub use security::{
    ADMIN_PORT, AdminTls, FreeText, InitialAuthorization, JwksSource, KafkaListener, PEER_PORT,
    PeerIdentity, PeerTls, Principals, TlsMode, UnsecuredPort,
};
pub use threads::{ThreadCounts, usable_cores};
pub use value::{
    AutoRebalance, Bootstrap, CollectorUrl, DiscoveryMode, Endpoint, IoMode, LogFilter, LogFormat,
    PartitionSeries, Peer, Size, SnapshotCompression, TopicPattern, ValueError,
};

config_table! {
    /// Identity and data directory of this node.
    node: Node {
        /// Id of this node, unique in its cluster; a data directory that belongs to another id is rejected. `"ordinal"` takes the number that ends the host name, 2 on `chronik-2.example`.
        id: u32 = "1", range "0" to "2147483647", change Immutable;
        /// Rack or zone of this node, reported to clients so that they can fetch from a nearby replica; empty means none.
        rack: Option<String> = "", change Restart;
        /// Directory for all data of this node; it is created if missing and locked while in use.
        data_dir: PathBuf = "./chronik-data", change Restart;
        /// Whether a small watchdog process monitors a node of a cluster: if the node freezes (stopped, traced, dumping core), the watchdog closes its client connections after `peer.failure_timeout`, so that clients move to the new leaders.
        watchdog: bool = "true", change Restart;
        /// Threads that run the partitions, each its own share of them; empty means one up to seven cores, then one per four cores, at most 16. Nothing on disk depends on it, and nodes may differ.
        shards: Option<u32> = "", range "1" to "16", change Restart;
    }

    /// The number of threads for each kind of work. The log shows the result at start; see docs/tuning.md.
    threads: Threads {
        /// Number of cores from which all defaults are derived; empty means the lower of the process's CPU affinity and its cgroup's CPU limit. Set it if the node shares its host and has no such limit.
        cores: Option<u32> = "", range "1" to "1024", change Restart;
        /// Threads that serve Kafka and admin connections; empty means one per two cores, from 2 to 64.
        workers: Option<u32> = "", range "1" to "1024", change Restart;
        /// Threads that read files for consumers and do other blocking work; empty means one per core, from 4 to 64.
        blocking: Option<u32> = "", range "4" to "1024", change Restart;
        /// Threads that validate compressed batches of up to 2MiB; empty means one per two cores, from 2 to 32. For every eight there is one more for larger batches, which can take 128MiB of memory. ListOffsets has as many again.
        decompression: Option<u32> = "", range "1" to "256", change Restart;
        /// Threads that send and receive records between nodes; empty means one per four cores, from 1 to 16. Heartbeats and votes have a thread of their own.
        replication: Option<u32> = "", range "1" to "256", change Restart;
        /// Threads that read the log for lagging followers; empty means one per four cores, from 1 to 16. Throttled reads have as many again.
        catch_up: Option<u32> = "", range "1" to "256", change Restart;
    }

    /// The listener for Kafka clients that is named `default`; `[listener.NAME]` adds others.
    kafka: Kafka {
        /// Whether this listener exists. Turn it off once all clients use a `[listener.NAME]`.
        enabled: bool = "true", change Restart;
        /// Address on which Kafka clients are served; port 0 selects a free port.
        listen: Endpoint = "127.0.0.1:9092", change Restart;
        /// Address advertised to clients; empty means the listening address. It must be reachable by clients.
        advertised: Option<Endpoint> = "", change Restart;
        /// How clients connect, like their `security.protocol`: `ssl` is TLS with the files of `[tls]`, and `sasl_` adds a login.
        protocol: SecurityProtocol = "plaintext", change Restart;
        /// SASL mechanisms that a `sasl_` protocol offers: `SCRAM-SHA-256`, `SCRAM-SHA-512`, `PLAIN` and `OAUTHBEARER`.
        mechanisms: Vec<Mechanism> = "SCRAM-SHA-256,SCRAM-SHA-512", change Restart;
        /// Whether a TLS client presents a certificate of `tls.ca`. Its subject is the principal, unless the client also logs in with SASL.
        client_auth: ClientAuth = "none", change Restart;
        /// Addresses or networks, like `10.0.0.0/28`, of load balancers that begin each connection with a header of the PROXY protocol, version 2. ACLs, limits and the audit log then use the client's address from that header. Other hosts connect without one.
        trusted_proxies: Vec<IpNet> = "", change Restart;
        /// Socket send buffer size per connection of every Kafka listener, which the kernel doubles for its own overhead; 0 leaves the size to the kernel. Larger buffers help on high-latency links, where a consumer receives at most one buffer per round trip.
        send_buffer_bytes: Size = "512KiB", range "0B" to "64MiB", change Restart;
    }

    /// The listener for other nodes, and failure detection.
    peer: PeerTransport {
        /// Address on which other nodes of the cluster are served; port 0 selects a free port.
        listen: Endpoint = "127.0.0.1:9192", change Restart;
        /// Address advertised to other nodes; empty means this node's entry in `cluster.peers`, or else the listening address, with the host of `kafka.advertised` in place of a wildcard.
        advertised: Option<Endpoint> = "", change Restart;
        /// Mutual TLS between nodes. `accept` serves TLS and plain text and dials in plain text, `prefer` serves both and dials with TLS, `require` uses only TLS; a running cluster takes these steps by rolling restarts. `auto` is `require` if the port has a certificate, and otherwise `off`.
        tls: PeerTls = "auto", change Restart;
        /// Which name a node's certificate must have. `node`: `node-ID.CLUSTERNAME.chronik`, so that no node can pose as another. `any-node`: all nodes may share one certificate for `node.CLUSTERNAME.chronik`.
        identity: PeerIdentity = "node", change Restart;
        /// Certificate chain of this port; empty means `tls.cert`.
        cert: Option<PathBuf> = "", change Restart;
        /// Private key of `peer.cert`.
        key: Option<PathBuf> = "", change Restart;
        /// Certificate authorities of the nodes; empty means `tls.ca`.
        ca: Option<PathBuf> = "", change Restart;
        /// Interval between the heartbeats that nodes send each other.
        heartbeat_interval: Duration = "200ms", range "10ms" to "10s", change Restart;
        /// Time without a heartbeat response from a node after which the Raft groups it leads elect another leader; at least three node heartbeats. A node whose disk stalls for that long transfers leadership by itself.
        failure_timeout: Duration = "1s", range "100ms" to "1m", change Restart;
        /// Replaces `peer.failure_timeout` for nodes in another zone, which are those with another `node.rack`; empty means no difference. Raft's election timeout must be at least as long.
        remote_failure_timeout: Option<Duration> = "", range "100ms" to "1m", change Restart;
        /// Time allowed for connecting to another node, which takes up to four round trips. A node is suspected after two failed attempts. If only the handshake is slow, later attempts get up to ten seconds.
        connect_timeout: Duration = "1s", range "100ms" to "10s", change Restart;
        /// Time allowed for a simple request to another node, such as a forwarded metadata change. Other requests have their own limits, which grow by as much as this exceeds one second.
        rpc_timeout: Duration = "1s", range "1s" to "10s", change Restart;
        /// Number of connections over which records are sent to each other node; a partition always uses the same one. Each carries at most 16MiB per round trip and queues up to 64MiB. Empty means one per four cores, from 1 to 4.
        bulk_lanes: Option<u32> = "", range "1" to "8", change Restart;
    }

    /// The admin listener.
    admin: Admin {
        /// Address of the admin API (gRPC, and HTTP as `/openapi.json` describes it), of `/metrics`, `/healthz` and `/readyz`; port 0 selects a free port.
        listen: Endpoint = "127.0.0.1:9292", change Restart;
        /// Address advertised to `chronikctl` and other callers; empty means the listening address, with the host advertised to Kafka clients in place of a wildcard.
        advertised: Option<Endpoint> = "", change Restart;
        /// TLS on this port. Callers over TLS authenticate and need a role; callers in plain text are administrators. `accept` serves both, `require` only TLS. `auto` is `require` if the port has a certificate, and otherwise `off`.
        tls: AdminTls = "auto", change Restart;
        /// Certificate chain of this port; empty means `tls.cert`.
        cert: Option<PathBuf> = "", change Restart;
        /// Private key of `admin.cert`.
        key: Option<PathBuf> = "", change Restart;
        /// Certificate authorities of callers that authenticate with a certificate; empty means `tls.ca`.
        ca: Option<PathBuf> = "", change Restart;
        /// Whether `/metrics` is served over TLS without authentication; otherwise it needs the viewer role.
        metrics_open: bool = "false", change Restart;
    }

    /// PEM files for all ports that have none of their own. A change of their content takes effect within ten seconds, or at once on SIGHUP.
    tls: Tls {
        /// This node's certificate, followed by its intermediate authorities. It must contain the advertised host names.
        cert: Option<PathBuf> = "", change Restart;
        /// Private key of `tls.cert`, without a passphrase.
        key: Option<PathBuf> = "", change Restart;
        /// Certificate authorities that sign the certificates of nodes and clients; it holds two while one is being replaced.
        ca: Option<PathBuf> = "", change Restart;
        /// Certificate revocation lists. Connections with a certificate that becomes revoked are closed.
        crl: Option<PathBuf> = "", change Restart;
    }

    /// Principals and the first administrator; see docs/security.md.
    security: Security {
        /// Whether the node starts although a port that is not bound to loopback lacks TLS or authentication; the flag `--insecure` says the same. Any host that reaches such a port can read and destroy data.
        insecure: bool = "false", change Restart;
        /// Principals that bypass ACLs and have the admin role, like `User:admin` or `User:CN=admin,O=example`. With a certificate they also work without a quorum. `User:ANONYMOUS` applies only on Kafka listeners, and has no role.
        super_users: Principals = "", change Restart;
        /// File with one line `NAME:PASSWORD`: the first administrator of a new cluster, as a SCRAM user. It is read only until the cluster is formed, and can then be deleted.
        bootstrap_user_file: Option<PathBuf> = "", change Immutable;
        /// How the subject of a client's certificate becomes a user name, in the syntax of Kafka's `ssl.principal.mapping.rules`. `DEFAULT` keeps the whole subject; `RULE:^CN=([^,]+).*$/$1/` takes the common name.
        principal_mapping_rules: FreeText = "DEFAULT", change Restart;
        /// Authorization mode with which a new cluster is formed: `off`, `audit` (log what ACLs would deny) or `enforce`. `auto` is `enforce` if there is a super user or a bootstrap user, and otherwise `off`.
        initial_authorization: InitialAuthorization = "auto", change Immutable;
    }

    /// SASL logins of Kafka clients.
    sasl: Sasl {
        /// Time after which a client must log in again on its connection, like Kafka's `connections.max.reauth.ms`; `0s` means never. A token's expiry ends a session in either case.
        session_max: Duration = "0s", range "0s" to "365d", change Restart;
        /// Whether a `sasl_plaintext` listener may offer PLAIN, which then sends passwords unencrypted.
        allow_plain_without_tls: bool = "false", change Restart;
    }

    /// JSON Web Tokens, for OAUTHBEARER and the admin API. `jwks`, `issuer` and `audience` are set together.
    oauth: Oauth {
        /// The provider's public keys: a file, or an `https://` URL. The last good keys are kept while it cannot be read.
        jwks: Option<JwksSource> = "", change Restart;
        /// The value that a token's `iss` claim must have.
        issuer: Option<FreeText> = "", change Restart;
        /// The value that a token's `aud` claim must contain.
        audience: Option<FreeText> = "", change Restart;
        /// The claim that holds the user name.
        principal_claim: String = "sub", change Restart;
        /// The claim that lists the groups of a user, like `groups`. The ACLs of `Group:NAME` then apply to each member. Empty means that users have no groups.
        groups_claim: Option<String> = "", change Restart;
        /// Certificate authorities of the server of `oauth.jwks`; empty means those of the operating system.
        ca: Option<PathBuf> = "", change Restart;
    }

    /// The audit log: changes, denials, failed logins, downloads and reloads, one event per line.
    audit: Audit {
        /// File for the events, as JSON; empty means the node's log, under the target `audit` and regardless of `log.level`. `FILE.security` has a copy of the security changes, and `FILE.access` of the logins and denials; each of the three is rotated by itself.
        file: Option<PathBuf> = "", change Restart;
        /// Size at which the file is renamed to `FILE.1` and a new one is started.
        max_file_size: Size = "100MiB", range "4KiB" to "64GiB", change Restart;
        /// Number of renamed files that are kept.
        keep_files: u32 = "10", range "1" to "1000", change Restart;
        /// Whether allowed reads and writes of topics are recorded too, as one count per minute, principal, address and topic.
        data_requests: bool = "false", change Restart;
        /// Whether successful logins are recorded too, as one count per minute, principal, mechanism and address.
        logins: bool = "false", change Restart;
    }

    /// The cluster this node belongs to.
    cluster: Cluster {
        /// Id of the cluster; empty means that it is generated at bootstrap. If set, a data directory of another cluster is rejected, and the cluster bootstraps only once all its nodes are reachable.
        id: Option<String> = "", change Immutable;
        /// Name of the cluster in the certificates of its nodes, `node-ID.CLUSTERNAME.chronik`. Clusters that share a certificate authority need different names.
        name: String = "default", change Restart;
        /// Nodes of the cluster as `ID@HOST:PEERPORT`, this one included; empty means a single node, unless `cluster.join` or DNS names others. If every address differs from the stored one, the cluster was moved and the stored addresses are never dialed again.
        peers: Vec<Peer> = "", change Restart;
        /// Peer addresses of nodes of an existing cluster; one is enough. A node with this key never forms a new cluster: with an empty data directory it waits until it can join.
        join: Vec<Endpoint> = "", change Restart;
        /// Where the addresses of other nodes come from: `static` uses `cluster.peers` and `cluster.join`, `dns` the SRV records of `cluster.dns_service`.
        discovery: DiscoveryMode = "static", change Restart;
        /// DNS name with one SRV record for the peer listener of each node, like `_peer._tcp.chronik.example`. While lookups fail, the last answer, the stored addresses and `cluster.peers` are used.
        dns_service: Option<String> = "", change Restart;
        /// IP address and port of the DNS server to ask for `cluster.dns_service`; empty means the servers of `/etc/resolv.conf`.
        dns_server: Option<Endpoint> = "", change Restart;
        /// Interval between DNS lookups; at most one second while the node has no cluster.
        dns_refresh: Duration = "30s", range "100ms" to "1h", change Restart;
        /// Number of empty nodes in DNS that form a new cluster. All must see each other, and have consecutive ids from `cluster.first_node_id`; further nodes join. Empty means that the node only joins.
        expected_nodes: Option<u16> = "", range "1" to "15", change Restart;
        /// Lowest id of the `cluster.expected_nodes` nodes that form a new cluster. With `node.id = "ordinal"` the default is 0.
        first_node_id: u32 = "1", range "0" to "2147483647", change Restart;
        /// Which nodes of `cluster.peers` must be present and empty to form a new cluster: a `majority`, or `all`. Set `all` in production: with `majority`, two nodes that lost their disks form a new, empty cluster while the third is down.
        bootstrap: Bootstrap = "majority", change Restart;
        /// Replication factor of a new topic that does not specify one; empty means 3, or the number of nodes that are not drained at that time if that is less. A single node that a second one has joined keeps 1.
        default_replication_factor: Option<u16> = "", range "1" to "15", change Restart;
        /// Number of replicas that must hold a record before a produce request with acks=all is acknowledged; empty means a majority of each partition's replicas. A partition with fewer replicas than this value needs all that it has.
        min_insync_replicas: Option<u16> = "", range "1" to "15", change Restart;
        /// Number of replicas, 3 or 5, to which the metadata log and the internal topics grow as nodes join. They never shrink by themselves. The value of the metadata leader applies.
        metadata_replicas: u16 = "3", range "3" to "5", change Restart;
        /// Maximum total of partitions in the cluster, not counting internal topics. Creating topics or partitions beyond it, automatically or by request, fails with POLICY_VIOLATION. The value of the node that receives the request applies.
        max_partitions: u32 = "100000", range "1" to "10000000", change Restart;
    }

    /// Automatic rebalancing; see docs/growing.md.
    rebalance: Rebalance {
        /// What is balanced without a command. `leaders`: preferred leaders are spread over the nodes. `replicas`: replicas are moved too, by count and by bytes. `off`: no assignment is changed. In every mode, leadership returns to the preferred leader.
        auto: AutoRebalance = "leaders", change Restart;
        /// Time between two checks by the metadata leader. It acts only while the cluster is healthy and no operation runs.
        interval: Duration = "1m", range "100ms" to "1d", change Restart;
        /// How long a partition is left alone after it was created or reassigned, by an operator or automatically. Adding, draining or removing a node ends all earlier holds; a restart of the metadata leader starts them again.
        hold: Duration = "1d", range "0s" to "365d", change Restart;
        /// Bytes per second that each node may send for an automatic operation, unless `chronikctl rebalance throttle` has set a limit.
        throttle: Size = "50MiB", range "1KiB" to "64GiB", change Restart;
    }

    /// Defaults for new topics.
    topic: Topic {
        /// Whether a topic is created when a client asks for one that does not exist.
        auto_create: bool = "true", change Restart;
        /// Number of partitions of a topic that is created automatically or without a partition count.
        default_partitions: u32 = "4", range "1" to "10000", change Restart;
        /// Whether a new topic that asks for 2 replicas gets 3 if the cluster has 3 nodes that are not drained: under Raft, 2 replicas tolerate no failure. A Kafka client's reassignment that changes the factor to 2 is then refused. Explicit assignments of a new topic are never changed.
        raise_replication_factor: bool = "true", change Restart;
    }

    /// Consumer groups.
    group: Group {
        /// How long an empty consumer group waits for more members before its first rebalance, extended while more members join; tests set 0s.
        initial_rebalance_delay: Duration = "500ms", range "0s" to "5m", change Restart;
        /// Time without a heartbeat after which a member with the consumer protocol (KIP-848) is removed, unless its group sets `consumer.session.timeout.ms`.
        consumer_session_timeout: Duration = "45s", range "1s" to "30m", change Restart;
        /// Time between the heartbeats of a member with the consumer protocol, and so until it learns of a rebalance, unless its group sets `consumer.heartbeat.interval.ms`; at most a third of the session timeout is used.
        consumer_heartbeat_interval: Duration = "5s", range "50ms" to "10m", change Restart;
        /// Minimum time between two computations of the assignment of a group with the consumer protocol. Members that join or leave within it share one computation.
        consumer_assignment_interval: Duration = "500ms", range "0s" to "15s", change Restart;
        /// Maximum number of members of one consumer group.
        max_size: u32 = "10000", range "1" to "100000", change Restart;
        /// Number of partitions of the internal topic that stores committed offsets; fixed when that topic is created.
        offsets_partitions: u32 = "8", range "1" to "1000", change Immutable;
        /// Memory for the members of the groups in one such partition. A tenant that has used up its share gets a retriable error for new members.
        max_members_bytes: Size = "64MiB", range "64KiB" to "16GiB", change Restart;
        /// Memory for the groups in one such partition and their committed offsets, at about 2 KiB per group, 800 bytes per topic and 150 bytes per offset. A tenant that has used up its share gets a retriable error for new groups and offsets.
        max_offsets_bytes: Size = "128MiB", range "64KiB" to "16GiB", change Restart;
    }

    /// Transactions.
    transaction: Transaction {
        /// The longest `transaction.timeout.ms` that a producer may set. An abandoned transaction stops `read_committed` consumers until its timeout.
        max_timeout: Duration = "1h", range "1s" to "7d", change Restart;
        /// A transactional id without a transaction for this long is forgotten.
        id_expiration: Duration = "7d", range "1s" to "365d", change Restart;
        /// How many aborted transactions a partition keeps in memory, at about six bytes each. Beyond that, a `read_committed` fetch of old records reads ahead in the log to find their markers.
        max_listed_aborts: u32 = "500000", range "4" to "500000", change Restart;
        /// Number of partitions of the internal topic that stores transactional ids; fixed when that topic is created.
        state_partitions: u32 = "8", range "1" to "1000", change Immutable;
        /// Memory for the transactional ids of one such partition, at about 500 bytes each. When it is full, the tenant that holds the most loses its oldest ids without an unfinished transaction. The partitions of unfinished transactions get as much memory again.
        max_state_bytes: Size = "64MiB", range "64KiB" to "1GiB", change Restart;
        /// The last epoch that a producer id gets before it is replaced; tests lower it.
        last_epoch: u16 = "32766", range "1" to "32766", change Restart;
    }

    /// Consensus.
    raft: Raft {
        /// Tick interval, the unit of all Raft timers; idle partitions tick 4 to 64 times more slowly, by the number of partitions in the cluster.
        tick: Duration = "250ms", range "10ms" to "10s", change Restart;
        /// Ticks between two heartbeats of a leader.
        heartbeat_ticks: u32 = "2", range "1" to "1000", change Restart;
        /// Ticks without a leader before a follower starts an election; at least four heartbeats.
        election_ticks: u32 = "8", range "4" to "10000", change Restart;
        /// Number of entries that stateful Raft groups (the metadata group and the consumer offsets partitions) may write before the node takes a snapshot; the metadata group then discards the entries that its snapshot covers.
        snapshot_log_entries: u64 = "10000", range "100" to "10000000", change Restart;
        /// Number of bytes that stateful Raft groups may write before the node takes a snapshot.
        snapshot_log_size: Size = "64MiB", range "64KiB" to "64GiB", change Restart;
        /// Age of the newest snapshot at which the node takes another one.
        snapshot_interval: Duration = "1h", range "1s" to "365d", change Restart;
        /// Number of snapshots retained for the node, and for each Raft group for which one was requested. Older ones are deleted.
        snapshot_keep: u32 = "3", range "1" to "1000", change Restart;
        /// How snapshots are compressed: `zstd`, `gzip` or `none`.
        snapshot_compression: SnapshotCompression = "zstd", change Restart;
    }

    /// When a replica counts as in sync with its leader, and how fast it catches up.
    replica: Replica {
        /// A follower that has not caught up with its leader for this long leaves the ISR, like Kafka's `replica.lag.time.max.ms`.
        lag_max_time: Duration = "10s", range "100ms" to "1h", change Restart;
        /// Bytes per second by which this node lets replicas outside the ISR catch up, as after a restart or a wipe, on top of what is written meanwhile; empty means no limit. It does not apply while a partition lacks an in-sync majority, or to a reassignment with a throttle of its own.
        catch_up_throttle: Option<Size> = "128MiB", range "8MiB" to "64GiB", change Restart;
    }

    /// The write-ahead log, which is also the log that clients read.
    wal: Wal {
        /// Size of new segment files; existing segments keep their size and stay readable. Empty means 1/4096 of the disk, rounded up to a power of two between 128MiB and 1GiB.
        segment_size: Option<Size> = "", range "8MiB" to "2GiB", change Restart;
        /// The window: a partition whose batches average under 8KiB moves them to cold files of its own once they are this far behind the head of the WAL. Larger batches do not move for their age.
        keep_bytes: Size = "64GiB", range "8MiB" to "64TiB", change Restart;
        /// Memory for the index of the WAL, which takes 146 bytes for each partition in each segment. Near this limit, the partitions with the least data per segment move to cold files. With `0B` every record moves once its segment is full, and so is written twice.
        index_bytes: Size = "512MiB", range "0B" to "1TiB", change Restart;
        /// Number of preallocated segment files, so that rolling to a new segment does not delay writes. While fsyncs are large and gain nothing from preallocation, one is enough. The last one is the reserve for a full disk.
        preallocated_segments: u32 = "2", range "1" to "64", change Restart;
        /// How segments are written: `direct` bypasses the page cache, `buffered` uses it, `auto` is direct wherever supported.
        io: IoMode = "auto", change Restart;
        /// Maximum size of a WAL frame, which is the most that one fsync makes durable.
        frame_max: Size = "4MiB", range "2MiB" to "64MiB", change Restart;
        /// Maximum time to wait for more records before a small WAL frame is written, so that they share an fsync.
        linger_max: Duration = "100us", range "0s" to "10ms", change Restart;
        /// Time within which the bytes of a deleted topic, and of records that DeleteRecords has removed, leave the node's files. After half of it, the older records that are still in the WAL move to cold files, so keep it above 2.5 times the usual retention. See docs/storage.md.
        erase_within: Duration = "21d", range "5s" to "3650d", change Restart;
        /// Whether `wal.erase_within` also covers records that have expired or were compacted away. Records that are kept for more than half of that time are then always written twice.
        erase_expired: bool = "false", change Restart;
    }

    /// The bucket for snapshots, tiered topics and backups, which all nodes share; see docs/object-storage.md.
    object_store: ObjectStore {
        /// The bucket, with an optional prefix: `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX`, `az://CONTAINER/PREFIX` or `file:///DIRECTORY`. Empty means `bucket` in the data directory, which is only for trying tiered storage on a single node and gets no snapshots.
        url: Option<BucketUrl> = "", change Restart;
        /// URL of a server other than the provider's own, like `https://minio.example:9000`. With `http://`, records travel unencrypted.
        endpoint: Option<ServerUrl> = "", change Restart;
        /// Region of an S3 bucket; empty means `AWS_REGION`, or else `us-east-1`.
        region: Option<String> = "", change Restart;
        /// Certificate authorities of the server; empty means those of the operating system.
        ca: Option<PathBuf> = "", change Restart;
        /// File with the credentials: lines like `aws_access_key_id = ID` for S3 and Azure, a JSON key for GCS. It is read again after a denied request. Empty means the provider's environment variables, or else the identity of the pod or machine.
        credentials_file: Option<PathBuf> = "", change Restart;
        /// Maximum time of a request, including its wait for a turn and its retries. It must suffice to upload 64MiB.
        request_timeout: Duration = "1m", range "100ms" to "1h", change Restart;
        /// How often a request is repeated at once after a network or server error. Uploads that still fail are tried again later.
        retries: u32 = "2", range "0" to "10", change Restart;
        /// Maximum number of concurrent uploads, and also of other requests.
        max_requests: u32 = "32", range "1" to "1024", change Restart;
        /// Memory for records that were downloaded for consumers, taken only once they read from the bucket. Each consumer and partition takes 1MiB to 32MiB; when it is short, partitions take turns.
        cache_size: Size = "256MiB", range "16MiB" to "1TiB", change Restart;
    }

    /// Records kept in memory.
    cache: Cache {
        /// Memory for the newest records of all partitions, so that consumers which are a little behind cause no disk reads. Unless it is set, a node takes up to a quarter of its cgroup's memory limit, which may be more than the default, and never more than a quarter of the machine's memory.
        tail_bytes: Size = "1GiB", range "8MiB" to "64GiB", change Restart;
        /// Memory for reading older records of partitions that are adjacent on disk with a single disk read.
        read_bytes: Size = "40MiB", range "0B" to "64GiB", change Restart;
    }

    /// Node-wide limits.
    limits: Limits {
        /// Maximum size of a client request; requests that carry no records have a lower fixed limit.
        max_request_bytes: Size = "100MiB", range "1MiB" to "1GiB", change Restart;
        /// Maximum number of open Kafka connections. It is lowered so that all listeners together use at most half of the hard limit of open files; the log shows the result at start. At the limit, a new connection replaces one that has not sent a request yet, or else is closed.
        connections: u32 = "10000", range "1" to "1000000", change Restart;
        /// Maximum number of open Kafka connections, and of admin connections, from one IP address; 0 means no limit. Beyond loopback, one address also gets at most three quarters of the admin connections. Clients behind one NAT address or proxy, or in one IPv6 /64 network, count together.
        connections_per_address: u32 = "5000", range "0" to "1000000", change Restart;
        /// Wrong passwords per minute for one user name from one IP address; 0 means no limit. Beyond it, that user's logins from there are slowed to this rate.
        failed_logins_per_address: u32 = "120", range "0" to "1000000", change Restart;
        /// Admin API requests per second from one IP address; 0 means no limit.
        admin_requests_per_address: u32 = "2000", range "0" to "1000000", change Restart;
        /// Requests per second that change metadata, such as topics, configs or ACLs, from one principal, or from one IP address without authentication; 0 means no limit.
        metadata_changes: u32 = "1000", range "0" to "1000000", change Restart;
        /// Memory for requests that are arriving or have no response yet; at least `limits.max_request_bytes`, and raised to one and a half times that. What the node builds from requests has a budget of the same size (at least 64MiB), and so have fetched records. A user may take seven eighths of what other users leave of each. Unless it is set, a node with more than 8GiB takes 1/32 of its memory, up to 4GiB.
        queued_request_bytes: Size = "256MiB", range "1MiB" to "64GiB", change Restart;
        /// Maximum number of partitions in all fetch sessions together; 0 turns sessions off. A consumer whose partitions do not fit uses full fetches, which cost more when many partitions are idle.
        fetch_session_partitions: u32 = "250000", range "0" to "100000000", change Restart;
        /// Idempotent producers that the replicas of a node remember, counted once for each partition that they have written to; each takes 50 to 200 bytes. A user that nears the end of its share loses those of its producers that have been idle for 15 minutes, or for a minute after a transaction. If it has none, it cannot start further producers.
        producers: u32 = "1000000", range "16" to "1000000000", change Restart;
    }

    /// Removal of old records.
    retention: Retention {
        /// Interval between checks for records past their topic's retention; at most 2 seconds while the disk is full.
        check_interval: Duration = "5m", range "100ms" to "1h", change Restart;
        /// Time without a write after which a partition forgets an idempotent producer, like Kafka's `producer.id.expiration.ms`; expiry can be late by 10% of this value plus two check intervals. Keep it above the producers' `delivery.timeout.ms`, or a late retry is appended twice.
        producer_id_expiration: Duration = "1d", range "1s" to "365d", change Restart;
    }

    /// Compaction of topics that keep the newest record of each key.
    compaction: Compaction {
        /// Time between two checks for partitions that need compaction. While some do, each pass starts when another one ends.
        check_interval: Duration = "15s", range "100ms" to "1h", change Restart;
        /// Number of partitions that are compacted at once, at low priority.
        threads: u32 = "2", range "1" to "64", change Restart;
        /// Memory for keys, divided among the compaction threads. A pass takes one key per 32 bytes; a partition with more new keys needs several passes, each of which rewrites it.
        dedupe_buffer_bytes: Size = "64MiB", range "1MiB" to "64GiB", change Restart;
    }

    /// Tiered storage: how the leaders of partitions fill and clean the bucket of `[object_store]`.
    tier: Tier {
        /// Longest time that a record of a topic with `remote.storage.enable` waits for its upload.
        upload_after: Duration = "1h", range "100ms" to "7d", change Restart;
        /// Maximum size of an object. An upload starts as soon as a partition has this much waiting, and neighboring objects below an eighth of it are merged.
        object_size: Size = "64MiB", range "64KiB" to "64MiB", change Restart;
        /// Time for which an object stays in the bucket after retention or a merge has made it obsolete.
        delete_after: Duration = "1h", range "100ms" to "365d", change Restart;
        /// Time between two listings of a partition's objects, which find those that a failed upload left behind and those that are missing.
        sweep_interval: Duration = "1d", range "1s" to "365d", change Restart;
        /// Time between two checks for partitions that have something to upload, trim or delete.
        check_interval: Duration = "5s", range "100ms" to "1h", change Restart;
        /// Number of partitions that upload, merge or delete at once, and of replicas that download older records. Each needs up to twice `tier.object_size` of memory.
        threads: u32 = "4", range "1" to "64", change Restart;
    }

    /// Backups in the bucket of `[object_store]`. The metadata leader creates and expires them, so give all nodes the same settings.
    backup: Backup {
        /// Time between two scheduled backups; empty means that only `chronikctl backup create` makes them.
        every: Option<Duration> = "", range "1s" to "365d", change Restart;
        /// Number of scheduled backups that are kept, and likewise of those that a command has created. An older one is deleted, unless it has the newest complete copy of a topic that still exists.
        keep: u32 = "7", range "1" to "1000", change Restart;
        /// Topics that the scheduled backups hold, as names in which `*` stands for any text; empty means all. It takes effect at feature level 2.
        topics: Vec<TopicPattern> = "", change Restart;
        /// Topics that the scheduled backups leave out, even if `backup.topics` selects them. It takes effect at feature level 2.
        exclude: Vec<TopicPattern> = "", change Restart;
    }

    /// Background reading of all stored data, which finds damage before a consumer does.
    scrub: Scrub {
        /// Time between the starts of two passes over all sealed segments and cold files. A pass is spread over half of it.
        interval: Duration = "7d", range "1s" to "365d", change Restart;
        /// Maximum bytes per second that the scrubber reads. A pass that `chronikctl storage scrub` starts runs at this rate.
        throttle: Size = "50MiB", range "1MiB" to "64GiB", change Restart;
    }

    /// The number of series on `/metrics`; `chronik_metrics_omitted` reports what these limits leave out.
    metrics: MetricLimits {
        /// Maximum number of topics with series of their own, five each, and one more for a topic with objects in the bucket. Those with the most bytes stored, produced and consumed on this node are kept.
        max_topics: u32 = "2000", range "0" to "100000", change Restart;
        /// Which of the partitions that this node leads have series for their ISR size and follower lag: `problems` (the under-replicated ones), `all` or `none`. With `auto` all have them while they fit `metrics.max_partitions`, and otherwise the under-replicated ones. The metadata log always has them.
        partitions: PartitionSeries = "auto", change Restart;
        /// Maximum number of such partitions. Those that lack the most replicas, then those with the longest follower lag, are kept.
        max_partitions: u32 = "500", range "0" to "100000", change Restart;
        /// Maximum number of pairs of consumer group and topic with series for their lag; 0 turns the measurement off. Those with the most records of lag are kept. The same number of groups have a series for their status, those with a problem first. A group whose name is longer than 1024 bytes has none.
        max_consumer_lags: u32 = "2000", range "0" to "100000", change Restart;
        /// Maximum number of pairs of consumer group and partition whose recent commits are remembered, at up to 1 KiB each. The tenants share them. A group beyond the limit is never found to be stalled or slow.
        max_lag_histories: u32 = "100000", range "0" to "10000000", change Restart;
        /// Time between two measurements of consumer lag. After a slow measurement the pause is ten times its duration, up to one minute.
        consumer_lag_interval: Duration = "5s", range "100ms" to "1h", change Restart;
    }

    /// Logging to standard error.
    log: Log {
        /// Minimum severity that is logged (`error`, `warn`, `info`, `debug`, `trace`), or directives such as `info,chronik_server::shard=debug`.
        level: LogFilter = "info", change Restart;
        /// Format of log lines: `human`, `json`, or `auto`, which is human on a terminal and JSON otherwise.
        format: LogFormat = "auto", change Restart;
    }

    /// Export of traces to an OpenTelemetry collector; see docs/tracing.md.
    tracing: Tracing {
        /// URL of a collector that accepts OTLP over HTTP, like `http://localhost:4318`; without a path, `/v1/traces` is added. Empty turns tracing off.
        endpoint: Option<CollectorUrl> = "", change Restart;
        /// Fraction of requests that are traced. For an admin call with a `traceparent` header the caller decides instead, also at 0.
        sample_ratio: f64 = "0.01", range "0" to "1", change Restart;
    }
}

config_section! {
    /// A further listener for Kafka clients, such as one for another network. NAME consists of lowercase letters, digits and `_`. Clients learn the other nodes' addresses for the same name, so every node needs the listener.
    listener.NAME: NamedListener {
        /// Address on which clients are served; required.
        listen: Option<Endpoint> = "", change Restart;
        /// Address advertised to the clients of this listener; empty means the listening address.
        advertised: Option<Endpoint> = "", change Restart;
        /// How clients connect; see `kafka.protocol`.
        protocol: SecurityProtocol = "plaintext", change Restart;
        /// SASL mechanisms that a `sasl_` protocol offers; see `kafka.mechanisms`.
        mechanisms: Vec<Mechanism> = "SCRAM-SHA-256,SCRAM-SHA-512", change Restart;
        /// Whether a TLS client presents a certificate; see `kafka.client_auth`.
        client_auth: ClientAuth = "none", change Restart;
        /// Load balancers that use the PROXY protocol; see `kafka.trusted_proxies`.
        trusted_proxies: Vec<IpNet> = "", change Restart;
        /// Certificate chain of this listener; empty means `tls.cert`.
        cert: Option<PathBuf> = "", change Restart;
        /// Private key of this listener's `cert`.
        key: Option<PathBuf> = "", change Restart;
        /// Certificate authorities of this listener's clients; empty means `tls.ca`.
        ca: Option<PathBuf> = "", change Restart;
    }
}

/// The environment variables that this server reads.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    /// `CHRONIK_*` variables of this server, in the order of their names.
    pub variables: Vec<(String, OsString)>,
    /// `NO_COLOR` is set to something: see <https://no-color.org>.
    pub no_color: bool,
    /// `NOTIFY_SOCKET`, on which systemd expects the state of the process.
    pub notify_socket: Option<OsString>,
    /// The name of this machine.
    pub host_name: String,
    /// The memory limit of this process's cgroup in bytes, if it has one.
    pub memory_limit: Option<u64>,
    /// The memory of this machine in bytes, or 0 if it is unknown.
    pub machine_memory: u64,
    /// The faults that a test wants injected.
    pub chaos: chaos::FaultSettings,
}

impl Environment {
    /// Reads the process environment, once, at start.
    pub fn of_this_process() -> Self {
        let mut environment = Self {
            host_name: rustix::system::uname()
                .nodename()
                .to_string_lossy()
                .into_owned(),
            memory_limit: memory::read_cgroup_limit(),
            machine_memory: read_machine_memory().total,
            ..Self::default()
        };

        for (name, text) in std::env::vars_os() {
            let Ok(name) = name.into_string() else {
                continue;
            };

            #[cfg(feature = "chaos")]
            match name.as_str() {
                "CHRONIK_CHAOS_MUTANT" => {
                    environment.chaos.mutant = Some(text.to_string_lossy().into_owned());
                }
                "CHRONIK_CHAOS_MAX_FEATURE_LEVEL" => {
                    environment.chaos.features.max_level = text.to_string_lossy().parse().ok();
                }
                "CHRONIK_CHAOS_SKIP_VERSION_GATE" => {
                    environment.chaos.features.skips_version_gate = !text.is_empty();
                }
                "CHRONIK_CHAOS_DELAY_REPAIRS" => {
                    environment.chaos.delays_repairs = !text.is_empty();
                }
                "CHRONIK_CHAOS_STAGE_FILE" => {
                    environment.chaos.stage_file = Some(PathBuf::from(&text));
                }
                "CHRONIK_CLOCK_OFFSET_FILE" => {
                    environment.chaos.clock_offset_file = Some(PathBuf::from(text));
                    continue;
                }
                _ => {}
            }

            environment.no_color |= name == "NO_COLOR" && !text.is_empty();
            if name == "NOTIFY_SOCKET" && !text.is_empty() {
                environment.notify_socket = Some(text);
            } else if name.starts_with("CHRONIK_") && !belongs_to_another_program(&name) {
                environment.variables.push((name, text));
            }
        }

        environment.variables.sort();
        environment
    }
}

impl Cluster {
    /// How many nodes are configured. A node that only joins assumes enough for the usual replication factor.
    pub fn nodes(&self) -> usize {
        let assumed = if self.uses_seeds() {
            REPLICATION_FACTOR
        } else {
            1
        };
        let expected = self.expected_nodes.unwrap_or(assumed);
        self.peers.len().max(expected.into())
    }

    /// Whether the node finds its cluster through addresses without node ids.
    pub(crate) fn uses_seeds(&self) -> bool {
        !self.join.is_empty() || self.discovery == DiscoveryMode::Dns
    }

    /// Whether the node forms a cluster of its own if its data directory is empty.
    pub(crate) fn is_single_node(&self) -> bool {
        self.peers.len() < 2 && !self.uses_seeds()
    }

    /// The default replication factor once all configured nodes have joined.
    pub fn replication_factor(&self) -> u16 {
        let most = u16::try_from(self.nodes()).unwrap_or(u16::MAX);
        self.default_replication_factor
            .unwrap_or_else(|| REPLICATION_FACTOR.min(most))
    }

    /// The `min.insync.replicas` of a topic with the default replication factor.
    pub fn in_sync_minimum(&self) -> u16 {
        self.min_insync_replicas
            .unwrap_or_else(|| self.replication_factor() / 2 + 1)
    }
}

impl Config {
    /// The address at which other nodes reach this one, as far as it is known before a port is bound.
    pub fn peer_address(&self) -> &Endpoint {
        let own_entry = || self.own_peer().map(|peer| &peer.endpoint);
        let advertised = self.peer.advertised.as_ref().or_else(own_entry);
        advertised.unwrap_or(&self.peer.listen)
    }

    /// The same once the peer listener is bound to `bound_port`, and without a wildcard.
    pub(crate) fn advertised_peer_address(&self, bound_port: u16) -> Endpoint {
        self.complete_address(self.peer_address(), bound_port)
    }

    /// The address at which operators reach this node once the admin listener is bound to `bound_port`.
    pub(crate) fn advertised_admin_address(&self, bound_port: u16) -> Endpoint {
        let advertised = self.admin.advertised.as_ref();
        self.complete_address(advertised.unwrap_or(&self.admin.listen), bound_port)
    }

    /// Replaces port 0, and a wildcard with the host that the first Kafka listener advertises.
    fn complete_address(&self, address: &Endpoint, bound_port: u16) -> Endpoint {
        let host = match self.kafka_listeners().first() {
            Some(kafka) if address.is_wildcard() => kafka.advertised_address(0),
            _ => address.clone(),
        };
        host.with_port(match address.port() {
            0 => bound_port,
            port => port,
        })
    }

    /// This node's entry in the list of nodes.
    pub(crate) fn own_peer(&self) -> Option<&Peer> {
        let peers = &self.cluster.peers;
        peers.iter().find(|peer| peer.id == self.node.id)
    }
}

impl Default for Config {
    fn default() -> Self {
        layers::defaults()
    }
}

/// The smallest factor that survives the loss of a replica without stopping.
const REPLICATION_FACTOR: u16 = 3;

/// The load generator, the fault injector, the tests and the build use the same prefix for their own keys.
fn belongs_to_another_program(name: &str) -> bool {
    name.starts_with("CHRONIK_BENCH_")
        || name.starts_with("CHRONIK_CHAOS_")
        || name.starts_with("CHRONIK_TEST_")
        || name == "CHRONIK_CACHE_DIR"
        || name == "CHRONIK_COMMIT"
}

#[cfg(test)]
mod tests;
