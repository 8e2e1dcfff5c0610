//! `chronikctl migrate`: compares the cluster of another context, the source, with that of this one, the target.

mod acls;
mod check;
mod findings;
mod verify;

use std::collections::BTreeMap;

use chronik_admin::Code;
use chronik_admin::v1::GroupSummary;
use chronik_admin::v1::Setting;
use clap::Subcommand;
use regex_lite::Regex;

use self::findings::{Findings, Rule, Severity};
use crate::cluster::configs::topic_settings;
use crate::cluster::groups::requests;
use crate::cluster::{self, Part, Want};
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::output::Report;
use crate::session::Session;

pub(crate) use findings::MigrationReport;

#[derive(Debug, Subcommand)]
pub(crate) enum Migrate {
    /// Lists what in a Kafka cluster would behave differently on this one; exits 10 if something cannot move as it is
    #[command(
        after_help = "Examples:\n  chronikctl migrate check old -c production\n  chronikctl migrate check old --regex '^orders'\n  chronikctl migrate check old -o json | jq -r '.data.findings[].next'"
    )]
    Check(Selection),
    /// Compares topics, configs, ACLs, records and group offsets with those of the source; exits 10 if they differ
    #[command(
        after_help = "Examples:\n  chronikctl migrate verify old -c production\n  chronikctl migrate verify old --regex '^orders$' --prefix kafka.\n  chronikctl migrate verify old --skip-records    # quick, but misses a copy that is behind"
    )]
    Verify(verify::Args),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Selection {
    /// The context of the source cluster; the target is the current context, or that of -c
    #[arg(value_name = "SOURCE")]
    source_context: String,
    /// Only the topics whose names in the source match this regular expression
    #[arg(long, value_name = "REGEX", value_parser = Regex::new)]
    regex: Option<Regex>,
    /// What MirrorMaker puts before the names of the copies, such as `kafka.`
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
}

/// One of the two clusters.
struct Cluster {
    context: String,
    kafka: Kafka,
    /// The nodes and topics.
    model: cluster::Cluster,
}

/// A selected topic of the source.
struct Topic {
    name: String,
    /// Its name in the target.
    copy: String,
    partitions: i32,
    replicas: i16,
}

type Configs = BTreeMap<String, Setting>;

const TOPIC_SKIPPED: Rule = Rule(
    Severity::Warning,
    "TOPIC_SKIPPED",
    "if an application uses it, copy and compare it yourself",
);

pub(crate) async fn run(session: &Session, migrate: &Migrate) -> Result<Report, Failure> {
    match migrate {
        Migrate::Check(selection) => Box::pin(check::run(session, selection)).await,
        Migrate::Verify(args) => Box::pin(verify::run(session, args)).await,
    }
}

impl Selection {
    /// Returns the source and the target.
    async fn connect(&self, session: &Session) -> Result<(Cluster, Cluster), Failure> {
        let settings = &session.settings;
        let name = &self.source_context;
        let source = settings
            .with_context(name)
            .map_err(|failure| failure.hint("chronikctl context add NAME -b HOST:PORT"))?;

        // A cluster always matches itself.
        if settings.context.name == *name && !settings.context.is_ad_hoc {
            let message = format!("context {name} is both the source and the target");
            return Err(Failure::usage(message).hint("name the target with -c"));
        }
        let target = Cluster::connect(session).await?;

        let source_session = Session::new(source);
        let source = Cluster::connect(&source_session)
            .await
            .map_err(|failure| source_session.settings.add_cluster_flags(failure))?;
        Ok((source, target))
    }

    fn includes(&self, topic: &str) -> bool {
        self.regex
            .as_ref()
            .is_none_or(|regex| regex.is_match(topic))
    }

    fn copy_name(&self, topic: &str) -> String {
        format!("{}{topic}", self.prefix.as_deref().unwrap_or_default())
    }

    fn topics(&self, source: &Cluster, findings: &mut Findings) -> Result<Vec<Topic>, Failure> {
        let topic = |topic: &cluster::Topic| {
            let name = topic.name.clone();
            if topic.is_internal || !self.includes(&name) {
                return None;
            }
            if is_internal(&name) {
                let message = "left out, because its name is that of an internal topic";
                findings.add(TOPIC_SKIPPED, name, message);
                return None;
            }

            // A partition that is being reassigned lists more.
            let replicas = topic
                .partitions
                .iter()
                .map(|partition| partition.replicas.len());
            let replicas = replicas.min().and_then(|count| count.try_into().ok());
            Some(Topic {
                copy: self.copy_name(&name),
                name,
                partitions: topic.partitions.len().try_into().unwrap_or(i32::MAX),
                replicas: replicas.unwrap_or(1),
            })
        };
        let mut topics = Vec::from_iter(source.model.topics.iter().filter_map(topic));
        topics.sort_by(|first, second| first.name.cmp(&second.name));
        if topics.is_empty() {
            let context = &source.context;
            let message = format!("context {context} has no topic to compare");
            return Err(Failure::new(Code::NotFound, message)
                .hint(format!("chronikctl -c {context} topic list")));
        }
        Ok(topics)
    }
}

impl Cluster {
    async fn connect(session: &Session) -> Result<Cluster, Failure> {
        let kafka = Box::pin(session.verified_kafka()).await?;
        Ok(Cluster {
            context: session.settings.context.name.clone(),
            model: Box::pin(cluster::load(session, &Want::of(&[Part::Topics]))).await?,
            kafka,
        })
    }

    fn partition_count(&self, topic: &str) -> Option<usize> {
        Some(self.model.topic(topic)?.partitions.len())
    }

    /// Says which of the two clusters has failed.
    fn name_context(&self, mut failure: Failure) -> Failure {
        failure.error.message = format!("context {}: {}", self.context, failure.error.message);
        failure
    }

    async fn topic_configs(&mut self, topic: &str) -> Result<Configs, Failure> {
        let settings = topic_settings(&mut self.kafka, topic).await?;
        Ok(by_name(settings))
    }

    /// Fails unless every broker has listed its groups.
    async fn groups(&mut self) -> Result<Vec<GroupSummary>, Failure> {
        let mut list = requests::list(&mut self.kafka).await;
        if let Some((node, failure)) = list.failures.pop_first() {
            let message = format!(
                "cannot list the consumer groups of broker {node}: {}",
                failure.error.message
            );
            return Err(Failure::new(Code::Unreachable, message));
        }
        Ok(list.groups)
    }
}

fn by_name(settings: Vec<Setting>) -> Configs {
    let named = settings
        .into_iter()
        .map(|setting| (setting.name.clone(), setting));
    named.collect()
}

/// Returns an empty text for a config that the cluster does not have.
fn value<'a>(configs: &'a Configs, key: &str) -> &'a str {
    configs.get(key).map_or("", |config| &config.value)
}

fn is_compacted(configs: &Configs) -> bool {
    value(configs, "cleanup.policy").contains("compact")
}

/// Whether Chronik uses a config only for compaction, and the topic is not compacted.
fn is_unused_segment_config(configs: &Configs, key: &str) -> bool {
    matches!(key, "segment.bytes" | "segment.ms") && !is_compacted(configs)
}

/// Whether the copy would delete or refuse records that the source keeps.
fn loses_records(key: &str, old: &str, new: &str) -> bool {
    // A negative limit is none.
    let limit = |value: &str| value.parse().unwrap_or(u64::MAX);
    match key {
        "cleanup.policy" => true,
        "max.message.bytes" | "retention.bytes" | "retention.ms" => limit(new) < limit(old),
        _ => false,
    }
}

/// The topics of the brokers and of MirrorMaker, which each cluster has for itself.
fn is_internal(topic: &str) -> bool {
    topic.starts_with("__")
        || (topic.starts_with("mm2-") && topic.ends_with(".internal"))
        || topic.ends_with(".checkpoints.internal")
        || topic.rsplit('.').next() == Some("heartbeats")
}
