//! What a node reports about itself: logs, metrics and traces.

pub mod logging;
pub mod metrics;
pub(crate) mod produce_times;
pub mod traces;

/// The version that this node reports. A `chaos` build that stands in for another program has its own.
pub(crate) fn reported_version() -> String {
    let version = env!("CARGO_PKG_VERSION");
    match chronik_fault::FeatureFaults::installed().max_level {
        Some(level) => format!("{version}-level{level}"),
        None => version.to_owned(),
    }
}
