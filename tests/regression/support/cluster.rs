//! The final check of a cluster.

use chronik_local::Cluster;

pub(crate) fn finish(mut cluster: Cluster, announced: &[&str]) {
    cluster.stop().unwrap_or_else(|refused| panic!("{refused}"));
    let offences = cluster.unexpected_errors(announced).unwrap();
    assert!(offences.is_empty(), "{}", offences.join("\n"));
}
