//! The file with the log positions that this node has heard from its peers. Losing it loses no promise.

use std::fs;
use std::path::Path;

use chronik_core::ids::NodeId;
use chronik_core::membership::witness::{Position, Positions};

use super::{DataDirError, replace_file};

pub(super) const FILE: &str = "peer-positions";

/// A file that is missing or damaged counts as empty: a wrong position would stop a healthy peer.
pub(super) fn read(directory: &Path) -> Positions {
    let text = fs::read_to_string(directory.join(FILE)).unwrap_or_default();
    parse(&text).unwrap_or_default()
}

pub(super) fn write(directory: &Path, positions: &Positions) -> Result<(), DataDirError> {
    replace_file(directory, FILE, &format(positions))
}

/// The first line is the checksum of the others, each of which has a node id, an incarnation and an LSN.
fn format(positions: &Positions) -> String {
    let lines: String = positions
        .iter()
        .map(|(node, position)| format!("{node} {} {}\n", position.incarnation, position.lsn))
        .collect();
    format!("{}\n{lines}", checksum(&lines))
}

fn parse(text: &str) -> Option<Positions> {
    let (found, lines) = text.split_once('\n')?;
    if found != checksum(lines) {
        return None;
    }

    let mut positions = Positions::default();
    for line in lines.lines() {
        let mut numbers = line.split(' ').map(|number| number.parse::<u64>().ok());
        let node = NodeId(numbers.next()??);
        let position = Position {
            incarnation: numbers.next()??,
            lsn: numbers.next()??,
        };
        positions.insert(node, position);
    }
    Some(positions)
}

fn checksum(lines: &str) -> String {
    format!("{:08x}", crc32c::crc32c(lines.as_bytes()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn positions() -> Positions {
        let position = Position {
            incarnation: 2,
            lsn: 4711,
        };
        let mut positions = Positions::default();
        positions.insert(NodeId(0), position);
        positions.insert(NodeId(12), position);
        positions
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
