//! A node inside the test's process, with some state for requests to read.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use chronik_client::{Connection, metadata_request, requests, text};
use chronik_local::{Listeners, probe, wait};
use chronik_server::config::Sources;
use chronik_server::node::server;
use chronik_server::telemetry::logging::{self, LogControl};
use chronik_server::telemetry::metrics::Metrics;
use kafka_protocol::messages::{ApiKey, InitProducerIdRequest, TransactionalId};
use kafka_protocol::protocol::Request;
use rustix::process::{Signal, getpid, kill_process};
use tempfile::TempDir;

use crate::allocator::{self, Usage};
use crate::requests::{Case, Ids, NAME, batch, longest, topic};

const PARTITIONS: i32 = 100;
const OFFSET_METADATA_BYTES: usize = 4_096;
/// The encoded size of what a request may read: the partitions, the topic's configs, and one committed offset.
pub(crate) const STATE_BYTES: usize = 12 << 10;
const TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) struct Node {
    address: SocketAddr,
    metrics: Arc<Metrics>,
    ids: Ids,
    thread: Option<JoinHandle<()>>,
    _dir: TempDir,
}

pub(crate) struct Measurement {
    pub(crate) request_bytes: usize,
    pub(crate) charged_bytes: usize,
    pub(crate) is_served: bool,
    pub(crate) usage: Usage,
}

/// Stops the node before its directory is removed, also after a panic. A node that cannot write ends the process, and the
/// test's captured output would be lost.
impl Drop for Node {
    fn drop(&mut self) {
        kill_process(getpid(), Signal::TERM).expect("the node handles this signal");
        let stopped = self.thread.take().expect("a node is dropped once").join();
        assert!(
            stopped.is_ok() || thread::panicking(),
            "the node has failed"
        );
    }
}

impl Node {
    pub(crate) fn start() -> Node {
        static LOG: OnceLock<LogControl> = OnceLock::new();

        let dir = tempfile::tempdir().expect("a directory");
        let listeners = Listeners::free().expect("free ports");
        let flags = [
            (
                "node.data_dir",
                dir.path().join("data").display().to_string(),
            ),
            ("kafka.listen", listeners.kafka.to_string()),
            ("peer.listen", listeners.peer.to_string()),
            ("admin.listen", listeners.admin.to_string()),
            (
                "audit.file",
                dir.path().join("audit.log").display().to_string(),
            ),
            ("log.level", "error".to_owned()),
            ("group.initial_rebalance_delay", "0ms".to_owned()),
            // A node closes all connections while a thread is late by five of these. On a busy machine, a debug build
            // can take seconds for one step of a large request.
            ("peer.failure_timeout", "1m".to_owned()),
        ];
        let sources = Sources {
            flags: flags.map(|(path, value)| (path.to_owned(), value)).into(),
            ..Sources::default()
        };
        let loaded = sources.load().expect("a valid configuration");

        let log = LOG.get_or_init(|| {
            // The node's hook would turn the report of a failed test into one line of JSON.
            let hook = std::panic::take_hook();
            let log = logging::start(&loaded.config.log, true);
            std::panic::set_hook(hook);
            log
        });
        let metrics = Arc::new(Metrics::default());
        let node_metrics = metrics.clone();
        let thread = thread::spawn(move || {
            let runtime = tokio::runtime::Runtime::new().expect("a runtime");
            server::run(&runtime, loaded, node_metrics, log.clone(), None).expect("the node runs");
            runtime.shutdown_background();
        });

        wait::until("readiness", TIMEOUT, || {
            probe::http_ok(listeners.admin, "/readyz")
        })
        .expect("the node starts");
        Node {
            address: listeners.kafka,
            metrics,
            ids: Ids::default(),
            thread: Some(thread),
            _dir: dir,
        }
    }

    /// Creates a topic with a record, an offset for the shortest and the longest group id, and a transactional producer.
    pub(crate) fn restore_state(&mut self) {
        wait::until("the state", TIMEOUT, || self.try_restore_state())
            .expect("the node accepts the state");
    }

    fn try_restore_state(&mut self) -> Option<()> {
        let topic = topic();
        let new_topic = requests::new_topic(&topic, PARTITIONS, 1, &[]);
        self.call(5, &requests::create_topics([new_topic], TIMEOUT));
        let described = self.call(12, &metadata_request(Some(&[topic.as_str()][..])));
        self.ids.topic = described.topics[0].topic_id.into_bytes();
        let produced = self.call(
            9,
            &requests::produce(&topic, [(0, batch().into())], TIMEOUT),
        );
        let mut errors = vec![produced.responses[0].partition_responses[0].error_code];

        for group in [NAME.to_owned(), longest(NAME)] {
            self.call(3, &requests::find_group_coordinator(&group));
            let mut commit = requests::offset_commit(&group, &topic, [(0, 0)]);
            commit.topics[0].partitions[0].committed_metadata =
                Some(text(&"m".repeat(OFFSET_METADATA_BYTES)));
            errors.push(self.call(8, &commit).topics[0].partitions[0].error_code);
        }

        self.call(3, &requests::find_transaction_coordinator(NAME));
        let init = InitProducerIdRequest::default()
            .with_transactional_id(Some(TransactionalId(text(NAME))))
            .with_transaction_timeout_ms(900_000);
        let producer = self.call(4, &init);
        errors.push(producer.error_code);
        self.ids.producer = producer.producer_id.0;
        self.ids.producer_epoch = producer.producer_epoch;

        if errors.iter().all(|error| *error == 0) {
            Some(())
        } else {
            None
        }
    }

    /// Sends one request and discards its response. The client's side allocates nothing meanwhile.
    pub(crate) fn measure(&mut self, case: &Case, repetitions: usize) -> Measurement {
        if matches!(
            case.api,
            ApiKey::DeleteTopics | ApiKey::DeleteGroups | ApiKey::OffsetDelete
        ) {
            self.restore_state();
        }
        self.ids.request += 1;
        let frame = case.encode(repetitions, &self.ids);

        let charged = self.metrics.kafka.charged_bytes.at(case.api);
        let charged_before = charged.get();
        let mut stream = TcpStream::connect(self.address).expect("the node listens");
        let mut is_served = false;
        let usage = allocator::measure(|| is_served = Node::exchange(&mut stream, &frame).is_ok());

        // Wait until the node has closed its side, so that it frees the connection before the next measurement.
        _ = stream.shutdown(Shutdown::Write);
        _ = stream.read(&mut [0]);

        Measurement {
            request_bytes: frame.len(),
            charged_bytes: (charged.get() - charged_before) as usize,
            is_served,
            usage,
        }
    }

    fn exchange(stream: &mut TcpStream, frame: &[u8]) -> io::Result<u64> {
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(frame)?;

        let mut len = [0; 4];
        stream.read_exact(&mut len)?;
        io::copy(
            &mut stream.take(u32::from_be_bytes(len).into()),
            &mut io::sink(),
        )
    }

    fn call<R: Request>(&self, version: i16, request: &R) -> R::Response {
        let mut connection =
            Connection::open(self.address, "cost", TIMEOUT).expect("the node listens");
        connection
            .call(version, request, TIMEOUT)
            .unwrap_or_else(|error| panic!("no response to API {}: {error:?}", R::KEY))
    }
}
