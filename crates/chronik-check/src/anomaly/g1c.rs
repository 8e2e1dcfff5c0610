//! G1c: transactions that read from each other in a cycle. Only write-read edges count: interleaved writes are normal
//! in Kafka.

use crate::finding::{Anomaly, Finding, Findings};
use std::collections::BTreeMap;

/// For each transaction the ones it read from, with the line of the read.
pub(crate) type ReadDependencies = BTreeMap<u64, BTreeMap<u64, u64>>;

pub(crate) fn check(findings: &mut Findings, edges: &ReadDependencies) {
    for mut cycle in strongly_connected(edges) {
        if cycle.len() < 2 {
            continue;
        }
        cycle.sort_unstable();
        let inner = cycle.iter().flat_map(|reader| edges[reader].iter());
        let lines = inner
            .filter(|(writer, _)| cycle.contains(writer))
            .map(|(_, line)| *line);
        let detail = format!("transactions {cycle:?} read from each other");
        findings.report(Finding::new(Anomaly::CircularFlow, detail).lines(lines));
    }
}

/// Tarjan's strongly connected components, without recursion, because the input history determines the depth.
fn strongly_connected(edges: &ReadDependencies) -> Vec<Vec<u64>> {
    #[derive(Clone, Copy)]
    struct Node {
        index: usize,
        low: usize,
        on_stack: bool,
    }

    let mut nodes: BTreeMap<u64, Node> = BTreeMap::new();
    let mut stack = Vec::new();
    let mut components = Vec::new();
    let targets = |node: u64| -> Vec<u64> {
        edges
            .get(&node)
            .map(|to| to.keys().copied().collect())
            .unwrap_or_default()
    };

    for root in edges.keys().copied() {
        if nodes.contains_key(&root) {
            continue;
        }

        let mut path = Vec::new();
        let mut enter = Some(root);
        loop {
            if let Some(node) = enter.take() {
                let index = nodes.len();
                nodes.insert(
                    node,
                    Node {
                        index,
                        low: index,
                        on_stack: true,
                    },
                );
                stack.push(node);
                path.push((node, targets(node)));
            }

            let Some((node, open)) = path.last_mut() else {
                break;
            };

            let node = *node;
            if let Some(target) = open.pop() {
                match nodes.get(&target).copied() {
                    None => enter = Some(target),
                    Some(seen) if seen.on_stack => lower(
                        &mut nodes.get_mut(&node).expect("it was entered").low,
                        seen.index,
                    ),
                    Some(_) => {}
                }
                continue;
            }

            path.pop();
            let done = nodes[&node];
            if let Some((parent, _)) = path.last() {
                lower(
                    &mut nodes.get_mut(parent).expect("it was entered").low,
                    done.low,
                );
            }

            if done.low == done.index {
                let mut component = Vec::new();
                while let Some(member) = stack.pop() {
                    nodes.get_mut(&member).expect("it was entered").on_stack = false;
                    component.push(member);
                    if member == node {
                        break;
                    }
                }
                components.push(component);
            }
        }
    }

    components
}

fn lower(low: &mut usize, bound: usize) {
    *low = (*low).min(bound);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cycles(pairs: &[(u64, u64)]) -> Vec<Vec<u64>> {
        let mut edges = ReadDependencies::new();
        for (reader, writer) in pairs {
            edges.entry(*reader).or_default().insert(*writer, 1);
        }
        let mut cycles = strongly_connected(&edges);
        cycles.retain(|cycle| cycle.len() > 1);
        cycles.iter_mut().for_each(|cycle| cycle.sort_unstable());
        cycles
    }

    #[test]
    fn finds_only_cycles() {
        assert!(cycles(&[(1, 2), (2, 3), (1, 3)]).is_empty());
        assert_eq!(cycles(&[(1, 2), (2, 3), (3, 1), (3, 4)]), [[1, 2, 3]]);
        assert_eq!(cycles(&[(1, 2), (2, 1), (3, 4), (4, 3), (2, 3)]).len(), 2);
    }

    #[test]
    fn a_long_chain_needs_no_stack() {
        let chain: Vec<(u64, u64)> = (0..200_000).map(|node| (node, node + 1)).collect();
        assert!(cycles(&chain).is_empty());
    }
}
