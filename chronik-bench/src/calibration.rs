//! The generator's limits on this machine, as measured by `calibrate` and stored beside the results.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::fingerprint;
use crate::model::Fingerprint;
use crate::store;
use crate::workload::SizeSpec;

const FILE: &str = "calibration.json";
/// Number of directory levels to search: results of suites are nested below those of single runs.
const DEPTH: usize = 3;
/// A calibration does not apply if the message size differs by more than this factor.
const SIZE_FACTOR_MAX: f64 = 2.0;

/// Calibration of one machine; these are lower bounds, because the mock cluster shares the CPU.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub(crate) struct Calibration {
    pub(crate) measured_utc: String,
    pub(crate) fingerprint: Fingerprint,
    pub(crate) message_bytes: f64,
    /// Maximum rate of one producer instance.
    pub(crate) ceiling_msgs_per_second: f64,
    /// Maximum rate per core used by the generator and the mock brokers.
    pub(crate) ceiling_msgs_per_second_per_core: f64,
    pub(crate) ceiling_cores_used: f64,
    pub(crate) cpu_s_per_million_msgs: f64,
    /// Latency from the intended send time, at a low rate.
    pub(crate) floor_p50_us: f64,
    pub(crate) floor_p99_us: f64,
    pub(crate) lateness_p99_us: f64,
}

impl Calibration {
    /// Returns the calibration that was measured on this machine with a similar message size.
    pub(crate) fn find(out: &Path, size: &SizeSpec) -> Option<Self> {
        let around = out.ancestors().take(DEPTH);
        let found: Self = around
            .map(path)
            .find_map(|file| store::read_json(&file).ok())?;
        let is_same_machine = found.fingerprint.class == fingerprint::of_this_machine(false).class;
        let factor = found.message_bytes / size.mean_bytes();
        let is_similar_size = factor < SIZE_FACTOR_MAX && factor > 1.0 / SIZE_FACTOR_MAX;
        (is_same_machine && is_similar_size).then_some(found)
    }
}

/// Returns the path of the calibration file in a results directory.
pub(crate) fn path(out: &Path) -> PathBuf {
    out.join(FILE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applies_only_to_the_same_machine_and_a_similar_size() {
        let dir = tempfile::tempdir().unwrap();
        let mut calibration = Calibration {
            measured_utc: "now".to_owned(),
            fingerprint: fingerprint::of_this_machine(true),
            message_bytes: 1_024.0,
            ceiling_msgs_per_second: 300e3,
            ceiling_msgs_per_second_per_core: 200e3,
            ceiling_cores_used: 1.5,
            cpu_s_per_million_msgs: 5.0,
            floor_p50_us: 200.0,
            floor_p99_us: 900.0,
            lateness_p99_us: 80.0,
        };

        let find = |size: usize| Calibration::find(dir.path(), &SizeSpec::Fixed(size));
        assert_eq!(find(1_024), None);
        store::write_json(&path(dir.path()), &calibration).unwrap();
        assert_eq!(find(1_000), Some(calibration.clone()));
        assert_eq!(find(100), None);

        let of_a_suite = dir.path().join("suite/round-1");
        let found = Calibration::find(&of_a_suite, &SizeSpec::Fixed(1_024));
        assert_eq!(found.as_ref(), Some(&calibration));
        calibration.fingerprint.class = "another".to_owned();
        store::write_json(&path(dir.path()), &calibration).unwrap();
        assert_eq!(find(1_024), None);
    }
}
