//! Holds nodes at a stage of a move to cold files, through the fail points of a server built with the feature `chaos`.

use std::fs;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;

use chronik_local::wait;

use super::operator::TIMEOUT;
use super::{Active, NemesisError, Proof, World};
use crate::cluster::STAGE_FILE;
use crate::cluster::admin::{read_metric, request_scrub};
use crate::scenario::{MoveRule, MoveStage};

/// A node whose WAL thread is held takes no writes, so once a majority is held the others may never reach the stage.
const OTHERS_TIMEOUT: Duration = Duration::from_secs(4);
/// Lets the node's other threads get as far as they can, which exposes work that does not wait for the stage.
const SETTLE: Duration = Duration::from_millis(200);

/// Waits until the nodes stop at the stage; the proof needs only one of them.
pub(super) fn hold(
    world: &World,
    nodes: &[u32],
    stage: MoveStage,
    rule: Option<MoveRule>,
) -> Result<Proof, NemesisError> {
    if let Some(rule) = rule
        && let Err(reason) = await_rule(world, nodes, rule)
    {
        return Ok(Err(reason));
    }

    for number in nodes {
        fs::write(stage_file(world, *number), stage.name())
            .map_err(Active::node_error("arm the fail point", *number))?;
    }

    if stage.is_of_replacement() {
        // The scrub finds the damage of an earlier step, whose repair is a replacement.
        let admins = world.target.admin_endpoints();
        for number in nodes {
            world.on_client_host(|_| {
                let request = || request_scrub(&admins[*number as usize - 1], *number);
                let _ = wait::until("the start of a scrub", TIMEOUT, request);
            });
        }
    }

    let list_held = || -> Vec<String> {
        let nodes = nodes.iter();
        let held = nodes.filter(|number| reached_file(world, **number).exists());
        held.map(|number| format!("n{number}")).collect()
    };
    let name = stage.name();
    if let Err(late) = wait::until("a node to reach it", TIMEOUT, || list_held().pop()) {
        return Ok(Err(format!("stage {name}: {late}")));
    }

    let _ = wait::until("the other nodes", OTHERS_TIMEOUT, || {
        (list_held().len() == nodes.len()).then_some(())
    });
    sleep(SETTLE);
    Ok(Ok(format!("{} held at {name}", list_held().join(" "))))
}

/// Waits until each of the nodes has moved a good part of a segment for this rule since its start. The metadata log alone
/// would prove little.
fn await_rule(world: &World, nodes: &[u32], rule: MoveRule) -> Result<(), String> {
    const MIN_BYTES: u64 = 1 << 20;
    let quoted = serde_json::to_string(&rule).expect("a rule always serializes");
    let series = format!("chronik_wal_moved_bytes_total{{rule={quoted}}}");

    let admins = world.target.admin_endpoints();
    for number in nodes {
        let admin = &admins[*number as usize - 1];
        let moved = world.on_client_host(|_| {
            wait::until("a move", TIMEOUT, || {
                read_metric(admin, &series).filter(|bytes| *bytes >= MIN_BYTES)
            })
        });
        moved.map_err(|late| format!("n{number}, rule {quoted}: {late}"))?;
    }
    Ok(())
}

pub(super) fn release(world: &World, nodes: &[u32]) {
    for number in nodes {
        // Only one of them exists, and the node may rename the first to the second at any time.
        let _ = fs::remove_file(stage_file(world, *number));
        let _ = fs::remove_file(reached_file(world, *number));
    }
}

fn stage_file(world: &World, number: u32) -> PathBuf {
    let node = &world.target.nodes[number as usize - 1];
    node.data_dir().with_file_name(STAGE_FILE)
}

fn reached_file(world: &World, number: u32) -> PathBuf {
    stage_file(world, number).with_extension("reached")
}
