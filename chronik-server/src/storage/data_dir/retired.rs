//! The file that lists where the nodes were before their cluster was moved. Only a moved node has it, and a copy.

use std::fs;
use std::io;
use std::path::Path;

use chronik_core::discovery::RetiredAddresses;
use chronik_core::ids::NodeId;

use super::{DataDirError, replace_copy, replace_file};

const FILE: &str = "retired-addresses";
const COPY: &str = "retired-addresses.copy";

pub(super) fn read(directory: &Path) -> Result<RetiredAddresses, DataDirError> {
    let path = directory.join(FILE);
    let read = match fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(RetiredAddresses::new()),
        text => text.and_then(|text| parse(&text)),
    };
    let read = read.or_else(|error| {
        let copy = fs::read_to_string(directory.join(COPY)).and_then(|text| parse(&text));
        let Ok(retired) = copy else {
            return Err(error);
        };

        // If it cannot be healed now, the next start reads the copy again.
        _ = write(directory, &retired);
        Ok(retired)
    });

    read.map_err(|source| DataDirError::Io {
        action: "read",
        path,
        source,
    })
}

/// Replaces the file atomically, even across a power failure.
pub(super) fn write(directory: &Path, retired: &RetiredAddresses) -> Result<(), DataDirError> {
    let text = format(retired);
    replace_file(directory, FILE, &text)?;
    replace_copy(directory, COPY, Some(&text))
}

fn format(retired: &RetiredAddresses) -> String {
    retired
        .iter()
        .map(|(node, address)| format!("{}@{address}\n", node.0))
        .collect()
}

fn parse(text: &str) -> io::Result<RetiredAddresses> {
    let entry = |line: &str| {
        let (node, address) = line.split_once('@')?;
        Some((NodeId(node.parse().ok()?), address.to_owned()))
    };
    let entries: Option<RetiredAddresses> = text.lines().map(entry).collect();
    entries.ok_or_else(|| io::Error::other("every line must be ID@HOST:PORT"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_file_has_its_golden_bytes() {
        let retired = RetiredAddresses::from([(NodeId(12), "a:9192".to_owned())]);

        let mut golden =
            chronik_golden::Golden::new(env!("CARGO_MANIFEST_DIR"), "retired_addresses");
        golden.add(FILE, format(&retired));
        golden.check();
    }

    proptest! {
        #[test]
        fn addresses_round_trip_and_no_text_panics(
            retired in prop::collection::btree_set((any::<u64>().prop_map(NodeId), "[!-~]{1,20}"), 0..5),
            text in "[0-9@a:\n]{0,30}",
        ) {
            prop_assert_eq!(parse(&format(&retired)).ok(), Some(retired));
            let _ = parse(&text);
        }
    }
}
