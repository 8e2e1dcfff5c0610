//! Reads plans saved to a file.

use std::fs;
use std::path::Path;

use chronik_admin::v1::PlacementPlan;
use serde_json::Value;

use crate::exit::Failure;
use crate::session::Session;

/// Reads a plan and checks that it is for the context's cluster.
pub(super) fn read(session: &Session, file: &Path) -> Result<PlacementPlan, Failure> {
    let invalid = |why: String| {
        Failure::usage(format!("{}: {why}", file.display()))
            .hint("chronikctl rebalance plan --save FILE")
    };
    let text = fs::read_to_string(file).map_err(|error| invalid(error.to_string()))?;
    let mut envelope: Value =
        serde_json::from_str(&text).map_err(|error| invalid(error.to_string()))?;
    if envelope["kind"] != "PlacementPlan" || envelope["v"] != 1 {
        return Err(invalid("not a version 1 plan file".to_owned()));
    }

    let plan: PlacementPlan = serde_json::from_value(envelope["data"].take())
        .map_err(|error| invalid(error.to_string()))?;
    session.check_cluster(&plan.cluster_id)?;
    Ok(plan)
}
