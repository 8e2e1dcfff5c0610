//! What a node reports about itself: logs and metrics.

pub mod logging;
pub mod metrics;
