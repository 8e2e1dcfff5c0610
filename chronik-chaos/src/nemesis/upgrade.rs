//! A rolling upgrade that stops half way. Both versions are a `chaos` build; only the newer one supports feature level 2.

use super::operator::{await_health, join_proofs, start_and_await_ready};
use super::{Active, NemesisError, Proof, World};
use crate::cluster::admin::read_feature_level;

/// The variable of the setting `chaos.max_feature_level`, with which a scenario begins at the older version.
const MAX_LEVEL: &str = "CHRONIK_CHAOS_MAX_FEATURE_LEVEL";
const OLDER_LEVEL: &str = "1";
const NEWER_LEVEL: &str = "2";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Version {
    Older,
    Newer,
}

pub(super) fn start(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    let mut proofs = Vec::new();
    for number in active.victims.nodes.clone() {
        let node = world.target.node(number);
        if !node.has_variable(MAX_LEVEL, OLDER_LEVEL) {
            proofs.push(Err(format!("n{number} already ran the newer version")));
            continue;
        }
        let admin = node.admin.clone();

        // Other builds ignore the variable, so their cluster has begun at a higher level.
        let level = world.on_client_host(|_| read_feature_level(&admin));
        if level.is_some_and(|level| level > 1) {
            let fault = active.fault;
            let what = "a server built with the feature `chaos`";
            return Err(NemesisError::Needs { fault, what });
        }
        proofs.push(restart_with(world, number, Version::Newer)?);
    }

    active.proof = Some(join_proofs(proofs));
    Ok(())
}

/// Upgrades the remaining nodes, each while the cluster is healthy. It does not finalize.
pub(super) fn finish(world: &mut World) -> Result<Option<Proof>, NemesisError> {
    let nodes = world.target.nodes.iter();
    let older = nodes.filter(|node| node.has_variable(MAX_LEVEL, OLDER_LEVEL));
    let older: Vec<u32> = older.map(|node| node.number).collect();
    let mut proofs = Vec::new();
    for number in older {
        if let Err(reasons) = await_health(world, <[String]>::is_empty) {
            let text = format!("n{number} was not upgraded: the cluster has {reasons}");
            return Ok(Some(Err(world.report_liveness_failure(&text))));
        }
        proofs.push(restart_with(world, number, Version::Newer)?);
    }

    if proofs.is_empty() {
        return Ok(None);
    }
    Ok(Some(join_proofs(proofs)))
}

/// Stops the node if it runs, starts it with this version and waits until it is ready.
pub(super) fn restart_with(
    world: &mut World,
    number: u32,
    version: Version,
) -> Result<Proof, NemesisError> {
    let (level, name) = match version {
        Version::Older => (OLDER_LEVEL, "older"),
        Version::Newer => (NEWER_LEVEL, "newer"),
    };
    let node = world.target.node(number);
    node.stop()?;
    node.set_variable(MAX_LEVEL, Some(level));
    let ready = start_and_await_ready(world, number)?;
    Ok(ready.map(|()| format!("n{number} is ready with the {name} version")))
}
