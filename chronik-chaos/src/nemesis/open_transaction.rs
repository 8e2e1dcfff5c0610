//! A producer that vanishes in the middle of a transaction, so that `read_committed` consumers stop at its record.

use chronik_client::{Call, ClientError, first_entry, requests, text};
use chronik_records::BatchBuilder;
use kafka_protocol::messages::{InitProducerIdRequest, TransactionalId};

use super::{Active, Proof, World};
use crate::kafka::{CALL_TIMEOUT, Connection, Endpoint, call_any, create_topic, error_code};

/// Its records stay out of the workload's topic.
const TOPIC: &str = "payments";
const ID: &str = "payments-1";
/// The longest that Chronik allows by default; Apache Kafka refuses it.
const TIMEOUT_MS: i32 = 3_600_000;
/// From this version on, a produce request adds its partition to the transaction.
const PRODUCE: i16 = 12;

pub(super) fn start(world: &World, active: &mut Active) {
    let nodes = running_nodes(world);
    let replicas = i16::try_from(nodes.len().min(3)).expect("at most three");
    active.proof = Some(world.on_client_host(|_| {
        call_any(&nodes, error_code::TOPIC_ALREADY_EXISTS, |connection| {
            create_topic(connection, TOPIC, 1, replicas, &[], CALL_TIMEOUT)
        })?;
        let (producer_id, epoch) = start_producer(&nodes)?;
        for (mut batch, value) in [
            (
                BatchBuilder::transactional(producer_id, epoch, 0),
                "unfinished",
            ),
            (BatchBuilder::default(), "waiting"),
        ] {
            batch.push(-1, None, Some(value.as_bytes()), &[]);
            call_any(&nodes, error_code::NONE, |connection| {
                produce(connection, batch.build())
            })?;
        }

        Ok(format!("{ID} left a transaction open in {TOPIC}/0"))
    }));
}

/// A producer that starts aborts what its predecessor has left open.
pub(super) fn end(world: &World) -> Proof {
    let nodes = running_nodes(world);
    let (_, epoch) = world.on_client_host(|_| start_producer(&nodes))?;
    Ok(format!("{ID} started again with epoch {epoch}"))
}

fn running_nodes(world: &World) -> Vec<Endpoint> {
    let running = world.target.nodes.iter().filter(|node| node.is_running());
    running.map(|node| node.endpoint.clone()).collect()
}

/// Returns the producer id and epoch.
fn start_producer(nodes: &[Endpoint]) -> Result<(i64, i16), String> {
    let find = requests::find_transaction_coordinator(ID);
    let init = InitProducerIdRequest::default()
        .with_transactional_id(Some(TransactionalId(text(ID))))
        .with_transaction_timeout_ms(TIMEOUT_MS);
    let producer = std::cell::Cell::new((-1, -1));
    call_any(nodes, error_code::NONE, |connection| {
        // This creates the coordinator's topic.
        connection.call(2, &find, CALL_TIMEOUT)?;
        let response = connection.call(1, &init, CALL_TIMEOUT)?;
        producer.set((response.producer_id.0, response.producer_epoch));
        Ok(response.error_code)
    })?;
    Ok(producer.get())
}

fn produce(connection: &mut Connection, batch: Vec<u8>) -> Result<i16, ClientError> {
    let request = requests::produce(TOPIC, [(0, batch.into())], CALL_TIMEOUT)
        .with_transactional_id(Some(TransactionalId(text(ID))));
    let response = connection.call(PRODUCE, &request, CALL_TIMEOUT)?;
    let partition = first_entry(first_entry(response.responses)?.partition_responses)?;
    Ok(partition.error_code)
}
