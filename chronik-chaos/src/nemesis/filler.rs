//! A disk that replication fills with the records of a second topic, and that only the deletion of that topic frees.

use chronik_local::wait;

use super::operator::{TIMEOUT, await_health};
use super::{Proof, World};
use crate::cluster::admin::read_metric;
use crate::kafka::{
    CALL_TIMEOUT, Endpoint, Sequence, call_any, create_topic, delete_topic, error_code, metadata,
    produce,
};

const TOPIC: &str = "chaos-filler";
const RECORD_BYTES: usize = 512 << 10;
/// Records that follow once the disks are full: more than the reserve of one segment would hold.
const EXTRA_RECORDS: usize = 24;

/// Produces until these nodes report that their disks are full, and then some more.
pub(super) fn fill(world: &World, victims: &[u32]) -> Proof {
    let bootstrap = world.target.bootstrap();
    let replicas = i16::try_from(bootstrap.len()).expect("a cluster has few nodes");
    world.on_client_host(|world| {
        call_any(&bootstrap, error_code::TOPIC_ALREADY_EXISTS, |connection| {
            create_topic(connection, TOPIC, 1, replicas, &[], CALL_TIMEOUT)
        })
        .map_err(|late| format!("`{TOPIC}` was not created: {late}"))?;
        let mut records = 0;
        wait::until("full disks", TIMEOUT, || {
            records += usize::from(produce_record(&bootstrap, TOPIC, RECORD_BYTES).is_some());
            all_report(world, victims, 1).then_some(())
        })
        .map_err(|late| late.to_string())?;
        records += (0..EXTRA_RECORDS)
            .filter_map(|_| produce_record(&bootstrap, TOPIC, RECORD_BYTES))
            .count();
        let mib = (records * RECORD_BYTES) >> 20;
        Ok(format!("{mib} MiB of `{TOPIC}` filled the disk"))
    })
}

/// Deletes the topic, and waits until the nodes have freed its space and caught up.
pub(super) fn delete(world: &mut World, victims: &[u32]) -> Proof {
    let bootstrap = world.target.bootstrap();
    let freed = world.on_client_host(|world| {
        call_any(
            &bootstrap,
            error_code::UNKNOWN_TOPIC_OR_PARTITION,
            |connection| delete_topic(connection, TOPIC, CALL_TIMEOUT),
        )?;
        wait::until("free space", TIMEOUT, || {
            all_report(world, victims, 0).then_some(())
        })
        .map_err(|late| late.to_string())
    });

    // The ballast still takes most of the disk.
    let is_in_sync = |reasons: &[String]| reasons.iter().all(|reason| reason == "DISK_FULL");
    freed
        .and_then(|()| await_health(world, is_in_sync))
        .map(|_| "its deletion freed the space, and all replicas are in sync".to_owned())
        .map_err(|why| {
            world
                .report_liveness_failure(&format!("no recovery after `{TOPIC}` was deleted: {why}"))
        })
}

fn all_report(world: &World, nodes: &[u32], disk_full: u64) -> bool {
    let admins = world.target.admin_endpoints();
    let reported = |node: &u32| read_metric(&admins[*node as usize - 1], "chronik_wal_disk_full");
    nodes.iter().all(|node| reported(node) == Some(disk_full))
}

/// Produces one record to the first partition of a topic.
pub(super) fn produce_record(bootstrap: &[Endpoint], topic: &str, bytes: usize) -> Option<()> {
    let open = |node: &Endpoint| node.connect(CALL_TIMEOUT).ok();
    let view = metadata(&mut bootstrap.iter().find_map(open)?, topic, CALL_TIMEOUT).ok()?;
    let mut connection = open(&bootstrap[0].user.at(view.leader(topic, 0)?.endpoint()))?;
    let values = [vec![0; bytes]];
    let timeouts = (CALL_TIMEOUT, CALL_TIMEOUT);
    let response = produce(
        &mut connection,
        (topic, 0),
        &values,
        Sequence::NONE,
        -1,
        timeouts,
        -1,
    );
    (response.ok()?.error == error_code::NONE).then_some(())
}
