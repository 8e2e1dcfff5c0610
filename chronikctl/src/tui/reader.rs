//! Reads pages of records for the message browser, without joining a consumer group.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use chronik_admin::Code;
use tokio::sync::mpsc::Sender;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::browser::{MessagePage, PageRequest, Query};
use super::message::Message;
use super::search::{Scan, Search};
use super::state::Event;
use crate::cluster::kafka::lookup::{Offsets, find, leaders, offset_bounds};
use crate::exit::Failure;
use crate::kafka::{Kafka, check};
use crate::output::plural;
use crate::records::{Fetch, Fetched, Isolation, LogPosition};
use crate::session::Session;

/// Bounds of a page. A broker returns at least one batch, whatever its size.
const PAGE_MESSAGES: usize = 500;
const PAGE_BYTES: usize = 4 << 20;
const FETCH_BYTES: i32 = 256 << 10;
const PARTITIONS_PER_FETCH: usize = 4;
/// How many of the newest records a filter searches before it follows the topic.
const SEARCH_DEPTH: usize = 10_000;
/// The pause between pages at the end of the log, and after a failure.
const IDLE: Duration = Duration::from_millis(250);
const MAX_HASTE: u32 = 9;
const BACKOFF: Duration = Duration::from_secs(1);

/// Where a query has got to.
#[derive(Default)]
struct Cursor {
    /// The topic to which the positions refer; none before the first page.
    topic_id: Option<Uuid>,
    next: Offsets,
    /// Partitions with a batch that cannot be decoded, and why.
    stopped: BTreeMap<i32, String>,
    /// Counts pages, so that another partition and leader comes first each time.
    turn: usize,
    /// Set while batches are large or a fetch has failed: each partition is then fetched on its own.
    is_cautious: bool,
    /// Halvings of the backlog that a live tail accepts; it grows while the tail cannot keep up.
    haste: u32,
    /// The last correction of a position.
    notice: Option<String>,
    /// None before the first page and after an error.
    search: Option<Search>,
}

/// Responds to each request with one page.
pub(super) async fn serve(
    session: Rc<Session>,
    mut requests: watch::Receiver<Option<PageRequest>>,
    out: Sender<Event>,
) {
    let mut connection = None;
    let mut cursor = Cursor::default();
    let mut generation = 0;
    while requests.changed().await.is_ok() {
        let Some(request) = requests.borrow_and_update().clone() else {
            continue;
        };

        if generation != request.query.generation {
            (cursor, generation) = (Cursor::default(), request.query.generation);
        }
        let read = async {
            cursor.start_search(&session, &request.query).await?;
            let mut kafka = match connection.take() {
                Some(kafka) => kafka,
                None => session.verified_kafka().await?,
            };
            let page = cursor.read_page(&mut kafka, &request).await?;
            connection = Some(kafka);
            Ok::<_, Failure>(page)
        };
        let outcome = read.await.map_err(|failure| failure.error.message);
        let pause = match &outcome {
            Err(_) => BACKOFF,
            Ok(page) if request.is_tail || page.remaining == 0 || page.scanned == 0 => IDLE,
            Ok(_) => Duration::ZERO,
        };

        if out
            .send(Event::Messages(generation, outcome))
            .await
            .is_err()
        {
            return;
        }

        // A new query ends the pause.
        let is_new = |next: &Option<PageRequest>| {
            next.as_ref()
                .is_some_and(|next| next.query.generation != generation)
        };
        _ = timeout(pause, requests.clone().wait_for(is_new)).await;

        // Let the screen be drawn even while a search keeps this task busy.
        sleep(Duration::ZERO).await;
    }
}

impl Cursor {
    async fn start_search(&mut self, session: &Session, query: &Query) -> Result<(), Failure> {
        if self.search.is_some() {
            return Ok(());
        }

        let context = session.settings.context.clone();
        let call_timeout = session.settings.timeouts.call;
        let query = query.clone();
        let started = spawn_blocking(move || Search::start(&context, call_timeout, &query))
            .await
            .map_err(|error| Failure::new(Code::Internal, error.to_string()))?;
        self.search = Some(started?);
        Ok(())
    }

    async fn read_page(
        &mut self,
        kafka: &mut Kafka,
        request: &PageRequest,
    ) -> Result<MessagePage, Failure> {
        let query = &request.query;
        let topic = find(kafka, &query.topic).await?;
        if *self.topic_id.get_or_insert(topic.topic_id) != topic.topic_id {
            let message = format!("{} has been recreated; g starts over", query.topic);
            return Err(Failure::new(Code::Stale, message));
        }

        let all = topic
            .partitions
            .iter()
            .map(|partition| partition.partition_index);
        let mut wanted: Vec<i32> = all
            .filter(|partition| query.partition.is_none_or(|only| only == *partition))
            .collect();
        if wanted.is_empty() {
            let message = format!(
                "{} has only {}",
                query.topic,
                plural(topic.partitions.len() as u64, "partition")
            );
            return Err(Failure::new(Code::NotFound, message));
        }
        let count = wanted.len();
        let share = (PAGE_MESSAGES / count).max(1);
        wanted.rotate_left(self.turn % count);
        self.turn += 1;
        let mut page = MessagePage {
            topic_id: topic.topic_id,
            ..MessagePage::default()
        };
        let (start, mut end) = offset_bounds(kafka, &query.topic).await;
        end.retain(|partition, _| wanted.contains(partition) && start.contains_key(partition));
        self.position(kafka, request, (&start, &end), &mut page)
            .await?;

        let led = leaders(&topic);
        let mut by_leader: Vec<(i32, Vec<(i32, i64)>)> = Vec::new();
        for partition in wanted
            .into_iter()
            .filter(|partition| !self.stopped.contains_key(partition))
        {
            if let (Some(leader), Some(end)) = (led.get(&partition), end.get(&partition))
                && let Some(next) = self.next.get(&partition).filter(|next| *next < end)
            {
                match by_leader.iter_mut().find(|(known, _)| known == leader) {
                    Some((_, offsets)) => offsets.push((partition, *next)),
                    None => by_leader.push((*leader, vec![(partition, *next)])),
                }
            }
        }
        self.fetch(kafka, query, by_leader, share, &mut page).await;
        if count > 1 {
            page.messages.sort_by_key(|message| message.timestamp_ms);
        }
        let open = end
            .iter()
            .filter(|(partition, _)| !self.stopped.contains_key(partition));
        let behind = open.filter_map(|(partition, end)| Some(end - self.next.get(partition)?));
        page.remaining = behind.map(|behind| behind.max(0).unsigned_abs()).sum();
        self.haste = match page.remaining {
            0 => self.haste.saturating_sub(1),
            _ => (self.haste + 3).min(MAX_HASTE),
        };
        let advice = self.search.as_ref().and_then(Search::advice);
        page.notice = self.notice.clone().or(advice.map(str::to_owned));
        if end.len() < count {
            page.warning = Some(format!(
                "no leader for {}",
                plural((count - end.len()) as u64, "partition")
            ));
        }
        page.warning = page
            .warning
            .take()
            .or_else(|| self.stopped.values().next().cloned());
        Ok(page)
    }

    async fn fetch(
        &mut self,
        kafka: &mut Kafka,
        query: &Query,
        by_leader: Vec<(i32, Vec<(i32, i64)>)>,
        share: usize,
        page: &mut MessagePage,
    ) {
        let width = if std::mem::take(&mut self.is_cautious) {
            1
        } else {
            PARTITIONS_PER_FETCH
        };
        for (leader, offsets) in by_leader {
            for offsets in offsets.chunks(width) {
                if free_space(page).is_none() {
                    return;
                }

                let fetch = Fetch {
                    topic: &query.topic,
                    offsets: offsets.iter().copied().collect(),
                    wait: Duration::ZERO,
                    partition_bytes: FETCH_BYTES,
                    isolation: Isolation::ReadUncommitted,
                };

                // The positions have advanced over the messages in the page, so the page must be delivered.
                let response = match fetch.send(kafka, leader).await {
                    Ok(response) => response,
                    Err(failure) => {
                        (page.warning, self.is_cautious) = (Some(failure.error.message), true);
                        break;
                    }
                };

                for data in response {
                    // A batch that exceeds the limit is returned only for the first partition of a fetch.
                    let size = data.batches.len();
                    self.is_cautious |= size == 0 || size > FETCH_BYTES as usize;
                    self.scan(data, share, page).await;
                }
            }
        }
    }

    /// Gives each reachable partition a position within its log, and near its end if the newest records are wanted.
    async fn position(
        &mut self,
        kafka: &mut Kafka,
        request: &PageRequest,
        (start, end): (&Offsets, &Offsets),
        page: &mut MessagePage,
    ) -> Result<(), Failure> {
        let Query {
            topic,
            from,
            filter,
            ..
        } = &request.query;

        let depth = if filter.is_empty() {
            PAGE_MESSAGES
        } else {
            SEARCH_DEPTH
        };
        let depth = (depth / end.len().max(1)).max(1) as i64;
        let new = end
            .keys()
            .filter(|partition| !self.next.contains_key(partition));
        let new: Offsets = new
            .map(|partition| (*partition, start[partition]))
            .collect();

        if !new.is_empty() {
            let resolved = from
                .unwrap_or(LogPosition::End)
                .resolve(kafka, topic, &new, end)
                .await?;
            for (partition, log) in resolved {
                if matches!(from, Some(LogPosition::Offset(offset)) if *offset != log.at) {
                    self.notice = Some(format!(
                        "partition {partition} starts at {} and ends at {}",
                        log.start, log.end
                    ));
                }
                let back = if from.is_none() { depth } else { 0 };
                self.next.insert(partition, log.start.max(log.at - back));
            }
        }

        let backlog = (depth >> self.haste).max(1);
        for (partition, next) in &mut self.next {
            let (Some(&start), Some(&end)) = (start.get(partition), end.get(partition)) else {
                continue;
            };

            if request.is_tail && *next < end - backlog {
                page.skipped += (end - backlog - *next).unsigned_abs();
                *next = end - backlog;
            }

            if *next < start {
                self.notice = Some(format!(
                    "offsets {next} to {} of partition {partition} were deleted",
                    start - 1
                ));
                *next = start;
            } else if *next > end {
                self.notice = Some(format!(
                    "partition {partition} now ends at {end}; g starts over"
                ));
            }
        }

        Ok(())
    }

    /// Adds up to `share` of a partition's matching records to the page.
    async fn scan(&mut self, data: Fetched, share: usize, page: &mut MessagePage) {
        let partition = data.partition;
        if let Err(failure) = check(data.error_code, &format!("partition {partition}"), None) {
            // The next page corrects the position.
            if !data.is_out_of_range() {
                page.warning = Some(failure.error.message);
            }
            return;
        }

        let Some(next) = self.next.get(&partition).copied() else {
            return;
        };
        let Some(mut search) = self.search.take() else {
            return;
        };

        let (free_messages, free_bytes) = free_space(page).unwrap_or_default();
        let mut scan = Scan {
            partition,
            next,
            max_messages: share.min(free_messages),
            free_bytes,
            ..Scan::default()
        };
        // Decompressing and searching a large batch, or waiting for a schema, must not delay key presses.
        let scanned = spawn_blocking(move || {
            let outcome = search.scan(&data.batches, &mut scan);
            (scan, outcome.map(|()| search))
        });
        let Ok((scan, outcome)) = scanned.await else {
            return;
        };

        page.messages.extend(scan.messages);
        page.scanned += scan.scanned;
        page.unreadable += scan.unreadable;
        self.next.insert(partition, scan.next);
        match outcome {
            // An endless expression takes seconds on every record. Without a search the page ends, so that the user can
            // replace the expression; the next page continues after this record.
            Ok(_) if scan.has_exceeded => {}
            Ok(search) => self.search = Some(search),
            Err(error) => {
                let reason = format!(
                    "partition {partition}, offset {}: {error}; o jumps past it",
                    scan.next
                );
                self.stopped.insert(partition, reason);
            }
        }
    }
}

/// Returns how many more messages and bytes fit into a page, unless it is full.
fn free_space(page: &MessagePage) -> Option<(usize, usize)> {
    let bytes = PAGE_BYTES.saturating_sub(page.messages.iter().map(Message::footprint).sum());
    let messages = PAGE_MESSAGES.saturating_sub(page.messages.len());
    if messages > 0 && bytes > 0 {
        Some((messages, bytes))
    } else {
        None
    }
}
