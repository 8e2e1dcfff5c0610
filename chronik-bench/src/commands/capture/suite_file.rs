//! The shape of a captured workload, as a summary and as a suite.

use std::collections::{BTreeMap, BTreeSet};

use chronik_check::header::HEADER_LEN;

use super::sample::{Sample, SizeBucket};
use super::traffic::Traffic;
use crate::clock::{utc, wall_now};
use crate::error::BenchError;
use crate::units::grouped;
use crate::workload::SIZE_MAX;

pub(super) const SUITE_FILE: &str = "suite.toml";
pub(super) const SIZES_FILE: &str = "sizes.txt";

const PROFILE_STEPS_MAX: usize = 360;
/// A rate profile cannot hold a rate of zero.
const IDLE_RATE: f64 = 0.001;
const WARMUP_MAX_S: f64 = 10.0;
/// Records up to this size fit the default limits of librdkafka and the brokers.
const DEFAULT_RECORD_BYTES_MAX: u64 = 990_000;

pub(super) struct Shape {
    topics: usize,
    partitions: usize,
    busiest_topic_share: f64,
    profile: Vec<RateStep>,
    sampled: u64,
    sizes: Vec<SizeBucket>,
    key: String,
    codec: String,
    entropy: f64,
    is_idempotent: bool,
    has_transactions: bool,
    /// How many groups read the average record.
    fanout: f64,
    warnings: BTreeSet<String>,
}

struct RateStep {
    seconds: f64,
    rate: f64,
}

impl Shape {
    pub(super) fn new(
        traffic: &Traffic,
        sample: Sample,
        readers: &BTreeMap<String, u32>,
        warnings: BTreeSet<String>,
    ) -> Result<Self, BenchError> {
        let sampled = sample.records();
        if sampled == 0 {
            return Err(BenchError::CouldNotRun(
                "no new record was seen in these topics, so no suite was written; capture while they have traffic, or raise --for".to_owned(),
            ));
        }

        let topics = traffic.active_topics();
        let mut fanout = 0.0;
        let mut busiest_topic_share: f64 = 0.0;
        let total = traffic.total_growth() as f64;
        for (name, topic) in &topics {
            let share = topic.offsets / total;
            fanout += share * f64::from(readers.get(name).copied().unwrap_or(0));
            busiest_topic_share = busiest_topic_share.max(share);
        }

        let records_per_offset = sample.records_per_offset();
        let profile = traffic
            .merge_steps(PROFILE_STEPS_MAX)
            .into_iter()
            .map(|step| RateStep {
                seconds: step.seconds,
                rate: step.offsets * records_per_offset / step.seconds,
            });
        let sizes = sample.merge_sizes(&topics);
        let key = sample.keys().fit();
        let is_idempotent = sample.is_mostly_idempotent();
        let (codec, entropy) = sample.fit_compression();

        Ok(Self {
            topics: topics.len(),
            partitions: topics.values().map(|topic| topic.partitions).sum(),
            busiest_topic_share,
            profile: profile.collect(),
            sampled,
            sizes,
            key,
            codec: format!("{codec:?}").to_lowercase(),
            entropy,
            is_idempotent,
            has_transactions: records_per_offset < 1.0,
            fanout,
            warnings,
        })
    }

    /// Returns the lines that the terminal shows, and that head the suite as a comment.
    pub(super) fn describe(&self) -> Vec<String> {
        let peak_rate = self
            .profile
            .iter()
            .map(|step| step.rate)
            .fold(0.0, f64::max);
        let bytes: f64 = self.sizes.iter().map(|bucket| bucket.bytes).sum();
        let weight: f64 = self.sizes.iter().map(|bucket| bucket.records).sum();
        let mut lines = vec![
            format!(
                "captured {} records in {:.0} s, and sampled {}",
                grouped(self.records()),
                self.seconds(),
                grouped(self.sampled as f64)
            ),
            format!(
                "  topics       {} with traffic, {} partitions in all",
                self.topics, self.partitions
            ),
            format!(
                "  rate         {} msg/s on average, {} at the peak",
                grouped(self.records() / self.seconds()),
                grouped(peak_rate)
            ),
            format!(
                "  size         {} bytes on average",
                grouped(bytes / weight)
            ),
            format!("  keys         {}", self.key),
            format!("  compression  {}, entropy {:.2}", self.codec, self.entropy),
            format!("  groups       {:.1} read the average record", self.fanout),
        ];

        let mut notes = Vec::from_iter(self.warnings.iter().cloned());
        if self.busiest_topic_share * self.topics as f64 > 1.5 {
            notes.push(format!(
                "one topic has {:.0} % of the records, but the replay loads all topics equally",
                self.busiest_topic_share * 100.0
            ));
        }
        if self.has_transactions {
            notes.push("the traffic has transactions; to replay them, add --transactional MESSAGES to the suite".to_owned());
        }
        if self.groups() > 0
            && self
                .sizes
                .iter()
                .any(|bucket| bucket.bytes / bucket.records < HEADER_LEN as f64)
        {
            notes.push(format!(
                "the replay pads smaller records to {HEADER_LEN} bytes, to carry their send time"
            ));
        }
        for note in notes {
            // A warning can quote a broker, and must not break out of its comment in the suite.
            lines.push(format!(
                "  note         {}",
                note.replace(char::is_control, " ")
            ));
        }
        lines
    }

    pub(super) fn format_sizes(&self) -> String {
        let mut text = "# Each line has a size in bytes and its weight.\n".to_owned();
        for bucket in &self.sizes {
            text += &format!(
                "{} {}\n",
                self.replayed_size(bucket),
                bucket.records.round().max(1.0)
            );
        }
        text
    }

    /// `patterns` has only the characters of topic patterns, so it needs no escaping.
    pub(super) fn format_suite(&self, patterns: &str) -> String {
        format!(
            r#"# {summary}
name = "capture"
about = "The shape of the traffic in {patterns}, captured at {time}."
rounds = 1

# Without -c or -b, the suite starts this cluster.
[[targets]]
name = "Chronik"
kind = "chronik"

# The first step of the profile is the warm-up, at the average rate.
[[workloads]]
name = "replay"
arguments = """
{arguments}
"""
"#,
            summary = self.describe().join("\n# "),
            time = utc(wall_now()),
            arguments = self.build_arguments().join("\n"),
        )
    }

    fn build_arguments(&self) -> Vec<String> {
        let mode = match self.groups() {
            0 => "--mode produce".to_owned(),
            1 => "--mode e2e".to_owned(),
            groups => format!("--mode fanout --groups {groups}"),
        };
        let mut lines = vec![
            mode,
            format!(
                "--topics {} --partitions {}",
                self.topics,
                self.partitions.div_ceil(self.topics)
            ),
            format!("--message-size dist:{SIZES_FILE} --key {}", self.key),
            format!("--compression {} --entropy {:.2}", self.codec, self.entropy),
        ];
        if self.is_idempotent {
            lines.push("--idempotent".to_owned());
        }

        let largest = self
            .sizes
            .last()
            .map_or(0, |bucket| self.replayed_size(bucket));
        if largest > DEFAULT_RECORD_BYTES_MAX {
            let limit = largest + largest / 10;
            lines.push(format!(
                "-X message.max.bytes={limit} --topic-config max.message.bytes={limit}"
            ));
        }

        let warmup = RateStep {
            seconds: (self.seconds() / 10.0).ceil().min(WARMUP_MAX_S),
            rate: self.records() / self.seconds(),
        };
        let steps: Vec<String> = std::iter::once(&warmup)
            .chain(&self.profile)
            .map(RateStep::format)
            .collect();
        let duration_ms: f64 = self.profile.iter().map(RateStep::milliseconds).sum();
        lines.push(format!(
            "--warmup {}s --duration {duration_ms}ms",
            warmup.seconds
        ));
        lines.push(format!("--rate-profile step:{}", steps.join(",")));
        lines
    }

    fn replayed_size(&self, bucket: &SizeBucket) -> u64 {
        let smallest = if self.groups() > 0 {
            HEADER_LEN as u64
        } else {
            1
        };
        ((bucket.bytes / bucket.records).round() as u64).clamp(smallest, SIZE_MAX)
    }

    fn groups(&self) -> u32 {
        self.fanout.round() as u32
    }

    fn seconds(&self) -> f64 {
        self.profile.iter().map(|step| step.seconds).sum()
    }

    fn records(&self) -> f64 {
        self.profile
            .iter()
            .map(|step| step.rate * step.seconds)
            .sum()
    }
}

impl RateStep {
    fn milliseconds(&self) -> f64 {
        (self.seconds * 1e3).round()
    }

    fn format(&self) -> String {
        let decimals = if self.rate < 1_000.0 { 3 } else { 0 };
        format!(
            "{:.decimals$}@{}ms",
            self.rate.max(IDLE_RATE),
            self.milliseconds()
        )
    }
}
