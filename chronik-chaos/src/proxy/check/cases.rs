//! Collects what the checks find: every case is counted, and the first few of each kind are kept.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use chronik_proxy::{ErrorCode, RuleId};

use crate::proxy::finding::Kind;

const CASES_PER_KIND_MAX: u64 = 20;
const TEXT_CHARS_MAX: usize = 300;
/// The start of the year 10000, from which on a timestamp has no date.
const TIMESTAMP_MS_MAX: u64 = 253_402_300_800_000;

/// The request that an event belongs to.
#[derive(Clone, Debug, Default)]
pub(super) struct Origin {
    pub(super) client: String,
    pub(super) connection: u64,
    pub(super) rule: Option<RuleId>,
    pub(super) requested_us: u64,
    pub(super) answered_us: u64,
    /// The line in the history.
    pub(super) line: u64,
}

impl Origin {
    /// A client sends a record again after it has received the error, or on a new connection.
    pub(super) fn can_follow_failure_of(&self, failed: &Origin) -> bool {
        self.requested_us > failed.requested_us
            && (self.connection != failed.connection || self.requested_us >= failed.answered_us)
    }
}

pub(super) struct Case {
    pub(super) kind: Kind,
    pub(super) origin: Origin,
    pub(super) record: Option<String>,
    pub(super) detail: String,
}

#[derive(Default)]
pub(super) struct Cases {
    pub(super) kept: Vec<Case>,
    pub(super) totals: BTreeMap<Kind, u64>,
    /// The warnings whose harm has really happened, and which therefore fail the run.
    pub(super) harmful: BTreeSet<Kind>,
    /// The checks that could not decide, and why.
    pub(super) doubts: BTreeSet<(Kind, &'static str)>,
    /// The findings for which the run gave the application an opportunity.
    pub(super) exercised: BTreeSet<Kind>,
    /// The findings that could have gone unseen nevertheless, and why. Unlike a doubt, a gap lets the run pass.
    pub(super) gaps: BTreeMap<Kind, &'static str>,
}

impl Cases {
    pub(super) fn add(
        &mut self,
        kind: Kind,
        origin: &Origin,
        record: Option<String>,
        detail: String,
    ) {
        let total = self.totals.entry(kind).or_default();
        *total += 1;
        if *total <= CASES_PER_KIND_MAX {
            self.kept.push(Case {
                kind,
                origin: origin.clone(),
                record,
                detail,
            });
        }
    }

    pub(super) fn add_harm(&mut self, kind: Kind, origin: &Origin, record: String, detail: String) {
        self.harmful.insert(kind);
        self.add(kind, origin, Some(record), detail);
    }

    pub(super) fn mark_exercised(&mut self, kind: Kind) {
        self.exercised.insert(kind);
    }

    pub(super) fn add_gap(&mut self, kind: Kind, reason: &'static str) {
        self.gaps.entry(kind).or_insert(reason);
    }

    pub(super) fn add_doubt(&mut self, kind: Kind, reason: &'static str) {
        self.doubts.insert((kind, reason));
    }
}

/// Makes a text from the wire or from the application safe to keep and to print.
pub(crate) fn sanitize(text: &str) -> String {
    let printable = text.chars().filter(|character| is_printable(*character));
    printable.take(TEXT_CHARS_MAX).collect()
}

fn is_printable(character: char) -> bool {
    let changes_direction = matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let is_invalid_in_xml = matches!(character, '\u{fffe}' | '\u{ffff}');
    !(character.is_control() || changes_direction || is_invalid_in_xml)
}

pub(super) fn name_partition(topic: &str, partition: i32) -> String {
    format!("{}/{partition}", sanitize(topic))
}

/// Appends a record's timestamp to the description of its position.
pub(super) fn add_timestamp(position: String, timestamp_ms: i64) -> String {
    let Ok(ms @ ..TIMESTAMP_MS_MAX) = u64::try_from(timestamp_ms) else {
        return position;
    };
    let time = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms));
    format!("{position}, timestamp {time}")
}

pub(super) fn describe_failure(error: Option<i16>) -> String {
    match error {
        Some(code) => format!("the client got {}", ErrorCode(code)),
        None => "the client got no response".to_owned(),
    }
}
