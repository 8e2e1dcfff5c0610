//! `chronikctl consume --resend-to`: plans the copy of a selection of records to another topic.
//!
//! The first pass applies the filters and keeps only the offsets of the matches. After the confirmation, the second pass
//! copies the records at these offsets. So nothing is sent that the plan has not counted, even if a topic is resent to
//! itself, or if a consumer puts the copies back into the source meanwhile.

use std::sync::atomic::{AtomicBool, Ordering};

use chronik_admin::{CheckCode, Code};
use schemars::JsonSchema;
use serde::Serialize;

use super::reader::{Reader, Sink};
use super::selection::Selection;
use super::signals::StopSignals;
use super::{Args, select_partitions};
use crate::change::resend::{Copier, Destination, FETCH_BYTES, ORIGIN_HEADER, copy_overhead_bytes};
use crate::change::topics::PlannedTopics;
use crate::change::{self, Plan};
use crate::cluster::kafka::lookup::Offsets;
use crate::exit::{Failure, Verdict};
use crate::kafka::{FetchedRecord, Kafka};
use crate::output::{Progress, Report, Tone, bytes, note, plural};
use crate::records::{OffsetSet, TopicReader, find_or_suggest};
use crate::session::Session;

/// The limit of a selection, in runs of adjacent offsets. Each takes 16 bytes.
const MAX_RANGES: usize = 4_000_000;

/// The records that have passed the filters.
#[derive(Default)]
pub(super) struct Chosen {
    offsets: OffsetSet,
    records: u64,
    bytes: u64,
    largest_bytes: usize,
    without_key: u64,
    tombstones: u64,
    scanned: u64,
    /// Some records could not be read, or the filters could not judge them.
    is_incomplete: bool,
}

/// The outcome of `consume --resend-to`.
#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct Resent {
    source: String,
    target: String,
    /// The records that the plan has counted.
    selected: u64,
    /// The copies that were acknowledged.
    records: u64,
    /// Why not all were sent.
    error: Option<String>,
    /// The value of `--records` with which the same filters select the rest.
    remaining: Option<String>,
    /// Whether the first of the remaining records may have copies already.
    may_repeat: bool,
}

impl Chosen {
    /// Returns whether there is room for another record.
    pub(super) fn add(&mut self, partition: i32, record: &FetchedRecord) -> bool {
        let size = measure_payload(record);
        self.offsets
            .push(partition, record.offset..record.offset + 1);
        self.records += 1;
        self.bytes += size as u64;
        self.largest_bytes = self.largest_bytes.max(size);
        self.without_key += u64::from(record.key.is_none());
        self.tombstones += u64::from(record.value.is_none());
        self.offsets.range_count() < MAX_RANGES
    }
}

/// The bytes of a record's key, value and headers.
pub(super) fn measure_payload(record: &FetchedRecord) -> usize {
    let mut size = record.key.as_deref().map_or(0, <[u8]>::len);
    size += record.value.as_deref().map_or(0, <[u8]>::len);
    for (name, value) in &record.headers {
        size += name.len() + value.as_deref().map_or(0, <[u8]>::len);
    }
    size
}

pub(super) async fn run(session: &Session, args: &Args, target: &str) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let source = find_or_suggest(&mut kafka, &args.topic, "chronikctl topic list").await?;
    if args.topic_id.is_some_and(|id| id != source.topic_id) {
        let message = format!(
            "nothing was sent: topic {} has been recreated since the records were chosen",
            args.topic
        );
        return Err(Failure::new(Code::Stale, message));
    }

    let planned = PlannedTopics::read(&mut kafka, &[target.to_owned()]).await?;
    let destination = Destination::read(&mut kafka, target, args.keep_partition).await?;

    let chosen = choose_records(session, args, &mut kafka, source.partitions.len()).await?;
    let mut resent = Resent {
        source: args.topic.clone(),
        target: target.to_owned(),
        selected: chosen.records,
        ..Resent::default()
    };
    if chosen.records == 0 && !chosen.is_incomplete {
        return Ok(render(&kafka.cluster_id, &resent));
    }
    destination.check_partitions(&chosen.offsets)?;

    let plan = build_plan(session, args, &kafka.cluster_id, &chosen, &destination);
    let act = async {
        let mut reader = TopicReader::new(&source, FETCH_BYTES);
        reader.refresh(&mut kafka).await?;
        planned.check_not_recreated(&mut kafka).await?;

        let mut copier =
            Copier::start(&mut kafka, &args.topic, &chosen.offsets, &destination).await;
        let outcome = copy_records(
            session,
            &mut kafka,
            &mut reader,
            &mut copier,
            chosen.records,
        )
        .await;
        let is_interrupted = outcome.as_ref().is_err_and(Failure::is_interrupted);

        resent.records = copier.acknowledged();
        match outcome {
            Err(failure) if resent.records == 0 && !failure.error.retryable => return Err(failure),
            // Continuing would copy other records, or leave out those whose copies were deleted.
            Err(failure) if failure.error.code == Code::Stale => {
                resent.error = Some(failure.error.message);
            }
            Err(failure) => {
                resent.error = Some(failure.error.message);
                resent.remaining = Some(copier.remaining(args.records.as_ref()).to_string());
                resent.may_repeat = copier.may_repeat();
            }
            Ok(()) if resent.records < resent.selected => {
                resent.error = Some(
                    "they have been deleted or compacted away since the plan was made".to_owned(),
                );
            }
            Ok(()) => {}
        }

        let mut report = render(&kafka.cluster_id, &resent);
        if is_interrupted {
            report.verdict = Verdict::Interrupted;
        }
        Ok(report)
    };
    change::execute(session, &args.consent, plan, Box::pin(act)).await
}

/// The first pass.
async fn choose_records(
    session: &Session,
    args: &Args,
    kafka: &mut Kafka,
    partition_count: usize,
) -> Result<Chosen, Failure> {
    let partitions = select_partitions(args, partition_count)?;
    let mut chosen = Chosen::default();
    let selection = Selection::new(session, args)?;
    let mut reader = Reader::new(args, selection, Sink::Collect(&mut chosen), partition_count);
    reader.assign(kafka, &partitions, &Offsets::new()).await?;

    let total = reader.count_unread();
    let mut progress = Progress::new();
    while !reader.is_done() {
        reader.poll(kafka).await?;
        if session.dashboard.is_none() {
            progress.show_count(
                total.saturating_sub(reader.count_unread()),
                total,
                "offset",
                None,
            );
        }
    }
    progress.end();

    let scanned = reader.scanned();
    let verdict = reader.finish();
    chosen.scanned = scanned;
    chosen.is_incomplete = verdict == Verdict::SomeFailed;
    if chosen.offsets.range_count() >= MAX_RANGES {
        let message = format!(
            "nothing was sent: the selection has more than {MAX_RANGES} separate runs of records"
        );
        return Err(Failure::new(Code::Blocked, message)
            .hint("resend it in parts, with --partition or with --from and --until"));
    }
    Ok(chosen)
}

/// The second pass. After a signal it still awaits the copies that are under way, so that it knows exactly what remains.
async fn copy_records(
    session: &Session,
    kafka: &mut Kafka,
    reader: &mut TopicReader,
    copier: &mut Copier<'_>,
    total: u64,
) -> Result<(), Failure> {
    let mut signals = StopSignals::listen()?;
    let is_stopping = AtomicBool::new(false);
    let second_signal = async {
        signals.receive().await;
        is_stopping.store(true, Ordering::Relaxed);
        note("stopping after the copies that are under way; press Ctrl-C again to stop at once");
        signals.receive().await;
    };

    let mut progress = Progress::new();
    let copy = async {
        while copier.copy_next(kafka, reader).await? {
            if is_stopping.load(Ordering::Relaxed) && copier.remaining(None).range_count() > 0 {
                return Err(Failure::interrupted("interrupted"));
            }
            if session.dashboard.is_none() {
                progress.show_count(copier.acknowledged(), total, "record", None);
            }
        }
        Ok::<(), Failure>(())
    };

    let outcome = tokio::select! {
        outcome = copy => outcome,
        () = second_signal => Err(Failure::interrupted("interrupted")),
    };
    progress.end();
    outcome
}

fn build_plan(
    session: &Session,
    args: &Args,
    cluster_id: &str,
    chosen: &Chosen,
    destination: &Destination,
) -> Plan {
    let source = &args.topic;
    let target = &destination.topic;
    let records = plural(chosen.records, "record");
    let mut plan = Plan::new(
        session,
        cluster_id,
        format!("resend {records} from {source} to {target}"),
    );
    plan.status_command = format!("chronikctl consume {target} --grep {ORIGIN_HEADER} -o wide");
    plan.handles_signals = true;

    if chosen.is_incomplete {
        plan.check(CheckCode::Incomplete, false, format!("some records of {source} could not be read or decoded, so the selection may lack matches"));
    }
    if destination.is_compacted && chosen.without_key > 0 {
        let keyless = plural(chosen.without_key, "record");
        plan.check(
            CheckCode::KeyMissing,
            false,
            format!("{target} is compacted, and would reject {keyless} without a key"),
        );
    }
    if let Some(limit) = destination.max_batch_bytes
        && chosen.largest_bytes + copy_overhead_bytes(source) > limit
    {
        let message = format!(
            "a record has {}, and {target} takes its copy only if it compresses to max.message.bytes={limit}",
            bytes(chosen.largest_bytes as u64)
        );
        plan.check(CheckCode::RecordTooLarge, false, message);
    }

    plan.change(format!(
        "append {records} ({}) of the {} searched to {target}; {source} keeps them",
        bytes(chosen.bytes),
        chosen.scanned
    ));
    if let Some(listed) = &args.records
        && args.count.is_none()
        && listed.offset_count() > chosen.scanned
    {
        let absent = plural(listed.offset_count() - chosen.scanned, "listed offset");
        plan.change(format!("leave out {absent} without a record: deleted, not written yet, or of an aborted or open transaction"));
    }
    plan.change(format!(
        "each copy gets the current time and the header {ORIGIN_HEADER}"
    ));
    if args.keep_partition {
        plan.change("each copy goes to the partition with the same number");
    } else {
        plan.change("keys are partitioned as the Java client does it; see --keep-partition");
    }
    if destination.is_compacted {
        plan.change(format!(
            "{target} is compacted: the copies, with {} among them, replace any newer values of their keys",
            plural(chosen.tombstones, "tombstone")
        ));
    }
    plan.change("this cannot be undone, and running it twice sends the records twice");
    plan
}

fn render(cluster_id: &str, resent: &Resent) -> Report {
    let mut report = Report::of("Resent", cluster_id, resent);
    if resent.selected == 0 {
        let line = format!("nothing was sent: no record of {} matches", resent.source);
        report.headlines.push((Tone::Warn, line));
        report.verdict = Verdict::No;
        return report;
    }

    let line = format!(
        "{} resent from {} to {}",
        plural(resent.records, "record"),
        resent.source,
        resent.target
    );
    let Some(error) = &resent.error else {
        report.headlines.push((Tone::Good, line));
        return report;
    };

    let unsent = plural(resent.selected.saturating_sub(resent.records), "record");
    report.headlines.push((Tone::Plain, line));
    report
        .headlines
        .push((Tone::Bad, format!("{unsent} not resent: {error}")));
    if let Some(remaining) = &resent.remaining {
        let line = format!("to continue, use the same filters with --records {remaining}");
        report.headlines.push((Tone::Plain, line));
    }
    if resent.may_repeat {
        let line = format!(
            "that may repeat the last request; the header {ORIGIN_HEADER} identifies such copies"
        );
        report.headlines.push((Tone::Dim, line));
    }
    report.verdict = Verdict::SomeFailed;
    report
}
