//! The file with the log positions that this node has heard from its peers. Losing it loses no promise.

use std::fs;
use std::path::Path;

use chronik_core::ids::NodeId;
use chronik_core::membership::witness::{Memory, Position};

use super::{DataDirError, replace_file};

pub(super) const FILE: &str = "peer-positions";

const UNANSWERED: &str = "unanswered ";
const RECOVERED: &str = "recovered";

/// A file that is missing or damaged counts as empty: a wrong position would stop a healthy peer.
pub(super) fn read(directory: &Path) -> Memory {
    let text = fs::read_to_string(directory.join(FILE)).unwrap_or_default();
    parse(&text).unwrap_or_default()
}

pub(super) fn write(directory: &Path, memory: &Memory) -> Result<(), DataDirError> {
    replace_file(directory, FILE, &format(memory))
}

/// The first line is the checksum of the others. A position is a node id, an incarnation and an LSN.
fn format(memory: &Memory) -> String {
    let mut lines = String::new();
    for (prefix, positions) in [("", &memory.heard), (UNANSWERED, &memory.unanswered)] {
        for (node, Position { incarnation, lsn }) in positions.iter() {
            lines += &format!("{prefix}{node} {incarnation} {lsn}\n");
        }
    }
    if memory.has_recovered {
        lines += &format!("{RECOVERED}\n");
    }
    format!("{}\n{lines}", checksum(&lines))
}

fn parse(text: &str) -> Option<Memory> {
    let (found, lines) = text.split_once('\n')?;
    if found != checksum(lines) {
        return None;
    }

    let mut memory = Memory::default();
    for line in lines.lines() {
        if line == RECOVERED {
            memory.has_recovered = true;
            continue;
        }

        let (positions, line) = match line.strip_prefix(UNANSWERED) {
            Some(rest) => (&mut memory.unanswered, rest),
            None => (&mut memory.heard, line),
        };
        let mut numbers = line.split(' ').map(|number| number.parse::<u64>().ok());
        let node = NodeId(numbers.next()??);
        let position = Position {
            incarnation: numbers.next()??,
            lsn: numbers.next()??,
        };
        positions.insert(node, position);
    }
    Some(memory)
}

fn checksum(lines: &str) -> String {
    format!("{:08x}", crc32c::crc32c(lines.as_bytes()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn positions() -> Memory {
        let position = Position {
            incarnation: 2,
            lsn: 4711,
        };
        let mut memory = Memory::default();
        memory.heard.insert(NodeId(0), position);
        memory.heard.insert(NodeId(12), position);
        memory.unanswered.insert(NodeId(12), position);
        memory.has_recovered = true;
        memory
    }

    #[test]
    fn the_file_has_its_golden_bytes() {
        let mut golden = chronik_golden::Golden::new(env!("CARGO_MANIFEST_DIR"), "peer_positions");
        golden.add(FILE, format(&positions()));
        golden.check();
    }

    proptest! {
        #[test]
        fn positions_round_trip_and_damage_yields_none(
            position in any::<prop::sample::Index>(),
            byte in 0..128_u8,
        ) {
            let mut bytes = format(&positions()).into_bytes();
            let position = position.index(bytes.len());
            let is_intact = std::mem::replace(&mut bytes[position], byte) == byte;
            let parsed = parse(&String::from_utf8_lossy(&bytes));
            prop_assert_eq!(parsed, is_intact.then(positions));
        }
    }
}
