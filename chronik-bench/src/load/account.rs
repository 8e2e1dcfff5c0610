//! The single owner of the ledger: producers report acknowledged records to it, and consumers the records they read.

use std::collections::BTreeMap;
use std::sync::mpsc::Receiver;

use chronik_check::header::{Header, HeaderFault};
use chronik_check::history::Value;
use chronik_check::{Ledger, LedgerReport, Tally};

/// Number of records sent to the ledger in one batch.
pub(crate) const READ_BATCH: usize = 512;

/// An update to the ledger.
#[derive(Debug)]
pub(crate) enum AccountEvent {
    Acked(Vec<Value>),
    Read(Vec<ReadRecord>),
    /// Records read from here on were written later: they may fill gaps, and records missing among them may still be in
    /// flight.
    LaterRecords,
}

/// One record as a reader found it; `place` numbers topic and partition.
#[derive(Clone, Debug)]
pub(crate) struct ReadRecord {
    pub(crate) place: u32,
    pub(crate) offset: u64,
    pub(crate) found: Result<Value, HeaderFault>,
    /// Only used when records of several runs are read.
    pub(crate) run: u64,
}

/// Accounts of all runs that left records in a topic.
#[derive(Clone, Debug, Default)]
pub(crate) struct RunAccounts {
    pub(crate) runs: BTreeMap<u64, LedgerReport>,
    pub(crate) corrupt: Tally,
    pub(crate) foreign: u64,
    /// Sequence numbers before the first one seen from each producer: retention may have deleted them.
    pub(crate) before_first: u64,
}

/// The ledger's findings and the records that it does not cover.
#[derive(Clone, Debug, Default)]
pub(crate) struct AccountReport {
    pub(crate) ledger: LedgerReport,
    /// Records of other runs or other programs.
    pub(crate) foreign: u64,
    /// Acknowledged records that were not found while part of the log was unread: neither verified nor lost.
    pub(crate) unverified: u64,
    /// Why the log was not read completely.
    pub(crate) problem: Option<String>,
}

/// Processes events until all senders are dropped.
pub(crate) fn keep(events: &Receiver<AccountEvent>) -> AccountReport {
    let mut ledger = Ledger::default();
    let mut foreign = 0;
    for event in events {
        match event {
            AccountEvent::Acked(values) => {
                values
                    .into_iter()
                    .for_each(|value| ledger.acknowledged(value));
            }
            AccountEvent::Read(records) => {
                for record in records {
                    enter(&mut ledger, &mut foreign, &record);
                }
            }
            AccountEvent::LaterRecords => {}
        }
    }
    AccountReport {
        ledger: ledger.report(),
        foreign,
        ..AccountReport::default()
    }
}

impl AccountReport {
    /// Records that part of the log was not read: `unread` offsets, or an unknown number.
    pub(crate) fn was_cut_short(&mut self, unread: Option<u64>, problem: String) {
        self.unverified = excuse(&mut self.ledger.lost, unread);
        self.problem = Some(problem);
    }
}

/// Subtracts from the missing records as many as may be in the unread part, and returns that number.
fn excuse(missing: &mut Tally, unread: Option<u64>) -> u64 {
    let excused = unread.unwrap_or(u64::MAX).min(missing.count);
    if excused > 0 {
        missing.count -= excused;
        // It is unknown which of the missing records these are.
        missing.examples.clear();
    }
    excused
}

impl RunAccounts {
    /// Not all of the topic was read. Returns how many records that seem to be missing may be in the rest.
    pub(crate) fn were_cut_short(&mut self, unread: u64) -> u64 {
        let ledgers = self.runs.values_mut();
        ledgers
            .map(|ledger| excuse(&mut ledger.lost, Some(unread)))
            .sum()
    }

    /// Processes records until the reader is dropped. Everything between a producer's first and last sequence number
    /// was sent, so a gap is a loss or a failed send: only the run's own result can tell which.
    pub(crate) fn keep(events: &Receiver<AccountEvent>) -> Self {
        let mut ledgers: BTreeMap<u64, Ledger> = BTreeMap::new();
        let mut spans: BTreeMap<(u64, u32, u32), (u64, u64)> = BTreeMap::new();
        let mut accounts = Self::default();
        let mut corrupt = Ledger::default();
        let mut are_later = false;
        for event in events {
            let records = match event {
                AccountEvent::Read(records) => records,
                AccountEvent::LaterRecords => {
                    are_later = true;
                    continue;
                }
                AccountEvent::Acked(_) => continue,
            };
            for record in records {
                match &record.found {
                    Ok(value) => {
                        let ledger = ledgers.entry(record.run).or_default();
                        ledger.read(record.place, record.offset, *value);
                        let writer = (record.run, value.producer, value.incarnation);
                        if !are_later {
                            let span = spans.entry(writer).or_insert((value.seq, value.seq));
                            *span = (span.0.min(value.seq), span.1.max(value.seq));
                        }
                    }
                    Err(HeaderFault::Corrupt { .. }) => {
                        corrupt.corrupt(record.place, record.offset, "checksum");
                    }
                    Err(_) => accounts.foreign += 1,
                }
            }
        }
        for ((run, producer, incarnation), (first, last)) in spans {
            let ledger = ledgers.entry(run).or_default();
            accounts.before_first += first;
            for seq in first..=last {
                ledger.acknowledged(Value {
                    producer,
                    incarnation,
                    seq,
                });
            }
        }
        accounts.corrupt = corrupt.report().corrupt;
        accounts.runs = ledgers
            .into_iter()
            .map(|(run, ledger)| (run, ledger.report()))
            .collect();
        accounts
    }
}

/// Decodes the header of a payload and checks that it belongs to this run.
pub(crate) fn examine(payload: &[u8], run: u64) -> Result<Header, HeaderFault> {
    let header = Header::decode(payload)?;
    match header.run == run {
        true => Ok(header),
        false => Err(HeaderFault::OtherRun { found: header.run }),
    }
}

fn enter(ledger: &mut Ledger, foreign: &mut u64, record: &ReadRecord) {
    match &record.found {
        Ok(value) => ledger.read(record.place, record.offset, *value),
        Err(HeaderFault::OtherRun { .. } | HeaderFault::TooShort { .. } | HeaderFault::NotOurs) => {
            *foreign += 1;
        }
        Err(fault) => ledger.corrupt(record.place, record.offset, &fault.to_string()),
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

    fn read(place: u32, offset: u64, seq: u64) -> ReadRecord {
        ReadRecord {
            place,
            offset,
            found: Ok(value(seq)),
            run: 1,
        }
    }

    fn account_of_ten(reads: Vec<ReadRecord>) -> AccountReport {
        let (sender, events) = sync_channel(2);
        let acked = (0..10).map(value).collect();
        sender.send(AccountEvent::Acked(acked)).unwrap();
        sender.send(AccountEvent::Read(reads)).unwrap();
        drop(sender);
        keep(&events)
    }

    #[test]
    fn what_nobody_could_read_is_not_lost() {
        let mut dead = account_of_ten(Vec::new());
        assert_eq!(dead.ledger.lost.count, 10);
        dead.was_cut_short(None, "no broker answered".to_owned());
        assert_eq!((dead.ledger.lost.count, dead.unverified), (0, 10));

        // Three offsets are unread, so three of the four missing records may be there.
        let mut slow = account_of_ten((0..6).map(|seq| read(0, seq, seq)).collect());
        slow.was_cut_short(Some(3), "too slow".to_owned());
        assert_eq!((slow.ledger.lost.count, slow.unverified), (1, 3));
    }

    #[test]
    fn a_topic_that_is_written_meanwhile_has_no_gaps() {
        let (sender, events) = sync_channel(3);
        // The end offset of the first partition was fetched before record 1 arrived, that of the second after record 2
        // did.
        let first = vec![read(0, 0, 0), read(1, 0, 2)];
        let later = vec![read(0, 1, 1), read(0, 2, 4)];
        sender.send(AccountEvent::Read(first)).unwrap();
        sender.send(AccountEvent::LaterRecords).unwrap();
        sender.send(AccountEvent::Read(later)).unwrap();
        drop(sender);
        let accounts = RunAccounts::keep(&events);
        assert!(accounts.runs[&1].is_clean(), "{accounts:?}");
    }
}
