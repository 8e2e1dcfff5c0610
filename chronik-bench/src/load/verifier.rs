//! The thread that owns the record verifier: producers report acknowledged records to it, and consumers the records they read.

use std::collections::BTreeMap;
use std::sync::mpsc::Receiver;

use chronik_check::header::{Header, HeaderError};
use chronik_check::history::Value;
use chronik_check::{RecordVerifier, Tally, VerificationReport};
use rdkafka::message::BorrowedMessage;

use crate::workload::read_stamp;

/// Number of records sent to the verifier in one batch.
pub(crate) const READ_BATCH: usize = 512;

/// An update to the verifier.
#[derive(Debug)]
pub(crate) enum VerifierEvent {
    Acked(Vec<Value>),
    Read(Vec<ReadRecord>),
    /// Records read from here on were written later: they may fill gaps, and records missing among them may still be in
    /// flight.
    LaterRecords,
}

/// One record as a reader found it; `partition` is an index over all topics.
#[derive(Clone, Debug)]
pub(crate) struct ReadRecord {
    pub(crate) partition: u32,
    pub(crate) offset: u64,
    pub(crate) found: Result<Value, HeaderError>,
    /// Only used when records of several runs are read.
    pub(crate) run: u64,
}

/// Verification results of all runs that left records in a topic.
#[derive(Clone, Debug, Default)]
pub(crate) struct RunVerifications {
    pub(crate) runs: BTreeMap<u64, VerificationReport>,
    pub(crate) corrupt: Tally,
    pub(crate) foreign: u64,
    /// Sequence numbers before the first one seen from each producer: retention may have deleted them.
    pub(crate) before_first: u64,
}

/// The verifier's findings and the records that it does not cover.
#[derive(Clone, Debug, Default)]
pub(crate) struct Verification {
    pub(crate) counts: VerificationReport,
    /// Records of other runs or other programs.
    pub(crate) foreign: u64,
    /// Acknowledged records that were not found while part of the log was unread: neither verified nor lost.
    pub(crate) unverified: u64,
    /// Why the log was not read completely.
    pub(crate) problem: Option<String>,
}

/// Processes events until all senders are dropped.
pub(crate) fn verify_events(events: &Receiver<VerifierEvent>) -> Verification {
    let mut verifier = RecordVerifier::default();
    let mut foreign = 0;
    for event in events {
        match event {
            VerifierEvent::Acked(values) => {
                values
                    .into_iter()
                    .for_each(|value| verifier.acknowledged(value));
            }
            VerifierEvent::Read(records) => {
                for record in records {
                    add_record(&mut verifier, &mut foreign, &record);
                }
            }
            VerifierEvent::LaterRecords => {}
        }
    }

    Verification {
        counts: verifier.report(),
        foreign,
        ..Verification::default()
    }
}

impl Verification {
    /// Records that part of the log was not read: `unread` offsets, or an unknown number.
    pub(crate) fn was_cut_short(&mut self, unread: Option<u64>, problem: String) {
        self.unverified = discount_unread(&mut self.counts.lost, unread);
        self.problem = Some(problem);
    }
}

/// Subtracts from the missing records as many as may be in the unread part, and returns that number.
fn discount_unread(missing: &mut Tally, unread: Option<u64>) -> u64 {
    let discounted = unread.unwrap_or(u64::MAX).min(missing.count);
    if discounted > 0 {
        missing.count -= discounted;
        // It is unknown which of the missing records these are.
        missing.examples.clear();
    }
    discounted
}

impl RunVerifications {
    /// Not all of the topic was read. Returns how many records that seem to be missing may be in the rest.
    pub(crate) fn were_cut_short(&mut self, unread: u64) -> u64 {
        let reports = self.runs.values_mut();
        reports
            .map(|report| discount_unread(&mut report.lost, Some(unread)))
            .sum()
    }

    /// Processes records until the reader is dropped. Everything between a producer's first and last sequence number
    /// was sent, so a gap is a loss or a failed send: only the run's own result can tell which.
    pub(crate) fn verify_events(events: &Receiver<VerifierEvent>) -> Self {
        let mut verifiers: BTreeMap<u64, RecordVerifier> = BTreeMap::new();
        let mut spans: BTreeMap<(u64, u32, u32), (u64, u64)> = BTreeMap::new();
        let mut verifications = Self::default();
        let mut corrupt = RecordVerifier::default();
        let mut are_later = false;
        for event in events {
            let records = match event {
                VerifierEvent::Read(records) => records,
                VerifierEvent::LaterRecords => {
                    are_later = true;
                    continue;
                }
                VerifierEvent::Acked(_) => continue,
            };
            for record in records {
                match &record.found {
                    Ok(value) => {
                        let verifier = verifiers.entry(record.run).or_default();
                        verifier.read(record.partition, record.offset, *value);
                        let writer = (record.run, value.producer, value.incarnation);
                        if !are_later {
                            let span = spans.entry(writer).or_insert((value.seq, value.seq));
                            *span = (span.0.min(value.seq), span.1.max(value.seq));
                        }
                    }
                    Err(HeaderError::Corrupt { .. }) => {
                        corrupt.corrupt(record.partition, record.offset, "checksum");
                    }
                    Err(_) => verifications.foreign += 1,
                }
            }
        }

        for ((run, producer, incarnation), (first, last)) in spans {
            let verifier = verifiers.entry(run).or_default();
            verifications.before_first += first;
            for seq in first..=last {
                verifier.acknowledged(Value {
                    producer,
                    incarnation,
                    seq,
                });
            }
        }

        verifications.corrupt = corrupt.report().corrupt;
        verifications.runs = verifiers
            .into_iter()
            .map(|(run, verifier)| (run, verifier.report()))
            .collect();
        verifications
    }
}

/// Decodes the stamp of a record and checks that it belongs to this run.
pub(crate) fn decode_header(
    message: &BorrowedMessage<'_>,
    run: u64,
) -> Result<Header, HeaderError> {
    let header = read_stamp(message)?;
    if header.run != run {
        return Err(HeaderError::OtherRun { found: header.run });
    }
    Ok(header)
}

fn add_record(verifier: &mut RecordVerifier, foreign: &mut u64, record: &ReadRecord) {
    match &record.found {
        Ok(value) => verifier.read(record.partition, record.offset, *value),
        Err(HeaderError::OtherRun { .. } | HeaderError::TooShort { .. } | HeaderError::NotOurs) => {
            *foreign += 1;
        }
        Err(fault) => verifier.corrupt(record.partition, record.offset, &fault.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use super::*;

    fn value(seq: u64) -> Value {
        Value {
            producer: 0,
            incarnation: 0,
            seq,
        }
    }

    fn read(partition: u32, offset: u64, seq: u64) -> ReadRecord {
        ReadRecord {
            partition,
            offset,
            found: Ok(value(seq)),
            run: 1,
        }
    }

    fn verify_ten(reads: Vec<ReadRecord>) -> Verification {
        let (sender, events) = sync_channel(2);
        let acked = (0..10).map(value).collect();
        sender.send(VerifierEvent::Acked(acked)).unwrap();
        sender.send(VerifierEvent::Read(reads)).unwrap();
        drop(sender);
        verify_events(&events)
    }

    #[test]
    fn unreadable_records_are_unverified_not_lost() {
        let mut dead = verify_ten(Vec::new());
        assert_eq!(dead.counts.lost.count, 10);
        dead.was_cut_short(None, "no broker responded".to_owned());
        assert_eq!((dead.counts.lost.count, dead.unverified), (0, 10));

        // Three offsets are unread, so three of the four missing records may be there.
        let mut slow = verify_ten((0..6).map(|seq| read(0, seq, seq)).collect());
        slow.was_cut_short(Some(3), "too slow".to_owned());
        assert_eq!((slow.counts.lost.count, slow.unverified), (1, 3));
    }

    #[test]
    fn a_topic_that_is_written_meanwhile_has_no_gaps() {
        let (sender, events) = sync_channel(3);
        // The end offset of the first partition was fetched before record 1 arrived, that of the second after record 2
        // did.
        let first = vec![read(0, 0, 0), read(1, 0, 2)];
        let later = vec![read(0, 1, 1), read(0, 2, 4)];
        sender.send(VerifierEvent::Read(first)).unwrap();
        sender.send(VerifierEvent::LaterRecords).unwrap();
        sender.send(VerifierEvent::Read(later)).unwrap();
        drop(sender);
        let verifications = RunVerifications::verify_events(&events);
        assert!(verifications.runs[&1].is_clean(), "{verifications:?}");
    }
}
