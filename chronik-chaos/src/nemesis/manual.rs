//! Commands typed into a drill, which stand for what an operator does on a node's host.

use super::operator::{start_and_await_ready, wipe_node};
use super::upgrade::{Version, restart_with};
use super::{NemesisError, Proof, World};

pub(crate) const USAGE: &str = "`heal`, or one of `kill`, `stop`, `start`, `wipe`, `upgrade` and `downgrade` followed by a node id";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verb {
    Kill,
    Stop,
    Start,
    Wipe,
    Install(Version),
}

/// Executes a line such as `wipe 3`. A node that is started is ready when this returns `Ok`.
pub(crate) fn execute(world: &mut World, line: &str) -> Result<Proof, NemesisError> {
    let Some((verb, number)) = parse(line, world.target.nodes.len()) else {
        return Ok(Err(format!("type {USAGE}")));
    };
    if !world.target.kind.is_chronik() {
        return Ok(Err("this needs Chronik nodes that this tool started".into()));
    }

    match verb {
        Verb::Kill => {
            let node = world.target.node(number);
            // It stays down when the drill's own fault is healed.
            node.hold();
            Ok(Ok(format!("n{number} {}", node.kill()?)))
        }
        Verb::Stop => Ok(Ok(format!(
            "n{number} {}",
            world.target.node(number).stop()?
        ))),
        Verb::Start => {
            let ready = start_and_await_ready(world, number)?;
            Ok(ready.map(|()| format!("n{number} is ready")))
        }
        Verb::Wipe => wipe_node(world, number),
        Verb::Install(version) => restart_with(world, number, version),
    }
}

fn parse(line: &str, nodes: usize) -> Option<(Verb, u32)> {
    let (verb, number) = line.trim().split_once(' ')?;
    let verb = match verb {
        "kill" => Verb::Kill,
        "stop" => Verb::Stop,
        "start" => Verb::Start,
        "wipe" => Verb::Wipe,
        "upgrade" => Verb::Install(Version::Newer),
        "downgrade" => Verb::Install(Version::Older),
        _ => return None,
    };
    let number: u32 = number.trim().parse().ok()?;
    let is_known = (1..=nodes).contains(&(number as usize));
    is_known.then_some((verb, number))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_a_node_of_the_cluster_is_accepted(number in -2..6_i32, other in ".*") {
            let parsed = parse(&format!("wipe {number}"), 3);
            prop_assert_eq!(parsed.is_some(), (1..=3).contains(&number));
            _ = parse(&other, 3);
        }
    }
}
