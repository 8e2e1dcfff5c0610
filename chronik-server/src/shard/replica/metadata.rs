//! The replica of the metadata group: every node applies the same proposals in the same order to its catalog.
//!
//! Unlike a partition, whose log is its data, this group has a state machine. Raft returns the committed entries as an
//! action, and the event loop passes each to [`MetadataReplica::apply`]. A follower that is too far behind gets the
//! encoded catalog as a Raft snapshot.

use std::time::Instant;

use bytes::Bytes;
use chronik_core::catalog::{Catalog, Command, Origin, Outcome, Proposal};
use chronik_core::ids::NodeId;
use chronik_core::membership::Confirmation;
use chronik_core::partition::Action;
use chronik_core::raft::eraftpb::{Entry, Message};
use chronik_core::raft::{Install, InvalidMessage, RaftAction, RaftGroup, changes_members};
use chronik_core::wire::{Reader, WireError, Writer};

use crate::deletion::CatalogState;
use crate::shard::request::Ticket;

/// The metadata group and the catalog built from its entries.
pub(crate) struct MetadataReplica {
    group: RaftGroup,
    catalog: Catalog,
    /// The index of the last entry that the catalog reflects.
    applied: u64,
    /// The last index in the log when this process opened the group: an earlier process may have applied it.
    last_index_at_start: u64,
    confirmation: Confirmation<Instant>,
    /// A buffer for Raft's actions, reused to avoid allocations.
    actions: Vec<RaftAction>,
}

/// The effect of one committed proposal.
#[derive(Clone, Debug)]
pub(crate) struct Applied {
    /// The process and the request that proposed it.
    pub(crate) origin: Origin,
    pub(crate) outcome: Outcome,
    /// The entry is not being replayed after a restart: no earlier process of this node can have applied it.
    pub(crate) is_first_time: bool,
    /// Set if the proposal registered a node.
    pub(crate) registered: Option<Registered>,
    /// The number of the partition whose reassignment it finished; the rest of the topic is unchanged.
    pub(crate) finished_partition: Option<usize>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Registered {
    pub(crate) node: NodeId,
    /// The catalog had another incarnation of the node before, so the node has lost its data.
    pub(crate) is_new_incarnation: bool,
}

/// What the other shards must know of the metadata replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MetadataState {
    /// See [`crate::metadata::View::is_cut_off`].
    pub(crate) is_cut_off: bool,
    pub(crate) is_single_node: bool,
    /// Why the metadata replica keeps the node from being ready.
    pub(crate) missing: Option<&'static str>,
}

const STATE_VERSION: u8 = 2;
/// Number of applied entries kept in memory for slightly lagging nodes.
const CACHED_ENTRIES: u64 = 256;

// A follower that needs a snapshot gets the whole catalog in one frame, together with the Raft membership.
const _: () = assert!(
    chronik_core::catalog::MAX_ENCODED_BYTES + (1 << 20) <= crate::peer::RECEIVED_FRAME_BYTES
);

impl MetadataReplica {
    pub(crate) fn new(group: RaftGroup, catalog: Catalog, applied: u64) -> MetadataReplica {
        MetadataReplica {
            last_index_at_start: group.last_index(),
            group,
            catalog,
            applied,
            confirmation: Confirmation::default(),
            actions: Vec::new(),
        }
    }

    pub(crate) fn group(&self) -> &RaftGroup {
        &self.group
    }

    pub(super) fn group_mut(&mut self) -> &mut RaftGroup {
        &mut self.group
    }

    pub(crate) fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    pub(crate) fn applied(&self) -> u64 {
        self.applied
    }

    /// Returns how sure this node can be that its catalog is current; see [`chronik_core::deletion`].
    pub(crate) fn catalog_state(&self) -> CatalogState {
        self.confirmation
            .state(&self.group, &self.catalog, self.applied)
    }

    /// Has the leader confirm the catalog again, if that is due. Returns whether the replica must be drained.
    pub(crate) fn request_confirmation(&mut self, now: Instant) -> bool {
        self.confirmation.request(&mut self.group, now)
    }

    /// Whether the catalog has everything that was committed when this node started; see
    /// [`crate::metadata::View::is_caught_up`]. The first leader of a new cluster commits an empty entry before it
    /// proposes the bootstrap, so the catalog must also have a cluster id.
    pub(crate) fn is_caught_up(&self) -> bool {
        self.group.is_caught_up() && !self.catalog.cluster_id.is_empty()
    }

    /// Applies a committed entry; `None` if it holds no proposal.
    pub(crate) fn apply(&mut self, entry: &Entry) -> Option<Applied> {
        self.applied = entry.index;
        let applied = if entry.data.is_empty() {
            None
        } else {
            Some(self.apply_proposal(entry))
        };

        self.group.applied(entry.index);
        self.group.evict(entry.index.saturating_sub(CACHED_ENTRIES));
        applied
    }

    fn apply_proposal(&mut self, entry: &Entry) -> Applied {
        let proposal = Proposal::decode(&entry.data)
            .expect("proposals are validated on receipt and on recovery");

        // This compares with the catalog as it is before the command.
        let registered = match &proposal.command {
            Command::RegisterNode(node) => {
                let before = self.catalog.nodes.get(&node.id);
                Some(Registered {
                    node: node.id,
                    is_new_incarnation: before
                        .is_some_and(|before| before.incarnation != node.incarnation),
                })
            }
            _ => None,
        };
        let finished_partition = match &proposal.command {
            Command::FinishReassignment { partition, .. } => Some(*partition as usize),
            _ => None,
        };

        // The data directory may be an older copy, which lacks entries that an earlier process has applied. All of those
        // were committed before this process started, so they are applied before the replica has caught up.
        let is_first_time = entry.index > self.last_index_at_start && self.group.is_caught_up();

        Applied {
            origin: proposal.origin,
            outcome: self.catalog.apply(proposal.command),
            is_first_time,
            registered,
            finished_partition,
        }
    }

    /// Processes a peer's message, unless it carries a command or a catalog that could not be applied.
    pub(super) fn step(&mut self, message: Message) -> Result<(), InvalidMessage> {
        let classify = |error, malformed| match error {
            WireError::Unknown { what, value, .. } => InvalidMessage::Unsupported { what, value },
            _ => malformed,
        };
        if let Some(install) = Install::from_message(&message) {
            Catalog::decode(&install.state)
                .map_err(|error| classify(error, InvalidMessage::Snapshot))?;
        }

        Self::check_entries(self.group.new_entries(&message))
            .map_err(|error| classify(error, InvalidMessage::Payload))?;
        self.group.step(message)
    }

    /// Checks that this program could apply these entries.
    pub(crate) fn check_entries(entries: &[Entry]) -> Result<(), WireError> {
        entries
            .iter()
            .filter(|entry| !entry.data.is_empty() && !changes_members(entry))
            .try_for_each(|entry| Proposal::decode(&entry.data).map(drop))
    }

    pub(super) fn drain(&mut self, out: &mut Vec<Action<Ticket>>) {
        loop {
            self.group.drain(&mut self.actions);
            if !self.forward_actions(out) {
                return;
            }
        }
    }

    pub(super) fn persisted(&mut self, number: u64, out: &mut Vec<Action<Ticket>>) {
        self.group.persisted(number, &mut self.actions);
        self.forward_actions(out);
    }

    /// Encodes the whole state for a checkpoint.
    pub(super) fn encode(&self) -> Bytes {
        let mut out = Writer::new();
        out.u8(STATE_VERSION)
            .u64(self.applied)
            .blob(&self.catalog.encode());
        self.group.stored().encode(&mut out);
        out.finish()
    }

    /// Reads the applied index and the catalog of a checkpoint; the Raft group's own state follows them.
    pub(crate) fn decode_state(input: &mut Reader<'_>) -> Result<(u64, Catalog), WireError> {
        match input.u8()? {
            STATE_VERSION => {}
            other => return Err(input.unknown("metadata state version", other.into())),
        }
        let applied = input.u64()?;
        Ok((applied, Catalog::decode(input.blob()?)?))
    }

    /// Moves Raft's actions to `out`, and handles those that concern the catalog: it notes a confirmation, encodes the
    /// catalog for a follower that needs a snapshot, and decodes a snapshot from the leader. Returns whether it offered a
    /// snapshot, in which case Raft has more to send and must be drained again.
    fn forward_actions(&mut self, out: &mut Vec<Action<Ticket>>) -> bool {
        let mut offered_snapshot = false;
        for action in self.actions.drain(..) {
            match action {
                RaftAction::Committed { .. } => {}
                RaftAction::ReadConfirmed { round, .. } => {
                    self.confirmation.on_read_confirmed(round)
                }
                RaftAction::SnapshotWanted => {
                    self.group
                        .offer_snapshot(self.applied, self.catalog.encode());
                    offered_snapshot = true;
                }
                RaftAction::Persist(persist) => {
                    if let Some(install) = &persist.install {
                        self.catalog = Catalog::decode(&install.state)
                            .expect("snapshots are validated on receipt");
                        self.applied = install.trim.index;
                    }
                    out.push(Action::Raft(RaftAction::Persist(persist)));
                }
                action => out.push(Action::Raft(action)),
            }
        }

        offered_snapshot
    }
}
