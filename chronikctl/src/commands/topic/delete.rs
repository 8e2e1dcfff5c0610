//! `chronikctl topic delete`: shows what will be lost, then deletes topics.

use chronik_admin::Code;
use regex_lite::Regex;

use super::begin;
use crate::args::Consent;
use crate::change::items::items;
use crate::change::retention::unreachable_suffix;
use crate::change::verify::{self, VERIFY_TIMEOUT};
use crate::change::{self, Plan, Target, Value, topics};
use crate::cluster::kafka::lookup::{self, EARLIEST, LATEST, name_of};
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::output::{Report, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The topics
    #[arg(value_name = "TOPIC", required_unless_present = "regex")]
    topics: Vec<String>,
    /// Delete all topics whose names match; requires the hash that --dry-run prints
    #[arg(long, value_name = "RE", conflicts_with = "topics")]
    regex: Option<String>,
    /// Hash of exactly the topics that --dry-run listed
    #[arg(long, value_name = "HASH", requires = "regex")]
    hash: Option<String>,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let topics = match &args.regex {
        None => args.topics.clone(),
        Some(regex) => matching(session, regex).await?,
    };
    let (mut kafka, mut plan) = begin(session, "delete", &topics).await?;
    let cluster_id = plan.cluster_id.clone();
    let planned = topics::PlannedTopics::read(&mut kafka, &topics).await?;
    for name in &topics {
        plan_deletion(&mut plan, &mut kafka, name).await?;
    }
    if args.regex.is_some() {
        check_hash(args, &topics, &mut plan)?;
    }

    let writes = plan.writes.clone();
    let act = async {
        planned.check_not_recreated(&mut kafka).await?;
        let rejections = topics::delete(&mut kafka, &topics).await?;
        let deleted = verify::await_items(&mut kafka, &writes, rejections, VERIFY_TIMEOUT).await?;
        Ok(items(&cluster_id, "topic", "deleted", deleted))
    };
    change::execute(session, &args.consent, plan, act).await
}

/// Returns all matching topics, except internal ones.
async fn matching(session: &Session, regex: &str) -> Result<Vec<String>, Failure> {
    let matcher = Regex::new(regex).map_err(|error| {
        Failure::usage(format!("invalid regular expression {regex:?}: {error}"))
    })?;
    let mut kafka = session.verified_kafka().await?;
    let metadata = kafka.metadata(None).await?;
    let own = metadata.topics.iter().filter(|topic| !topic.is_internal);
    let names = own.map(name_of);
    let mut names: Vec<String> = names.filter(|name| matcher.is_match(name)).collect();
    names.sort();

    if names.is_empty() {
        let message = format!("no topic matches {regex:?}");
        Err(Failure::new(Code::NotFound, message).hint("chronikctl topic list"))
    } else {
        Ok(names)
    }
}

/// The set of matching topics can change: the hash ensures that only the listed topics are deleted.
fn check_hash(args: &Args, topics: &[String], plan: &mut Plan) -> Result<(), Failure> {
    let hash = hash(topics);
    let count = plural(topics.len() as u64, "topic");
    plan.change(format!("add --hash {hash} to delete exactly these {count}"));
    match &args.hash {
        _ if args.consent.dry_run => Ok(()),
        Some(given) if *given == hash => Ok(()),
        Some(given) => {
            let message = format!(
                "the matching topics have changed: --hash is {given}, but their hash is {hash}"
            );
            Err(Failure::new(Code::Stale, message).hint("repeat with --dry-run to list them"))
        }
        None => {
            let message = format!("HASH_REQUIRED: the pattern would delete {count}");
            Err(Failure::new(Code::Blocked, message).hint("--dry-run lists them and prints --hash"))
        }
    }
}

/// FNV-1a of all names: enough to tell lists apart, but not resistant to forgery.
fn hash(topics: &[String]) -> String {
    let bytes = topics.iter().flat_map(|name| name.bytes().chain([0]));
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    format!("{hash:016x}")
}

/// Describes the data that will be lost. Fails if the topic does not exist.
async fn plan_deletion(plan: &mut Plan, kafka: &mut Kafka, name: &str) -> Result<(), Failure> {
    let topic = lookup::find(kafka, name).await?;
    if topic.is_internal {
        let message = format!(
            "the brokers keep their own state in {name}, such as the offsets of all consumer groups"
        );
        plan.check("INTERNAL_TOPIC", false, message);
    }

    let leaders = lookup::leaders(&topic);
    let start = lookup::offsets(kafka, name, &leaders, EARLIEST).await;
    let end = lookup::offsets(kafka, name, &leaders, LATEST).await;
    let records = end
        .iter()
        .map(|(partition, end)| end - start.get(partition).unwrap_or(&0));
    let partitions = plural(topic.partitions.len() as u64, "partition");
    let records = plural(
        records.fold(0, i64::saturating_add).unsigned_abs(),
        "record",
    );
    let unknown = unreachable_suffix(topic.partitions.len().saturating_sub(end.len()));
    plan.change(format!(
        "permanently delete topic {name}: {partitions} with {records}{unknown}"
    ));

    let target = Target::Topic {
        topic: name.to_owned(),
    };
    plan.record(target, topic.partitions.len() as u64, Value::Absent);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_lists_have_different_hashes() {
        let list = |names: &[&str]| names.iter().map(ToString::to_string).collect::<Vec<_>>();
        let known = hash(&list(&["a", "bc"]));
        assert_eq!(known, hash(&list(&["a", "bc"])));
        for other in [&["ab", "c"][..], &["a"], &["a", "bc", "d"], &[]] {
            assert_ne!(known, hash(&list(other)), "{other:?}");
        }
    }
}
