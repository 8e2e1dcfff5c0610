//! The command line of an Apache Kafka node in a run: KRaft, broker and controller in one process, defaults.

use std::fs;
use std::path::Path;

use chronik_local::kafka::{LOGGING, format_storage, secure_node};
use chronik_local::{Launch, LocalError, Security};

use super::Addresses;
use crate::scenario::ClusterSpec;

/// A JVM flag: no DNS server is reachable from inside a run, so each lookup would wait for its timeout.
pub(crate) const NO_DNS: &str = "-Djdk.net.hosts.file=/etc/hosts";
/// Several nodes share one machine here, so each gets less than the shipped gibibyte.
const HEAP: [&str; 2] = ["-Xmx512M", "-Xms512M"];

pub(super) fn launch(
    class_path: &str,
    dir: &Path,
    number: u32,
    addresses: &[Addresses],
    cluster: &ClusterSpec,
    security: Option<&Security>,
) -> Result<Launch, LocalError> {
    let mut properties = dir.join("server.properties");
    let logging = dir.join("log4j2.yaml");
    let mut settings = text(number, addresses, cluster, &dir.join("data"));
    let mut args: Vec<std::ffi::OsString> = HEAP.map(Into::into).to_vec();
    if let Some(security) = security {
        // They contain the password with which brokers log in to each other.
        properties = security.dir().join(format!("kafka-{number}.properties"));
        let ip = addresses[number as usize - 1].kafka.ip().to_string();
        settings.insert_str(
            0,
            &secure_node(security, &properties.with_extension("pem"), &[&ip])?,
        );
        // Java's SASL client looks up the name of each address.
        args.push(NO_DNS.into());
    }

    write(&properties, &settings)?;
    write(&logging, LOGGING)?;
    format_storage(class_path, &properties, &logging, false, security)?;
    let logging = format!("-Dlog4j2.configurationFile={}", logging.display());
    args.extend([
        logging.into(),
        "-cp".into(),
        class_path.into(),
        "kafka.Kafka".into(),
    ]);
    args.push(properties.into());

    Ok(Launch {
        name: "kafka".into(),
        program: "java".into(),
        args,
        environment: Vec::new(),
        working_dir: dir.to_path_buf(),
        log: dir.join("kafka.log"),
    })
}

/// The relevant parts of the shipped `config/server.properties`, with the requested replication factor for internal
/// topics. Transaction timeouts and compaction are checked often enough to happen within a run.
fn text(number: u32, addresses: &[Addresses], cluster: &ClusterSpec, data_dir: &Path) -> String {
    let (protocol, controller_protocol) = if cluster.secure {
        ("SASL_SSL", "SSL")
    } else {
        ("PLAINTEXT", "PLAINTEXT")
    };
    let own = addresses[number as usize - 1];
    let voters = addresses
        .iter()
        .zip(1..)
        .map(|(node, id)| format!("{id}@{}", node.peer));
    let mut text = format!(
        "process.roles=broker,controller\n\
         node.id={number}\n\
         controller.quorum.voters={}\n\
         listeners={protocol}://{kafka},CONTROLLER://{peer}\n\
         advertised.listeners={protocol}://{kafka}\n\
         inter.broker.listener.name={protocol}\n\
         controller.listener.names=CONTROLLER\n\
         listener.security.protocol.map=CONTROLLER:{controller_protocol},{protocol}:{protocol}\n\
         log.dirs={}\n\
         auto.create.topics.enable=false\n\
         group.initial.rebalance.delay.ms=0\n\
         offsets.topic.replication.factor={rf}\n\
         offsets.topic.num.partitions=8\n\
         transaction.state.log.num.partitions=8\n\
         transaction.abort.timed.out.transaction.cleanup.interval.ms=500\n\
         log.cleaner.backoff.ms=1000\n\
         transaction.state.log.replication.factor={rf}\n\
         transaction.state.log.min.isr={isr}\n",
        voters.collect::<Vec<_>>().join(","),
        data_dir.display(),
        kafka = own.kafka,
        peer = own.peer,
        rf = cluster.rf,
        isr = cluster.min_isr,
    );

    for (key, value) in cluster
        .settings
        .iter()
        .filter(|(key, _)| key.starts_with("kafka:"))
    {
        text.push_str(&format!("{}={value}\n", &key["kafka:".len()..]));
    }

    text
}

fn write(path: &Path, text: &str) -> Result<(), LocalError> {
    fs::write(path, text).map_err(LocalError::file("write", path))
}
