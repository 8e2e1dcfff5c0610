//! The transactions of a fake cluster: `payments-1` has been open for seven minutes.

use chronik_admin::v1::*;
use chronik_admin::{AdminError, Code};

use super::admin::{AdminRequest, Outcome, mutate, respond, unknown};
use super::cluster::{FIXED_TIME_MS, FakeCluster, NODES};
use super::environment::CLUSTER;

const ID: &str = "payments-1";
const ABORT: &str = "Transactions.Abort";

pub(super) fn handle(cluster: &FakeCluster, name: &str, request: &AdminRequest) -> Outcome {
    match name {
        "Transactions.List" => respond(TransactionList {
            cluster_id: CLUSTER.to_owned(),
            transactions: vec![Transaction {
                partitions: Vec::new(),
                ..find_open(ID)?
            }],
            unreachable_nodes: NODES
                .into_iter()
                .filter(|node| !cluster.is_reachable(*node))
                .collect(),
        }),
        "Transactions.Describe" => {
            let request: TransactionDescribeRequest = request.read();
            let open = find_open(&request.transactional_id)?;
            respond(if cluster.has_changed(ABORT) {
                Transaction {
                    state: "CompleteAbort".to_owned(),
                    started_at_ms: None,
                    age_ms: None,
                    partitions: Vec::new(),
                    ..open
                }
            } else {
                open
            })
        }
        ABORT => {
            let request: TransactionAbortRequest = request.read();
            let aborted = TransactionAborted {
                transaction: Some(find_open(&request.transactional_id)?),
                dry_run: request.dry_run,
            };
            mutate(cluster, ABORT, (request.expect, request.dry_run), || {
                respond(aborted)
            })
        }
        other => Err(unknown(other)),
    }
}

fn find_open(id: &str) -> Result<Transaction, AdminError> {
    if id != ID {
        let message = format!("there is no transactional id {id:?}");
        return Err(AdminError::new(Code::NotFound, message).hint("chronikctl txn list"));
    }
    Ok(Transaction {
        transactional_id: ID.to_owned(),
        state: "Ongoing".to_owned(),
        producer_id: 1_000,
        producer_epoch: 4,
        coordinator: 2,
        timeout_ms: 900_000,
        started_at_ms: Some(FIXED_TIME_MS),
        age_ms: Some(420_000),
        partitions: vec![TransactionPartition {
            partition: "orders/0".to_owned(),
            leader: Some(1),
            last_stable_offset: Some(60),
            high_watermark: Some(100),
        }],
    })
}
