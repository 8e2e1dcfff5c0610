//! The size and traffic of a topic, as `topic list` and `topic describe` print them.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;

use crate::args::interval;
use crate::cluster::{Cluster, Part, Topic};
use crate::output::Report;
use crate::views::reading::{report_not_offered, report_unavailable, rounded};

#[derive(Debug, clap::Args)]
pub(crate) struct Sampling {
    /// Measure the rates over this time
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = interval)]
    pub(crate) sample: Duration,
}

/// The size and traffic of one topic.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Figures {
    /// The size of all replicas on the reachable nodes.
    size_bytes: Option<u64>,
    /// The size of the topic's objects in the bucket. Absent without an admin API.
    remote_bytes: Option<u64>,
    /// Records produced. Rates are absent if a node stopped or started while they were measured.
    records_in_per_second: Option<u64>,
    /// Bytes produced. Unless the admin API was sampled, an estimate from the mean size of the records.
    bytes_in_per_second: Option<u64>,
    /// Bytes fetched by consumers. Absent without an admin API.
    bytes_out_per_second: Option<u64>,
}

impl Figures {
    pub(crate) fn of(topic: &Topic) -> Figures {
        Figures {
            size_bytes: topic.size_bytes.get(),
            remote_bytes: topic.remote_bytes.get(),
            records_in_per_second: rounded(topic.rates.records_in).get(),
            bytes_in_per_second: rounded(topic.rates.bytes_in).get(),
            bytes_out_per_second: rounded(topic.rates.bytes_out).get(),
        }
    }
}

pub(crate) fn report_gaps(report: &mut Report, cluster: &Cluster) {
    report_unavailable(report, cluster);
    if cluster.admin.is_none() {
        report_not_offered(report, Part::Sizes, "the size in the bucket");
        report_not_offered(
            report,
            Part::Rates,
            "bytes out, or bytes into compacted and tiered topics",
        );
        report_not_offered(report, Part::ReplicaLag, "the lag of replicas in the ISR");
    }
}
