//! A data directory in the format of an earlier build is refused, and stays as it is.

use std::fs;
use std::time::Duration;

use chronik_local::{ChronikOptions, wait};

use crate::support::{modification_times, server, test_dir};

/// The file `meta.toml` as a build with format 3 wrote it, without its last line.
const OLDER_IDENTITY: &str = "\
# Whose data this is. Do not edit it or copy it to another node.
format = 3
feature_level = 7
cluster_id = \"older\"
node_id = 1
node_uuid = \"00000000-0000-4000-8000-000000000001\"
incarnation = 1
founders = [1]
restored = \"\"
seen = []
";
/// That last line: the CRC-32C of the others.
const OLDER_CHECKSUM: &str = "checksum = \"ab3604e0\"\n";

#[test]
fn a_directory_of_an_older_format_is_refused_with_a_remedy_and_left_unchanged() {
    let dir = test_dir();
    let mut node = ChronikOptions::new(server(), dir.path()).start().unwrap();
    node.stop().unwrap();
    for name in ["meta.toml", "meta.toml.copy"] {
        let text = [OLDER_IDENTITY, OLDER_CHECKSUM].concat();
        fs::write(node.data_dir().join(name), text).unwrap();
    }
    let before = modification_times(node.data_dir());

    node.spawn().unwrap();
    wait::until("the exit", Duration::from_secs(60), || {
        (!node.is_running()).then_some(())
    })
    .unwrap();

    let log = fs::read_to_string(node.log()).unwrap();
    assert!(
        log.contains("has format 3, and this version reads only"),
        "{log}"
    );
    assert!(log.contains("start the version that wrote it"), "{log}");
    assert_eq!(modification_times(node.data_dir()), before);
}
