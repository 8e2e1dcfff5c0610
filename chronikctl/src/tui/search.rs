//! Decodes and filters the records of the message browser. It blocks, so it runs beside the thread that draws.

use std::time::Duration;

use chronik_context::{Context, UNATTENDED};

use super::browser::Query;
use super::message::Message;
use crate::exit::Failure;
use crate::kafka::{RecordRef, visit_records};
use crate::records::{Content, Decoded, Decoder, JqFilter, Judgement, RawRecord};

/// A filter that begins with one of these is a jq expression. Any other text, such as `.com`, is searched for.
const JQ_STARTS: [&str; 8] = [
    ".key",
    ".value",
    ".headers",
    ".partition",
    ".offset",
    ".timestamp",
    ".error",
    "select(.",
];

pub(super) struct Search {
    decoder: Decoder,
    filter: Filter,
}

/// A filter sees the whole record rather than what is kept of it.
enum Filter {
    /// All of them must hold.
    Terms(Vec<Term>),
    Jq(JqFilter),
}

struct Term {
    is_negated: bool,
    is_key: bool,
    text: String,
}

/// The reading of one partition's batches: its limits, and what it has found.
#[derive(Default)]
pub(super) struct Scan {
    pub(super) partition: i32,
    pub(super) next: i64,
    pub(super) max_messages: usize,
    pub(super) free_bytes: usize,
    pub(super) messages: Vec<Message>,
    pub(super) scanned: u64,
    /// Records that the filter could not judge.
    pub(super) unreadable: u64,
    /// The expression has exceeded a limit on the last record.
    pub(super) has_exceeded: bool,
}

impl Search {
    pub(super) fn start(
        context: &Context,
        timeout: Duration,
        query: &Query,
    ) -> Result<Search, Failure> {
        Ok(Search {
            filter: Filter::parse(&query.filter)?,
            decoder: Decoder::of_context(context, &query.topic, timeout, UNATTENDED)?,
        })
    }

    pub(super) fn advice(&self) -> Option<&'static str> {
        self.decoder.advice()
    }

    /// After an error, `scan.next` is the offset of its cause, and the search must be started again.
    pub(super) fn scan(&mut self, batches: &[u8], scan: &mut Scan) -> Result<(), String> {
        let mut next = scan.next;
        let mut examined: Result<(), Failure> = Ok(());
        let visited = visit_records(batches, &mut next, |record| {
            if scan.messages.len() >= scan.max_messages || scan.free_bytes == 0 || scan.has_exceeded
            {
                return false;
            }
            examined = self.examine(record, scan);
            examined.is_ok()
        });

        scan.next = next;
        visited.map_err(|error| error.to_string())?;
        examined.map_err(|failure| failure.error.message)
    }

    fn examine(&mut self, record: &RecordRef<'_>, scan: &mut Scan) -> Result<(), Failure> {
        let raw = RawRecord::from(record);
        let decoded = self.decode(&raw);
        let judgement = match &mut self.filter {
            Filter::Jq(condition) => condition.judge(scan.partition, &raw, &decoded)?,
            Filter::Terms(terms) if terms.iter().all(|term| term.holds(record, &decoded)) => {
                Judgement::Yes
            }
            Filter::Terms(_) => decoded.problem().map_or(Judgement::No, Judgement::Error),
        };

        scan.scanned += 1;
        match judgement {
            Judgement::Yes => {
                let message = Message::new(scan.partition, record, &decoded);
                scan.free_bytes = scan.free_bytes.saturating_sub(message.footprint());
                scan.messages.push(message);
            }
            Judgement::No => {}
            Judgement::Error(_) => scan.unreadable += 1,
            Judgement::Exceeded(_) => {
                scan.unreadable += 1;
                scan.has_exceeded = true;
            }
        }
        Ok(())
    }

    /// While the registry is down, the browser still shows the bytes, with the reason.
    fn decode<'a>(&mut self, raw: &RawRecord<'a>) -> Decoded<'a> {
        self.decoder.decode(raw).unwrap_or_else(|failure| {
            let mut decoded = Decoded::raw(raw);
            if let Some(datum) = decoded.value.as_mut().or(decoded.key.as_mut()) {
                datum.content = Content::Failed(failure.error.message);
            }
            decoded
        })
    }
}

impl Filter {
    fn parse(text: &str) -> Result<Filter, Failure> {
        let start = text.trim_start_matches(['(', '[']);
        if JQ_STARTS.iter().any(|known| start.starts_with(*known)) {
            return JqFilter::start(text).map(Filter::Jq);
        }

        // A key may contain spaces.
        if text.starts_with("key=") {
            return Ok(Filter::Terms(vec![Term::parse(text)]));
        }
        Ok(Filter::Terms(
            text.split_whitespace().map(Term::parse).collect(),
        ))
    }
}

impl Term {
    fn parse(word: &str) -> Term {
        let negated = word.strip_prefix('!').filter(|rest| !rest.is_empty());
        let word = negated.unwrap_or(word);
        let key = word.strip_prefix("key=");
        Term {
            is_negated: negated.is_some(),
            is_key: key.is_some(),
            text: key.unwrap_or(word).to_owned(),
        }
    }

    fn holds(&self, record: &RecordRef<'_>, decoded: &Decoded<'_>) -> bool {
        let is_found = if self.is_key {
            decoded
                .key
                .as_ref()
                .is_some_and(|key| key.is_exactly(&self.text))
        } else {
            let mut fields = decoded.key.iter().chain(&decoded.value);
            let mut headers = record.fields.headers();
            fields.any(|datum| self.occurs_in(&datum.searchable()))
                || headers.any(|(name, value)| {
                    self.occurs_in(name) || self.occurs_in(value.unwrap_or_default())
                })
        };
        is_found != self.is_negated
    }

    fn occurs_in(&self, data: &[u8]) -> bool {
        data.windows(self.text.len())
            .any(|window| window.eq_ignore_ascii_case(self.text.as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use chronik_records::BatchBuilder;
    use proptest::prelude::*;

    use super::*;

    fn matching_offsets(filter: &str) -> Vec<i64> {
        let mut batch = BatchBuilder::default();
        batch.push(0, Some(b"user-1"), Some(b"Paid \xff"), &[]);
        batch.push(0, Some(b"user-12"), None, &[]);
        let context = Context::named("test");
        let mut search = Search {
            decoder: Decoder::of_context(&context, "a", Duration::ZERO, UNATTENDED).unwrap(),
            filter: Filter::parse(filter).unwrap(),
        };

        let mut scan = Scan {
            max_messages: 9,
            free_bytes: 1 << 20,
            ..Scan::default()
        };
        search.scan(&batch.build(), &mut scan).unwrap();
        scan.messages.iter().map(|message| message.offset).collect()
    }

    #[test]
    fn a_filter_matches_text_or_an_exact_key() {
        assert_eq!(matching_offsets("USER-1"), [0, 1]);
        assert_eq!(matching_offsets("key=user-1"), [0]);
        assert_eq!(matching_offsets("key=0x757365722d31"), [0]);
        assert_eq!(matching_offsets("user !paid"), [1]);
    }

    proptest! {
        #[test]
        fn no_filter_panics(filter in "[!key= aé]{0,12}") {
            matching_offsets(&filter);
        }
    }
}
