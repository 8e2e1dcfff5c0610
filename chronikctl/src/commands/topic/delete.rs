//! `chronikctl topic delete`: shows what will be lost, then deletes topics.

use chronik_admin::{Code, Override};
use regex_lite::Regex;

use super::begin;
use crate::args::{Consent, override_flags};
use crate::change;
use crate::change::deletion::{Deletion, check_hash};
use crate::change::items::items;
use crate::change::topics::PlannedTopics;
use crate::cluster::kafka::lookup::name_of;
use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

#[derive(Debug, clap::Args)]
#[command(args = override_flags(&[Override::ChecksWarn]))]
pub(crate) struct Args {
    /// The topics
    #[arg(value_name = "TOPIC", required_unless_present = "regex")]
    topics: Vec<String>,
    /// Delete all topics whose names match; requires the hash that --dry-run prints
    #[arg(long, value_name = "REGEX", conflicts_with = "topics")]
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
    let planned = PlannedTopics::read(&mut kafka, &topics).await?;
    plan.topics = planned.clone();
    let deletion = Box::pin(Deletion::plan(session, &mut plan, &mut kafka, &topics)).await?;
    plan.writes.clone_from(&deletion.writes);
    if args.regex.is_some() {
        check_hash(
            &mut plan,
            &args.consent,
            args.hash.as_deref(),
            &deletion.writes,
            "topic",
        )?;
    }

    let act = async {
        planned.check_not_recreated(&mut kafka).await?;
        let deleted = Box::pin(deletion.execute(&mut kafka, &args.consent)).await?;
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
