//! `chronikctl journal undo`: restores the offsets, settings, ACLs and quotas that an earlier command has changed.

use chronik_admin::{Code, Override};

use super::typed;
use crate::args::{self, Consent, override_flags};
use crate::change::batch::Batch;
use crate::change::data_loss::governs_deletion;
use crate::change::journal::{self, Entry};
use crate::change::{Change, Target, Value};
use crate::cluster::configs::SECRET;
use crate::cluster::definitions::TopicDefinitions;
use crate::exit::Failure;
use crate::output::{Report, Tone, Warning, operand};
use crate::session::Session;

const LIST: &str = "chronikctl journal lists the changes with their ids";
/// A shorter id might be meant as a number of steps.
const MIN_ID_CHARS: usize = 6;

#[derive(Debug, clap::Args)]
#[command(args = override_flags(&[Override::ChecksWarn, Override::AcceptDataLoss]))]
pub(crate) struct Args {
    /// The change, as `chronikctl journal` lists it; by default the last one to this cluster that was not itself an undo
    id: Option<String>,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let entries = journal::read(&session.settings.paths.journal)?;
    let mut batch = Batch::begin(session, "undo").await?;
    let entry = choose_entry(&entries, args.id.as_deref(), &batch.plan.cluster_id)?;
    let subject = format!("{} ({})", entry.id(), typed(&entry.command));
    batch.plan.action = format!("undo {subject}");
    batch.plan.undoes = Some(entry.request_id.clone());
    batch.plan.status_command = format!("chronikctl journal undo {} --dry-run", entry.id());

    let (mut writes, mut kept): (Vec<Change>, Vec<Change>) =
        entry.writes.iter().cloned().partition(can_be_undone);
    if writes.is_empty() {
        let message = format!(
            "{subject} cannot be undone: it changed no offset, ACL, quota or setting whose old value is known"
        );
        return Err(Failure::new(Code::Blocked, message).hint(LIST));
    }

    let topics = batch.read_topic_ids(&writes).await?;
    if let Some(topic) = entry.topic_ids.find_recreated(&topics) {
        let message =
            format!("nothing was undone: topic {topic} has been recreated since {subject}");
        return Err(Failure::new(Code::Stale, message).hint(LIST));
    }

    // A topic that has been deleted since does not stand in the way of the others.
    kept.extend(writes.extract_if(.., |write| {
        let topic = write.target.topic().unwrap_or_default();
        entry.topic_ids.id(topic).is_some() && topics.id(topic).is_none()
    }));
    if writes.is_empty() {
        let message = format!("nothing was undone: the topic has been deleted since {subject}");
        return Err(Failure::new(Code::Stale, message).hint(LIST));
    }

    let values = batch.read_values(&writes).await?;
    batch
        .prepare(invert(&writes, values)?, &TopicDefinitions::new())
        .await?;

    // A command that stopped halfway may never have created or deleted its topics.
    let kept_topics = batch.read_topic_ids(&kept).await.ok();
    kept.retain(|write| match (&write.target, &kept_topics) {
        (Target::Topic { topic }, Some(present))
            if write.before == Value::Absent || write.after == Value::Absent =>
        {
            present.id(topic) != entry.topic_ids.id(topic)
        }
        _ => true,
    });

    let mut limits: Vec<String> = kept
        .iter()
        .map(|write| format!("this cannot be undone: {}", write.describe_in_full()))
        .collect();
    if batch.plan.writes.iter().any(governs_deletion) {
        limits.push(
            "records that retention or compaction has deleted in the meantime do not come back"
                .to_owned(),
        );
    }
    batch.plan.changes.extend_from_slice(&limits);

    let if_empty =
        "the earlier values are in effect; to go further back, give an id from chronikctl journal";
    let mut report = batch.execute(&args.consent, if_empty).await?;
    if !args.consent.dry_run {
        report
            .headlines
            .insert(0, (Tone::Strong, format!("undo {subject}")));
        report
            .warnings
            .extend(limits.into_iter().map(|message| Warning {
                code: "NOT_UNDONE".to_owned(),
                message,
            }));
    }
    Ok(report)
}

/// Without an id the choice stays the same after an undo, so a script can safely repeat the command.
fn choose_entry<'a>(
    entries: &'a [Entry],
    id: Option<&str>,
    cluster_id: &str,
) -> Result<&'a Entry, Failure> {
    let Some(id) = id else {
        let last = entries
            .iter()
            .rfind(|entry| entry.cluster_id == cluster_id && entry.undoes.is_none());
        let missing = format!("the journal on this machine has no change to cluster {cluster_id}");
        return check_was_sent(
            last.ok_or_else(|| Failure::new(Code::NotFound, missing).hint(LIST))?,
        );
    };

    let matching: Vec<&Entry> = entries
        .iter()
        .filter(|entry| id.len() >= MIN_ID_CHARS && entry.request_id.starts_with(id))
        .collect();
    match matching[..] {
        [] => Err(Failure::new(
            Code::NotFound,
            format!("the journal on this machine has no change {id:?}"),
        )
        .hint(LIST)),
        [entry] if entry.cluster_id == cluster_id => check_was_sent(entry),
        [entry] => {
            let message = format!(
                "change {id} was made to cluster {} (context {}), not to cluster {cluster_id}",
                entry.cluster_id, entry.context
            );
            Err(Failure::new(Code::WrongCluster, message).hint("choose that cluster with -c or -b"))
        }
        _ => Err(
            Failure::usage(format!("the ids of several changes begin with {id}"))
                .hint("chronikctl journal -o wide shows the whole ids"),
        ),
    }
}

/// A command that found its plan stale has sent nothing. If its values are in effect, another client has set them.
fn check_was_sent(entry: &Entry) -> Result<&Entry, Failure> {
    if entry
        .outcome
        .starts_with(&format!("exit {}:", Code::Stale.exit()))
    {
        let message = format!(
            "{} ({}) was refused, so there is nothing to undo",
            entry.id(),
            typed(&entry.command)
        );
        return Err(Failure::new(Code::Blocked, message).hint(LIST));
    }
    Ok(entry)
}

fn can_be_undone(write: &Change) -> bool {
    let secret = Value::from(SECRET);
    match write.target {
        Target::Offset { .. } | Target::Acl { .. } | Target::Quota { .. } => true,
        Target::Config { .. } => write.before != secret && write.after != secret,
        _ => false,
    }
}

/// Returns the writes that restore the earlier values, given the present value of each target.
///
/// A target that has its earlier value needs no write. That covers a command, or an undo, that stopped halfway.
fn invert(writes: &[Change], values: Vec<Value>) -> Result<Vec<Change>, Failure> {
    let mut inverse = Vec::new();
    for (write, now) in writes.iter().zip(values) {
        if write.before.is_same(&write.after) || now.is_same(&write.before) {
            continue;
        }
        if !now.is_same(&write.after) {
            let later = Change::new(write.target.clone(), write.after.clone(), now);
            let message = format!(
                "nothing was undone, because there has been another change since: {}",
                later.describe_in_full()
            );
            return Err(Failure::new(Code::Stale, message).hint(suggest_manual_undo(write)));
        }
        inverse.push(Change::new(write.target.clone(), now, write.before.clone()));
    }
    Ok(inverse)
}

fn suggest_manual_undo(write: &Change) -> String {
    if let Target::Offset { group, partition } = &write.target
        && let Ok((topic, number)) = args::partition(partition)
        && let Some(offset) = write.before.number()
    {
        return format!(
            "to go back all the same: chronikctl group seek --topic {topic} --partition {number} --to {offset} {}",
            operand(group)
        );
    }
    format!(
        "undo the later change first, or reverse this one yourself: {}",
        write.describe_in_full()
    )
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::cluster::configs::Resource;

    fn offset_target(partition: usize) -> Target {
        Target::Offset {
            group: "billing".to_owned(),
            partition: format!("orders/{partition}"),
        }
    }

    fn any_offset() -> impl Strategy<Value = Option<i64>> {
        prop::option::of(0..4_i64)
    }

    proptest! {
        #[test]
        fn an_undo_restores_the_state_however_much_was_applied(
            cases in prop::collection::vec((any_offset(), any_offset(), any::<bool>()), 0..8),
        ) {
            let mut writes = Vec::new();
            let mut state = Vec::new();
            for (partition, (before, after, is_applied)) in cases.into_iter().enumerate() {
                writes.push(Change::new(offset_target(partition), before, after));
                state.push(Value::from(if is_applied { after } else { before }));
            }

            for inverse in invert(&writes, state.clone()).unwrap() {
                let index = writes.iter().position(|write| write.target == inverse.target).unwrap();
                prop_assert_eq!(&state[index], &inverse.before);
                state[index] = inverse.after;
            }

            let original: Vec<Value> = writes.iter().map(|write| write.before.clone()).collect();
            prop_assert_eq!(&state, &original);
            prop_assert!(invert(&writes, state).unwrap().is_empty());
        }
    }

    #[test]
    fn a_secret_is_never_replaced_with_its_placeholder() {
        let target = Target::Config {
            resource: Resource::Node(1),
            name: "ssl.key.password".to_owned(),
        };
        assert!(!can_be_undone(&Change::new(target, SECRET, Value::Absent)));
    }
}
