//! The message browser's state: a bounded window of a topic's records, which is filled one page at a time.

use std::collections::{BTreeSet, VecDeque};

use uuid::Uuid;

use super::data::Status;
use super::grid::{Cell, Grid, Row};
use super::message::{Excerpt, Message, ValueFormat};
use crate::clock;
use crate::output::{Tone, plural};
use crate::records::{LogPosition, OffsetSet};

/// What is read.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Query {
    pub(crate) topic: String,
    pub(crate) partition: Option<i32>,
    /// None for the newest records.
    pub(crate) from: Option<LogPosition>,
    pub(crate) filter: String,
    /// Changes whenever reading starts over, so that a late page is recognized.
    pub(crate) generation: u64,
}

/// A request for the next page.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct PageRequest {
    pub(crate) query: Query,
    /// Whether only the newest records are wanted, so that a backlog may be skipped.
    pub(crate) is_tail: bool,
}

#[derive(Debug, Default)]
pub(crate) struct MessagePage {
    pub(crate) topic_id: Uuid,
    pub(crate) messages: Vec<Message>,
    pub(crate) scanned: u64,
    pub(crate) skipped: u64,
    /// Records that the filter could not judge.
    pub(crate) unreadable: u64,
    /// Offsets between the reader and the end of the partitions.
    pub(crate) remaining: u64,
    /// Why some partitions are not being read.
    pub(crate) warning: Option<String>,
    /// Why reading does not go on where it was asked to.
    pub(crate) notice: Option<String>,
}

#[derive(Debug)]
pub(crate) struct Browser {
    query: Query,
    messages: VecDeque<Message>,
    footprint: usize,
    is_waiting: bool,
    /// The totals so far, without messages; none until the first page.
    progress: Option<MessagePage>,
    failure: Option<String>,
    format: ValueFormat,
    /// The partitions and offsets that are marked for a resend. They outlast jumps and searches.
    marked: BTreeSet<(i32, i64)>,
    /// The topic that has the marked records. In a later one with its name, their offsets mean other records.
    topic_id: Uuid,
}

/// Bounds of the window; the oldest messages are dropped.
const MAX_MESSAGES: usize = 2000;
const MAX_BYTES: usize = 24 << 20;
/// Reading stops this far beyond the selected message. With one more page, that still fits into the window.
const READ_AHEAD: usize = 100;
const PREVIEW_BYTES: usize = 200;
const KEY_PREVIEW_BYTES: usize = 32;

impl Browser {
    pub(super) fn new(query: Query) -> Browser {
        Browser {
            query,
            messages: VecDeque::new(),
            footprint: 0,
            is_waiting: false,
            progress: None,
            failure: None,
            format: ValueFormat::default(),
            marked: BTreeSet::new(),
            topic_id: Uuid::nil(),
        }
    }

    pub(crate) fn query(&self) -> &Query {
        &self.query
    }

    pub(crate) fn format(&self) -> ValueFormat {
        self.format
    }

    pub(super) fn cycle_format(&mut self) {
        self.format = self.format.next();
    }

    pub(crate) fn status(&self) -> Status<'_> {
        match (&self.failure, &self.progress) {
            (Some(why), _) => Status::Failed(why),
            (
                None,
                Some(MessagePage {
                    remaining: 0,
                    warning: None,
                    ..
                }),
            ) => Status::Current,
            (
                None,
                Some(MessagePage {
                    warning: Some(why), ..
                }),
            ) if self.messages.is_empty() => Status::Failed(why),
            (None, _) => Status::Loading,
        }
    }

    pub(crate) fn message(&self, at: usize) -> Option<&Message> {
        self.messages.get(at)
    }

    pub(super) fn toggle_mark(&mut self, at: usize) {
        let Some(message) = self.messages.get(at) else {
            return;
        };
        let position = (message.partition, message.offset);
        if !self.marked.remove(&position) {
            self.marked.insert(position);
        }
    }

    pub(super) fn clear_marks(&mut self) {
        self.marked.clear();
    }

    pub(super) fn topic_id(&self) -> Uuid {
        self.topic_id
    }

    pub(super) fn marked_records(&self) -> OffsetSet {
        let mut records = OffsetSet::default();
        for &(partition, offset) in &self.marked {
            records.push(partition, offset..offset.saturating_add(1));
        }
        records
    }

    /// Starts over at a position, or at the newest records.
    pub(super) fn restart(&mut self, from: Option<LogPosition>) {
        let query = Query {
            from,
            generation: self.query.generation + 1,
            ..self.query.clone()
        };
        *self = Browser {
            format: self.format,
            marked: std::mem::take(&mut self.marked),
            topic_id: self.topic_id,
            ..Browser::new(query)
        };
    }

    pub(super) fn jump(&mut self, position: &str, partition: &str) -> Result<(), String> {
        let from = match position {
            "" | "end" => None,
            _ => Some(LogPosition::parse(position)?),
        };
        self.query.partition = match (partition, crate::args::integer(partition)) {
            ("", _) => None,
            (_, Some(partition)) => Some(partition),
            (_, None) => return Err(format!("{partition:?} is not a partition number")),
        };
        self.restart(from);
        Ok(())
    }

    pub(super) fn search(&mut self, filter: &str) {
        filter.trim().clone_into(&mut self.query.filter);
        self.restart(self.query.from);
    }

    /// Returns a request if the next page is needed; `selected` is none while the newest message is followed.
    pub(super) fn request_page(&mut self, selected: Option<usize>) -> Option<PageRequest> {
        if self.is_waiting || selected.is_some_and(|at| at + READ_AHEAD < self.messages.len()) {
            return None;
        }
        self.is_waiting = true;
        Some(PageRequest {
            query: self.query.clone(),
            is_tail: selected.is_none() && self.query.filter.is_empty(),
        })
    }

    /// Adds a page; returns whether the window has changed.
    pub(super) fn receive(
        &mut self,
        generation: u64,
        outcome: Result<MessagePage, String>,
    ) -> bool {
        if generation != self.query.generation {
            return false;
        }

        self.is_waiting = false;
        self.failure = outcome.as_ref().err().cloned();
        let Ok(mut page) = outcome else { return false };

        if page.topic_id != self.topic_id {
            self.topic_id = page.topic_id;
            self.marked.clear();
        }

        let has_messages = !page.messages.is_empty();
        for message in std::mem::take(&mut page.messages) {
            self.footprint += message.footprint();
            self.messages.push_back(message);
        }

        while (self.messages.len() > MAX_MESSAGES || self.footprint > MAX_BYTES)
            && let Some(oldest) = self.messages.pop_front()
        {
            self.footprint -= oldest.footprint();
        }

        let before = self.progress.take().unwrap_or_default();
        page.scanned += before.scanned;
        page.skipped += before.skipped;
        page.unreadable += before.unreadable;
        self.progress = Some(page);
        has_messages
    }

    /// The columns before the value are few and short. The panel of the selected message has its full time and size.
    pub(super) fn grid(&self, now_ms: u64) -> Grid {
        let now = clock::rfc3339(now_ms);
        let today = &now[.."2026-11-21".len()];
        let mut grid = Grid::new(&["time", "position#", "key", "value*"]);
        let preview = |field: Option<&Excerpt>, limit| match field {
            Some(field) => Cell::text(field.preview(limit)),
            None => Cell::text("(null)").toned(Tone::Dim),
        };
        grid.rows.extend(self.messages.iter().map(|message| {
            let position = format!("{}:{}", message.partition, message.offset);
            let position = if self.marked.contains(&(message.partition, message.offset)) {
                Cell::text(format!("*{position}")).toned(Tone::Accent)
            } else {
                Cell::text(position)
            };
            let cells = vec![
                Cell::text(message.short_time(today)).toned(Tone::Dim),
                position,
                preview(message.key.as_ref(), KEY_PREVIEW_BYTES),
                preview(message.shown_value(), PREVIEW_BYTES),
            ];
            Row::new(message.id(), cells)
        }));
        grid
    }

    /// Says what the browser is reading, and whether that is current.
    pub(crate) fn describe(&self, is_following: bool) -> Vec<(Tone, String)> {
        let remaining = self.progress.as_ref().map(|progress| progress.remaining);
        let mut notes = Vec::from_iter(match (is_following, remaining) {
            _ if let Some(why) = &self.failure => Some((Tone::Bad, format!("NOT UPDATING: {why}"))),
            (_, None) => None,
            _ if self
                .progress
                .as_ref()
                .is_some_and(|progress| progress.warning.is_some()) =>
            {
                Some((Tone::Bad, "INCOMPLETE".to_owned()))
            }
            (true, Some(0)) => Some((Tone::Good, "● live".to_owned())),
            (true, Some(behind)) => Some((Tone::Warn, format!("● {behind} behind"))),
            (false, Some(0)) if self.is_waiting => {
                Some((Tone::Accent, "read to the end".to_owned()))
            }
            (false, _) => Some((Tone::Accent, "paused".to_owned())),
        });

        notes.extend(
            self.query
                .partition
                .map(|partition| (Tone::Plain, format!("partition {partition}"))),
        );
        if !self.query.filter.is_empty() {
            notes.push((Tone::Warn, format!("filter: {}", self.query.filter)));
        }
        if !self.marked.is_empty() {
            notes.push((
                Tone::Accent,
                format!("{} marked; a resends", self.marked.len()),
            ));
        }

        notes
    }

    /// Says what the browser has searched and what it has left out.
    pub(crate) fn describe_progress(&self) -> Vec<(Tone, String)> {
        let mut notes = Vec::new();
        let Some(progress) = &self.progress else {
            return notes;
        };

        notes.extend(progress.warning.clone().map(|warning| (Tone::Bad, warning)));
        notes.extend(progress.notice.clone().map(|notice| (Tone::Warn, notice)));
        if !self.query.filter.is_empty() {
            let scope = match (self.query.from, progress.remaining) {
                (None, 0) => "; g searches from the start".to_owned(),
                (_, 0) => String::new(),
                (_, remaining) => format!(", {remaining} to go"),
            };
            notes.push((
                Tone::Plain,
                format!("searched {}{scope}", plural(progress.scanned, "record")),
            ));
        }

        if progress.unreadable > 0 {
            notes.push((Tone::Warn, format!("{} unreadable", progress.unreadable)));
        }
        if progress.skipped > 0 {
            notes.push((
                Tone::Warn,
                format!("skipped {} to keep up", progress.skipped),
            ));
        }
        notes
    }
}
