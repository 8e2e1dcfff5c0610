//! The cost column of the API table: how much working memory a request may take, known before it is decoded.
//!
//! Working memory is what a node builds from a request: its decoded form, the handler's data and the response. Records
//! and other byte arrays are not part of it, because they stay in the request's frame. `tests/cost` compares these
//! estimates with what every handler allocates.

use std::fmt;

use chronik_core::catalog::topic_config;
use chronik_core::ids::TopicId;

use super::codec::validator::Shape;
use super::codec::wire::WireError;
use super::dispatch::ValidatedRequest;
use crate::coordinator::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use crate::limits::CONCURRENT_PARTITIONS;
use crate::metadata::View;
use crate::telemetry::metrics::{Metrics, Pool};

/// What a request without any array or string takes.
const BASE_BYTES: usize = 2 << 10;
/// Copies of a string of the request. An error message that quotes it may escape each byte as five.
const STRING_COPIES: usize = 12;
/// Copies of a name that is stored with each element, on its way through a coordinator into the log.
const NAME_COPIES: usize = 6;
/// Handlers refuse to store more bytes of names than this for each element, plus [`LONG_NAMES_BYTES`].
const NAMES_BYTES_PER_ELEMENT: usize = 512;
const LONG_NAMES_BYTES: usize = 1 << 20;

/// The most that a request is charged for the state that it reads. These estimates are often far too high, and one of
/// them must not take the whole share of its user.
const STATE_BYTES_MAX: usize = 48 << 20;
// What each of these things takes, mostly in a response that is built and then encoded.
const TOPIC_BYTES: usize = 768;
const PARTITION_BYTES: usize = 320;
const CONFIG_BYTES: usize = 1 << 10;
const SECURITY_ENTRY_BYTES: usize = 1 << 10;
const OFFSET_BYTES: usize = 16 << 10;
const PRODUCERS_OF_PARTITION_BYTES: usize = 256 << 10;
const PENDING_LOOKUP_BYTES: usize = 5 << 10;
/// Copies of a coordinator's state, from its reply to the encoded response.
const POOL_COPIES: usize = 4;
/// A Metadata request that names more topics is charged for all topics, which saves looking them up.
const LOOKED_UP_TOPICS_MAX: usize = 1_000;
const METADATA_TOPIC_IDS_FROM: i16 = 10;

/// The working memory of one API.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cost {
    /// For each element of any array in the request.
    element_bytes: usize,
    /// Whether each element gets a copy of the strings around its array, as each committed offset does of its group id.
    copies_names: bool,
    reads: Option<State>,
}

/// State that a request copies, so that a small request can have a large response.
#[derive(Clone, Copy, Debug)]
pub(super) enum State {
    /// The partitions of the topics that a Metadata request names.
    NamedTopics,
    AllTopics,
    /// The configs of one resource for each element.
    Configs,
    /// ACLs, users and quotas.
    Security,
    /// The log of one partition for each element, of which [`CONCURRENT_PARTITIONS`] are consulted at once.
    Logs,
    /// The producers of one partition for each element.
    Producers,
    /// One committed offset for each element, or all offsets of a group in place of a null array.
    Offsets,
    /// One group or transactional id in this pool for each element.
    EntriesOf(Pool),
    AllOf(Pool),
}

impl Cost {
    pub(super) const fn per_element(element_bytes: usize) -> Cost {
        Cost {
            element_bytes,
            copies_names: false,
            reads: None,
        }
    }

    pub(super) const fn copying_names(mut self) -> Cost {
        self.copies_names = true;
        self
    }

    pub(super) const fn reading(mut self, state: State) -> Cost {
        self.reads = Some(state);
        self
    }

    pub(super) fn state(&self) -> Option<State> {
        self.reads
    }

    /// The bytes that follow from the request alone.
    pub(super) fn estimate(&self, shape: &Shape) -> usize {
        let mut bytes =
            BASE_BYTES + shape.elements * self.element_bytes + shape.string_bytes * STRING_COPIES;
        if self.copies_names {
            let accepted = LONG_NAMES_BYTES + shape.elements * NAMES_BYTES_PER_ELEMENT;
            bytes += shape.inherited_string_bytes.min(accepted) * NAME_COPIES;
        }
        bytes
    }
}

impl State {
    /// The bytes that a request takes by reading this state, at its present size.
    pub(super) fn estimate(
        self,
        request: &ValidatedRequest,
        view: &View,
        metrics: &Metrics,
    ) -> usize {
        let shape = request.shape();
        let bytes = match self {
            // The decoder rejects a request that cannot be read here.
            State::NamedTopics => estimate_named_topics(request, view).unwrap_or(0),
            State::AllTopics => estimate_all_topics(view),
            State::Configs => shape.elements * topic_config::KEYS.len() * CONFIG_BYTES,
            State::Security => {
                let security = &view.catalog.security;
                let quotas = security.quotas().iter().count();
                (security.acls().len() + security.users().len() + quotas) * SECURITY_ENTRY_BYTES
            }
            State::Logs => shape.elements.min(CONCURRENT_PARTITIONS) * PENDING_LOOKUP_BYTES,
            State::Producers => shape.elements * PRODUCERS_OF_PARTITION_BYTES,
            State::Offsets if shape.has_null_array => {
                estimate_pool(view, metrics, Pool::GroupOffsets, shape.elements)
            }
            State::Offsets => shape.elements * OFFSET_BYTES,
            State::EntriesOf(pool) => estimate_pool(view, metrics, pool, shape.elements),
            State::AllOf(pool) => estimate_pool(view, metrics, pool, usize::MAX),
        };

        bytes.min(STATE_BYTES_MAX)
    }
}

/// Only its coordinator knows the size of an entry, but none is larger than the fullest partition of its pool.
fn estimate_pool(view: &View, metrics: &Metrics, pool: Pool, entries: usize) -> usize {
    let topic = if matches!(pool, Pool::TransactionalIds) {
        TRANSACTIONS_TOPIC
    } else {
        OFFSETS_TOPIC
    };
    let partitions = view
        .catalog
        .topic(topic)
        .map_or(1, |topic| topic.partitions.len());

    let fullest_partition_bytes = metrics.pool.usage.at(pool).get().used;
    entries.clamp(1, partitions) * fullest_partition_bytes * POOL_COPIES
}

fn estimate_all_topics(view: &View) -> usize {
    view.catalog.topics.len() * TOPIC_BYTES + view.groups.len() * PARTITION_BYTES
}

/// Every client sends Metadata requests, mostly for a few topics. To charge only for those, this reads their names from
/// the frame.
fn estimate_named_topics(request: &ValidatedRequest, view: &View) -> Result<usize, WireError> {
    let shape = request.shape();
    let wants_all = shape.has_null_array || (request.version() == 0 && shape.elements == 0);
    if wants_all || shape.elements > LOOKED_UP_TOPICS_MAX {
        return Ok(estimate_all_topics(view));
    }

    let mut input = request.read_body();
    let mut bytes = 0;
    for _ in 0..input.count(1)? {
        let id = if request.version() >= METADATA_TOPIC_IDS_FROM {
            TopicId(input.uuid()?)
        } else {
            TopicId::ZERO
        };
        let topic = match input.nullable_text()? {
            Some(name) if id == TopicId::ZERO => view.catalog.topic(name),
            _ => view.catalog.topic_by_id(id),
        };
        input.skip_tags()?;

        if let Some(topic) = topic {
            bytes += TOPIC_BYTES + topic.partitions.len() * PARTITION_BYTES;
        }
    }

    Ok(bytes.min(estimate_all_topics(view)))
}

/// Reads "512 B, and the named topics".
impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} B", self.element_bytes)?;
        let state = match self.reads {
            None => return Ok(()),
            Some(State::NamedTopics) => "the named topics",
            Some(State::AllTopics) => "all topics",
            Some(State::Configs) => "configs",
            Some(State::Security) => "ACLs, users and quotas",
            Some(State::Logs) => "lookups in logs",
            Some(State::Producers) => "producers",
            Some(State::Offsets) => "committed offsets",
            Some(State::EntriesOf(_) | State::AllOf(_)) => "the coordinator's state",
        };
        write!(f, ", and {state}")
    }
}
