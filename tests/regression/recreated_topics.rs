//! A topic that is deleted and created again has no committed offsets, even if no coordinator saw it happen.

use std::time::Duration;

use chronik_client::requests;
use chronik_local::wait;
use kafka_protocol::messages::MetadataRequest;

use crate::support::cluster::finish;
use crate::support::topics::{delete_topic, try_create};
use crate::support::transactional_producer::{GROUP_KEY, Producer};
use crate::support::wire::Wire;
use crate::support::{test_dir, tolerant_options};

const RECREATED: &str = "orders";
const KEPT: &str = "payments";

#[test]
fn offsets_do_not_survive_a_deletion_during_the_failover_of_their_coordinator() {
    let dir = test_dir();
    let mut cluster = tolerant_options(&dir).cluster(3).unwrap();
    cluster.start().unwrap();
    let mut wire = Wire::connect_to(cluster.node(1).kafka_address());
    for topic in [RECREATED, KEPT] {
        assert_eq!(try_create(&mut wire, topic, 3), 0);
    }

    let nodes = [1, 2, 3].map(|id| cluster.node(id));
    let mut client = Producer::start(&nodes, "copier", KEPT);
    let groups: Vec<String> = (0..24).map(|number| format!("group-{number}")).collect();
    let (plain, transactional) = groups.split_at(12);
    client.find_coordinator(GROUP_KEY, &groups[0]);
    for topic in [RECREATED, KEPT] {
        for group in plain {
            commit(&client, group, topic, 50);
        }
        for group in transactional {
            assert_eq!(client.commit_offset(group, topic, 5, -1, 50), 0);
        }
    }

    // The other nodes take seconds to give up on a frozen one, and its groups have no coordinator until then.
    let no_topics = MetadataRequest::default().with_topics(Some(Vec::new()));
    let controller = wire.call(9, &no_topics).controller_id.0 as usize;
    let frozen = controller % 3 + 1;
    cluster.node(frozen).pause().unwrap();
    delete_topic(cluster.node(controller), RECREATED);
    cluster.node_mut(frozen).kill().unwrap();
    cluster.node_mut(frozen).start().unwrap();

    let mut wire = Wire::connect_to(cluster.node(controller).kafka_address());
    assert_eq!(try_create(&mut wire, RECREATED, 3), 0);
    client.commit();
    for group in &groups {
        assert_eq!(fetch(&client, group, KEPT), 50, "{group}");
        assert_eq!(fetch(&client, group, RECREATED), -1, "{group}");
        commit(&client, group, RECREATED, 3);
        assert_eq!(fetch(&client, group, RECREATED), 3, "{group}");
    }
    finish(cluster, &[]);
}

fn commit(client: &Producer, group: &str, topic: &str, offset: i64) {
    let request = requests::offset_commit(group, topic, [(0, offset)]);
    client
        .call(7, &request, |response| {
            response.topics[0].partitions[0].error_code
        })
        .unwrap();
}

/// Waits for the markers of a transaction.
fn fetch(client: &Producer, group: &str, topic: &str) -> i64 {
    let request = requests::offset_fetch(group, topic, &[0]).with_require_stable(true);
    wait::until("a stable offset", Duration::from_secs(60), || {
        let response = client
            .call(7, &request, |response| response.error_code)
            .unwrap();
        let partition = &response.topics[0].partitions[0];
        (partition.error_code == 0).then_some(partition.committed_offset)
    })
    .unwrap()
}
