//! Maps the numbers by which a run knows its nodes to the broker ids that users and the Kafka protocol know.

use serde::{Deserialize, Serialize};

/// The broker id of each node, in the order of their numbers. Numbers start at 1, because host 0 runs the clients. The
/// default is for nodes that this tool started, whose ids are their numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeIds(Vec<i32>);

impl NodeIds {
    pub(crate) fn new(ids: Vec<i32>) -> NodeIds {
        NodeIds(ids)
    }

    pub(crate) fn id_of(&self, number: u32) -> i32 {
        let known = self.0.get((number as usize).wrapping_sub(1));
        known.copied().unwrap_or(number.cast_signed())
    }

    pub(crate) fn number_of(&self, id: i32) -> Option<u32> {
        if self.0.is_empty() && id > 0 {
            return Some(id.cast_unsigned());
        }
        let index = self.0.iter().position(|known| *known == id)?;
        Some(index as u32 + 1)
    }

    /// Rewrites a fault's target that names nodes by their numbers, such as `one_way(n1, n2)`, to name their broker ids.
    pub(super) fn translate_target(&self, target: &str) -> String {
        let is_separator = |letter: char| !letter.is_ascii_alphanumeric();
        let mut translated = String::new();
        for piece in target.split_inclusive(is_separator) {
            let word = piece.trim_end_matches(is_separator);
            match word.strip_prefix('n').map(str::parse::<u32>) {
                Some(Ok(number)) => {
                    translated += &piece.replace(word, &format!("n{}", self.id_of(number)))
                }
                _ => translated += piece,
            }
        }
        translated
    }

    /// Names the links of a fault, or its nodes if it has no links.
    pub(crate) fn describe(&self, nodes: &[u32], links: &[(u32, u32)]) -> String {
        let name = |host: &u32| match *host {
            super::CLIENTS => "clients".to_owned(),
            number => format!("n{}", self.id_of(number)),
        };

        let names: Vec<String> = if links.is_empty() {
            nodes.iter().map(name).collect()
        } else {
            links
                .iter()
                .map(|(from, to)| format!("{}>{}", name(from), name(to)))
                .collect()
        };
        names.join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Scenario;

    #[test]
    fn a_builtin_scenario_is_adapted_to_the_broker_ids_once() {
        let ids = NodeIds::new(vec![0, 1, 2]);
        let mut scenario = Scenario::find("swizzle").unwrap();
        // A replay loads the adapted scenario.
        for _ in 0..2 {
            scenario.adapt_builtin_targets(&ids);
            assert_eq!(scenario.step[2].target, "one_way(n2, n0)");
        }
    }
}
