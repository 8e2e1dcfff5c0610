//! Decodes each record, applies `--key`, `--grep` and `--where`, and counts what could not be read or judged.

use regex_lite::Regex;

use super::Args;
use crate::exit::Failure;
use crate::kafka::FetchedRecord;
use crate::output::{note, plural};
use crate::records::{Decoded, Decoder, JqFilter, Judgement, RawRecord};
use crate::session::Session;

/// Further records with a problem are only counted.
const MAX_WARNINGS: u64 = 5;

pub(super) struct Selection<'a> {
    args: &'a Args,
    /// None for a resend without a filter, which then does not depend on the registry.
    decoder: Option<Decoder>,
    condition: Option<JqFilter>,
    undecoded: u64,
    skipped: u64,
    has_advised: bool,
}

impl<'a> Selection<'a> {
    pub(super) fn new(session: &Session, args: &'a Args) -> Result<Selection<'a>, Failure> {
        // A resend records its command line in the journal, so a password in it is refused even if it is not used.
        args.formats
            .apply_to(&session.settings.context)
            .registry
            .check()?;

        let condition = args.condition.as_deref().map(JqFilter::start).transpose()?;
        let mut decoder = None;
        if args.has_filter() || args.resend_to.is_none() {
            decoder = Some(Decoder::new(&session.settings, &args.topic, &args.formats)?);
        }

        Ok(Selection {
            args,
            decoder,
            condition,
            undecoded: 0,
            skipped: 0,
            has_advised: false,
        })
    }

    /// Applies `--where` to many records at once, because waiting for the filter's process takes longer than judging a
    /// record. The result may cover only the first records, or none.
    pub(super) fn judge_ahead(
        &mut self,
        partition: i32,
        records: &[FetchedRecord],
    ) -> Result<Vec<Judgement>, Failure> {
        let (Some(condition), Some(decoder)) = (&mut self.condition, &mut self.decoder) else {
            return Ok(Vec::new());
        };
        // A search for a key decodes only the values of that key.
        if self.args.key.is_some() {
            return Ok(Vec::new());
        }

        for record in records {
            let raw = RawRecord::from(record);
            // `select` reports a failure of the registry, after the records before this one have been printed.
            let Ok(decoded) = decoder.decode(&raw) else {
                break;
            };
            condition.submit(partition, &raw, &decoded);
        }
        let judgements = condition.collect();
        self.advise();
        judgements
    }

    /// Returns the decoded record if it passes the filters. `judgement` is the one from [`Selection::judge_ahead`].
    pub(super) fn select<'r>(
        &mut self,
        partition: i32,
        record: &'r FetchedRecord,
        judgement: Option<Judgement>,
    ) -> Result<Option<Decoded<'r>>, Failure> {
        if judgement == Some(Judgement::No) {
            return Ok(None);
        }

        let raw = RawRecord::from(record);
        let Some(decoder) = &mut self.decoder else {
            return Ok(Some(Decoded::raw(&raw)));
        };

        if let Some(wanted) = &self.args.key {
            let Some(key) = decoder.decode_key(record)? else {
                return Ok(None);
            };
            if !key.is_exactly(wanted) {
                if let Some(reason) = key.problem() {
                    self.skip(partition, record, &format!("key: {reason}"));
                }
                self.advise();
                return Ok(None);
            }
        }

        let decoded = decoder.decode(&raw)?;
        let problem = decoded.problem();
        self.advise();

        if let Some(regex) = &self.args.grep
            && !matches_anywhere(regex, record, &decoded)
        {
            if let Some(problem) = &problem {
                self.skip(partition, record, problem);
            }
            return Ok(None);
        }

        if let Some(condition) = &mut self.condition {
            let judgement = match judgement {
                Some(judgement) => judgement,
                None => condition.judge(partition, &raw, &decoded)?,
            };
            match judgement {
                Judgement::Yes => {}
                Judgement::No => return Ok(None),
                Judgement::Error(error) | Judgement::Exceeded(error) => {
                    self.skip(
                        partition,
                        record,
                        &problem.unwrap_or(format!("--where: {error}")),
                    );
                    return Ok(None);
                }
            }
        }

        if let Some(problem) = problem {
            self.undecoded += 1;
            self.warn(partition, record, &format!("cannot be decoded: {problem}"));
        }
        Ok(Some(decoded))
    }

    /// Whether a record that the filters could not judge might have matched.
    pub(super) fn is_incomplete(&self) -> bool {
        self.skipped > 0
    }

    pub(super) fn report_problems(&self) {
        if self.undecoded > 0 {
            let records = plural(self.undecoded, "record");
            note(&format!("warning: {records} could not be decoded"));
        }
        if self.skipped > 0 {
            let records = plural(self.skipped, "record");
            note(&format!(
                "warning: the search skipped {records} that it could not read; --value-as decodes Avro and Protobuf, and --where 'try (CONDITION)' ignores records of another shape"
            ));
        }
    }

    fn skip(&mut self, partition: i32, record: &FetchedRecord, reason: &str) {
        self.skipped += 1;
        self.warn(partition, record, &format!("is skipped: {reason}"));
    }

    fn warn(&self, partition: i32, record: &FetchedRecord, problem: &str) {
        let topic = &self.args.topic;
        let count = self.undecoded + self.skipped;
        if count <= MAX_WARNINGS {
            note(&format!(
                "warning: offset {} of {topic}/{partition} {problem}",
                record.offset
            ));
        } else if count == MAX_WARNINGS + 1 {
            note(
                "warning: more records cannot be read; --where .error -o jsonl lists those that cannot be decoded",
            );
        }
    }

    fn advise(&mut self) {
        if !self.has_advised
            && let Some(advice) = self.decoder.as_ref().and_then(Decoder::advice)
        {
            self.has_advised = true;
            note(advice);
        }
    }
}

fn matches_anywhere(regex: &Regex, record: &FetchedRecord, decoded: &Decoded<'_>) -> bool {
    let mut fields = decoded.key.iter().chain(&decoded.value);
    if fields.any(|datum| regex.is_match(&String::from_utf8_lossy(&datum.searchable()))) {
        return true;
    }

    record.headers.iter().any(|(name, value)| {
        let value = String::from_utf8_lossy(value.as_deref().unwrap_or_default());
        regex.is_match(&format!("{name}={value}"))
    })
}
