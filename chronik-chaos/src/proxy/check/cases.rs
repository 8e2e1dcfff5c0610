//! Collects what the checks find: every case is counted, and the first few of each kind are kept.

use std::collections::{BTreeMap, BTreeSet};

use chronik_proxy::RuleId;

use crate::proxy::finding::Kind;

const CASES_PER_KIND_MAX: u64 = 20;
const TEXT_CHARS_MAX: usize = 300;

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
    /// The checks that could not decide, and why.
    pub(super) doubts: BTreeSet<(Kind, &'static str)>,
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
